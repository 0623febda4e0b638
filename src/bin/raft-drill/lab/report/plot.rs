//! The plots above the lanes of the report: the acknowledged writes a second, and their latency.

use crate::lab::check::thousands;
use crate::lab::history::{History, Ms};
use std::fmt::{self, Write as _};
use std::ops::Range;

/// A longer run has several seconds in each column.
const COLUMNS_MAX: Ms = 600;
/// The height of a plot, in the units of its drawing.
const HEIGHT: f64 = 100.0;

/// The writes that were acknowledged in one span of time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Column {
    per_second: f64,
    median: Ms,
    longest: Ms,
}

/// The CSS class of an area, and its height in each column, from 0 to 1.
type Area<'a> = (&'a str, &'a dyn Fn(&Column) -> f64);

/// The columns of a run that lasts until `end`, and the time that each covers.
fn columns(history: &History, end: Ms) -> (Vec<Column>, Ms) {
    let width = end.div_ceil(1000 * COLUMNS_MAX) * 1000;
    let column = |start: Ms| {
        let writes = history.ledger.acknowledged(start).take_while(|it| it.ended < start + width);
        let mut latencies: Vec<Ms> = writes.map(|entry| entry.ended - entry.sent).collect();
        latencies.sort_unstable();
        Column {
            per_second: latencies.len() as f64 * 1000.0 / width as f64,
            median: latencies.get(latencies.len() / 2).copied().unwrap_or_default(),
            longest: latencies.last().copied().unwrap_or_default(),
        }
    };
    // A last column that is not whole would look like a drop.
    ((0..end / width).map(|index| column(index * width)).collect(), width)
}

/// The least of 1, 2, 5, 10, 20 and so on that is not below `value`.
fn round_up(value: f64) -> usize {
    let steps = (0..10).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_usize.pow(power)));
    steps.into_iter().find(|step| *step as f64 >= value).unwrap_or(usize::MAX)
}

/// The outline of columns of these `heights`, from 0 to 1. Each column is `width` wide.
fn outline(heights: impl Iterator<Item = f64>, width: Ms) -> String {
    let steps = heights.map(|height| format!("V{:.1}h{width}", HEIGHT * (1.0 - height)));
    format!("M0 {HEIGHT}{}V{HEIGHT}z", steps.collect::<String>())
}

pub fn write(out: &mut String, history: &History, span: &Range<Ms>) -> fmt::Result {
    if history.ledger.acknowledged(0).next().is_none() {
        return Ok(());
    }
    let (columns, width) = columns(history, span.end);
    let mut plot = |name: &str, marks: &[String], areas: &[Area]| {
        write!(out, "<p class=\"caption\">{name}</p><div class=\"plot\"><ul>")?;
        marks.iter().try_for_each(|mark| write!(out, "<li>{mark}</li>"))?;
        let view = format!("{} 0 {} {HEIGHT}", span.start, span.end - span.start);
        write!(out, "</ul><svg viewBox=\"{view}\" preserveAspectRatio=\"none\">")?;
        for (class, height) in areas {
            write!(
                out,
                "<path class=\"{class}\" d=\"{}\"/>",
                outline(columns.iter().map(height), width)
            )?;
        }
        writeln!(out, "</svg></div>")
    };
    let top = round_up(columns.iter().map(|it| it.per_second).fold(0.0, f64::max));
    let rate = |column: &Column| column.per_second / top as f64;
    plot("Acknowledged writes a second", &[thousands(top), "0".to_owned()], &[("rate", &rate)])?;

    // The scale is logarithmic, because a fault makes a write a thousand times as slow. It begins a
    // decade below a millisecond, so that the fastest write shows.
    let longest = columns.iter().map(|it| it.longest).max().unwrap_or_default();
    let decades = longest.max(1).ilog10() + 2;
    let height = |latency: Ms, column: &Column| match column.per_second {
        0.0 => 0.0,
        _ => ((latency.max(1) as f64).log10() + 1.0) / f64::from(decades),
    };
    let mark = |decade: u32| match decade {
        0 => String::new(),
        1..=3 => format!("{} ms", 10_u64.pow(decade - 1)),
        _ => format!("{} s", 10_u64.pow(decade - 4)),
    };
    plot(
        "Their latency: <span class=\"median\">median</span> \
         <span class=\"longest\">longest</span>",
        &(0..=decades).rev().map(mark).collect::<Vec<_>>(),
        &[("longest", &|it| height(it.longest, it)), ("median", &|it| height(it.median, it))],
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::history::{Entry, InstanceId};

    #[test]
    fn column_counts_only_the_acknowledgements_of_its_time() {
        let entry = |(ended, latency, is_acknowledged): (Ms, Ms, bool)| Entry {
            number: ended,
            instance: InstanceId::FIRST,
            sent: ended - latency,
            ended,
            is_acknowledged,
        };
        let writes =
            [(10, 3, true), (20, 9, true), (999, 1, true), (1000, 500, false), (2000, 1500, true)];
        let mut history = History::default();
        history.ledger.entries = writes.map(entry).into_iter().collect();
        let column = |per_second, median, longest| Column { per_second, median, longest };
        let expected = vec![column(3.0, 3, 9), column(0.0, 0, 0), column(1.0, 1500, 1500)];
        assert_eq!(columns(&history, 3500), (expected, 1000));
        let (long, width) = columns(&history, 1_200_000);
        assert_eq!((long.len(), width, long[0]), (600, 2000, column(1.5, 3, 9)));
    }
}
