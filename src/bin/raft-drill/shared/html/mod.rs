//! The style and the escaping of the reports in HTML.

/// The style sheet of a report.
pub const PAGE: &str = include_str!("page.css");

/// The style sheet of the plots.
pub const STYLE: &str = include_str!("plot.css");

/// Escapes `text` for HTML and SVG.
pub fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
