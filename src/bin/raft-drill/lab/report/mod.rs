//! The verdict of a run: as text, as one HTML page, and as `JUnit` XML.

mod excerpt;

use super::fault::{Fault, Ms, member_name};
use super::finding::Rule;
use super::judge::{self, Recovery, quoted, seconds};
use super::record::{Process, Record, Role};
use super::verdict::{Charge, Outcome, Verdict};
use crate::shared::html::{self, PAGE, STYLE};
use crate::shared::output;
use chrono::{DateTime, Local, SecondsFormat};
use clap::ValueEnum as _;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::time::{Duration, UNIX_EPOCH};

/// Has the colours of the lab's page.
const OWN_STYLE: &str = include_str!("report.css");

const CAPTION: &str =
    "The wait is the longest of any client for a success, while the cluster served.";

pub struct Report<'r> {
    pub record: &'r Record,
    pub verdict: &'r Verdict,
    /// The command, the scenario and the seed.
    pub title: String,
    /// Where the manual's pages are.
    pub manual: Option<&'r str>,
    /// For each charge, a sentence and the command that repeats it. Both are empty without a fault.
    pub repeats: Vec<(String, String)>,
}

/// Also replaces the characters that XML has no way to write.
fn escaped(text: &str) -> String {
    let is_illegal =
        |one: char| one.is_control() && one != '\n' || matches!(one, '\u{fffe}' | '\u{ffff}');
    html::escaped(&text.replace(is_illegal, "\u{fffd}"))
}

impl Report<'_> {
    fn wall_clock(&self, at: Ms) -> DateTime<Local> {
        (self.record.began.unwrap_or(UNIX_EPOCH) + Duration::from_millis(at)).into()
    }

    fn time_of_day(&self, at: Ms) -> String {
        self.wall_clock(at).format("%T%.3f").to_string()
    }

    fn say(&self, text: &str) {
        output::line(&self.record.secrets.redact(text));
    }

    /// The name and the content of each file.
    pub fn files(&self) -> [(&'static str, String); 2] {
        let (mut html, mut junit) = (String::new(), String::new());
        self.html(&mut html).and(self.junit(&mut junit)).expect("a string takes any text");
        [("report.html", html), ("junit.xml", junit)]
            .map(|(name, text)| (name, self.record.secrets.redact(&text)))
    }

    /// The findings, for the lab's page.
    pub fn findings(&self) -> Vec<Value> {
        let finding = |charge: &Charge| {
            let ([head, place, what, remedy], excerpt) =
                (self.wording(charge), self.excerpt(charge));
            json!({
                "fails": charge.fails, "head": head, "place": place, "what": what, "remedy": remedy,
                "excerpt": excerpt.join("\n"),
            })
        };
        self.verdict.charges.iter().map(finding).collect()
    }

    fn excerpt(&self, charge: &Charge) -> Vec<String> {
        let lines = excerpt::lines(self.record, &charge.finding).into_iter();
        lines.map(|(at, text)| format!("{} {text}", self.time_of_day(at))).collect()
    }

    fn conclusion(&self) -> String {
        let Verdict { outcome, reason, charges, .. } = self.verdict;
        let failures = charges.iter().filter(|charge| charge.fails).count();
        let (faults, warnings) = (self.record.faults.len(), charges.len() - failures);
        let counts = format!("faults: {faults}, findings: {failures}, warnings: {warnings}");
        match (outcome, reason) {
            (Outcome::Void, why) => format!("Void: {}", why.as_deref().unwrap_or_default()),
            (Outcome::Failed, Some(why)) => format!("Failed: {why} ({counts})"),
            (Outcome::Failed, None) => format!("Failed ({counts})"),
            (Outcome::Passed, _) => format!("Passed ({counts})"),
        }
    }

    /// What was put to the test, and what was not.
    fn coverage(&self) -> Vec<String> {
        let (tally, course) = (&self.verdict.tally, &self.record.course);
        if self.record.blind_spot.is_some() || self.record.faults.is_empty() {
            return course.notes.clone();
        }
        let mut lines = vec![format!(
            "Tested: faults: {} of {}; calls: {}, failed: {}; watches broken: {}, resumed: {}; \
             compactions met: {}; regular work: {}; leases ended: {}; holders deposed: {}; \
             lost replies: {}.",
            self.record.faults.len(),
            course.planned.max(self.record.faults.len()),
            tally.calls,
            tally.calls_failed,
            tally.watches_broken,
            tally.watches_resumed,
            tally.watches_compacted,
            tally.regular_work,
            tally.leases_ended,
            tally.holders_deposed,
            tally.replies_lost,
        )];
        let mut lacks: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (rule, why) in &self.verdict.untested {
            lacks.entry(why).or_default().push(rule.name());
        }
        for (kind, why) in &course.omitted {
            lacks.entry(why).or_default().push(kind.name());
        }
        let untested =
            |(why, names): (_, Vec<_>)| format!("Not tested: {}: {why}.", names.join(", "));
        lines.extend(lacks.into_iter().map(untested));
        if let restarts @ 1.. = course.restarts.len() {
            lines.push(format!(
                "The command was started again. Restarts: {restarts}, after a failure: {}.",
                course.crashes.len()
            ));
        }
        let is_unnamed = |one: &Process| one.pid.is_none() && one.name.starts_with("127.");
        if !self.record.processes.is_empty() && self.record.processes.iter().all(is_unnamed) {
            lines.push("The lab could not tell the processes of this host apart.".to_owned());
        }
        lines.extend(course.notes.iter().cloned());
        lines
    }

    /// The heading, the place, what happened, and the remedy.
    fn wording(&self, Charge { finding, count, fails }: &Charge) -> [String; 4] {
        let fault = judge::fault_at(self.record, finding.at).map_or_else(
            || "before the first fault".to_owned(),
            |fault| format!("at fault {}, {}", fault.id + 1, fault.title()),
        );
        let level = if *fails { "FAILED" } else { "warning" };
        let again = if *count > 1 { format!(" ({count} times in all)") } else { String::new() };
        let weight = if *fails { "fails only under --strict" } else { "does not fail the run" };
        let doubt = finding.doubt.map(|why| format!(" This {weight}: {why}."));
        let time = self.wall_clock(finding.at).to_rfc3339_opts(SecondsFormat::Millis, true);
        let key =
            if finding.key.is_empty() { "without a key".into() } else { quoted(&finding.key) };
        let call = finding.method.map(|method| format!(" {} {key}", method.name()));
        [
            format!("{level} {}: {}, {fault}{again}", finding.rule.name(), finding.client),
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
        lines.chain(excerpt).chain(repeat).collect::<Vec<_>>().join("\n  ")
    }

    const HEAD: [&'static str; 6] = ["fault", "began", "lasted", "wait", "client", "note"];

    fn row(&self, fault: &Fault) -> Vec<String> {
        let (wait, client) = match &self.verdict.slowest[fault.id] {
            None => ("-".to_owned(), ""),
            Some((Recovery::After(ms), client)) => (format!("{ms} ms"), &**client),
            Some((Recovery::Never, client)) => ("never".to_owned(), &**client),
        };
        vec![
            format!("{:>2} {}", fault.id + 1, fault.title()),
            self.time_of_day(fault.from),
            seconds(fault.to.min(self.record.end).saturating_sub(fault.from)),
            wait,
            self.record.secrets.redact(client),
            fault.note.clone(),
        ]
    }

    pub fn print(&self) {
        self.say(&format!("\n{}\n", self.title));
        if !self.record.faults.is_empty() {
            let rows: Vec<_> = self.record.faults.iter().map(|fault| self.row(fault)).collect();
            output::table(&Self::HEAD, &rows);
            output::line(&format!("\n{CAPTION}\n"));
        }
        for index in 0..self.verdict.charges.len() {
            self.say(&format!("{}\n", self.text(index)));
        }
        for line in self.coverage().into_iter().chain([self.conclusion()]) {
            self.say(&line);
        }
    }

    fn html(&self, out: &mut String) -> fmt::Result {
        let colour = match self.verdict.outcome {
            Outcome::Passed => "good",
            Outcome::Failed => "bad",
            Outcome::Void => "warn",
        };
        let coverage: Vec<String> = self.coverage().iter().map(|line| escaped(line)).collect();
        writeln!(
            out,
            "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
             <title>Lab report</title>\n<style>\n{STYLE}{PAGE}{OWN_STYLE}</style>\n</head>\n\
             <body>\n<h1>Lab report</h1>\n<p class=\"verdict {colour}\">{}</p>\n\
             <p class=\"faint\">{}</p>\n<h2>Findings</h2>\n<ol>",
            escaped(&self.conclusion()),
            escaped(&self.title),
        )?;
        for (charge, (sentence, command)) in self.verdict.charges.iter().zip(&self.repeats) {
            let [head, place, what, remedy] = self.wording(charge).map(|text| escaped(&text));
            let colour = if charge.fails { "bad" } else { "warn" };
            let link = self.link(charge.finding.rule);
            let link = link.map(|url| format!(" <a href=\"{}\">More</a>", escaped(&url)));
            writeln!(
                out,
                "<li><header class=\"{colour}\">{head}</header><p><code>{place}</code></p>\
                 <p>{what}</p><p class=\"faint\">{remedy}{}</p>\n<pre>{}</pre>\n\
                 <p class=\"faint\">{sentence}</p><pre class=\"command\">{}</pre></li>",
                link.unwrap_or_default(),
                escaped(&self.excerpt(charge).join("\n")),
                escaped(command)
            )?;
        }
        let blank = if self.verdict.charges.is_empty() { "<li>None.</li>" } else { "" };
        writeln!(out, "{blank}</ol>\n<h2>Coverage</h2>\n<p>{}</p>", coverage.join("<br>\n"))?;
        writeln!(out, "<h2>Members and faults</h2>\n<figure>")?;
        self.lanes(out)?;
        write!(out, "</figure>\n<h2>Recovery</h2>\n<figure><table><tr>")?;
        Self::HEAD.iter().try_for_each(|cell| write!(out, "<th>{cell}</th>"))?;
        for fault in &self.record.faults {
            let mut row = self.row(fault);
            let note = row.pop().filter(|note| !note.is_empty()).map(|note| format!("; {note}"));
            row.push(fault.kind.help() + &note.unwrap_or_default());
            write!(out, "</tr>\n<tr>")?;
            row.iter().try_for_each(|cell| write!(out, "<td>{}</td>", escaped(cell)))?;
        }
        writeln!(out, "</tr></table></figure>\n<p class=\"faint\">{CAPTION}</p>\n</body>\n</html>")
    }

    fn lanes(&self, out: &mut String) -> fmt::Result {
        let (size, end) = (self.record.lanes.len(), self.record.end.max(1));
        let x = |at: Ms| 50 + 890 * at.min(end) / end;
        let bottom = 24 + 26 * size;
        writeln!(out, "<svg viewBox=\"0 0 950 {}\" role=\"img\">", bottom + 20)?;
        for fault in &self.record.faults {
            let (left, width) = (x(fault.from), (x(fault.to) - x(fault.from)).max(1));
            writeln!(
                out,
                "<rect class=\"grid band\" x=\"{left}\" width=\"{width}\" y=\"16\" height=\"{}\"/>\
                 <text x=\"{left}\" y=\"12\">{}</text>",
                bottom - 16,
                fault.id + 1
            )?;
        }
        for member in 0..size {
            let y = 24 + 26 * member;
            writeln!(out, "<text y=\"{}\">{}</text>", y + 13, member_name(member))?;
            for (role, time) in self.record.periods(member, end) {
                let class = match role {
                    Role::Leader => "leader",
                    Role::Follower => "follower",
                    Role::Leaderless => "leaderless",
                    Role::Unreachable => "unreachable",
                };
                let (left, width) = (x(time.start), x(time.end).saturating_sub(x(time.start)));
                let place = format!("x=\"{left}\" width=\"{width}\" y=\"{y}\" height=\"18\"");
                writeln!(out, "<rect class=\"{class}\" {place}/>")?;
            }
        }
        writeln!(
            out,
            "<text x=\"50\" y=\"{}\"><tspan class=\"leader\">■</tspan> leader \
             <tspan class=\"follower\">■</tspan> follower <tspan class=\"leaderless\">■</tspan> no \
             leader <tspan class=\"unreachable\">■</tspan> unreachable</text></svg>",
            bottom + 16
        )
    }

    /// A test case for each rule, and one for the user's commands.
    fn junit(&self, out: &mut String) -> fmt::Result {
        let Verdict { outcome, reason, charges, untested, .. } = self.verdict;
        let texts = |rule: Rule, fails: bool| {
            let is_own =
                |at: &usize| charges[*at].finding.rule == rule && charges[*at].fails == fails;
            (0..charges.len()).filter(is_own).map(|at| self.text(at)).collect::<Vec<_>>().join("\n")
        };
        let result = |failure: String, lack: Option<&&str>| match reason {
            Some(why) if *outcome == Outcome::Void => Some(("error", why.clone())),
            _ if !failure.is_empty() => Some(("failure", failure)),
            _ => lack.map(|why| ("skipped", (*why).to_owned())),
        };
        let case = |rule: &Rule| {
            (rule.name(), result(texts(*rule, true), untested.get(rule)), texts(*rule, false))
        };
        let mut cases: Vec<_> = Rule::value_variants().iter().map(case).collect();
        let command = result(reason.clone().unwrap_or_default(), None);
        cases.push(("command".to_owned(), command, self.coverage().join("\n")));
        let [failures, errors, skipped] = ["failure", "error", "skipped"].map(|tag| {
            cases.iter().filter_map(|case| case.1.as_ref()).filter(|(own, _)| *own == tag).count()
        });
        writeln!(
            out,
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"{}\" tests=\"{}\" \
             failures=\"{failures}\" errors=\"{errors}\" skipped=\"{skipped}\" time=\"{:.1}\">",
            escaped(&self.title),
            cases.len(),
            self.record.end as f64 / 1000.0
        )?;
        for (name, result, remarks) in &cases {
            write!(out, "<testcase classname=\"lab\" name=\"{name}\">")?;
            if let Some((tag, text)) = result {
                let message = escaped(text.lines().next().unwrap_or_default());
                write!(out, "<{tag} message=\"{message}\">{}</{tag}>", escaped(text))?;
            }
            writeln!(out, "<system-out>{}</system-out></testcase>", escaped(remarks))?;
        }
        writeln!(out, "</testsuite>")
    }
}

#[cfg(test)]
mod tests {
    use super::super::fault::Kind;
    use super::super::judge::tests::{call, read, record};
    use super::super::traffic::{Call, Ending, Method};
    use super::super::verdict::{Standard, decide};
    use super::*;

    #[test]
    fn finding_stands_by_itself_and_idle_rules_are_skipped() {
        let failed =
            Call { key: b"<a>".to_vec(), ..call(Method::Put, 10_250, 10_251, Ending::Failed) };
        let calls = (0..10).map(|s| read(s * 1000)).chain([failed]).collect();
        let mut record = Record { calls, ..record(Kind::Reset) };
        record.output = [(10_260, "<b> password".into()), (50_000, "later".into())].into();
        record.secrets.add("password");
        let (record, verdict) = (&record, &decide(&record, &Standard::default()));
        for manual in [None, Some("https://example.org/")] {
            let (title, repeats) = ("\u{fffe}\u{1b}".into(), vec![("Try:".into(), "a < b".into())]);
            let [(_, html), (_, junit)] =
                Report { record, verdict, title, manual, repeats }.files();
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
                    "Not tested: watch-abandoned, watches-piled-up: no watch broke.",
                ];
                let places = parts.map(|part| text.find(part).expect(part));
                assert!(places.is_sorted(), "{text}");
            }
            assert_eq!(html.contains("href"), manual.is_some());
            assert!(junit.contains(r#"failures="1" errors="0" skipped="16""#), "{junit}");
        }
    }

    #[test]
    fn colours_are_those_of_the_page() {
        let page = include_str!("../../../../api/admin/console/console.css");
        let colours =
            OWN_STYLE.split(['{', ';']).map(str::trim).filter(|one| one.starts_with("--"));
        assert_eq!(colours.filter(|colour| page.contains(colour)).count(), 8);
    }
}
