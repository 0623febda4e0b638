//! The logs beside the report.

use crate::lab::history::History;
use crate::lab::report::secrets;
use crate::lab::workload::WRITER_LABEL;
use chrono::{DateTime, SecondsFormat, Utc};
use serde_json::Value;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

const OF_WRITERS: &str = "lab-writers.log";

/// Removes the logs that the earlier verdict in `folder` lists, so that none passes for this run's.
pub fn remove_earlier(folder: &Path) {
    let verdict = std::fs::read(folder.join("verdict.json")).unwrap_or_default();
    let verdict: Value = serde_json::from_slice(&verdict).unwrap_or_default();
    let names = verdict["logs"].as_array().into_iter().flatten().filter_map(Value::as_str);
    for name in names.filter(|name| !name.contains('/')) {
        std::fs::remove_file(folder.join(name)).ok();
    }
}

/// Writes what the writers have printed beside their numbers. Returns the file's name, if any.
pub fn save_writers(history: &History, folder: &Path) -> Result<Option<String>, String> {
    let lines = history.output.iter().filter(|(_, line)| line.starts_with(WRITER_LABEL));
    let lines = lines.map(|(at, line)| {
        let time = history.began.unwrap_or(UNIX_EPOCH) + Duration::from_millis(*at);
        let time = DateTime::<Utc>::from(time).to_rfc3339_opts(SecondsFormat::Millis, true);
        [&time, " ", &secrets::redact(line), "\n"].concat()
    });
    let text: String = lines.collect();
    if text.is_empty() {
        return Ok(None);
    }
    std::fs::write(folder.join(OF_WRITERS), text).map_err(|why| format!("{OF_WRITERS}: {why}"))?;
    Ok(Some(OF_WRITERS.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_logs_of_the_earlier_report_are_removed() {
        let top = tempfile::tempdir().unwrap();
        let folder = top.path().join("report");
        std::fs::create_dir(&folder).unwrap();
        let mut history = History::default();
        history.add_output(5, format!("{WRITER_LABEL}db1: refused"));
        let name = save_writers(&history, &folder).unwrap().unwrap();
        let saved = std::fs::read_to_string(folder.join(&name)).unwrap();
        assert_eq!(saved, "1970-01-01T00:00:00.005Z writer for db1: refused\n");
        let verdict = serde_json::json!({"logs": [name, "../outside.log"]}).to_string();
        for (file, text) in [("verdict.json", &*verdict), ("own.log", ""), ("../outside.log", "")] {
            std::fs::write(folder.join(file), text).unwrap();
        }
        remove_earlier(&folder);
        let exist = [&*name, "own.log", "../outside.log"].map(|file| folder.join(file).exists());
        assert_eq!(exist, [false, true, true]);
    }
}
