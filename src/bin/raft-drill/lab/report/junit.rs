//! The report as `JUnit` XML.

use super::{Report, escaped};
use crate::lab::check::{Outcome, Rule, Verdict};
use clap::ValueEnum as _;
use std::fmt::{self, Write as _};

impl Report<'_> {
    /// Writes one test case for each rule, and one for the user's commands.
    pub(super) fn write_junit(&self, out: &mut String) -> fmt::Result {
        let Verdict { outcome, reason, charges, untested, .. } = self.verdict;
        let texts = |rule: Rule, fails: bool| {
            let is_own =
                |at: &usize| charges[*at].finding.rule == rule && charges[*at].fails == fails;
            (0..charges.len()).filter(is_own).map(|at| self.text(at)).collect::<Vec<_>>().join("\n")
        };
        let result = |failure: String, lack: Option<&&str>| match reason {
            Some(why) if *outcome == Outcome::Inconclusive => Some(("error", why.clone())),
            _ if !failure.is_empty() => Some(("failure", failure)),
            _ => lack.map(|why| ("skipped", (*why).to_owned())),
        };
        let case = |rule: &Rule| {
            let mut evidence = charges.iter().flat_map(|charge| &charge.evidence);
            let explains = evidence.any(|charge| charge.finding.rule == *rule);
            let skip = if explains {
                Some(&"see the evidence of another finding")
            } else {
                untested.get(rule)
            };
            (rule.name(), result(texts(*rule, true), skip), texts(*rule, false))
        };
        let applies = |rule: &&Rule| rule.needs_no_traffic() || !self.history.stands_alone();
        let mut cases: Vec<_> = Rule::value_variants().iter().filter(applies).map(case).collect();
        let command = result(reason.clone().unwrap_or_default(), None);
        cases.push(("command".to_owned(), command, self.coverage().join("\n")));
        let [failures, errors, skipped] = ["failure", "error", "skipped"].map(|tag| {
            cases.iter().filter_map(|case| case.1.as_ref()).filter(|(name, _)| *name == tag).count()
        });
        writeln!(
            out,
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"{}\" tests=\"{}\" \
             failures=\"{failures}\" errors=\"{errors}\" skipped=\"{skipped}\" time=\"{:.1}\">",
            escaped(&self.title),
            cases.len(),
            self.history.end as f64 / 1000.0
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
