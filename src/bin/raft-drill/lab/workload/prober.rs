//! Has each probe run, measures the lab's own delay, and polls `--ready` and `--leads`.

use super::probe::Probe;
use crate::lab::history::{Answer, InstanceId, Ms, Number, Question};
use crate::lab::instances::runner::{Job, Outcome, Request, Task};
use crate::lab::instances::{Instances, Launcher};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

const INTERVAL: Duration = Duration::from_millis(200);
/// A health check is written for docker, which runs it only every few seconds.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(600);
/// The minimum pause between probes, which keeps a slow probe from using a whole core.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// A probe times out after twice its usual duration plus this margin.
const ANSWER_WITHIN: Ms = 5000;
/// The timeout of a `--ready` script until its first success. The script may be a whole test of
/// unknown duration.
const FIRST_PASS_WITHIN: Ms = 300_000;
/// The timeout of a health check until its first success, which is docker's default.
const HEALTH_CHECK_WITHIN: Ms = 30_000;
/// The lab waits this much longer for a runner than the runner waits for its job.
const RUNNER_WITHIN: Ms = 5000;
/// A failure may be the lab's doing only after this much of its own delay, because hardly any
/// client gives up sooner.
const HARMFUL_DELAY: Ms = 1500;
/// A question may be delayed by this much more than it usually takes, before that matters.
const TOLERATED_DELAY: Ms = 1000;

/// The way by which a probe reaches an instance.
pub struct Prober {
    pub launcher: Launcher,
    pub instances: Arc<dyn Instances>,
}

/// What a probe is run for.
#[derive(Clone, Copy)]
pub enum Purpose {
    Question,
    Write(Number),
    Read,
}

/// One run of a probe.
pub struct Attempt {
    pub time: Range<Ms>,
    pub outcome: Outcome,
    /// How long the probe was on its way to the runner and back, or its program was busy.
    pub delay: Ms,
}

impl Attempt {
    /// The time in which the attempt says nothing about the service. A delay of up to `usual`
    /// counts as none.
    ///
    /// A success is only late by the delay. A failure is an answer of the service, unless the delay
    /// has taken most of its time and may so have caused it.
    pub fn own_time(&self, usual: Ms) -> Range<Ms> {
        let (Range { start, end }, delay) = (self.time.clone(), self.delay);
        match self.outcome.answer {
            Answer::Yes if delay > usual => start..end.min(start + delay),
            Answer::Yes => start..start,
            _ if delay >= usual + HARMFUL_DELAY && 2 * delay >= end - start => start..end,
            Answer::No | Answer::Silence => start..start,
        }
    }
}

impl Prober {
    fn task(&self, probe: &Probe, id: InstanceId, number: Option<Number>) -> Result<Task, String> {
        let (launcher, instances) = (&self.launcher, &self.instances);
        let variables = |number| instances.variables(id, number);
        let program = |script, number| instances.program(launcher, id, script, &variables(number));
        Ok(match probe {
            Probe::Script(script) => Task::Command(program(script, number)?),
            Probe::Writer(script) => {
                let number = number.ok_or("a writer needs a number")?;
                Task::Write { writer: program(script, None)?, number }
            }
            Probe::HealthCheck => {
                Task::HealthCheck(instances.health_check(id).ok_or("there is no health check")?)
            }
            Probe::Url(_) => {
                let url = probe.url_with(&variables(number)).ok_or("the URL is not valid")?;
                Task::Request(Request { url: url.to_string(), number, hosts: Vec::new() })
            }
        })
    }

    /// Runs `probe` once, and gives it up after `within`.
    pub async fn attempt(
        &self,
        probe: &Probe,
        id: InstanceId,
        purpose: Purpose,
        within: Ms,
    ) -> Attempt {
        let (stage, needs_output) = (&self.launcher.stage, matches!(purpose, Purpose::Read));
        let number = if let Purpose::Write(number) = purpose { Some(number) } else { None };
        let running = async {
            let job = Job { task: self.task(probe, id, number)?, within, needs_output };
            self.instances.run(&self.launcher, id, job).await
        };
        let began = stage.now();
        let result = timeout(Duration::from_millis(within + RUNNER_WITHIN), running).await;
        let (ended, took) = (stage.now(), stage.now() - began);
        let outcome = match result {
            Ok(Ok(outcome)) => outcome,
            // A runner ends with its container, and that is no delay of the lab.
            Ok(Err(why)) => Outcome { took, ..Outcome::silence(&why) },
            Err(_) => Outcome::silence("the lab's runner is overdue; is this host too busy?"),
        };
        let delay = took.saturating_sub(outcome.took) + outcome.busy;
        Attempt { time: began..ended, outcome, delay }
    }

    /// Asks instance `id` until the end of the run, and records its answers.
    pub async fn follow(self: Arc<Self>, probe: Probe, question: Question, id: InstanceId) {
        let stage = &self.launcher.stage;
        let (first_time, interval) = match probe {
            Probe::Script(_) if question == Question::Ready => (FIRST_PASS_WITHIN, INTERVAL),
            Probe::HealthCheck => (HEALTH_CHECK_WITHIN, HEALTH_CHECK_INTERVAL),
            _ => (ANSWER_WITHIN, INTERVAL),
        };
        while stage.history().end == 0 {
            let usual = stage.history().instances[id.index()].answers(question).usual_time;
            let within = usual.map_or(first_time, |usual| ANSWER_WITHIN + 2 * usual);
            let next = Instant::now() + interval;
            let attempt = self.attempt(&probe, id, Purpose::Question, within).await;
            let (answer, wording) = (attempt.outcome.answer, attempt.outcome.describe());
            let own_time = attempt.own_time(usual.unwrap_or_default() + TOLERATED_DELAY);
            stage.history().add_delay(id, own_time);
            stage.history().add_answer(id, question, attempt.time, answer, wording);
            sleep_until(next.max(Instant::now() + PAUSE_MIN)).await;
        }
    }
}

#[cfg(test)]
impl Prober {
    /// Reaches one instance on this host.
    pub fn sample(environment: crate::lab::instances::Environment) -> Self {
        use crate::lab::instances::{Subject, Terms};
        let stage = Arc::new(crate::lab::run::Stage::new(3, 0, true));
        stage.history().instances.push(crate::lab::history::Instance::default());
        let terms = Terms { limit: 0, has_schedule: true, is_quiet: true };
        let instances = Subject::External.instances(&stage, terms);
        Self { launcher: Launcher { stage, environment, is_quiet: true }, instances }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::history::Answer::{No, Silence, Yes};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    const WITHIN: Ms = 60_000;

    #[test]
    fn delay_excuses_the_wait_for_a_success_and_only_a_failure_that_it_may_have_caused() {
        for (name, answer, took, delay, usual, expected) in [
            ("a write that hung in docker", Yes, 9000, 8900, 0, 8900),
            ("a write that hung in the service", Yes, 9000, 3, 0, 3),
            ("a question that always computes", Yes, 3000, 2900, 4000, 0),
            ("a command that starved", Silence, 10_000, 9000, 0, 10_000),
            ("a client that gave up while it starved", No, 4000, 3000, 0, 4000),
            ("a timeout of the service", Silence, 10_000, 2000, 0, 0),
            ("a refusal after a slow start", No, 1100, 1000, 0, 0),
        ] {
            let outcome = Outcome::new(answer, String::new());
            let attempt = Attempt { time: 5..5 + took, outcome, delay };
            assert_eq!(attempt.own_time(usual), 5..5 + expected, "{name}");
        }
    }

    #[tokio::test]
    async fn http_status_of_a_probe_url_is_read_as_yes_no_or_no_answer() {
        let (prober, second) = (Prober::sample(Vec::new()), InstanceId::from_index(1));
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
            let asking = prober.attempt(&probe, second, Purpose::Question, WITHIN);
            assert_eq!(tokio::join!(asking, serve).0.outcome.answer, expected, "{response}");
        }
    }

    #[tokio::test]
    async fn script_gets_the_variables_of_the_lab_and_of_its_instance() {
        let prober = Prober::sample(vec![("ETCD_ENDPOINTS", "here".to_owned())]);
        let probe = r#"test "$ETCD_ENDPOINTS $LAB_INSTANCE $LAB_NUMBER" = "here 1 7""#;
        let probe = probe.parse().unwrap();
        let attempt = prober.attempt(&probe, InstanceId::FIRST, Purpose::Write(7), WITHIN).await;
        assert_eq!(attempt.outcome.answer, Yes);
    }

    #[tokio::test]
    async fn write_url_gets_the_number_in_its_path_and_body_and_needs_a_status_of_2xx() {
        let prober = Prober::sample(Vec::new());
        for (status, expected) in [(201, Yes), (302, No), (503, No)] {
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
            let writing = prober.attempt(&probe, InstanceId::FIRST, Purpose::Write(42), WITHIN);
            assert_eq!(tokio::join!(writing, serve).0.outcome.answer, expected, "{status}");
        }
    }
}
