//! A command or URL by which the lab asks an instance, and the polling of `--ready` and `--leads`.

use super::request;
use crate::lab::history::{Answer, InstanceId, Ms, NUMBER_VARIABLE, Number, Question};
use crate::lab::instances::command::{WRITE_VARIABLE, printed, variables};
use crate::lab::instances::{Instances, Launcher, command};
use http::{Method, StatusCode, Uri};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

const INTERVAL: Duration = Duration::from_millis(200);
/// The minimum pause between probes, which keeps a slow probe from using a whole core.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// A probe times out after twice its usual duration plus this margin.
const ANSWER_WITHIN: Ms = 5000;
/// The timeout of a `--ready` script until its first success. The script may be a whole test of
/// unknown duration.
const FIRST_PASS_WITHIN: Ms = 300_000;
/// The timeout of a health check until its first success, which is docker's default.
const HEALTH_CHECK_WITHIN: Ms = 30_000;
/// The exit codes that count as "no answer" instead of "no": connection errors of curl (7, 28, 52,
/// 56), an expired `timeout` (124), a command that the shell cannot run (126, 127), and SIGKILL
/// (137).
const SILENT_CODES: [i32; 8] = [7, 28, 52, 56, 124, 126, 127, 137];
/// The host of a URL that names none.
const OWN_HOST: &str = "localhost";

#[derive(Clone, Debug)]
pub enum Probe {
    /// A URL, for which a 2xx status means yes. `$LAB_INSTANCE` in it is expanded as in a shell.
    Url(String),
    /// A shell script, for which exit code 0 means yes.
    Script(String),
    /// The instance's own health check.
    HealthCheck,
}

/// The way by which a probe reaches an instance.
pub struct Prober {
    pub launcher: Launcher,
    pub instances: Arc<dyn Instances>,
    /// A command runs this many times less often than a URL is asked.
    pub command_cost: u32,
}

/// `text` as a whole URL, if it is meant as one. `:8000/leader` is short for that port of
/// [`OWN_HOST`].
fn as_url(text: &str) -> Option<String> {
    let scheme = ["http://", "https://"].into_iter().find(|scheme| text.starts_with(scheme));
    let rest = &text[scheme.unwrap_or_default().len()..];
    if rest.strip_prefix(':').is_some_and(|port| port.starts_with(|c: char| c.is_ascii_digit())) {
        return Some(format!("{}{OWN_HOST}{rest}", scheme.unwrap_or("http://")));
    }
    scheme.map(|_| text.to_owned())
}

fn expand(template: &str, id: InstanceId, number: Option<Number>) -> Option<Uri> {
    let text = command::expand(template, &variables(id, number));
    let url: Uri =
        text.parse().ok().filter(|_| !text.contains(['{', '}']) || text.contains('?'))?;
    let (host, authority) = (url.host()?, url.authority()?.as_str());
    let has_valid_port = authority.ends_with(host) || url.port().is_some();
    (!host.is_empty() && !host.contains('$') && has_valid_port).then_some(url)
}

impl std::str::FromStr for Probe {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Err("the command is empty, and would always succeed".to_owned());
        }
        let Some(url) = as_url(text) else { return Ok(Self::Script(text.to_owned())) };
        let advice = || {
            format!(
                "the URL is not valid: write a URL such as \
                 'http://127.0.0.1:800${NUMBER_VARIABLE}/ready'"
            )
        };
        expand(&url, InstanceId::FIRST, Some(1)).map(|_| Self::Url(url)).ok_or_else(advice)
    }
}

impl Probe {
    fn url(&self, id: InstanceId) -> Option<Uri> {
        let Self::Url(template) = self else { return None };
        expand(template, id, Some(1))
    }

    pub fn names_number(&self) -> bool {
        matches!(self, Self::Url(text) | Self::Script(text) if text.contains(WRITE_VARIABLE))
    }

    /// Whether the probe is a URL of the host on which it is asked.
    pub fn is_loopback_url(&self) -> bool {
        let url = self.url(InstanceId::FIRST);
        url.is_some_and(|url| matches!(url.host(), Some(OWN_HOST | "127.0.0.1" | "[::1]")))
    }

    /// The time from one run of the probe to the next, if that is `usual` for a cheap probe.
    pub fn interval(&self, prober: &Prober, usual: Duration) -> Duration {
        if matches!(self, Self::Url(_)) { usual } else { prober.command_cost * usual }
    }

    pub fn is_one_url(&self) -> bool {
        let [first, second] = [0, 1].map(|index| self.url(InstanceId::from_index(index)));
        first.is_some() && first == second
    }

    /// The host in the probe URL of instance `id`, if each instance has its own host. Otherwise
    /// `None`.
    pub fn own_host(&self, id: InstanceId) -> Option<String> {
        let host = |id| Some(self.url(id)?.host()?.trim_matches(['[', ']']).to_owned());
        host(id).filter(|name| host(InstanceId::from_index(id.index() + 1)).as_ref() != Some(name))
    }

    /// Runs the probe once. Returns the answer, and its description for reports.
    async fn ask(&self, prober: &Prober, id: InstanceId, within: Ms) -> (Answer, String) {
        let Prober { launcher, instances, .. } = prober;
        let within = Duration::from_millis(within);
        let asking = async {
            match self {
                Self::Script(script) => {
                    instances.run(launcher, id, script, None).await.map(|it| of_exit(it.status))
                }
                Self::HealthCheck => {
                    instances.check_health(launcher, id).await.map(|it| of_exit(it.status))
                }
                Self::Url(_) => {
                    let url = self.url(id).ok_or(format!("the URL of {id} is not valid"))?;
                    let response =
                        request::send(&**instances, id, (Method::GET, &url, String::new()));
                    Ok(of_status(response.await?.status()))
                }
            }
        };
        match timeout(within, asking).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(why)) => (Answer::Silence, format!("gave no answer: {why}")),
            Err(_) => (Answer::Silence, "gave no answer in time".to_owned()),
        }
    }

    /// Runs `--write` with a `number`, or `--read`. Returns the output, or how the call has failed.
    /// A URL gets the number as its body too.
    pub async fn call(
        &self,
        prober: &Prober,
        id: InstanceId,
        method: Method,
        number: Option<Number>,
        within: Ms,
    ) -> Result<Vec<u8>, String> {
        let Prober { launcher, instances, .. } = prober;
        let within = Duration::from_millis(within);
        let calling = async {
            let template = match self {
                Self::Script(script) => {
                    return printed(instances.run(launcher, id, script, number).await?);
                }
                Self::Url(template) => template,
                Self::HealthCheck => return Err("is a health check".to_owned()),
            };
            let url = expand(template, id, number).ok_or("has no valid URL")?;
            let body = number.map_or_default(|number| number.to_string());
            let silence = |why| format!("gave no answer: {why}");
            let response = request::send(&**instances, id, (method, &url, body)).await;
            let response = response.map_err(silence)?;
            match of_status(response.status()) {
                (Answer::Yes, _) => request::body(response).await.map_err(silence),
                (_, wording) => Err(wording),
            }
        };
        timeout(within, calling).await.map_err(|_| "gave no answer in time")?
    }

    /// Asks instance `id` until the end of the run, and records its answers.
    pub async fn follow(self, question: Question, id: InstanceId, prober: Arc<Prober>) {
        let stage = &prober.launcher.stage;
        let first_time = match self {
            Self::Script(_) if question == Question::Ready => FIRST_PASS_WITHIN,
            Self::HealthCheck => HEALTH_CHECK_WITHIN,
            _ => ANSWER_WITHIN,
        };
        while stage.history().end == 0 {
            let usual = stage.history().instances[id.index()].answers(question).usual_time;
            let within = usual.map_or(first_time, |usual| ANSWER_WITHIN + 2 * usual);
            let (asked, next) = (stage.now(), Instant::now() + self.interval(&prober, INTERVAL));
            let (answer, wording) = self.ask(&prober, id, within).await;
            stage.history().add_answer(id, question, asked..stage.now(), answer, wording);
            sleep_until(next.max(Instant::now() + PAUSE_MIN)).await;
        }
    }
}

fn of_exit(status: ExitStatus) -> (Answer, String) {
    let answer = match status.code() {
        Some(0) => Answer::Yes,
        Some(code) if !SILENT_CODES.contains(&code) => Answer::No,
        _ => Answer::Silence,
    };
    let hint = ": the shell found no such command; if you meant a URL, begin it with http://";
    (answer, format!("ended with {status}{}", if status.code() == Some(127) { hint } else { "" }))
}

fn of_status(status: StatusCode) -> (Answer, String) {
    let answer = match status {
        _ if status.is_success() => Answer::Yes,
        // These statuses come from a proxy that got no response from the instance.
        StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => Answer::Silence,
        _ => Answer::No,
    };
    (answer, format!("answered with the status {}", status.as_u16()))
}

#[cfg(test)]
impl Prober {
    /// Reaches one instance on this host.
    pub fn sample(environment: command::Environment) -> Self {
        use crate::lab::history::Instance;
        use crate::lab::instances::Subject;
        use crate::lab::instances::Terms;
        let stage = Arc::new(crate::lab::run::Stage::new(3, 0, true));
        stage.history().instances = vec![Instance::default()];
        let terms = Terms { limit: 0, has_schedule: true, is_quiet: true };
        let instances = Subject::External.instances(&stage, terms);
        Self {
            launcher: Launcher { stage, environment, is_quiet: true },
            instances,
            command_cost: 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::history::Answer::{No, Silence, Yes};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    const WITHIN: Ms = 60_000;

    fn prober() -> Prober {
        Prober::sample(vec![("ETCD_ENDPOINTS", "here".to_owned())])
    }

    #[tokio::test]
    async fn http_status_of_a_probe_url_is_read_as_yes_no_or_no_answer() {
        let (prober, second) = (prober(), InstanceId::from_index(1));
        for (response, expected) in [
            ("HTTP/1.1 204 OK", Yes),
            ("HTTP/1.0 503 No", No),
            ("HTTP/1.1 502 Bad Gateway", Silence),
            ("SSH-2.0-x200", Silence),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}/$LAB_INSTANCE", listener.local_addr().unwrap());
            let probe: Probe = url.parse().unwrap();
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut line = [0; 15];
                stream.read_exact(&mut line).await.unwrap();
                assert_eq!(&line, b"GET /2 HTTP/1.1");
                stream.write_all(format!("{response}\r\n\r\n").as_bytes()).await.unwrap();
                stream
            };
            let ((answer, _), _stream) = tokio::join!(probe.ask(&prober, second, WITHIN), serve);
            assert_eq!(answer, expected, "{response}");
        }
    }

    #[tokio::test]
    async fn exit_code_of_a_probe_script_is_read_as_yes_no_or_no_answer() {
        let prober = prober();
        for (script, within, expected) in [
            (r#"test "$ETCD_ENDPOINTS $LAB_INSTANCE" = "here 1""#, WITHIN, Yes),
            ("exit 1", WITHIN, No),
            ("exit 22", WITHIN, No),
            ("exit 28", WITHIN, Silence),
            ("no-such-program", WITHIN, Silence),
            ("kill -9 $$", WITHIN, Silence),
            ("sleep 600", 50, Silence),
        ] {
            let probe: Probe = script.parse().unwrap();
            assert_eq!(probe.ask(&prober, InstanceId::FIRST, within).await.0, expected, "{script}");
        }
        assert!(prober.launcher.stage.callers().probes.is_empty());
    }

    #[tokio::test]
    async fn write_url_gets_the_number_in_its_path_and_body_and_needs_a_status_of_2xx() {
        let prober = prober();
        for (status, is_acknowledged) in [(201, true), (302, false), (503, false)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}/${{LAB_NUMBER}}", listener.local_addr().unwrap());
            let probe: Probe = url.parse().unwrap();
            let serve = async {
                let ((mut stream, _), mut request) = (listener.accept().await.unwrap(), Vec::new());
                while !request.ends_with(b"\r\n\r\n42") {
                    request.push(stream.read_u8().await.unwrap());
                }
                assert!(request.starts_with(b"POST /42 HTTP/1.1"));
                stream.write_all(format!("HTTP/1.0 {status} X\r\n\r\n").as_bytes()).await.unwrap();
            };
            let call = probe.call(&prober, InstanceId::FIRST, Method::POST, Some(42), WITHIN);
            assert_eq!(tokio::join!(call, serve).0.is_ok(), is_acknowledged, "{status}");
        }
    }

    #[tokio::test]
    async fn output_of_a_script_is_returned_whole_or_not_at_all() {
        let prober = prober();
        let call = async |script: &str| {
            Probe::Script(script.into())
                .call(&prober, InstanceId::FIRST, Method::GET, None, WITHIN)
                .await
        };
        let long = call("head -c 1000000 /dev/zero").await;
        assert_eq!(long.map(|output| output.len()), Ok(1_000_000));
        let endless = call("yes 1").await;
        assert_eq!(endless, Err("printed more than 16 MiB".to_owned()));
    }

    #[test]
    fn url_without_a_host_names_the_instances_own_host() {
        for (text, expected) in [
            (":8000/leader", Some("http://localhost:8000/leader")),
            (":8000", Some("http://localhost:8000")),
            ("https://:8443/", Some("https://localhost:8443/")),
            ("http://app:1/", Some("http://app:1/")),
            (": a command", None),
            ("/leader", None),
        ] {
            assert_eq!(as_url(text).as_deref(), expected);
        }
        assert!(":80000/leader".parse::<Probe>().is_err());
    }

    #[test]
    fn instance_variable_is_expanded_in_a_probe_url() {
        for (text, is_one_url, host) in [
            ("http://127.0.0.1:8001/", true, None),
            ("http://127.0.0.1:800$LAB_INSTANCE/", false, None),
            ("https://app${LAB_INSTANCE}.test/leader", false, Some("app1.test")),
            ("curl http://127.0.0.1:8001/", false, None),
        ] {
            let probe: Probe = text.parse().unwrap();
            assert_eq!(probe.is_one_url(), is_one_url, "{text}");
            assert_eq!(probe.own_host(InstanceId::FIRST).as_deref(), host, "{text}");
        }
        for wrong in [" ", "http://", "http://a:800{n}/", "http://a:800$N/", "http://a/{instance}"]
        {
            assert!(wrong.parse::<Probe>().is_err(), "{wrong}");
        }
    }
}
