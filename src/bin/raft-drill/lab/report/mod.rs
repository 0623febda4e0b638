//! The verdict of a run: as text and JSON, as one HTML page, and as `JUnit` XML.

mod excerpt;
mod html;
mod junit;
pub mod reduce;
pub mod secrets;
pub mod server;
pub mod shell;

use crate::lab::check::charges::Charge;
use crate::lab::check::finding::{Finding, Rule};
use crate::lab::check::probes::{Downtime, Takeover};
use crate::lab::check::proof;
use crate::lab::check::verdict::{Outcome, Verdict};
use crate::lab::check::wording::{quoted, seconds};
use crate::lab::etcd::rules::{Recovery, fault_at};
use crate::lab::history::History;
use crate::lab::history::etcd::Process;
use crate::lab::history::fault::Fault;
use crate::lab::history::instance::Ms;
use crate::lab::report::secrets::output;
use chrono::{DateTime, Local, SecondsFormat};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

const WAIT: &str = "The wait is the longest time that any client waited for a successful call \
     while the cluster was available.";
const DOWN: &str = "Down is the time in which the cluster was available, but no instance was \
     ready. Downtime during which the cluster was unavailable too is in brackets.";
const PAUSE: &str = "Down is the longest pause between two acknowledged writes. The part of that \
     pause in which the cluster was unavailable too is in brackets.";
const TAKEOVER: &str = "A takeover lasts from the beginning of the fault until an instance leads. \
                        A dash means that the leader stayed, and \"none\" that no instance led.";

type Figures = (Option<(Recovery, Arc<str>)>, Option<Downtime>, Option<Takeover>);

pub struct Report<'r> {
    pub history: &'r History,
    pub verdict: &'r Verdict,
    /// The command, the scenario and the seed.
    pub title: String,
    /// The base URL of the manual.
    pub manual: Option<&'r str>,
    /// For each group of findings in the verdict: an introductory sentence, and a command that
    /// reproduces the findings. Both are empty if no fault was injected.
    pub repeats: Vec<(String, String)>,
}

/// Redacts `text`, escapes it for HTML and XML, and replaces what XML cannot represent.
fn escaped(text: &str) -> String {
    let is_illegal = |c: char| c.is_control() && c != '\n' || matches!(c, '\u{fffe}' | '\u{ffff}');
    crate::shared::html::escaped(&secrets::redact(text).replace(is_illegal, "\u{fffd}"))
}

impl<'r> Report<'r> {
    /// Builds the report for an interactive lab, in which the user injects the faults.
    pub fn of_open_lab(history: &'r History, verdict: &'r Verdict) -> Self {
        let mut words = shell::own_words();
        words.retain(|word| word != "--load");
        if words.get(2).is_none_or(|word| word != "run") {
            words.insert(words.len().min(2), "run".to_owned());
            words.extend(["--", "YOUR-COMMAND"].map(str::to_owned));
        }
        let repeats = reduce::suggestions(history, verdict, &words);
        let title = "The verdict on your application".to_owned();
        Self { history, verdict, title, manual: None, repeats }
    }

    fn wall_clock(&self, at: Ms) -> DateTime<Local> {
        (self.history.began.unwrap_or(UNIX_EPOCH) + Duration::from_millis(at)).into()
    }

    fn time_of_day(&self, at: Ms) -> String {
        self.wall_clock(at).format("%T%.3f").to_string()
    }

    fn render(&self, write: fn(&Self, &mut String) -> fmt::Result) -> String {
        let mut text = String::new();
        write(self, &mut text).expect("writing to a String cannot fail");
        text
    }

    pub fn junit(&self) -> String {
        self.render(Self::write_junit)
    }

    /// The name and the content of each file.
    pub fn files(&self) -> [(&'static str, String); 3] {
        let html = self.render(Self::write_html);
        [("report.html", html), ("junit.xml", self.junit()), ("verdict.json", self.json())]
    }

    /// Each fault as JSON for the API, with the slowest client's wait, the application's downtime
    /// and the takeover time.
    pub fn faults(&self) -> Vec<Value> {
        let fault = |fault: &Fault| {
            let (wait, downtime, takeover) = self.figures(fault);
            let mut all = fault.json();
            all["wait_ms"] = match wait {
                Some((Recovery::After(ms), _)) => json!(ms),
                _ => Value::Null,
            };
            all["downtime_ms"] = json!(downtime.map(|downtime| downtime.own));
            all["downtime_with_cluster_ms"] = json!(downtime.map(|downtime| downtime.with_cluster));
            let (successor, takeover_ms) = match takeover {
                Some(Takeover::By(id, ms)) => (json!(id), json!(ms)),
                _ => (Value::Null, Value::Null),
            };
            all["successor"] = successor;
            all["takeover_ms"] = takeover_ms;
            let mut tested = proof::tested(&self.verdict.failovers);
            all["is_tested_failover"] = json!(tested.any(|failover| failover.fault == fault.id));
            all
        };
        self.history.faults.iter().map(fault).collect()
    }

    /// The verdict as JSON, for the API and for `verdict.json`.
    pub fn json(&self) -> String {
        let outcome = match self.verdict.outcome {
            Outcome::Passed => "passed",
            Outcome::Failed => "failed",
            Outcome::Inconclusive => "void",
        };
        let Verdict { reason, summary, failovers, writes, .. } = self.verdict;
        let checked = |count: usize| (writes.is_checked || count > 0).then_some(count);
        let writes = self.history.course.asks_write.then(|| {
            json!({
                "acknowledged": writes.acknowledged, "lost": checked(writes.lost),
                "doubled": checked(writes.doubled),
            })
        });
        let verdict = json!({
            "outcome": outcome, "reason": reason, "summary": summary,
            "failovers": proof::tested(failovers).count(), "writes": writes,
            "findings": self.findings(), "faults": self.faults(),
            "text": self.lines().join("\n"),
        });
        secrets::redact_json(verdict).to_string()
    }

    /// The findings, for the lab's page.
    pub fn findings(&self) -> Vec<Value> {
        let finding = |charge: &Charge| {
            let ([head, place, what, remedy], excerpt) =
                (self.wording(charge), self.excerpt(charge));
            json!({
                "rule": charge.finding.rule.name(),
                "fails": charge.fails, "head": head, "place": place, "what": what, "remedy": remedy,
                "evidence": self.evidence(charge), "excerpt": excerpt.join("\n"),
            })
        };
        self.verdict.charges.iter().map(finding).collect()
    }

    /// A line for each finding that explains `charge`.
    fn evidence(&self, charge: &Charge) -> Vec<String> {
        let line = |other: &Charge| {
            let Finding { rule, client, what, .. } = &other.finding;
            format!("Evidence, {}: {client}, {}: {what}", rule.name(), self.occasion(other))
        };
        charge.evidence.iter().map(line).collect()
    }

    /// The fault at which the findings of `charge` began, and their number.
    fn occasion(&self, Charge { finding, count, .. }: &Charge) -> String {
        let fault = fault_at(self.history, finding.at).map_or_else(
            || "before the first fault".to_owned(),
            |fault| format!("at fault {}, {}", fault.id + 1, fault.title()),
        );
        if *count > 1 { format!("{fault} ({count} times in all)") } else { fault }
    }

    fn excerpt(&self, charge: &Charge) -> Vec<String> {
        let lines = excerpt::lines(self.history, &charge.finding).into_iter();
        lines.map(|(at, text)| format!("{} {text}", self.time_of_day(at))).collect()
    }

    fn conclusion(&self) -> String {
        let Verdict { outcome, reason, summary, charges, .. } = self.verdict;
        let failures = charges.iter().filter(|charge| charge.fails).count();
        let (faults, warnings) = (self.history.faults.len(), charges.len() - failures);
        let counts = format!("faults: {faults}, findings: {failures}, warnings: {warnings}");
        match (outcome, reason.as_ref().or(summary.as_ref())) {
            // Keep the prefix "Void:", by which scripts find this line.
            (Outcome::Inconclusive, why) => {
                format!("Void: {} (inconclusive)", why.map_or("", String::as_str))
            }
            (Outcome::Failed, Some(why)) => format!("Failed: {why} ({counts})"),
            (Outcome::Failed, None) => format!("Failed ({counts})"),
            (Outcome::Passed, Some(summary)) => format!("Passed: {summary} ({counts})"),
            (Outcome::Passed, None) => format!("Passed ({counts})"),
        }
    }

    /// The report's "Tested" and "Not tested" lines, and the run's notes.
    fn coverage(&self) -> Vec<String> {
        let (tally, course) = (&self.verdict.tally, &self.history.course);
        if self.history.blind_spot.is_some() || self.history.faults.is_empty() {
            return course.notes.clone();
        }
        let takeovers = self.shows_takeovers().then(|| format!("; takeovers: {}", tally.takeovers));
        let takeovers = takeovers.unwrap_or_default();
        let traffic = format!(
            "; calls: {}, failed: {}; watches broken: {}, resumed: {}; compactions met: {}; \
             regular work: {}; kept leases ended: {}; holders deposed: {}; lost replies: {}",
            tally.calls,
            tally.calls_failed,
            tally.watches_broken,
            tally.watches_resumed,
            tally.watches_compacted,
            tally.regular_work,
            tally.leases_ended,
            tally.holders_deposed,
            tally.replies_lost,
        );
        let traffic = if self.history.stands_alone() { "" } else { &traffic };
        let played = self.history.faults.len();
        let planned = course.planned.max(played);
        let mut lines = vec![format!("Tested: faults: {played} of {planned}{traffic}{takeovers}.")];
        let mut lacks: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        let untested = self.verdict.untested.iter();
        for (rule, why) in untested.filter(|(rule, _)| tally.usage.concerns(**rule)) {
            lacks.entry(why).or_default().push(rule.name());
        }
        for (kind, why) in &course.omitted {
            lacks.entry(why).or_default().push(kind.name());
        }
        let untested =
            |(why, names): (_, Vec<_>)| format!("Not tested: {}: {why}.", names.join(", "));
        lines.extend(lacks.into_iter().map(untested));
        lines.extend(self.verdict.notes.iter().cloned());
        if let restarts @ 1.. = course.restarts.len() {
            lines.push(format!(
                "The command was started again. Restarts: {restarts}, after a failure: {}.",
                course.crashes.len().min(restarts)
            ));
        }
        if course.has_containers && !course.crashes.is_empty() {
            lines.push(format!("Containers that exited by themselves: {}.", course.crashes.len()));
        }
        let is_unnamed =
            |process: &Process| process.pid.is_none() && process.name.starts_with("127.");
        if !self.history.etcd.processes.is_empty()
            && self.history.etcd.processes.iter().all(is_unnamed)
        {
            lines.push("The lab could not tell the processes of this host apart.".to_owned());
        }
        lines.extend(course.notes.iter().cloned());
        lines
    }

    /// The four texts of a finding: its heading, its time and call, what happened, and the remedy.
    fn wording(&self, charge: &Charge) -> [String; 4] {
        let Charge { finding, fails, .. } = charge;
        let level = if *fails { "FAILED" } else { "warning" };
        let weight = if *fails { "fails only under --strict" } else { "does not fail the run" };
        let doubt = finding.doubt.map(|why| format!(" This {weight}: {why}."));
        let time = self.wall_clock(finding.at).to_rfc3339_opts(SecondsFormat::Millis, true);
        let key =
            if finding.key.is_empty() { "without a key".into() } else { quoted(&finding.key) };
        let call = finding.method.map(|method| format!(" {} {key}", method.name()));
        [
            format!(
                "{level} {}: {}, {}",
                finding.rule.name(),
                finding.client,
                self.occasion(charge)
            ),
            format!("{time}{}", call.unwrap_or_default()),
            format!("{}{}", finding.what, doubt.unwrap_or_default()),
            finding.rule.remedy().to_owned(),
        ]
    }

    fn link(&self, rule: Rule) -> Option<String> {
        self.manual.map(|manual| format!("{}/{}", manual.trim_end_matches('/'), rule.page()))
    }

    fn text(&self, index: usize) -> String {
        let (charge, (sentence, command)) = (&self.verdict.charges[index], &self.repeats[index]);
        let lines = self.wording(charge).into_iter().chain(self.link(charge.finding.rule));
        let excerpt = self.excerpt(charge).into_iter().map(|line| format!("  {line}"));
        let repeat = (!command.is_empty()).then(|| format!("{sentence}\n    {command}"));
        lines
            .chain(self.evidence(charge))
            .chain(excerpt)
            .chain(repeat)
            .collect::<Vec<_>>()
            .join("\n  ")
    }

    /// The measurements for `fault`: the slowest client's wait, the application's downtime, and the
    /// change of the application's leader.
    fn figures(&self, fault: &Fault) -> Figures {
        let Verdict { slowest, downtimes, takeovers, .. } = self.verdict;
        let wait = slowest.get(fault.id).cloned().flatten();
        (
            wait,
            downtimes.get(fault.id).copied().flatten(),
            takeovers.get(fault.id).copied().flatten(),
        )
    }

    fn shows_downtime(&self) -> bool {
        self.history.course.asks_ready || self.history.course.asks_write
    }

    fn shows_takeovers(&self) -> bool {
        self.history.course.asks_leads || self.history.needs_failover()
    }

    fn head(&self) -> Vec<&'static str> {
        let of_probes =
            [self.shows_downtime().then_some("down"), self.shows_takeovers().then_some("takeover")];
        let first = ["fault", "began", "lasted", "wait", "client"].into_iter();
        first.chain(of_probes.into_iter().flatten()).chain(["note"]).collect()
    }

    fn captions(&self) -> Vec<&'static str> {
        let down = if self.history.course.asks_write { PAUSE } else { DOWN };
        let all = [
            self.shows_downtime().then_some(down),
            self.shows_takeovers().then_some(TAKEOVER),
            Some(WAIT),
        ];
        all.into_iter().flatten().collect()
    }

    fn row(&self, fault: &Fault) -> Vec<String> {
        let (wait, downtime, takeover) = self.figures(fault);
        let (wait, client) = match &wait {
            None => ("-".to_owned(), ""),
            Some((Recovery::After(ms), client)) => (format!("{ms} ms"), &**client),
            Some((Recovery::Never, client)) => ("never".to_owned(), &**client),
        };
        // Show the instance instead of the client's full name, to keep the table narrow.
        let instance = self.history.instance_of(client).map(|id| id.to_string());
        let down = match downtime {
            Some(Downtime { own, with_cluster: ..250 }) => seconds(own),
            Some(Downtime { own, with_cluster }) => {
                format!("{} (+{})", seconds(own), seconds(with_cluster))
            }
            None => "-".to_owned(),
        };
        let takeover = match takeover {
            Some(Takeover::By(id, ms)) => format!("{}, by {}", seconds(ms), id.number()),
            Some(Takeover::Never) => "none".to_owned(),
            None => "-".to_owned(),
        };
        let cells = [
            Some(format!("{:>2} {}", fault.id + 1, fault.title())),
            Some(self.time_of_day(fault.from)),
            Some(seconds(fault.to.min(self.history.end).saturating_sub(fault.from))),
            Some(wait),
            instance.or_else(|| Some(secrets::redact(client))),
            self.shows_downtime().then_some(down),
            self.shows_takeovers().then_some(takeover),
            Some(fault.note.clone()),
        ];
        cells.into_iter().flatten().collect()
    }

    /// The verdict as text.
    fn lines(&self) -> Vec<String> {
        let summary = self.verdict.summary.as_ref().map(|summary| format!("{summary}\n"));
        let mut lines = vec![format!("\n{}{}\n", summary.unwrap_or_default(), self.title)];
        if !self.history.faults.is_empty() {
            let rows: Vec<_> = self.history.faults.iter().map(|fault| self.row(fault)).collect();
            lines.extend(output::table_lines(&self.head(), &rows));
            lines.push(format!("\n{}\n", self.captions().join("\n")));
        }
        lines
            .extend((0..self.verdict.charges.len()).map(|index| format!("{}\n", self.text(index))));
        lines.into_iter().chain(self.coverage()).chain([self.conclusion()]).collect()
    }

    pub fn print(&self) {
        for line in self.lines() {
            output::line(&line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::check::standard::Standard;
    use crate::lab::check::tests::{call, history, read};
    use crate::lab::check::verdict::decide;
    use crate::lab::faults::table::Kind;
    use crate::lab::history::traffic::{Call, Ending, Method};

    #[test]
    fn lab_report_labels_an_inconclusive_run_with_the_word_void() {
        let mut history = history(Kind::Reset);
        history.course.obstacle = Some("interrupted".into());
        let (history, verdict) = (&history, &decide(&history, &Standard::default()));
        let report =
            Report { history, verdict, title: String::new(), manual: None, repeats: Vec::new() };
        assert_eq!(report.conclusion(), "Void: interrupted (inconclusive)");
        let json: Value = serde_json::from_str(&report.json()).unwrap();
        assert_eq!(json["outcome"], "void");
    }

    #[test]
    fn html_and_junit_reports_show_the_calls_and_output_around_a_finding() {
        let failed =
            Call { key: b"<a>".to_vec(), ..call(Method::Put, 10_250, 10_251, Ending::Failed) };
        let calls = (0..10).map(|s| read(s * 1000)).chain([failed]);
        let mut history = history(Kind::Reset).with_calls(calls);
        *history.output.edit() = vec![(10_260, "<b> pass<&>word".into()), (50_000, "later".into())];
        secrets::add("pass<&>word");
        let (history, verdict) = (&history, &decide(&history, &Standard::default()));
        for manual in [None, Some("https://example.org/")] {
            let (title, repeats) = ("\u{fffe}\u{1b}".into(), vec![("Try:".into(), "a < b".into())]);
            let [(_, html), (_, junit), (_, json)] =
                Report { history, verdict, title, manual, repeats }.files();
            assert!(json.contains("| <b> [redacted]"), "{json}");
            for text in [&html, &junit] {
                assert!(text.contains(":10.250") && text.contains(" Put &quot;&lt;a&gt;&quot;"));
                assert!(text.contains(Rule::NeverRecovered.remedy()));
                assert!(!text.contains(['\u{fffe}', '\u{1b}']) && !text.contains("later"));
                let parts = [
                    "Range at node1: answered (9 times)",
                    "-- fault 1: reset",
                    "at node1: failed",
                    "| &lt;b&gt; [redacted]",
                    "a &lt; b",
                    "Tested: faults: 1 of 1",
                ];
                let places = parts.map(|part| text.find(part).expect(part));
                assert!(places.is_sorted(), "{text}");
            }
            assert!(!html.contains("watch-abandoned"), "the client has no watch");
            assert_eq!(html.contains("href"), manual.is_some());
            assert!(junit.contains(r#"failures="1" errors="0" skipped="24""#), "{junit}");
        }
    }
}
