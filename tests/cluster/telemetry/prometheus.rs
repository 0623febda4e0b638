//! A real Prometheus that evaluates the alerts of `deploy/prometheus`.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use harness::launch::Process;
use harness::{free_port, http};
use serde_json::Value;

const CONFIG: &str = include_str!("../../../deploy/prometheus/prometheus.yml");
pub const ALERTS: &str = include_str!("../../../deploy/prometheus/alerts.yml");

/// A Prometheus server with the configuration in `deploy/prometheus`, but with the test's targets
/// and shorter intervals.
pub struct Prometheus {
    _process: Process,
    addr: String,
}

impl Prometheus {
    pub fn start(folder: &Path, targets: &[String]) -> Self {
        let shipped = r#"["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"]"#;
        let targets = format!("{targets:?}");
        let mut config = CONFIG.to_owned();
        for (from, to) in [("_interval: 5s", "_interval: 1s"), (shipped, targets.as_str())] {
            assert!(config.contains(from), "{from} is not in {config}");
            config = config.replace(from, to);
        }
        fs::write(folder.join("prometheus.yml"), config).expect("a file");
        fs::write(folder.join("alerts.yml"), ALERTS).expect("a file");
        let addr = format!("127.0.0.1:{}", free_port());
        let mut command = Command::new("prometheus");
        command
            .arg(format!("--config.file={}", folder.join("prometheus.yml").display()))
            .arg(format!("--storage.tsdb.path={}", folder.join("prometheus").display()))
            .arg(format!("--web.listen-address={addr}"));
        let process = Process::spawn_logged(&mut command, &folder.join("prometheus.log"));
        Self { _process: process.expect("prometheus is installed"), addr }
    }

    async fn get(&self, path: &str) -> Result<Value, String> {
        let answer = http::request(&self.addr, "GET", path).await;
        let answer = answer.map_err(|error| error.to_string())?;
        let body: Value = serde_json::from_str(&answer.body).map_err(|error| error.to_string())?;
        if body["status"] == "success" { Ok(body["data"].clone()) } else { Err(body.to_string()) }
    }

    /// The current samples of a query, without NaN values.
    pub async fn query(&self, query: &str) -> Result<Vec<f64>, String> {
        let mut path = "/api/v1/query?query=".to_owned();
        for byte in query.bytes() {
            write!(path, "%{byte:02x}").expect("writing to a string cannot fail");
        }
        let found = self.get(&path).await.map_err(|error| format!("{query}: {error}"))?;
        let samples = found["result"].as_array().expect("a vector").iter();
        let value = |sample: &Value| sample["value"][1].as_str()?.parse::<f64>().ok();
        Ok(samples.filter_map(value).filter(|value| !value.is_nan()).collect())
    }

    /// Returns the name and the state of every alert. Fails until all rules have been evaluated.
    pub async fn alerts(&self) -> Result<Vec<(String, String)>, String> {
        let mut states = Vec::new();
        for group in self.get("/api/v1/rules").await?["groups"].as_array().expect("groups") {
            for rule in group["rules"].as_array().expect("rules") {
                let name = rule["name"].as_str().expect("a name").to_owned();
                if rule["health"] != "ok" {
                    return Err(format!("{name}: {} {}", rule["health"], rule["lastError"]));
                }
                states.push((name, rule["state"].as_str().expect("a state").to_owned()));
            }
        }
        Ok(states)
    }
}
