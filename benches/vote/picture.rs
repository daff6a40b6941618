//! Draws a report as an SVG: each row's latency distribution, and the timelines of single votes.

mod canvas;
mod scale;
mod strips;
mod waterfall;

use canvas::{Anchor, Canvas, HEADING, MARGIN, NOTE};

use crate::row::{Report, Waterfall};

/// Renders a self-contained SVG.
pub(crate) fn svg(report: &Report) -> String {
    let mut canvas = Canvas::default();
    let rows: Vec<_> = report.rows.iter().filter(|row| !row.votes.is_empty()).collect();
    if !rows.is_empty() {
        heading(&mut canvas, "How long a vote takes");
        strips::draw(&mut canvas, &rows);
    }

    for Waterfall { name, moments } in &report.waterfalls {
        heading(&mut canvas, &format!("Where the time of one vote goes: {name}"));
        waterfall::draw(&mut canvas, moments);
    }

    let origin = format!("{}, {}", report.machine, report.date);
    let baseline = canvas.advance(30.0);
    canvas.label(MARGIN, baseline, NOTE, Anchor::Start, &origin);
    canvas.finish("How long a vote takes")
}

fn heading(canvas: &mut Canvas, text: &str) {
    let baseline = canvas.advance(40.0);
    canvas.label(MARGIN, baseline, HEADING, Anchor::Start, text);
}
