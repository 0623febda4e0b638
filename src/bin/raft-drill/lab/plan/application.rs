//! The options that describe the application under test, and the criteria for a pass.

use crate::lab::check::{Rule, Standard};
use crate::lab::history::{InstanceId, Ms, NUMBER_VARIABLE};
use crate::lab::workload::probe::Probe;
use clap::builder::RangedU64ValueParser;
use clap::{ArgGroup, Args};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The rules need an acknowledgement about every second, and a higher rate would measure the lab.
const RATES: RangeInclusive<f64> = 1.0..=10_000.0;

#[derive(Args)]
#[command(group = ArgGroup::new("writes").args(["write", "writer"]))]
pub struct ApplicationArgs {
    #[arg(help = "How many instances to run; each gets its own number in $LAB_INSTANCE")]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=InstanceId::MAX as u64))]
    pub instances: Option<usize>,
    /// A shell command that succeeds, or a URL that answers with 2xx, when an instance works
    #[arg(long, value_name = "COMMAND|URL")]
    pub ready: Option<Probe>,
    /// A shell command that succeeds, or a URL that answers with 2xx, when an instance acts as the
    /// leader
    #[arg(long, value_name = "COMMAND|URL")]
    pub leads: Option<Probe>,
    #[arg(
        help = "A shell command, or a URL for POST, that stores $LAB_NUMBER through an instance. \
                If it succeeds, the write counts as acknowledged"
    )]
    #[arg(long, value_name = "COMMAND|URL")]
    write: Option<Probe>,
    /// In place of --write: a program that keeps running, reads numbers from its input, and prints
    /// each number once it is stored
    #[arg(long, value_name = "COMMAND", value_parser = Probe::writer)]
    writer: Option<Probe>,
    /// How many writes a second each instance gets, from 1 to 10000 [default: 10]
    #[arg(long, value_name = "N", value_parser = rate, requires = "writes")]
    pub write_rate: Option<f64>,
    /// A shell command or a URL that prints all stored numbers, separated by white space or
    /// commas, or as a JSON array
    #[arg(long, value_name = "COMMAND|URL", requires = "writes")]
    pub read: Option<Probe>,
    /// How long an instance or a client may take to recover after a fault
    #[arg(long, default_value_t = Standard::TIMEOUT_S, value_name = "SECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=600))]
    recovery_timeout_s: u64,
    /// Fail the run if another instance needs longer than this to replace a lost leader
    #[arg(long = "max-takeover-s", value_name = "SECONDS", value_parser = milliseconds)]
    takeover_max: Option<Ms>,
    /// Fail the run if the application is down for longer than this. An outage of the lab's cluster
    /// does not count
    #[arg(long = "max-downtime-s", value_name = "SECONDS", value_parser = milliseconds)]
    downtime_max: Option<Ms>,
    /// Fail the run if an instance that leads or takes writes lacks an acknowledged number for
    /// longer than this, even during a fault. With 0, any stale read fails [default: the recovery
    /// timeout, but time during a fault is then not counted]
    #[arg(long = "max-staleness-s", value_name = "SECONDS", value_parser = milliseconds)]
    #[arg(requires = "read")]
    pub staleness_max: Option<Ms>,
    /// How long each fault of an instance lasts if no leader is known [default: 30, and 10 in the
    /// scenario quick]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3000))]
    pub fault_duration_s: Option<u64>,
    /// Let warnings fail the run
    #[arg(long)]
    strict: bool,
    /// Findings that do not fail the run, because your application intends that behaviour
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FINDING,…")]
    #[arg(hide_possible_values = true)]
    tolerate: Vec<Rule>,
}

fn milliseconds(seconds: &str) -> Result<Ms, String> {
    let time = seconds.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let rounded = time.and_then(|time| Ms::try_from((time.as_micros() + 500) / 1000).ok());
    rounded.ok_or_else(|| "write a number of seconds, such as 10 or 0.5".to_owned())
}

fn rate(text: &str) -> Result<f64, String> {
    let advice =
        || format!("write a number from {} to {}, such as 100", RATES.start(), RATES.end());
    text.parse().ok().filter(|rate| RATES.contains(rate)).ok_or_else(advice)
}

impl ApplicationArgs {
    /// The probe of `--write` or of `--writer`.
    pub fn write(&self) -> Option<&Probe> {
        self.write.as_ref().or(self.writer.as_ref())
    }

    fn probes(&self) -> impl Iterator<Item = &Probe> {
        [self.leads.as_ref(), self.ready.as_ref(), self.read.as_ref(), self.write()]
            .into_iter()
            .flatten()
    }

    pub fn standard(&self) -> Standard {
        let (tolerated, is_strict) = (self.tolerate.clone(), self.strict);
        Standard {
            tolerated,
            is_strict,
            takeover_max: self.takeover_max,
            downtime_max: self.downtime_max,
            ..Standard::with_recovery_timeout(self.recovery_timeout_s)
        }
    }

    pub fn has_probes(&self) -> bool {
        self.probes().next().is_some()
    }

    /// Rejects a `--leads` URL that is the same for all instances, which would always show two
    /// leaders, and a limit that nothing measures, which would always hold. Each instance may
    /// have a host of its own.
    pub fn check(&self, has_own_hosts: bool) -> Result<(), String> {
        let knows_leader = self.leads.is_some() || self.write().is_some();
        if self.takeover_max.is_some() && !(self.instances > Some(1) && knows_leader) {
            let why = "--max-takeover-s has nothing to measure: give --instances 2 or more, and \
                       --leads or --write";
            return Err(why.to_owned());
        }
        if self.read.as_ref().is_some_and(Probe::names_number) {
            return Err("--read gets no LAB_NUMBER: let it print all stored numbers".to_owned());
        }
        if !has_own_hosts && self.probes().any(Probe::is_url_with_host_variable) {
            return Err("only --compose sets LAB_HOST: use $LAB_INSTANCE in the URL".to_owned());
        }
        // A health check, which is known only later, may stand in for `--ready`.
        if !has_own_hosts {
            self.check_downtime(self.ready.as_ref())?;
        }
        let is_own = |probe: &Probe| has_own_hosts && probe.is_loopback_url();
        let is_shared = |probe: &Probe| probe.is_one_url() && !is_own(probe);
        if self.instances > Some(1) && self.leads.as_ref().is_some_and(is_shared) {
            if has_own_hosts {
                let why =
                    "--leads has one host for all instances: omit the host, as in :8000/leader";
                return Err(why.to_owned());
            }
            return Err(format!(
                "--leads has one URL for all instances: name the instance in the URL, in single \
                 quotes to prevent expansion: 'http://127.0.0.1:800${NUMBER_VARIABLE}/leader'"
            ));
        }
        Ok(())
    }

    /// Rejects `--max-downtime-s` unless `--write` or the probe `ready` measures the downtime.
    pub fn check_downtime(&self, ready: Option<&Probe>) -> Result<(), String> {
        if self.downtime_max.is_some() && self.write().is_none() && ready.is_none() {
            return Err("--max-downtime-s has nothing to measure: give --write or --ready".into());
        }
        Ok(())
    }

    /// The scripts among the probes.
    pub fn scripts(&self) -> impl Iterator<Item = &str> {
        self.probes().filter_map(Probe::script)
    }

    /// The host name of each instance, if a probe URL gives each instance its own host. Otherwise
    /// empty.
    pub fn hosts(&self) -> Vec<String> {
        let ids = || (0..self.instances.unwrap_or_default()).map(InstanceId::from_index);
        let hosts = |probe: &Probe| ids().map(|id| probe.own_host(id)).collect();
        self.probes().find_map(hosts).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        application: ApplicationArgs,
    }

    #[test]
    fn limit_needs_a_number_of_seconds_and_something_that_measures_it() {
        for (options, is_valid) in [
            ("--max-takeover-s=0.3 --instances=2 --write=true", true),
            ("--max-takeover-s=10 --instances=2 --leads=true", true),
            ("--max-takeover-s=10 --instances=2 --ready=true", false),
            ("--max-takeover-s=10 --instances=1 --leads=true", false),
            ("--max-downtime-s=0 --ready=true", true),
            ("--max-downtime-s=10 --write=true", true),
            ("--max-downtime-s=10 --leads=true", false),
            ("--max-downtime-s=10s --write=true", false),
            ("--max-downtime-s=-1 --write=true", false),
            ("--max-downtime-s=NaN --write=true", false),
            ("--max-staleness-s=0 --write=true --read=true", true),
            ("--max-staleness-s=0 --write=true", false),
            ("--fault-duration-s=1", true),
            ("--fault-duration-s=0", false),
            ("--read=true", false),
            ("--write=$LAB_NUMBER --read=true", true),
            ("--write=true --read=$LAB_NUMBER", false),
            ("--writer=cat --read=true --max-downtime-s=1 --write-rate=2.5", true),
            ("--writer=cat --write=true", false),
            ("--writer=:8000/", false),
            ("--write=true --write-rate=10000", true),
            ("--write=true --write-rate=10001", false),
            ("--write=true --write-rate=0", false),
            ("--write=true --write-rate=NaN", false),
            ("--write=true --write-rate=fast", false),
            ("--leads=true --write-rate=100", false),
        ] {
            let cli = Cli::try_parse_from(["lab"].into_iter().chain(options.split(' ')));
            assert_eq!(
                cli.is_ok_and(|cli| cli.application.check(false).is_ok()),
                is_valid,
                "{options}"
            );
        }
        assert_eq!(milliseconds("0.3"), Ok(300));
    }

    #[test]
    fn one_url_of_leads_is_refused_unless_each_container_answers_it_itself() {
        for (url, has_containers, is_valid) in [
            (":8000/leader", true, true),
            ("http://127.0.0.1:8000/leader", true, true),
            ("http://app$LAB_INSTANCE:8000/leader", true, true),
            ("http://app:8000/leader", true, false),
            (":8000/leader", false, false),
            ("http://$LAB_HOST:8000/leader", true, true),
            ("http://$LAB_HOST:8000/leader", false, false),
        ] {
            let cli = Cli::try_parse_from(["lab", "--instances=2", "--leads", url]).unwrap();
            assert_eq!(
                cli.application.check(has_containers).is_ok(),
                is_valid,
                "{url}, {has_containers}"
            );
        }
    }
}
