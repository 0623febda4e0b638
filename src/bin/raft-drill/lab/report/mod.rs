//! The verdict of a run: as text and JSON, as one HTML page, and as `JUnit` XML.

mod excerpt;
mod html;
mod junit;
pub mod logs;
mod news;
mod plot;
pub mod reduce;
pub mod secrets;
pub mod server;
pub mod shell;

use crate::lab::check::probes::{self, Downtime, Takeover};
use crate::lab::check::proof::DELAY_SHOWN;
use crate::lab::check::{
    Charge, Finding, Judgement, Outcome, Rule, Verdict, proof, quoted, seconds,
};
use crate::lab::etcd::rules::Recovery;
use crate::lab::history::{Cue, Fault, History, Ledger, Ms, Process, fault_at};
use crate::lab::report::secrets::output;
use chrono::{DateTime, Local, SecondsFormat};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

const WAIT: &str = "The wait is the longest time that any client waited for a successful call \
     while the cluster was available.";
const DOWN: &str = "Down is the time in which no instance was ready.";
const PAUSE: &str = "Down is the longest pause between two acknowledged writes.";
const SHORTAGES: &str =
    "While a fault kept too many instances down, the outage was forced, and is not counted.";
const BRACKETS: &str = "The part of it in which the cluster was unavailable too is in brackets.";
const DELAYS: &str =
    "The time after \"lab\" is not counted, because the lab's own delay may explain it.";
const TAKEOVER: &str = "A takeover lasts from the beginning of the fault until an instance leads. \
                        A dash means that the leader stayed, and \"none\" that no instance led.";

const COLUMNS: [&str; 9] =
    ["fault", "began", "lasted", "service", "wait", "client", "down", "takeover", "note"];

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

    /// The name and the content of each file but `history.json`.
    pub fn files(&self) -> [(&'static str, String); 3] {
        let html = self.render(Self::write_html);
        [("report.html", html), ("junit.xml", self.junit()), ("verdict.json", self.json())]
    }

    /// Writes the history without the traffic, from which a check can judge the run again.
    pub fn write_history(&self, file: impl io::Write) -> io::Result<()> {
        #[derive(Serialize)]
        struct Saved<'s> {
            #[serde(flatten)]
            rest: Value,
            ledger: &'s Ledger,
        }
        let saved =
            Saved { rest: secrets::redact_json(json!(self.history)), ledger: &self.history.ledger };
        let mut file = io::BufWriter::new(file);
        serde_json::to_writer(&mut file, &saved)?;
        io::Write::flush(&mut file)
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
            all["downtime_with_lab_ms"] = json!(downtime.map(|downtime| downtime.with_lab));
            let (successor, takeover_ms) = match takeover {
                Some(Takeover::By(id, ms)) => (json!(id), json!(ms)),
                _ => (Value::Null, Value::Null),
            };
            all["successor"] = successor;
            all["takeover_ms"] = takeover_ms;
            let mut tested = proof::tested(&self.verdict.judgement.failovers);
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
        let Verdict { reason, summary, judgement: Judgement { failovers, audit, .. }, .. } =
            self.verdict;
        let is_checked = proof::is_checked(self.history, audit);
        let checked = |count: usize| (is_checked || count > 0).then_some(count);
        let writes = self.history.course.asks_write.then(|| {
            json!({
                "acknowledged": audit.acknowledged, "lost": checked(audit.lost.len()),
                "doubled": checked(audit.doubled.len()),
                "stale_reads": checked(audit.staleness.reads),
                "staleness_ms": audit.staleness.longest.or(is_checked.then_some(0)),
            })
        });
        let verdict = json!({
            "outcome": outcome, "reason": reason, "summary": summary,
            "failovers": proof::tested(failovers).count(), "writes": writes,
            "findings": self.findings(), "faults": self.faults(), "logs": self.history.course.logs,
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
            |fault| format!("at {}", self.history.mention(fault)),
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
            (Outcome::Failed, _)
                if let (Some(why), Some(summary), 1..) = (reason, summary, failures) =>
            {
                format!("Failed: {why}; {summary} ({counts})")
            }
            (Outcome::Failed, Some(why)) => format!("Failed: {why} ({counts})"),
            (Outcome::Failed, None) => format!("Failed ({counts})"),
            (Outcome::Passed, Some(summary)) => format!("Passed: {summary} ({counts})"),
            (Outcome::Passed, None) => format!("Passed ({counts})"),
        }
    }

    /// The report's "Tested" and "Not tested" lines, and the run's notes.
    fn coverage(&self) -> Vec<String> {
        let (tally, course) = (&self.verdict.judgement.tally, &self.history.course);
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
        lines.extend(self.verdict.judgement.notes.iter().cloned());
        if let restarts @ 1.. = course.restarts.len() {
            lines.push(format!(
                "The command was started again. Restarts: {restarts}, after a failure: {}.",
                course.crashes.len().min(restarts)
            ));
        } else if course.failure.is_none() && !course.crashes.is_empty() {
            lines.push(format!("Instances that exited by themselves: {}.", course.crashes.len()));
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
            finding.advice.unwrap_or(finding.rule.remedy(self.history.stands_alone())).to_owned(),
        ]
    }

    fn link(&self, rule: Rule) -> Option<String> {
        let page =
            if self.history.stands_alone() { "lab-reference.md#findings" } else { rule.page() };
        self.manual.map(|manual| format!("{}/{page}", manual.trim_end_matches('/')))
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
        let Judgement { slowest, downtimes, takeovers, .. } = &self.verdict.judgement;
        let wait = slowest.get(fault.id).cloned().flatten();
        (
            wait,
            downtimes.get(fault.id).copied().flatten(),
            takeovers.get(fault.id).copied().flatten(),
        )
    }

    fn shows_takeovers(&self) -> bool {
        self.verdict.judgement.takeovers.iter().any(Option::is_some)
    }

    /// The head and the rows of the table of faults, without the columns that would be empty.
    fn table(&self) -> (Vec<&'static str>, Vec<Vec<String>>) {
        let rows: Vec<_> = self.history.faults.iter().map(|fault| self.row(fault)).collect();
        let is_filled = |at: &usize| rows.iter().any(|row| !["", "-"].contains(&&*row[*at]));
        let shown = || (0..COLUMNS.len()).filter(is_filled);
        let cells = |row: &[String; COLUMNS.len()]| shown().map(|at| row[at].clone()).collect();
        (shown().map(|at| COLUMNS[at]).collect(), rows.iter().map(cells).collect())
    }

    /// What the columns in `head` mean.
    fn captions(&self, head: &[&str]) -> Vec<&'static str> {
        let down = if self.history.course.asks_write { PAUSE } else { DOWN };
        let mut downtimes = self.verdict.judgement.downtimes.iter().flatten();
        let has_brackets = downtimes.clone().any(|it| it.with_cluster >= DELAY_SHOWN);
        let brackets = has_brackets.then_some(("down", BRACKETS));
        let all = [("down", down)]
            .into_iter()
            .chain(probes::shortages(self.history).spans().next().map(|_| ("down", SHORTAGES)))
            .chain(brackets)
            .chain(downtimes.any(|it| it.with_lab >= DELAY_SHOWN).then_some(("down", DELAYS)))
            .chain([("takeover", TAKEOVER), ("wait", WAIT)]);
        all.filter(|(column, _)| head.contains(column)).map(|(_, caption)| caption).collect()
    }

    fn row(&self, fault: &Fault) -> [String; COLUMNS.len()] {
        let (wait, downtime, takeover) = self.figures(fault);
        let (wait, client) = match &wait {
            None => ("-".to_owned(), ""),
            Some((Recovery::After(ms), client)) => (format!("{ms} ms"), &**client),
            Some((Recovery::Never, client)) => ("never".to_owned(), &**client),
        };
        // Show the instance instead of the client's full name, to keep the table narrow.
        let instance = self.history.instance_of(client).map(|id| self.history.name_of(id));
        let down = downtime.map_or("-".to_owned(), |Downtime { own, with_cluster, with_lab }| {
            let parts = [("", with_cluster), ("lab ", with_lab)].into_iter();
            let shown = parts.filter(|(_, time)| *time >= DELAY_SHOWN);
            shown
                .fold(seconds(own), |all, (name, time)| format!("{all} ({name}+{})", seconds(time)))
        });
        let takeover = match takeover {
            Some(Takeover::By(id, ms)) => {
                let name = self.history.instances[id.index()].name.clone();
                format!("{}, by {}", seconds(ms), name.unwrap_or_else(|| id.number()))
            }
            Some(Takeover::Never) => "none".to_owned(),
            None => "-".to_owned(),
        };
        let note = match fault.cue {
            Cue::Successor if fault.note.is_empty() => "during its takeover",
            _ => &fault.note,
        };
        [
            format!("{:>2} {}", fault.id + 1, fault.title()),
            self.time_of_day(fault.from),
            seconds(fault.to.min(self.history.end).saturating_sub(fault.from)),
            secrets::redact(&self.history.service_of(fault).unwrap_or_default()),
            wait,
            secrets::redact(instance.as_deref().unwrap_or(client)),
            down,
            takeover,
            note.to_owned(),
        ]
    }

    /// The verdict as text.
    fn lines(&self) -> Vec<String> {
        let summary = self.verdict.summary.as_ref().map(|summary| format!("{summary}\n"));
        let mut lines = vec![format!("\n{}{}\n", summary.unwrap_or_default(), self.title)];
        if !self.history.faults.is_empty() {
            let (head, rows) = self.table();
            lines.extend(output::table_lines(&head, &rows));
            lines.push(format!("\n{}\n", self.captions(&head).join("\n")));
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
    use crate::lab::check::tests::reads::shared;
    use crate::lab::check::tests::{call, history, read};
    use crate::lab::check::{Standard, decide};
    use crate::lab::faults::Kind;
    use crate::lab::history::{Call, Ending, Etcd, Method};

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
    fn saved_history_of_a_service_without_etcd_is_judged_as_the_run_was() {
        let mut history = shared(|_, second, list| list.retain(|it| second < 41 || *it != 301));
        history.etcd = Etcd::default();
        let (history, verdict) = (&history, &decide(&history, &Standard::default()));
        let report = |history, verdict| {
            let repeats = vec![Default::default()];
            Report { history, verdict, title: String::new(), manual: None, repeats }
        };
        let ([(_, html), (_, junit), (_, json)], mut saved) =
            (report(history, verdict).files(), Vec::new());
        report(history, verdict).write_history(&mut saved).unwrap();
        assert!(json.contains("FAILED write-lost: instance 1, at fault 1, isolate"), "{json}");
        for word in ["lease", "node1", "<th>wait", "<th>takeover", "cluster was"] {
            assert!(![&html, &junit, &json].iter().any(|text| text.contains(word)), "{word}");
        }
        let replayed: History = serde_json::from_slice(&saved).unwrap();
        assert_eq!(report(&replayed, &decide(&replayed, &Standard::default())).files()[2].1, json);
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
                assert!(text.contains(Rule::NeverRecovered.remedy(false)));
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
            assert!(junit.contains(r#"failures="1" errors="0" skipped="29""#), "{junit}");
        }
    }
}
