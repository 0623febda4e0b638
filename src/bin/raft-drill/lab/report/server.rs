//! The lab's page and its JSON API, and the client of `lab fault`.

use super::{Report, secrets};
use crate::lab::check::{Audit, Standard, decide, probes, warm_up};
use crate::lab::etcd::load::Load;
use crate::lab::etcd::rules::processes;
use crate::lab::faults::{Aim, Kind, Need, Request, Testbed, outside};
use crate::lab::history::{Fault, History, Ms, member_name};
use crate::lab::run::waiting;
use crate::lab::workload::Workload;
use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use clap::ValueEnum as _;
use raft_node::net::dial::{Dialer, describe};
use serde::Deserialize;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// The maximum number of faults, elections and role changes in a response. The latest are kept.
const SHOWN_MAX: usize = 200;
/// A response marks the writes of this time, which is the span of the page's timeline.
const MARKED_FOR: Ms = 90_000;
/// The response of `/api/application` is cached for this multiple of the time it took to compute.
/// Otherwise, in a long run, refreshing the web page would take CPU time from the application.
const VIEW_LIFETIME: u32 = 10;

const SCHEDULED: &str = "this run injects only its scheduled faults: to cause faults and to ask \
    for the verdict yourself, give it --scenario none";

const POLICY: &str = "default-src 'self'; require-trusted-types-for 'script'; base-uri 'none'; \
                      frame-ancestors 'none'";

macro_rules! files {
    ($($own:literal),*; $($shared:literal),*) => {
        &[
            $((concat!("/", $own), include_str!(concat!("page/", $own))),)*
            $((
                concat!("/api/admin/console/", $shared),
                include_str!(concat!("../../../../api/admin/console/", $shared)),
            ),)*
        ]
    };
}

/// The URL path and content of each static file. The page imports the console's modules by their
/// relative paths in the source tree, so that the type checker finds them. A browser drops any `..`
/// above the root, which yields these URL paths.
const FILES: &[(&str, &str)] = files![
    "index.html", "lab.css", "lab.js", "application.js", "timeline.js";
    "console.css", "icon.svg", "cluster/axis.js", "cluster/lanes.js", "lib/dom.js",
    "lib/format.js", "lib/widgets.js"
];

#[derive(Clone)]
pub struct Site {
    pub testbed: Arc<Testbed>,
    pub workload: Option<Arc<Workload>>,
    pub load: Load,
    /// The advertised host name.
    pub host: String,
    /// Whether a schedule injects the faults. If so, the API is read-only.
    pub has_schedule: bool,
    pub standard: Standard,
    /// The cached response of `/api/application`, and when it expires.
    pub application: Arc<Mutex<Option<(String, Instant)>>>,
}

impl Site {
    pub fn router(self) -> axum::Router {
        let mut router = axum::Router::new()
            .route("/api/state", get(state))
            .route("/api/application", get(application))
            .route("/api/verdict", get(final_verdict))
            .route("/api/junit.xml", get(junit))
            .route("/api/faults", post(inject).delete(heal))
            .route("/api/load", post(set_load));
        for &(path, content) in FILES {
            let content_type = match path.rsplit('.').next() {
                Some("html") => "text/html; charset=utf-8",
                Some("css") => "text/css",
                Some("svg") => "image/svg+xml",
                _ => "text/javascript",
            };
            let headers = [
                (header::CONTENT_TYPE, content_type),
                (header::CONTENT_SECURITY_POLICY, POLICY),
                (header::CACHE_CONTROL, "no-cache"),
            ];
            let file = get(move || std::future::ready((headers.clone(), content)));
            router = router.route(path.trim_end_matches("index.html"), file);
        }
        router.layer(from_fn_with_state(self.clone(), guard)).with_state(self)
    }
}

fn redacted(json: Value) -> Json<Value> {
    Json(secrets::redact_json(json))
}

fn refusal(status: StatusCode, why: &str) -> Response {
    (status, redacted(json!({"error": why}))).into_response()
}

async fn guard(State(site): State<Site>, request: axum::extract::Request, next: Next) -> Response {
    if let Err(why) = check_origin(request.headers(), &site.host) {
        return refusal(StatusCode::FORBIDDEN, why);
    }
    if request.method() != Method::GET && site.has_schedule {
        return refusal(StatusCode::CONFLICT, SCHEDULED);
    }
    next.run(request).await
}

/// Rejects requests from other websites. `Origin` reveals a cross-site request, and `Host` reveals
/// DNS rebinding.
fn check_origin(headers: &HeaderMap, advertised: &str) -> Result<(), &'static str> {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    let host = text(header::HOST).unwrap_or("localhost");
    let is_private = host.parse::<Authority>().is_ok_and(|host| {
        let name = host.host().trim_matches(['[', ']']).to_ascii_lowercase();
        let ends = [".localhost", ".local", ".internal", ".svc"];
        !name.contains('.')
            || name.parse::<IpAddr>().is_ok()
            || name.eq_ignore_ascii_case(advertised)
            || ends.iter().any(|end| name.ends_with(end))
    });
    if !is_private {
        return Err("the lab does not accept this host name: pass the name to --advertise");
    }
    match text(header::ORIGIN) {
        Some(origin) if origin.strip_prefix("http://") != Some(host) => {
            Err("the lab refuses cross-origin requests")
        }
        _ => Ok(()),
    }
}

fn latest<T>(all: &[T]) -> &[T] {
    &all[all.len().saturating_sub(SHOWN_MAX)..]
}

fn lane_json(history: &History, audit: &Audit, lane: &probes::Lane) -> Value {
    let marks =
        probes::marks(history, audit, lane.id, history.end.saturating_sub(MARKED_FOR)).into_iter();
    let writes = marks.map(
        |(mark, time)| json!({"state": mark.name(), "from_ms": time.start, "to_ms": time.end}),
    );
    let periods = latest(&lane.periods).iter().map(|(state, time)| {
        let state = state.name();
        json!({"state": state, "from_ms": time.start, "to_ms": time.end})
    });
    json!({
        "number": lane.id, "name": lane.name, "periods": periods.collect::<Vec<_>>(),
        "writes": writes.collect::<Vec<_>>(),
    })
}

async fn state(State(site): State<Site>) -> Json<Value> {
    let mut kinds = Kind::value_variants().to_vec();
    kinds.retain(|kind| site.testbed.obstacle(*kind).is_none());
    let stage = site.testbed.stage.clone();
    stage.review(move |history| state_json(&site, &kinds, history)).await
}

fn state_json(site: &Site, kinds: &[Kind], history: &History) -> Json<Value> {
    let (now, cluster) = (history.end, site.testbed.cluster.as_ref());
    let endpoints = cluster.filter(|_| !history.ignores_cluster()).map(|it| &it.access.endpoints);
    let audit = probes::audit(history, site.standard.limit);
    let member = |(at, endpoint): (usize, &String)| {
        let periods: Vec<Value> = history
            .etcd
            .periods(at, now)
            .map(|(role, time)| json!({"role": role, "from_ms": time.start, "to_ms": time.end}))
            .collect();
        json!({"name": member_name(at), "endpoint": endpoint, "periods": latest(&periods)})
    };
    let kind = |kind: &Kind| {
        json!({
            "name": kind, "group": kind.row().group, "help": kind.help(),
            "global": kind.row().aim == Aim::All, "duration_ms": kind.default_duration(),
        })
    };
    let kinds = kinds.iter().filter(|it| endpoints.is_some() || it.row().need == Need::Nothing);
    let lanes = probes::lanes(history, now);
    let lanes: Vec<_> = lanes.iter().map(|lane| lane_json(history, &audit, lane)).collect();
    redacted(json!({
        "now_ms": now,
        "is_scheduled": site.has_schedule,
        "awaited": warm_up::awaited(history, now).map(|awaited| awaited.describe(history)),
        "instances": lanes,
        "system": cluster.map(|cluster| cluster.system()),
        "leader": history.etcd.leader.map(member_name),
        "members": endpoints.into_iter().flatten().enumerate().map(member).collect::<Vec<_>>(),
        "elections": endpoints.map_or_default(|_| latest(&history.etcd.elections)),
        "faults": latest(&history.faults).iter().map(Fault::json).collect::<Vec<_>>(),
        "kinds": kinds.map(kind).collect::<Vec<_>>(),
        "load": *site.load.figures(),
    }))
}

async fn application(State(site): State<Site>) -> Response {
    let (stage, began) = (&site.testbed.stage, Instant::now());
    let mut latest = site.application.lock().await;
    let blind_spot = stage.history().blind_spot;
    let view = match (blind_spot, &*latest) {
        (Some(why), _) => {
            json!({"instances": [], "findings": [], "faults": [], "blind_spot": why}).to_string()
        }
        (None, Some((view, until))) if began < *until => view.clone(),
        (None, _) => {
            let standard = site.standard.clone();
            let view = stage.review(move |history| view(history, &standard)).await;
            latest.insert((view, began + VIEW_LIFETIME * began.elapsed())).0.clone()
        }
    };
    ([(header::CONTENT_TYPE, "application/json")], view).into_response()
}

fn view(history: &History, standard: &Standard) -> String {
    let verdict = &decide(history, standard);
    let report =
        Report { history, verdict, title: String::new(), manual: None, repeats: Vec::new() };
    let instances = processes::views(history, standard.limit, &verdict.culprits());
    let view = json!({
        "instances": instances, "findings": report.findings(), "faults": latest(&report.faults()),
        "blind_spot": null, "summary": verdict.summary,
    });
    secrets::redact_json(view).to_string()
}

#[derive(Clone, Copy)]
enum Format {
    Json,
    JUnit,
}

async fn final_verdict(State(site): State<Site>) -> Response {
    conclude(&site, Format::Json).await
}

async fn junit(State(site): State<Site>) -> Response {
    conclude(&site, Format::JUnit).await
}

/// Waits for the recovery timeout, then responds with the verdict. Before that timeout, a passing
/// verdict would prove nothing.
async fn conclude(site: &Site, format: Format) -> Response {
    let (stage, standard) = (&site.testbed.stage, site.standard.clone());
    if site.has_schedule {
        return refusal(StatusCode::CONFLICT, SCHEDULED);
    }
    if stage.history().needs_failover() {
        // The caller may have just killed the leader itself.
        tokio::time::sleep(outside::NOTICED_WITHIN).await;
    }
    if let Err(why) = waiting::for_verdict(stage, standard.limit).await {
        return refusal(StatusCode::SERVICE_UNAVAILABLE, &why);
    }
    let judge = move |history: &History| {
        let verdict = decide(history, &standard);
        let report = Report::of_open_lab(history, &verdict);
        match format {
            Format::Json => ([(header::CONTENT_TYPE, "application/json")], report.json()),
            Format::JUnit => ([(header::CONTENT_TYPE, "application/xml")], report.junit()),
        }
    };
    stage.review(judge).await.into_response()
}

async fn inject(State(site): State<Site>, body: Bytes) -> Response {
    let request: Request = match serde_json::from_slice(&body) {
        Ok(request) => request,
        Err(why) => return refusal(StatusCode::BAD_REQUEST, &why.to_string()),
    };
    match site.testbed.inject(&request).await {
        Ok((fault, _task)) => redacted(fault.json()).into_response(),
        Err(why) => refusal(StatusCode::UNPROCESSABLE_ENTITY, &why),
    }
}

async fn heal(State(site): State<Site>) -> Response {
    site.testbed.heal();
    match site.testbed.settle().await {
        Ok(()) => Json(json!({})).into_response(),
        Err(why) => refusal(StatusCode::SERVICE_UNAVAILABLE, &why),
    }
}

async fn set_load(State(site): State<Site>, body: Bytes) -> Response {
    #[derive(Deserialize)]
    struct Switch {
        running: bool,
    }
    match serde_json::from_slice(&body) {
        Ok(Switch { running }) => {
            site.load.figures().running = running;
            Json(json!({})).into_response()
        }
        Err(why) => refusal(StatusCode::BAD_REQUEST, &why.to_string()),
    }
}

/// Calls `/api/faults` of the lab at `url`.
pub fn call(url: &str, method: Method, body: String) -> Result<Value, String> {
    let address = url.trim_start_matches("http://").trim_end_matches('/');
    let timeout = Duration::from_secs(90);
    let absent = |why: &str| {
        format!("found no lab at {address} ({why}): start a lab, or give its address with --url")
    };
    let parsed = address.parse().map_err(|_| absent("expected HOST:PORT"))?;
    let (dialer, request) = (Dialer::plain(), (method, "/api/faults", body.into()));
    let fetch =
        async { tokio::time::timeout(timeout, dialer.fetch(&parsed, request, timeout)).await? };
    let response =
        crate::shared::runtime::runtime().block_on(fetch).map_err(|why| absent(&describe(&why)))?;
    let answer: Value =
        serde_json::from_slice(response.body()).map_err(|_| absent("the response is not JSON"))?;
    match answer["error"].as_str() {
        Some(why) => Err(why.to_owned()),
        None => Ok(answer),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lab_server_refuses_a_request_whose_host_or_origin_header_names_another_site() {
        for (host, origin, is_allowed) in [
            ("127.0.0.1:2378", None, true),
            ("[::1]:2378", None, true),
            ("lab:2378", Some("http://lab:2378"), true),
            ("lab.example.com:2378", Some("http://lab.example.com:2378"), true),
            ("localhost:2378", Some("http://localhost:8080"), false),
            ("localhost:2378", Some("https://example.org"), false),
            ("localhost:2378", Some("null"), false),
            ("example.org:2378", Some("http://example.org:2378"), false),
            ("example.org:2378", None, false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, host.parse().unwrap());
            headers.extend(origin.map(|origin| (header::ORIGIN, origin.parse().unwrap())));
            let outcome = check_origin(&headers, "lab.example.com");
            assert_eq!(outcome.is_ok(), is_allowed, "{host} {origin:?}");
        }
    }

    #[test]
    fn lab_server_serves_every_javascript_module_that_its_page_imports() {
        let lines = FILES.iter().flat_map(|(_, content)| content.lines());
        let imports = lines.filter(|line| !line.contains("@import"));
        let paths: Vec<&str> = imports.filter_map(|line| line.split(" from \"").nth(1)).collect();
        assert!(paths.len() > 5);
        for path in paths {
            let end = path.trim_start_matches(['.', '/']).trim_end_matches("\";");
            assert!(FILES.iter().any(|(name, _)| name.ends_with(end)), "{path}");
        }
    }
}
