//! Runs the hooks `pre_stop` and `post_start` of a service. Compose runs them, and docker does not.

use crate::lab::instances::compose::model::{entries, items, literal, text};
use crate::shared::docker;
use serde_json::Value;
use std::time::Duration;
use tokio::time::timeout;

const HOOK_WITHIN: Duration = Duration::from_mins(1);

/// The arguments of docker that run `hook` in `container`.
fn arguments(hook: &Value, container: &str) -> Vec<String> {
    let option = |name: &str, value: &Value| Some(format!("--{name}={}", literal(value.as_str()?)));
    let variables = entries(&hook["environment"]);
    let variables = variables.filter_map(|(name, value)| option(&format!("env={name}"), value));
    let mut all = vec!["exec".to_owned()];
    all.extend(option("user", &hook["user"]));
    all.extend(option("workdir", &hook["working_dir"]));
    all.extend((hook["privileged"] == true).then(|| "--privileged".to_owned()));
    all.extend(variables.chain([container.to_owned()]));
    all.extend(items(&hook["command"]).map(|word| literal(text(word))));
    all
}

/// Runs the list of `hooks` in `container`, up to the first that fails.
pub async fn run(hooks: &Value, container: &str) -> Result<(), String> {
    for hook in items(hooks) {
        let running = docker::run(docker::command(&arguments(hook, container)));
        timeout(HOOK_WITHIN, running).await.map_err(|_| "it did not end in a minute")??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn hook_keeps_its_user_folder_and_variables() {
        let hook = json!({
            "command": ["sh", "-c", "echo $$A"], "user": "0", "working_dir": "/w",
            "environment": {"A": "$$5", "UNSET": null},
        });
        let expected = "exec|--user=0|--workdir=/w|--env=A=$5|id|sh|-c|echo $A";
        assert_eq!(arguments(&hook, "id").join("|"), expected);
    }
}
