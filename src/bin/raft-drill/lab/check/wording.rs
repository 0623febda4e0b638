//! Figures and keys, as findings and reports show them.

use crate::lab::history::Ms;

pub fn seconds(ms: Ms) -> String {
    format!("{:.1} s", ms as f64 / 1000.0)
}

pub fn thousands(count: usize) -> String {
    match count / 1000 {
        0 => count.to_string(),
        high => format!("{},{:03}", thousands(high), count % 1000),
    }
}

pub fn quoted(key: &[u8]) -> String {
    let more = if key.len() > 80 { "..." } else { "" };
    format!("\"{}{more}\"", key[..key.len().min(80)].escape_ascii())
}
