//! Recognises the services that are members of etcd or of raft-node, and their client ports.

use crate::lab::instances::compose::model::{entries, items, replicas, text};
use serde_json::Value;

const USUAL_PORT: u16 = 2379;
const PEER_PORTS: [u16; 2] = [2380, 5001];
const SERVERS: [&str; 2] = ["etcd", "raft-node"];
/// The programs, and the servers' subcommands, that run no member.
const TOOLS: [&str; 8] =
    ["etcdctl", "etcdutl", "grpc-proxy", "gateway", "health", "snapshot", "archive", "doctor"];
/// In a shell's arguments, a program's name follows these words.
const BEFORE_PROGRAM: [&str; 7] = ["-c", "-ec", "-ce", "--", "exec", "&&", ";"];
/// The variables that only a member has.
const MEMBER_VARIABLES: [&str; 3] =
    ["ETCD_LISTEN_CLIENT_URLS", "ETCD_ADVERTISE_CLIENT_URLS", "RAFT_PEERS"];

/// The words of the entry point and the command, also from within a shell's script.
fn words(service: &Value) -> Vec<String> {
    let arguments = items(&service["entrypoint"]).chain(items(&service["command"])).map(text);
    let line = arguments.collect::<Vec<_>>().join(" ").replace("\\\n", " ");
    let line = line.replace([';', '\n'], " ; ").replace(['"', '\''], "");
    line.split_whitespace().map(str::to_owned).collect()
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// The value of a flag, which etcd takes with one dash or two.
fn flag<'w>(words: &'w [String], name: &str) -> Option<&'w str> {
    words.iter().enumerate().find_map(|(at, word)| {
        match word.strip_prefix('-')?.trim_start_matches('-').strip_prefix(name)? {
            "" => words.get(at + 1).map(String::as_str),
            rest => rest.strip_prefix('='),
        }
    })
}

/// Whether the command or the image of `service` shows a member. A command decides before the image
/// does, because jobs use etcd's image for `etcdctl`, and Patroni's image runs etcd.
fn runs_member(service: &Value) -> bool {
    let words = words(service);
    let starts_server = |at: usize| {
        SERVERS.contains(&file_name(&words[at]))
            && (at == 0 || BEFORE_PROGRAM.contains(&&*words[at - 1]))
            && words.get(at + 1).is_none_or(|next| !TOOLS.contains(&&**next))
    };
    let image = file_name(text(&service["image"])).split([':', '@']).next().unwrap_or_default();
    let is_servers_image = SERVERS.contains(&image) || image.ends_with("-etcd");
    let keeps_program = words.first().is_none_or(|first| first.starts_with('-'));
    (0..words.len()).any(starts_server)
        || flag(&words, "listen-client-urls").is_some()
        || keeps_program && is_servers_image
}

fn has_member_variables(service: &Value) -> bool {
    MEMBER_VARIABLES.iter().any(|name| service["environment"][name].is_string())
        && !words(service).iter().any(|word| TOOLS.contains(&file_name(word)))
}

/// The services of `model` that run members. Variables are weak evidence, because services share
/// their `env_file`. So they decide only if no command or image does, and only among services that
/// are alike: these run one program, and all of them or none are among the `instances`.
pub fn members(model: &Value, instances: &[String]) -> Result<Vec<String>, String> {
    let those = |is_member: fn(&Value) -> bool| -> Vec<String> {
        let services = entries(&model["services"]).filter(|(_, it)| replicas(it) > 0);
        services.filter(|(_, it)| is_member(it)).map(|(name, _)| name.clone()).collect()
    };
    let shown = those(runs_member);
    if !shown.is_empty() {
        return Ok(shown);
    }
    let suspects = those(has_member_variables);
    let program = |name: &String| {
        let service = &model["services"][name];
        let mut words = words(service);
        words.truncate(words.iter().take_while(|it| it == &"-c" || !it.starts_with('-')).count());
        (service["image"].as_str().ok_or(&service["build"]), words)
    };
    let are_alike =
        |a, b| program(a) == program(b) && instances.contains(a) == instances.contains(b);
    if !suspects.iter().all(|name| are_alike(name, &suspects[0])) {
        return Err(format!(
            "the services {} have the variables of a member of etcd, perhaps from a shared \
             env_file: name those that run etcd with --etcd-service, or test all with --service",
            suspects.join(", ")
        ));
    }
    Ok(suspects)
}

/// The URLs on which the member `service` listens for clients, as far as the compose file has them.
fn client_urls(service: &Value) -> String {
    let (words, variables) = (words(service), &service["environment"]);
    let urls = flag(&words, "listen-client-urls")
        .or(variables["ETCD_LISTEN_CLIENT_URLS"].as_str())
        .or(variables["RAFT_CLIENT_LISTEN"].as_str());
    // The container's shell expands the variables that the file has escaped.
    entries(variables).fold(urls.unwrap_or_default().to_owned(), |urls, (name, value)| {
        urls.replace(&format!("$${{{name}}}"), text(value))
            .replace(&format!("$${name}"), text(value))
    })
}

/// The ports on which clients may call the member `service`, the likeliest first. A configuration
/// file is not read, so without URLs the exposed ports count.
pub fn client_ports(service: &Value) -> Vec<u16> {
    let port_of = |url: &str| url.trim_end_matches('/').rsplit(':').next()?.parse().ok();
    let mut found: Vec<u16> = client_urls(service).split(',').filter_map(port_of).collect();
    if found.is_empty() {
        let published = items(&service["ports"]).filter_map(|port| port["target"].as_u64());
        let exposed = items(&service["expose"]).filter_map(|port| text(port).parse().ok());
        let named = published.filter_map(|port| port.try_into().ok()).chain(exposed);
        found = [USUAL_PORT].into_iter().chain(named).collect();
        found.retain(|port| !PEER_PORTS.contains(port));
    }
    let is_first = |(at, port): &(usize, &u16)| !found[..*at].contains(port);
    found.iter().enumerate().filter(is_first).map(|(_, port)| *port).collect()
}

/// Whether all clients of the member `service` use TLS.
pub fn needs_tls(service: &Value) -> bool {
    client_urls(service).split(',').all(|url| url.starts_with("https://"))
}

/// Whether the member `service` demands a login.
pub fn has_password(service: &Value) -> bool {
    let mut variables = entries(&service["environment"]);
    variables.any(|(name, value)| name.contains("_ROOT_PASSWORD") && !text(value).is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn is_member(service: &Value) -> bool {
        members(&json!({"services": {"a": service}}), &[]).unwrap() == ["a"]
    }

    #[test]
    fn variables_that_services_share_make_no_member_of_an_application() {
        let with_variables = |mut service: Value| {
            service["environment"] = json!({"ETCD_ADVERTISE_CLIENT_URLS": "http://kv:2379"});
            service
        };
        let mine = |command: &[&str]| json!({"image": "mine", "command": command});
        for (app, kv, tested, expected) in [
            (json!({"image": "shop"}), json!({"image": "bitnami/etcd"}), "app", Some("kv")),
            (mine(&["serve"]), mine(&["etcd"]), "app", Some("kv")),
            (mine(&["/run", "--name=a"]), mine(&["/run", "--name=b"]), "web", Some("app kv")),
            (mine(&["/run", "--name=a"]), mine(&["/run", "--name=b"]), "app kv", Some("app kv")),
            (mine(&["/run", "--serve"]), mine(&["/run", "--store"]), "app", None),
            (mine(&["sh", "-c", "/serve"]), mine(&["sh", "-c", "/run"]), "web", None),
            (json!({"build": {"context": "a"}}), json!({"build": {"context": "b"}}), "web", None),
        ] {
            let model = json!({"services": {"app": with_variables(app), "kv": with_variables(kv)}});
            let instances: Vec<_> = tested.split(' ').map(str::to_owned).collect();
            let found = members(&model, &instances).map(|names| names.join(" "));
            assert_eq!(found.as_deref().ok(), expected, "{model}");
            assert!(found.err().is_none_or(|why| why.contains("--etcd-service")));
        }
    }

    #[test]
    fn member_is_recognised_by_its_command_its_image_or_its_variables() {
        for service in [
            json!({"image": "quay.io/coreos/etcd:v3.5.17"}),
            json!({"image": "bitnami/etcd@sha256:00", "environment": {"A": "b"}}),
            json!({"image": "localhost:5000/rancher/mirrored-coreos-etcd:v3.5"}),
            json!({"image": "gcr.io/etcd-development/etcd", "command": ["--name", "a"]}),
            json!({"image": "patroni", "command": ["etcd", "-name", "etcd1"]}),
            json!({"image": "x", "entrypoint": ["/usr/local/bin/etcd"]}),
            json!({"image": "x", "command": ["sh", "-c", "mkdir /d\nexec etcd \\\n --name a"]}),
            json!({"image": "x", "command": ["/start", "--listen-client-urls=http://a:1"]}),
            json!({"build": {}, "environment": {"ETCD_ADVERTISE_CLIENT_URLS": "http://a:1"}}),
            json!({"command": ["/run.sh"], "environment": {"ETCD_LISTEN_CLIENT_URLS": "a"}}),
            json!({"image": "mine", "environment": {"RAFT_PEERS": "1=a:5001"}}),
        ] {
            assert!(is_member(&service), "{service}");
        }
    }

    #[test]
    fn client_or_tool_is_no_member() {
        for service in [
            json!({"image": "bitnami/etcd", "command": ["etcdctl", "put", "etcd", "1"]}),
            json!({"image": "bitnami/etcd", "entrypoint": ["sh", "-c", "wait-for etcd 2379"]}),
            json!({"image": "quay.io/coreos/etcd", "command": ["etcd", "grpc-proxy", "start"]}),
            json!({"image": "raft-node", "entrypoint": ["python3", "/app.py"]}),
            json!({"command": ["etcdctl"], "environment": {"ETCD_LISTEN_CLIENT_URLS": "a"}}),
            json!({"image": "evildecay/etcdkeeper"}),
            json!({"image": "etcd/app", "command": ["serve", "--store", "etcd"]}),
            json!({"image": "app", "environment": {"ETCD_ENDPOINTS": "etcd:2379"}}),
        ] {
            assert!(!is_member(&service), "{service}");
        }
    }

    #[test]
    fn client_ports_come_from_the_listen_urls_or_else_from_the_exposed_ports() {
        let variable = "--listen-client-urls=http://0.0.0.0:$${P}";
        let urls = "http://10.0.0.1:4001/,http://[::1]:4001,https://0.0.0.0:2379";
        for (service, ports, is_secured) in [
            (json!({}), vec![2379], false),
            (json!({"command": ["etcd", "-listen-client-urls", urls]}), vec![4001, 2379], false),
            (json!({"command": ["--listen-client-urls='https://a:7'"]}), vec![7], true),
            (json!({"environment": {"ETCD_LISTEN_CLIENT_URLS": "http://a:8"}}), vec![8], false),
            (json!({"ports": [{"target": 2380}, {"target": 9}]}), vec![2379, 9], false),
            (json!({"command": [variable], "environment": {"P": "6"}}), vec![6], false),
            (json!({"expose": ["2379", "9"]}), vec![2379, 9], false),
        ] {
            let found = (client_ports(&service), needs_tls(&service));
            assert_eq!(found, (ports, is_secured), "{service}");
        }
    }
}
