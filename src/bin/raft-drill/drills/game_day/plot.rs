//! The plots of the report, as SVG: inside the page, and as files beside the Markdown.
//!
//! Each plot is drawn for one width, because scaled text is unreadable on a phone. Colours are
//! variables of the page, so they follow its light or dark theme. No information depends on colour
//! alone.

use super::health::Health;
use super::report::{Figures, GameDayReport, Latency, StepReport};
use crate::shared::html::{STYLE, escaped};
use std::collections::BTreeSet;
use std::fmt::Write as _;

/// The width for a desktop screen or a column of text.
pub const WIDE: f64 = 860.0;
/// The width for a phone.
pub const NARROW: f64 = 340.0;

/// The approximate width of a character.
const CHARACTER: f64 = 7.0;
/// The width of the label column on the left.
const LABELS: f64 = 76.0;
const ROW: f64 = 24.0;
const AXIS: f64 = 22.0;

/// One drawing.
pub struct Plot {
    /// The file name, without extension.
    pub name: &'static str,
    /// The heading.
    pub title: &'static str,
    width: f64,
    height: f64,
    body: String,
}

/// All plots of a report, in display order.
pub fn all(report: &GameDayReport, width: f64) -> [Plot; 3] {
    [gaps(report, width), latency(report, width), health(report, width)]
}

impl Plot {
    /// The SVG for embedding in a page that defines the colours and the style.
    pub fn inline(&self) -> String {
        self.element("", 0.0, &self.body)
    }

    /// The SVG as a standalone file. It has its own background, because the viewer may be light
    /// while the system theme is dark.
    pub fn file(&self) -> String {
        const MARGIN: f64 = 12.0;
        let corner = format!(r#"x="-{MARGIN}" y="-{MARGIN}""#);
        let ground = format!(r#"<rect class="ground" {corner} width="100%" height="100%"/>"#);
        let body = format!("<style>\n{STYLE}</style>\n{ground}{}", self.body);
        self.element(r#" xmlns="http://www.w3.org/2000/svg""#, MARGIN, &body) + "\n"
    }

    fn element(&self, namespace: &str, margin: f64, body: &str) -> String {
        let title = self.title;
        let (width, height) = (self.width + 2.0 * margin, self.height + 2.0 * margin);
        let view = format!("{:.0} {:.0} {width:.0} {height:.0}", 0.0 - margin, 0.0 - margin);
        format!(r#"<svg{namespace} viewBox="{view}" role="img"><title>{title}</title>{body}</svg>"#)
    }
}

/// The SVG elements drawn so far.
#[derive(Default)]
struct Canvas(String);

impl Canvas {
    fn add(&mut self, element: std::fmt::Arguments<'_>) {
        self.0.write_fmt(element).expect("writing to a string cannot fail");
    }

    fn rect(&mut self, class: &str, [x, y, width, height]: [f64; 4]) {
        let place = format!(r#"x="{x:.1}" y="{y:.1}" width="{width:.1}" height="{height:.1}""#);
        self.add(format_args!(r#"<rect class="{class}" {place}/>"#));
    }

    fn text(&mut self, class: &str, anchor: &str, (x, y): (f64, f64), text: &str) {
        let text = escaped(text);
        self.add(format_args!(
            r#"<text class="{class}" text-anchor="{anchor}" x="{x:.1}" y="{y:.1}">{text}</text>"#
        ));
    }

    fn line(&mut self, class: &str, points: &[(f64, f64)]) {
        let points: Vec<String> = points.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
        self.add(format_args!(r#"<polyline class="{class}" points="{}"/>"#, points.join(" ")));
    }
}

/// Plots the longest write gap of each step as a bar.
fn gaps(report: &GameDayReport, width: f64) -> Plot {
    const FIGURE: f64 = 62.0;
    let mut canvas = Canvas::default();
    let lengths = report.steps.iter().filter_map(|step| Some(step.figures.as_ref()?.gap_ms));
    let longest_ms = lengths.fold(1.0, f64::max);
    let scale = (width - LABELS - FIGURE) / longest_ms;
    for (row, step) in report.steps.iter().enumerate() {
        let top = row as f64 * ROW;
        let baseline = top + 16.0;
        canvas.text("", "start", (0.0, baseline), step.step.name());
        let Some(Figures { gap_ms, gap_max_ms, .. }) = &step.figures else {
            canvas.text("faint", "start", (LABELS, baseline), step.outcome.parts().0);
            continue;
        };
        let length = gap_ms * scale;
        let class = if *gap_ms > *gap_max_ms as f64 { "silent" } else { "leads" };
        canvas.rect(class, [LABELS, top + 5.0, length.max(1.0), ROW - 10.0]);
        let end = LABELS + length + 6.0;
        canvas.text("", "start", (end, baseline), &format!("{gap_ms:.0} ms"));
    }
    Plot {
        name: "gaps",
        title: "Longest time without an acknowledged write, by step",
        width,
        height: report.steps.len() as f64 * ROW,
        body: canvas.0,
    }
}

/// Maps the time of the run to an x coordinate.
struct TimeAxis {
    width: f64,
    seconds: f64,
}

impl TimeAxis {
    fn x(&self, at_s: f64) -> f64 {
        LABELS + (self.width - LABELS) * (at_s / self.seconds).clamp(0.0, 1.0)
    }

    /// Draws a background band for each step, labelled with its name if that fits, else with its
    /// number.
    fn bands(&self, canvas: &mut Canvas, steps: &[StepReport], height: f64) {
        for (at, step) in steps.iter().enumerate() {
            let Some(Figures { from_s, to_s, .. }) = &step.figures else { continue };
            let (from, to) = (self.x(*from_s), self.x(*to_s));
            canvas.rect("band", [from, 0.0, to - from, height]);
            let name = step.step.name();
            let fits = name.len() as f64 * CHARACTER < to - from;
            let label = if fits { name.to_owned() } else { (at + 1).to_string() };
            canvas.text("faint", "middle", (f64::midpoint(from, to), 14.0), &label);
        }
    }

    fn ticks(&self, canvas: &mut Canvas, baseline: f64) {
        const STEPS_S: [f64; 8] = [1.0, 5.0, 10.0, 20.0, 60.0, 120.0, 300.0, 600.0];
        let room = |step: &&f64| self.x(**step) - self.x(0.0) > 8.0 * CHARACTER;
        let step = STEPS_S.iter().find(room).copied().unwrap_or(self.seconds);
        let mut at_s = 0.0;
        while at_s <= self.seconds {
            let anchor = if at_s > 0.0 { "middle" } else { "start" };
            canvas.text("faint", anchor, (self.x(at_s), baseline), &format!("{at_s:.0} s"));
            at_s += step;
        }
    }
}

/// Plots the median and p99 write latency on a logarithmic scale. The lines break where no write
/// was acknowledged.
fn latency(report: &GameDayReport, width: f64) -> Plot {
    const HEIGHT: f64 = 170.0;
    let mut canvas = Canvas::default();
    let axis = TimeAxis { width, seconds: report.seconds };
    axis.bands(&mut canvas, &report.steps, HEIGHT);
    let shown = |of: fn(&Latency) -> f64| report.latency.iter().map(of);
    let lowest = shown(|point| point.median_ms).fold(1.0, f64::min).max(0.01).log10().floor();
    let highest = shown(|point| point.p99_ms).fold(10.0, f64::max) / 1.1;
    let highest = highest.log10().ceil();
    let y = |ms: f64| {
        let part = (ms.max(0.01).log10() - lowest) / (highest - lowest);
        HEIGHT - part * (HEIGHT - 24.0)
    };
    let mut decade = lowest;
    while decade <= highest {
        let ms = 10_f64.powf(decade);
        canvas.line("grid", &[(LABELS, y(ms)), (width, y(ms))]);
        canvas.text("faint", "end", (LABELS - 6.0, y(ms) + 4.0), &format!("{ms} ms"));
        decade += 1.0;
    }
    let parts: Vec<f64> =
        report.latency.windows(2).map(|pair| pair[1].at_s - pair[0].at_s).collect();
    let part = parts.iter().copied().fold(f64::INFINITY, f64::min);
    for (class, of) in [
        ("p99", (|point| point.p99_ms) as fn(&Latency) -> f64),
        ("median", |point| point.median_ms),
    ] {
        for run in report.latency.chunk_by(|point, next| next.at_s - point.at_s < 1.5 * part) {
            let points: Vec<(f64, f64)> =
                run.iter().map(|point| (axis.x(point.at_s), y(of(point)))).collect();
            canvas.line(class, &points);
        }
    }
    axis.ticks(&mut canvas, HEIGHT + 16.0);
    Plot {
        name: "latency",
        title: "Latency of writes over time: median (thick) and 99th percentile (thin)",
        width,
        height: HEIGHT + AXIS,
        body: canvas.0,
    }
}

/// Plots each member's health over time in its own row. A healthier state has a taller bar.
fn health(report: &GameDayReport, width: f64) -> Plot {
    const TOP: f64 = 22.0;
    let mut canvas = Canvas::default();
    let members: BTreeSet<&str> =
        report.health.iter().map(|change| change.member.as_str()).collect();
    let height = TOP + members.len() as f64 * ROW;
    let axis = TimeAxis { width, seconds: report.seconds };
    axis.bands(&mut canvas, &report.steps, height);
    for (row, member) in members.iter().enumerate() {
        let bottom = TOP + (row + 1) as f64 * ROW - 4.0;
        canvas.text("", "start", (0.0, bottom - 4.0), member);
        let of = report.health.iter().filter(|change| change.member == *member);
        let changes: Vec<_> = of.collect();
        for (at, change) in changes.iter().enumerate() {
            let to_s = changes.get(at + 1).map_or(report.seconds, |next| next.at_s);
            let (from, to) = (axis.x(change.at_s), axis.x(to_s));
            if let Some((class, part)) = bar_style(change.health) {
                let high = part * (ROW - 6.0);
                canvas.rect(class, [from, bottom - high, (to - from).max(0.7), high]);
            }
        }
    }
    axis.ticks(&mut canvas, height + 16.0);
    legend(&mut canvas, height + AXIS + ROW - 8.0);
    Plot {
        name: "health",
        title: "What each member said of its health over time",
        width,
        height: height + AXIS + ROW,
        body: canvas.0,
    }
}

fn legend(canvas: &mut Canvas, baseline: f64) {
    const SWATCH: f64 = 14.0;
    let mut x = 0.0;
    for health in [Health::Leads, Health::Ready, Health::Unready, Health::Silent] {
        let Some((class, part)) = bar_style(health) else { continue };
        let high = part * SWATCH;
        canvas.rect(class, [x, baseline - high, SWATCH, high]);
        canvas.text("", "start", (x + SWATCH + 5.0, baseline), health.name());
        x += SWATCH + 5.0 + (health.name().len() + 2) as f64 * CHARACTER;
    }
}

/// The CSS class of a state, and the height of its bar as a fraction of the row.
fn bar_style(health: Health) -> Option<(&'static str, f64)> {
    match health {
        Health::Leads => Some(("leads", 1.0)),
        Health::Ready => Some(("ready", 0.65)),
        Health::Unready => Some(("unready", 0.35)),
        Health::Silent => Some(("silent", 0.12)),
        Health::Gone => None,
    }
}
