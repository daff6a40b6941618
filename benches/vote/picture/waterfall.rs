//! Draws the timeline of one vote on a linear axis, with one lane per process.

use super::canvas::{
    Canvas, LABEL_FONT_SIZE, LIGHT, MUTED_COLOR, PLOT_LEFT, PLOT_RIGHT, TEXT_COLOR, name_lines,
    width,
};
use super::scale::{LEGEND_HEIGHT, Scale};
use crate::row::TimedStep;

const BAR_HEIGHT: f64 = 8.0;

/// The vertical distance between levels of labels.
const LEVEL_HEIGHT: f64 = 14.0;

/// The height of a lane without its labels.
const LANE_BASE_HEIGHT: f64 = 32.0;

/// The gap between a marker line and its label, and between two labels.
const GAP: f64 = 4.0;

/// The minimum length of the axis, in µs.
const MIN_AXIS_MICROS: f64 = 10.0;

/// The steps of one process.
struct Lane<'report> {
    place: &'report str,
    moments: Vec<&'report TimedStep>,
    /// How high each step's label is stacked above the bar, in levels from 0.
    levels: Vec<usize>,
}

pub(super) fn draw(canvas: &mut Canvas, moments: &[TimedStep]) {
    let scale = scale(moments);
    let lanes = lanes(moments, &scale);
    let top = canvas.advance(10.0);
    scale.grid(canvas, [top, top + lanes.iter().map(Lane::height).sum::<f64>()], "µs");
    for lane in &lanes {
        lane.draw(canvas, &scale);
    }
    canvas.advance(LEGEND_HEIGHT);
}

/// Picks the widest scale at which all labels still fit on the canvas.
fn scale(moments: &[TimedStep]) -> Scale {
    let greatest = moments.iter().map(|moment| moment.at).fold(MIN_AXIS_MICROS, f64::max);
    let room = |moment: &TimedStep| PLOT_RIGHT - PLOT_LEFT - label_width(moment);
    let pixels_per_micro =
        moments.iter().map(|moment| room(moment) / moment.at.max(MIN_AXIS_MICROS));
    Scale::linear(greatest, pixels_per_micro.fold(f64::INFINITY, f64::min))
}

/// One lane per process, in the order in which the vote reached them.
fn lanes<'report>(moments: &'report [TimedStep], scale: &Scale) -> Vec<Lane<'report>> {
    let mut lanes: Vec<Lane<'_>> = Vec::new();
    for moment in moments {
        match lanes.iter_mut().find(|lane| lane.place == moment.place) {
            Some(lane) => lane.moments.push(moment),
            None => {
                lanes.push(Lane { place: &moment.place, moments: vec![moment], levels: vec![] });
            }
        }
    }

    for lane in &mut lanes {
        lane.levels = levels(&lane.moments, scale);
    }
    lanes
}

/// Puts each label above all later labels that start beneath it, so that neither a label nor its
/// marker line crosses another label.
fn levels(moments: &[&TimedStep], scale: &Scale) -> Vec<usize> {
    let mut levels = vec![0; moments.len()];
    for (index, moment) in moments.iter().enumerate().rev() {
        let end = scale.position(moment.at) + label_width(moment);
        let later = moments.iter().zip(&levels).skip(index + 1);
        let below = later.filter(|(later, _)| scale.position(later.at) < end);
        levels[index] = below.map(|(_, level)| level + 1).max().unwrap_or(0);
    }
    levels
}

fn label_width(moment: &TimedStep) -> f64 {
    width(&format!("{} {:.0}", moment.step, moment.at), LABEL_FONT_SIZE) + 2.0 * GAP
}

impl Lane<'_> {
    fn height(&self) -> f64 {
        let levels = self.levels.iter().max().map_or(0, |highest| highest + 1);
        LEVEL_HEIGHT * levels as f64 + LANE_BASE_HEIGHT
    }

    fn draw(&self, canvas: &mut Canvas, scale: &Scale) {
        let middle = canvas.advance(self.height()) - BAR_HEIGHT;
        canvas.name(middle, &name_lines(self.place));
        for pair in self.moments.windows(2) {
            let ends = [scale.position(pair[0].at), scale.position(pair[1].at)];
            canvas.bar(ends, middle, BAR_HEIGHT, LIGHT);
        }

        for (moment, level) in self.moments.iter().zip(&self.levels) {
            let x = scale.position(moment.at);
            let baseline = middle - 10.0 - LEVEL_HEIGHT * *level as f64;
            canvas.vertical_line(x, [baseline - 8.0, middle + BAR_HEIGHT / 2.0], 0.75, MUTED_COLOR);
            canvas.vertical_line(
                x,
                [middle - BAR_HEIGHT / 2.0, middle + BAR_HEIGHT / 2.0],
                1.5,
                TEXT_COLOR,
            );
            canvas.label_with_value(x + GAP, baseline, &moment.step, &format!("{:.0}", moment.at));
        }
    }
}
