//! Drawing primitives for an SVG that grows downwards.

use std::fmt::{Arguments, Write};

/// The width at which GitHub shows a README, so that the text is not scaled there.
const WIDTH: f64 = 880.0;

/// The margin on each side.
pub(super) const MARGIN: f64 = 32.0;

/// Where the names end and the plot begins, in both kinds of chart.
pub(super) const PLOT_LEFT: f64 = 236.0;

pub(super) const PLOT_RIGHT: f64 = WIDTH - MARGIN - 12.0;

/// The line spacing of a wrapped name.
pub(super) const NAME_LEADING: f64 = 15.0;

/// An opaque background keeps the text readable on any page.
const PAPER: &str = "#fffff8";
pub(super) const TEXT_COLOR: &str = "#2b2b2b";
pub(super) const MUTED_COLOR: &str = "#77756e";
pub(super) const GRID: &str = "#e9e7dc";
pub(super) const LIGHT: &str = "#d3dae0";
pub(super) const DARK: &str = "#8fa3b3";
pub(super) const FLOOR: &str = "#b5482f";

/// An upper bound on the average letter width in common fonts, in em.
const LETTER_WIDTH: f64 = 0.6;

#[derive(Clone, Copy)]
pub(super) struct Font {
    pub(super) size: f64,
    pub(super) colour: &'static str,
}

pub(super) const HEADING: Font = Font { size: 17.0, colour: TEXT_COLOR };
pub(super) const NAME: Font = Font { size: 12.0, colour: TEXT_COLOR };
pub(super) const LABEL_FONT_SIZE: Font = Font { size: 10.5, colour: TEXT_COLOR };
pub(super) const NOTE: Font = Font { size: 10.5, colour: MUTED_COLOR };

/// Which part of a text is placed at the given position.
#[derive(Clone, Copy)]
pub(super) enum Anchor {
    Start,
    Middle,
}

#[derive(Default)]
pub(super) struct Canvas {
    shapes: String,
    /// The lower edge of the space used so far.
    bottom: f64,
}

impl Canvas {
    /// Reserves `height` more pixels and returns the new lower edge.
    pub(super) fn advance(&mut self, height: f64) -> f64 {
        self.bottom += height;
        self.bottom
    }

    pub(super) fn label(&mut self, x: f64, baseline: f64, font: Font, anchor: Anchor, words: &str) {
        self.text(x, baseline, font, anchor, &escaped(words));
    }

    /// Draws a label that starts at `x`, followed by its number in a lighter colour.
    pub(super) fn label_with_value(&mut self, x: f64, baseline: f64, words: &str, number: &str) {
        let inside = format!(r#"{} <tspan fill="{MUTED_COLOR}">{number}</tspan>"#, escaped(words));
        self.text(x, baseline, LABEL_FONT_SIZE, Anchor::Start, &inside);
    }

    fn text(&mut self, x: f64, baseline: f64, font: Font, anchor: Anchor, inside: &str) {
        let Font { size, colour } = font;
        let anchor = match anchor {
            Anchor::Start => "start",
            Anchor::Middle => "middle",
        };
        self.shape(format_args!(
            r#"<text x="{x:.1}" y="{baseline:.1}" font-size="{size}" fill="{colour}" text-anchor="{anchor}">{inside}</text>"#
        ));
    }

    /// Draws a wrapped name at the left edge, centred vertically on `middle`.
    pub(super) fn name(&mut self, middle: f64, lines: &[String]) {
        let first = middle - NAME_LEADING * (lines.len() as f64 - 1.0) / 2.0 + NAME.size * 0.35;
        for (index, line) in lines.iter().enumerate() {
            let baseline = first + NAME_LEADING * index as f64;
            self.label(MARGIN, baseline, NAME, Anchor::Start, line);
        }
    }

    pub(super) fn bar(&mut self, [from, to]: [f64; 2], middle: f64, height: f64, colour: &str) {
        let top = middle - height / 2.0;
        let width = to - from;
        self.shape(format_args!(
            r#"<rect x="{from:.1}" y="{top:.1}" width="{width:.1}" height="{height}" fill="{colour}"/>"#
        ));
    }

    pub(super) fn vertical_line(
        &mut self,
        x: f64,
        [top, bottom]: [f64; 2],
        width: f64,
        colour: &str,
    ) {
        self.shape(format_args!(
            r#"<path d="M{x:.1} {top:.1}V{bottom:.1}" stroke="{colour}" stroke-width="{width}"/>"#
        ));
    }

    pub(super) fn dot(&mut self, x: f64, y: f64, colour: &str) {
        self.shape(format_args!(r#"<circle cx="{x:.1}" cy="{y:.1}" r="2" fill="{colour}"/>"#));
    }

    pub(super) fn finish(self, title: &str) -> String {
        let height = self.bottom + MARGIN;
        let shapes = self.shapes;
        let title = escaped(title);
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height:.0}" viewBox="0 0 {WIDTH} {height:.0}" role="img" font-family="system-ui, -apple-system, 'Segoe UI', Helvetica, Arial, sans-serif">
<title>{title}</title>
<rect width="100%" height="100%" fill="{PAPER}"/>
{shapes}</svg>
"#
        )
    }

    fn shape(&mut self, shape: Arguments<'_>) {
        writeln!(self.shapes, "{shape}").unwrap();
    }
}

/// An upper bound on the width of the text.
pub(super) fn width(words: &str, font: Font) -> f64 {
    words.chars().count() as f64 * font.size * LETTER_WIDTH
}

/// Wraps a name into lines that fit to the left of the plot.
pub(super) fn name_lines(name: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in name.split_whitespace() {
        match lines.last_mut() {
            Some(line) if width(&format!("{line} {word}"), NAME) < PLOT_LEFT - MARGIN - 12.0 => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

fn escaped(words: &str) -> String {
    words.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
