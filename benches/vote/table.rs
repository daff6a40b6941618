//! Formats a report as tables: one for the terminal and one for docs/internals/speed.md.

use std::iter;

use crate::row::{Figure, Goal, Report, Row};

/// Between two columns.
const GAP: &str = "  ";

const HEADER: [&str; 10] =
    ["times in ms", "floor", "p50", "p90", "p99", "max", "figure", "value", "goal", ""];

/// The columns of [`HEADER`] that hold text and are left-aligned. Numbers are right-aligned.
const TEXT_COLUMNS: [usize; 4] = [0, 6, 8, 9];

/// A cell for each column of [`HEADER`].
type Line = Vec<String>;

/// The whole report, aligned.
pub(crate) fn text(report: &Report) -> String {
    let header = HEADER.map(String::from).to_vec();
    let lines: Vec<Line> = iter::once(header).chain(report.rows.iter().flat_map(lines)).collect();

    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max();
    let widths: Vec<usize> = (0..HEADER.len()).filter_map(width).collect();
    let table: String = lines.iter().map(|line| aligned(line, &widths) + "\n").collect();

    let judged: Vec<bool> =
        report.rows.iter().flat_map(|row| &row.figures).filter_map(Figure::is_met).collect();
    let met = judged.iter().filter(|is_met| **is_met).count();
    format!("{}\n\n{table}\n{met} of {} goals met\n", origin(report), judged.len())
}

/// A Markdown table with one line per row. Each goal follows its figure.
pub(crate) fn markdown(report: &Report) -> String {
    let rows: String = report.rows.iter().map(markdown_row).collect();
    format!(
        "| {}; times in ms | floor | p50 | p99 | measured (goal) |\n|---|---:|---:|---:|---|\n{rows}",
        origin(report)
    )
}

/// Formats a number as an integer if it is one, and otherwise to three significant digits.
pub(crate) fn number(value: f64) -> String {
    if value.fract() == 0.0 {
        return value.to_string();
    }
    let decimals = (2.0 - value.abs().log10().floor()).clamp(0.0, 6.0);
    format!("{value:.*}", decimals as usize)
}

fn origin(report: &Report) -> String {
    format!("{}, {}", report.machine, report.date)
}

/// One line per figure, or a single line if the row has none. Only the first line has the name.
fn lines(row: &Row) -> Vec<Line> {
    let percentiles = [50, 90, 99, 100].map(|percent| row.percentile(percent));
    let times = iter::once(row.floor).chain(percentiles).map(time);
    let start: Line = iter::once(row.name.clone()).chain(times).collect();
    let blank = vec![String::new(); start.len()];

    let mut ends: Vec<[String; 4]> = row.figures.iter().map(judgement).collect();
    if ends.is_empty() {
        ends.push(Default::default());
    }

    let starts = iter::once(start).chain(iter::repeat(blank));
    starts.zip(ends).map(|(start, end)| start.into_iter().chain(end).collect()).collect()
}

/// The last four cells of a line: the figure's name, its value, its goal and whether that is met.
fn judgement(figure: &Figure) -> [String; 4] {
    let verdict = match figure.is_met() {
        Some(true) => "met",
        Some(false) => "MISSED",
        None => "",
    };
    [figure.what.clone(), measured(figure), goal(figure.goal), verdict.to_owned()]
}

fn aligned(line: &[String], widths: &[usize]) -> String {
    let cell = |(column, (cell, &width)): (usize, (&String, &usize))| {
        if TEXT_COLUMNS.contains(&column) {
            format!("{cell:<width$}")
        } else {
            format!("{cell:>width$}")
        }
    };
    let cells: Vec<String> = line.iter().zip(widths).enumerate().map(cell).collect();
    cells.join(GAP).trim_end().to_owned()
}

fn markdown_row(row: &Row) -> String {
    let [floor, median, ninety_ninth] =
        [row.floor, row.percentile(50), row.percentile(99)].map(time);
    let figures: Vec<String> = row.figures.iter().map(markdown_figure).collect();
    let name = row.name.replace('|', "\\|");
    let figures = figures.join("; ");
    format!("| {name} | {floor} | {median} | {ninety_ninth} | {figures} |\n")
}

/// A figure that misses its goal is bold.
fn markdown_figure(figure: &Figure) -> String {
    let mark = if figure.is_met() == Some(false) { "**" } else { "" };
    let goal = match figure.goal {
        Goal::Informational => String::new(),
        judged => format!(" ({})", goal(judged)),
    };
    format!("{}: {mark}{}{mark}{goal}", figure.what, measured(figure))
}

fn time(milliseconds: Option<f64>) -> String {
    match milliseconds {
        Some(short) if short < 10.0 => format!("{short:.3}"),
        Some(long) => format!("{long:.1}"),
        None => "-".to_owned(),
    }
}

fn measured(figure: &Figure) -> String {
    format!("{} {}", number(figure.value), figure.unit).trim_end().to_owned()
}

fn goal(goal: Goal) -> String {
    match goal {
        Goal::AtMost(max) => format!("≤ {max}"),
        Goal::AtLeast(min) => format!("≥ {min}"),
        Goal::Informational => String::new(),
    }
}
