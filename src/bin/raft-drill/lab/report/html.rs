//! The report as one HTML page, without a script or an external resource.

use super::{Report, escaped, news, plot};
use crate::lab::check::probes::{Mark, State};
use crate::lab::check::{Finding, Outcome, probes};
use crate::lab::history::{History, Ms, Role, fault_at, member_name};
use crate::shared::html::{self, PAGE, STYLE};
use std::fmt::{self, Write as _};
use std::ops::Range;

/// The report's style sheet, with the same colours as the lab's page.
const OWN_STYLE: &str = include_str!("report.css");
/// The time axis has at most this many labels, which fit on a phone.
const TICKS_MAX: Ms = 5;
/// A finding shows at most this many lines of each container.
const NEWS_MAX: usize = 200;

/// The CSS class and the label of a bar in the timeline.
#[derive(Clone, Copy, PartialEq)]
struct Paint {
    class: &'static str,
    label: &'static str,
}

impl From<Role> for Paint {
    fn from(role: Role) -> Self {
        let (class, label) = match role {
            Role::Leader => ("leader", "leader"),
            Role::Follower => ("follower", "follower"),
            Role::Leaderless => ("leaderless", "no leader"),
            Role::Unreachable => ("unreachable", "unreachable"),
        };
        Self { class, label }
    }
}

impl From<State> for Paint {
    fn from(state: State) -> Self {
        let label = if state == State::TwoLeaders { "two leaders" } else { state.name() };
        Self { class: state.name(), label }
    }
}

impl From<Mark> for Paint {
    fn from(mark: Mark) -> Self {
        let label = match mark {
            Mark::Acknowledged => "acknowledged writes",
            Mark::Doubled => "doubled writes",
            Mark::Lost => "lost writes",
        };
        Self { class: mark.name(), label }
    }
}

/// The columns about the application follow the fault's name, so that a phone shows them.
const FIRST_COLUMNS: [&str; 4] = ["fault", "service", "takeover", "down"];

type Lane = (String, Vec<(Paint, Range<Ms>)>);

impl Report<'_> {
    pub(super) fn write_html(&self, out: &mut String) -> fmt::Result {
        let colour = match self.verdict.outcome {
            Outcome::Passed => "good",
            Outcome::Failed => "bad",
            Outcome::Inconclusive => "warn",
        };
        writeln!(
            out,
            "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
             <title>Lab report</title>\n<style>\n{STYLE}{PAGE}{OWN_STYLE}</style>\n</head>\n\
             <body>\n<h1>Lab report</h1>\n<p class=\"verdict {colour}\">{}</p>\n\
             <p class=\"faint\">{}</p>",
            escaped(&self.conclusion()),
            escaped(&self.title),
        )?;
        if let (Some(_), Some(summary)) = (&self.verdict.reason, &self.verdict.summary) {
            writeln!(out, "<p>{}</p>", escaped(summary))?;
        }
        self.write_timeline(out)?;
        self.write_findings(out)?;
        self.write_table(out)?;
        self.write_logs(out)?;
        let coverage: Vec<String> = self.coverage().iter().map(|line| escaped(line)).collect();
        writeln!(out, "<h2>Coverage</h2>\n<p>{}</p>\n</body>\n</html>", coverage.join("<br>\n"))
    }

    fn write_findings(&self, out: &mut String) -> fmt::Result {
        writeln!(out, "<h2>Findings</h2>\n<ol>")?;
        for (charge, (sentence, command)) in self.verdict.charges.iter().zip(&self.repeats) {
            let [head, place, what, remedy] = self.wording(charge).map(|text| escaped(&text));
            let colour = if charge.fails { "bad" } else { "warn" };
            let link = self.link(charge.finding.rule);
            let link = link.map(|url| format!(" <a href=\"{}\">More</a>", escaped(&url)));
            let evidence = self.evidence(charge).into_iter();
            let evidence = evidence.map(|line| ["<p>", &escaped(&line), "</p>"].concat());
            let (evidence, news): (String, _) = (evidence.collect(), self.news(&charge.finding));
            writeln!(
                out,
                "<li><header class=\"{colour}\">{head}</header><p><code>{place}</code></p>\
                 <p>{what}</p><p class=\"faint\">{remedy}{}</p>{evidence}\n<pre>{}</pre>\n{news}\
                 <p class=\"faint\">{sentence}</p><pre class=\"command\">{}</pre></li>",
                link.unwrap_or_default(),
                escaped(&self.excerpt(charge).join("\n")),
                escaped(command)
            )?;
        }
        writeln!(
            out,
            "{}</ol>",
            if self.verdict.charges.is_empty() { "<li>None.</li>" } else { "" }
        )
    }

    /// What each container has printed about the fault of `finding`.
    fn news(&self, finding: &Finding) -> String {
        let Some(fault) = fault_at(self.history, finding.at) else { return String::new() };
        let of_source = |(source, lines): (&str, Vec<(Ms, &str)>)| {
            let shown = lines.iter().take(NEWS_MAX);
            let shown = shown.map(|(at, text)| format!("{} {text}\n", self.time_of_day(*at)));
            let more = if lines.len() > NEWS_MAX { "…" } else { "" };
            let is_hit = fault.instances.iter().any(|id| self.history.name_of(*id) == source);
            format!(
                "<details{}><summary>New lines of {} at fault {} ({})</summary><pre>{}{more}</pre>\
                 </details>\n",
                if is_hit { " open" } else { "" },
                escaped(source),
                fault.id + 1,
                lines.len(),
                escaped(&shown.collect::<String>())
            )
        };
        news::by_source(self.history, fault).into_iter().map(of_source).collect()
    }

    fn write_logs(&self, out: &mut String) -> fmt::Result {
        // Compose allows no character in a service's name that a link would have to encode.
        let link = |name: &String| format!("<a href=\"{0}\">{0}</a>", html::escaped(name));
        let links: Vec<_> = self.history.course.logs.iter().map(link).collect();
        if links.is_empty() {
            return Ok(());
        }
        writeln!(out, "<h2>Logs</h2>\n<p>{}</p>", links.join(" · "))
    }

    fn write_table(&self, out: &mut String) -> fmt::Result {
        write!(out, "<h2>Faults</h2>\n<figure><table><tr>")?;
        let (head, rows) = self.table();
        let mut order: Vec<usize> = (0..head.len()).collect();
        order.sort_by_key(|at| FIRST_COLUMNS.iter().take_while(|name| **name != head[*at]).count());
        order.iter().try_for_each(|at| write!(out, "<th>{}</th>", head[*at]))?;
        for (fault, row) in self.history.faults.iter().zip(rows) {
            write!(out, "</tr>\n<tr title=\"{}\">", escaped(&fault.kind.help()))?;
            order.iter().try_for_each(|at| write!(out, "<td>{}</td>", escaped(&row[*at])))?;
        }
        writeln!(
            out,
            "</tr></table></figure>\n<p class=\"faint\">{}</p>",
            self.captions(&head).join(" ")
        )
    }

    /// Writes the timeline. Positions are percentages, so that it stretches while its text keeps
    /// its size.
    fn write_timeline(&self, out: &mut String) -> fmt::Result {
        let (history, end) = (self.history, self.history.end.max(1));
        let span = &(timeline_start(history).min(end - 1)..end);
        let member = |at: usize| {
            (
                member_name(at),
                history.etcd.periods(at, end).map(|(role, time)| (role.into(), time)).collect(),
            )
        };
        let instance = |lane: probes::Lane| {
            let periods = lane.periods.into_iter().map(|(state, time)| (state.into(), time));
            let marks =
                probes::marks(history, &self.verdict.judgement.audit, lane.id, 0).into_iter();
            (lane.name, periods.chain(marks.map(|(mark, time)| (mark.into(), time))).collect())
        };
        let shown = (0..history.etcd.lanes.len()).filter(|_| !history.ignores_cluster());
        let members: Vec<Lane> = shown.map(member).collect();
        let instances: Vec<Lane> = probes::lanes(history, end).into_iter().map(instance).collect();

        write!(out, "<h2>Timeline</h2>\n<figure class=\"timeline\"><div class=\"faults\">")?;
        for fault in &history.faults {
            let service =
                history.service_of(fault).map(|name| format!("{} {name}", fault.kind.name()));
            writeln!(
                out,
                "<div><span {}></span><i style=\"flex-basis:{:.2}%\"></i>\
                 <strong>{} {}</strong></div>",
                place(&(fault.from..fault.to), span),
                percent(fault.from, span),
                fault.id + 1,
                escaped(&service.unwrap_or_else(|| fault.title()))
            )?;
        }
        write!(out, "</div><div class=\"plots\"><div class=\"bands\">")?;
        for fault in &history.faults {
            write!(out, "<span {}></span>", place(&(fault.from..fault.to), span))?;
        }
        writeln!(out, "</div>")?;
        plot::write(out, history, span)?;
        writeln!(out, "</div>")?;
        write_lanes(out, &instances, span)?;
        write_lanes(out, &members, span)?;
        write!(out, "<div class=\"axis\">")?;
        let steps = [5, 10, 30, 60, 120, 300, 600, 1800].map(|seconds| seconds * 1000);
        let length = end - span.start;
        let step = steps.into_iter().find(|step| length / step < TICKS_MAX).unwrap_or(length);
        for at in (span.start..end - length / 8).step_by(step as usize) {
            write!(out, "<span {}>{} s</span>", place(&(at..at), span), (at - span.start) / 1000)?;
        }
        writeln!(out, "</div>")?;
        write_legend(out, "Instances", &instances)?;
        write_legend(out, "Members", &members)?;
        writeln!(out, "</figure>")
    }
}

/// The timeline begins with the first instance or fault, because the build of a project's images
/// may take far longer than the run.
fn timeline_start(history: &History) -> Ms {
    let lives = history.instances.iter().flat_map(|instance| &instance.lives);
    let first_start = lives.map(|life| life.began).min().unwrap_or_default();
    history.faults.iter().map(|fault| fault.from).fold(first_start, Ms::min)
}

fn percent(at: Ms, span: &Range<Ms>) -> f64 {
    100.0 * (at.clamp(span.start, span.end) - span.start) as f64 / (span.end - span.start) as f64
}

fn place(time: &Range<Ms>, span: &Range<Ms>) -> String {
    let [left, right] = [time.start, time.end].map(|at| percent(at, span));
    format!("style=\"left:{left:.2}%;width:{:.2}%\"", right - left)
}

fn write_lanes(out: &mut String, lanes: &[Lane], span: &Range<Ms>) -> fmt::Result {
    write!(out, "<div class=\"group\">")?;
    for (name, periods) in lanes {
        write!(out, "<div class=\"lane\"><strong>{}</strong><div>", escaped(name))?;
        for (Paint { class, label }, time) in periods {
            let title =
                format!("{label} for {}", super::seconds(time.end.saturating_sub(time.start)));
            let place = place(time, span);
            write!(out, "<span class=\"{class}\" {place} title=\"{title}\"><i>{label}</i></span>")?;
        }
        writeln!(out, "</div></div>")?;
    }
    write!(out, "</div>")
}

/// Writes a legend of the states that occur in `lanes`.
fn write_legend(out: &mut String, name: &str, lanes: &[Lane]) -> fmt::Result {
    let mut used: Vec<Paint> = Vec::new();
    for (paint, _) in lanes.iter().flat_map(|(_, periods)| periods) {
        used.extend((!used.contains(paint)).then_some(paint));
    }
    if used.is_empty() {
        return Ok(());
    }
    write!(out, "<p class=\"legend\">{name}:")?;
    for Paint { class, label } in used {
        write!(out, " <span class=\"{class}\">{label}</span>")?;
    }
    writeln!(out, "</p>")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::faults::Kind;
    use crate::lab::history::{Fault, Instance, Life};

    #[test]
    fn timeline_leaves_out_the_time_before_the_first_instance_or_fault() {
        let instance = |began| Instance {
            lives: vec![Life { began, served: None, ended: None }],
            ..Instance::default()
        };
        let mut history = History::default();
        assert_eq!(timeline_start(&history), 0);
        history.instances = vec![instance(70_000), instance(60_000)];
        history.faults = vec![Fault::sample(Kind::Kill, None, 80_000, 90_000)];
        assert_eq!(timeline_start(&history), 60_000);
        history.faults[0].from = 50_000;
        assert_eq!(timeline_start(&history), 50_000);
        let span = 60_000..100_000;
        assert_eq!(place(&(0..70_000), &span), "style=\"left:0.00%;width:25.00%\"");
    }

    #[test]
    fn report_colours_match_the_console() {
        let page = include_str!("../../../../api/admin/console/console.css");
        let parts = OWN_STYLE.split(['{', ';']).map(str::trim);
        let colours: Vec<_> =
            parts.filter(|part| part.starts_with("--") && part.contains('#')).collect();
        assert!(colours.len() >= 8 && colours.iter().all(|colour| page.contains(colour)));
    }

    #[test]
    fn lab_style_sheets_define_a_class_for_every_state_of_an_application_instance() {
        let names = State::ALL.map(State::name).into_iter().chain(Mark::ALL.map(Mark::name));
        for class in names.map(|name| format!(".{name}")) {
            assert!(OWN_STYLE.contains(&class), "{class}");
            assert!(include_str!("page/lab.css").contains(&class), "{class}");
        }
    }
}
