//! Draws each row's latency distribution as a horizontal strip with marks for its percentiles, on a
//! shared logarithmic axis.

use super::canvas::{
    Anchor, Canvas, DARK, FLOOR, LIGHT, NAME_LEADING, NOTE, PLOT_LEFT, TEXT_COLOR, name_lines,
};
use super::scale::{LEGEND_HEIGHT, Scale};
use crate::row::Row;
use crate::table::number;

const BAR_HEIGHT: f64 = 8.0;

/// The vertical padding around a row's name.
const BETWEEN_NAMES: f64 = 28.0;

/// A logarithmic axis cannot show zero, so shorter times are raised to this.
const MIN_TIME_MS: f64 = 0.001;

/// The percentiles that a strip shows, with their names in the legend.
const SHOWN: [(usize, &str); 6] =
    [(0, "fastest"), (10, "p10"), (50, "median"), (90, "p90"), (99, "p99"), (100, "slowest")];

/// Every row must have votes.
pub(super) fn draw(canvas: &mut Canvas, rows: &[&Row]) {
    draw_legend(canvas);
    let scale = scale(rows);
    let names: Vec<Vec<String>> = rows.iter().map(|row| name_lines(&row.name)).collect();
    let height = |name: &Vec<String>| NAME_LEADING * name.len() as f64 + BETWEEN_NAMES;

    let top = canvas.advance(0.0);
    scale.grid(canvas, [top, top + names.iter().map(height).sum::<f64>()], "ms");

    for (row, name) in rows.iter().zip(&names) {
        let middle = canvas.advance(height(name)) - height(name) / 2.0;
        canvas.name(middle, name);
        let place = |time: f64| scale.position(time.max(MIN_TIME_MS));
        let votes = SHOWN.map(|(percent, _)| place(row.percentile(percent).unwrap()));
        strip(canvas, votes, row.floor.map(place), middle);
        let median = row.percentile(50).unwrap();
        canvas.label(place(median), middle - 11.0, NOTE, Anchor::Middle, &number(median));
    }

    canvas.advance(LEGEND_HEIGHT);
}

fn scale(rows: &[&Row]) -> Scale {
    let ends = |row: &&Row| [row.floor, row.percentile(0), row.percentile(100)];
    let times = || rows.iter().flat_map(ends).flatten().map(|time| time.max(MIN_TIME_MS));
    Scale::logarithmic(times().fold(f64::INFINITY, f64::min), times().fold(MIN_TIME_MS, f64::max))
}

/// Draws the legend: an example strip with its parts labelled.
fn draw_legend(canvas: &mut Canvas) {
    let middle = canvas.advance(34.0);
    let place = |index: usize| PLOT_LEFT + 12.0 + 50.0 * index as f64;
    let places = [1, 2, 3, 4, 5, 6].map(place);
    strip(canvas, places, Some(place(0)), middle);
    let names = SHOWN.iter().map(|(_, name)| *name);
    for (index, name) in std::iter::once("floor").chain(names).enumerate() {
        canvas.label(place(index), middle - 11.0, NOTE, Anchor::Middle, name);
    }
    canvas.advance(20.0);
}

/// Draws one strip. `votes` holds the x positions of the percentiles in [`SHOWN`].
fn strip(canvas: &mut Canvas, votes: [f64; SHOWN.len()], floor: Option<f64>, middle: f64) {
    let [fastest, tenth, median, ninetieth, ninety_ninth, slowest] = votes;
    canvas.bar([fastest, ninety_ninth], middle, BAR_HEIGHT, LIGHT);
    canvas.bar([tenth, ninetieth], middle, BAR_HEIGHT, DARK);
    canvas.vertical_line(median, [middle - 7.0, middle + 7.0], 2.0, TEXT_COLOR);
    canvas.dot(slowest, middle, TEXT_COLOR);
    if let Some(floor) = floor {
        canvas.vertical_line(floor, [middle - 7.0, middle + 7.0], 1.0, FLOOR);
    }
}
