//! Maps times to horizontal positions.

use super::canvas::{Anchor, Canvas, GRID, NOTE, PLOT_LEFT, PLOT_RIGHT};

/// The height of the labels below a grid.
pub(super) const LEGEND_HEIGHT: f64 = 24.0;

/// A horizontal axis of time.
pub(super) struct Scale {
    /// The times of the gridlines, in ascending order.
    steps: Vec<f64>,
    /// Maps a time to axis units, each of which is `pixels` wide.
    measure: fn(f64) -> f64,
    start: f64,
    pixels: f64,
}

impl Scale {
    /// A scale on which every power of ten has the same width.
    pub(super) fn logarithmic(min: f64, max: f64) -> Self {
        let steps = round_numbers(min, max);
        let first = steps[0].log10();
        let last = steps[steps.len() - 1].log10();
        let pixels = (PLOT_RIGHT - PLOT_LEFT) / (last - first);
        Self { steps, measure: f64::log10, start: first, pixels }
    }

    /// A scale from zero to `max`, with `pixels` per unit of time.
    pub(super) fn linear(max: f64, pixels: f64) -> Self {
        let step = round_numbers(max / 10.0, max / 10.0)[1];
        let steps = (0..).map(|count| f64::from(count) * step);
        let steps = steps.take_while(|step| *step <= max).collect();
        Self { steps, measure: |time| time, start: 0.0, pixels }
    }

    pub(super) fn position(&self, time: f64) -> f64 {
        PLOT_LEFT + ((self.measure)(time) - self.start) * self.pixels
    }

    /// Draws the gridlines, labelled with their times. The last label includes the unit.
    pub(super) fn grid(&self, canvas: &mut Canvas, [top, bottom]: [f64; 2], unit: &str) {
        for (index, step) in self.steps.iter().enumerate() {
            let x = self.position(*step);
            canvas.vertical_line(x, [top, bottom], 1.0, GRID);
            let is_last = index + 1 == self.steps.len();
            let label = if is_last { format!("{step} {unit}") } else { step.to_string() };
            canvas.label(x, bottom + 16.0, NOTE, Anchor::Middle, &label);
        }
    }
}

/// 1, 2 and 5 times each power of ten, from the last value not above `min` to the first above
/// `max`.
fn round_numbers(min: f64, max: f64) -> Vec<f64> {
    let decades = min.log10().floor() as i32 - 1..=max.log10().floor() as i32 + 1;
    let all: Vec<f64> = decades
        .flat_map(|decade| [1.0, 2.0, 5.0].map(|digit| digit * 10_f64.powi(decade)))
        .collect();
    let first = all.iter().rposition(|number| *number <= min).unwrap();
    let last = all.iter().position(|number| *number > max).unwrap();
    all[first..=last].to_vec()
}
