//! The command `raft-node etcd --check`: reports what raft-node would do if started with etcd's
//! flags and data. It writes nothing and opens no connection, so etcd may be running. `--revert`
//! uses the same report format.

use std::fmt::{Display, Write as _};
use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use bytesize::ByteSize;
use rustix::fs::{Access, access};

use crate::config::{Config, Pod};
use crate::etcd::data_dir::History;
use crate::etcd::launcher::{Action, DryRun, RevertFlags};
use crate::net::tls::Port;
use crate::output::{exit, log};
use crate::start::StartError;
use crate::start::capacity::{loading_bytes, planned_bytes};
use crate::start::cause::Cause;
use crate::start::pod;
use crate::start::security::Security;

use super::pod_check;
use super::preview::{Content, Preview, preview};
use super::revert::{self, Outcome, Reverted};

#[derive(Default)]
struct Report {
    text: String,
    /// Why the member would not start.
    refusals: Vec<String>,
    /// Warnings that do not prevent a start: data that would be lost, or reasons why the member
    /// would wait.
    concerns: Vec<String>,
}

/// Runs the command. `load` reads the files for TLS and tokens.
pub(crate) fn check(
    dry_run: &DryRun,
    load: impl FnOnce(&Config) -> Result<Security, StartError>,
) -> ExitCode {
    let mut report = Report::default();
    let code = match &dry_run.action {
        Action::Report => {
            report.section("Settings", &dry_run.fates);
            match &dry_run.config {
                Ok(config @ Config { pod: Some(pod), .. }) => report.pod(config, pod, load),
                Ok(config) => {
                    report.certificates(config, load(config));
                    report.directory(config, preview(config));
                }
                Err(faults) => report.refuse(faults),
            }
            report.verdict()
        }
        Action::Revert(flags) => match &dry_run.config {
            Ok(config) => report.revert(config, flags),
            Err(faults) => report.not_reverted(faults),
        },
    };
    log::print(&mut io::stdout(), report.text.trim_end());
    ExitCode::from(code)
}

impl Report {
    fn section(&mut self, title: &str, lines: &[String]) {
        writeln!(self.text, "{title}").expect("writing to a string cannot fail");
        for line in lines {
            // Replace control characters, because names and values come from files.
            let line = line.replace(char::is_control, " ");
            writeln!(self.text, "  {line}").expect("writing to a string cannot fail");
        }
        self.text.push('\n');
    }

    fn refuse(&mut self, why: &impl Display) {
        self.refusals.extend(why.to_string().lines().map(str::to_owned));
    }

    /// Runs the checks for a Helm chart pod that is to replace an etcd pod.
    fn pod(
        &mut self,
        config: &Config,
        pod: &Pod,
        load: impl FnOnce(&Config) -> Result<Security, StartError>,
    ) {
        // Do not load a derived peer secret: its file is only written by a real start.
        let peer_secret_file =
            config.peer_secret_file.clone().filter(|_| !pod::derives_secret(config));
        let security = load(&Config { peer_secret_file, ..config.clone() });
        if let Ok(Security { peers: Some(port), .. }) = &security {
            self.refusals.extend(pod_check::handshake_fault(port, config.peer_advertise.host()));
        }
        self.certificates(config, security);
        if config.etcd_data_dir.is_none() {
            return;
        }
        let preview = pod::check_layout(config, pod).and_then(|()| preview(config));
        if pod_check::is_unlisted(config, pod) {
            return self.unlisted_pod(config, pod, preview);
        }
        if let Ok(Preview::Due(content)) = &preview {
            self.refusals.extend(pod_check::faults(config, pod, content));
        }
        self.directory(config, preview);
    }

    /// Reports on a pod that the import does not need. Missing or damaged data are no fault here:
    /// if the pod is a voter, the checks of the listed pods fail.
    fn unlisted_pod(&mut self, config: &Config, pod: &Pod, preview: Result<Preview, StartError>) {
        let mut lines = vec![
            "etcd's pod is not ready. Unless another report names the pod as a voter, the import \
             does not need this volume"
                .to_owned(),
        ];
        match preview {
            Ok(Preview::Due(content)) => {
                self.refusals.extend(pod_check::unlisted_fault(config, pod, &content));
            }
            Ok(Preview::NoData | Preview::Lost | Preview::Imported) => {}
            Err(error) => lines.push(format!(
                "if the new pod does not start, delete this claim once the other pods serve. The \
                 volume cannot be used: {error}"
            )),
        }
        self.section("Data", &lines);
    }

    fn certificates(&mut self, config: &Config, security: Result<Security, StartError>) {
        let security = match security {
            Ok(security) => security,
            Err(error) => return self.refuse(&error),
        };
        let ports = [
            ("clients", &security.clients, &config.client_tls_options),
            ("peers", &security.peers, &config.peer_tls_options),
        ];
        let lines = ports.map(|(name, port, options)| match port {
            None => format!("{name}: no TLS"),
            Some(_) if options.is_self_signed => format!("{name}: self-signed, made at each start"),
            Some(port) => {
                self.concerns.extend(port.not_valid_yet().map(|why| why.to_string()));
                format!("{name}: the files are usable; the certificate expires {}", expiry(port))
            }
        });
        self.section("Certificates", &lines);
    }

    fn directory(&mut self, config: &Config, preview: Result<Preview, StartError>) {
        let directory = config.etcd_data_dir.as_ref().unwrap_or(&config.data_dir);
        let shown = directory.display();
        match preview {
            Err(error) => match Cause::of(&error, config.node_id.into()) {
                Some(cause) => self.refuse(&cause.explain(config)),
                None => self.refuse(&error),
            },
            Ok(Preview::NoData) => self.concerns.push(format!(
                "{shown} has no data of etcd, so nothing would be imported. Run this where etcd \
                 runs, in its working directory"
            )),
            Ok(Preview::Lost) => self.concerns.push(format!(
                "{shown} was imported, but the imported data are missing. The member would wait \
                 for another member to send the data"
            )),
            Ok(Preview::Imported) => {
                self.section("Data", &[format!("{shown} is imported already")]);
            }
            Ok(Preview::Due(content)) => {
                self.members(&content);
                let mut lines = self.data(config, &content);
                if config.pod.is_none() && access(directory, Access::WRITE_OK).is_err() {
                    lines.push(format!(
                        "this process may not write to {shown}; the member needs write access"
                    ));
                }
                self.section("Data", &lines);
            }
        }
    }

    fn members(&mut self, Content { offer, members, .. }: &Content) {
        let mut lines = Vec::new();
        for member in members {
            let is_own = member.id == offer.member_id;
            let role = if member.is_learner { "learner" } else { "voter" };
            let (id, name, address) = (member.id, &member.name, member.address());
            let remark = if is_own { ", this member" } else { "" };
            lines.push(format!("{id:x} {name:?} at {address}: {role}{remark}"));
            if name.is_empty() && !member.is_learner && !is_own {
                self.concerns.push(format!(
                    "the voter {id:x} has never started, and the import would wait for it. Start \
                     it, or remove it with `etcdctl member remove`; without a quorum, use \
                     --force-new-cluster"
                ));
            }
        }
        self.section(&format!("Members of etcd's cluster {:x}", offer.cluster_id), &lines);
    }

    fn data(&mut self, config: &Config, content: &Content) -> Vec<String> {
        let Content { footprint, unapplied, v2_keys, .. } = content;
        let mut lines = vec![
            format!(
                "revision {}; keys: {}, leases: {}, users: {}",
                footprint.revision, footprint.keys, footprint.leases, footprint.users
            ),
            if content.is_in_use {
                format!(
                    "etcd is running; these counts exclude its unapplied log entries: {unapplied}"
                )
            } else {
                format!(
                    "etcd is stopped; these counts include its unapplied log entries: {unapplied}"
                )
            },
            format!(
                "size in memory: {}, with old versions {}; the quota is {}",
                ByteSize(footprint.live.bytes),
                ByteSize(footprint.history.bytes),
                ByteSize(config.quota_bytes)
            ),
        ];
        let has_history = matches!(content.history, Ok(History::Kept));
        let size = if has_history { footprint.history } else { footprint.peak };
        let limit = config.memory_limit.bytes().map(|bytes| ByteSize(bytes).to_string());
        lines.push(format!(
            "memory needed: {} for the import, {} to plan for serving; the limit of this process \
             is {}",
            ByteSize(loading_bytes(size)),
            ByteSize(planned_bytes(size)),
            limit.as_deref().unwrap_or("not set")
        ));
        match &content.history {
            Ok(History::Kept) => lines.push("old versions are imported".to_owned()),
            Ok(History::Compacted) => self.concerns.push(
                "old versions of keys would leave too little room, so the import would drop them \
                 as compacted, and watches cannot resume. Compact in etcd first, or raise the \
                 quota and the memory limit"
                    .to_owned(),
            ),
            Err(error) => self.refuse(error),
        }
        lines.push(format!("keys in the v2 store: {v2_keys}"));
        if *v2_keys > 0 {
            self.concerns.push(format!(
                "about {v2_keys} keys in the v2 store would be lost, because raft-node has no v2 \
                 API. Move their clients to v3 first"
            ));
        }
        lines
    }

    /// Reverts the data to etcd's format, reports the outcome, and returns the exit code.
    fn revert(&mut self, config: &Config, flags: &RevertFlags) -> u8 {
        match revert::revert(config, flags) {
            Ok(Outcome::Now(reverted)) => self.reverted(&reverted),
            Ok(Outcome::Already(notes)) => {
                self.section("Verdict: reverted already; nothing was changed", &notes);
                exit::CLEAN
            }
            Ok(Outcome::Needless { discarded }) => self.nothing_to_revert(discarded.as_deref()),
            Err(error @ revert::Error::Refused(_)) => self.not_reverted(&error),
            Err(error @ revert::Error::Failed { .. }) => {
                self.section("Verdict: failed; do not start etcd", &[error.to_string()]);
                exit::DISK
            }
        }
    }

    fn nothing_to_revert(&mut self, discarded: Option<&Path>) -> u8 {
        let state = discarded.map_or_else(
            || "raft-node has never imported this directory, and nothing was changed".to_owned(),
            |path| format!("the import was never used, and is now in {}", path.display()),
        );
        let advice = "if raft-node has served clients without this member, these files are stale: \
            start etcd on the others, and replace this member with `etcdctl member remove` and \
            `member add`";
        let title = "Verdict: nothing to revert; etcd's own files are in place";
        self.section(title, &[state, advice.to_owned()]);
        exit::CLEAN
    }

    fn not_reverted(&mut self, why: &impl Display) -> u8 {
        let lines: Vec<_> = why.to_string().lines().map(str::to_owned).collect();
        self.section("Verdict: refused; nothing was changed", &lines);
        exit::CONFIGURATION
    }

    fn reverted(&mut self, reverted: &Reverted) -> u8 {
        let Reverted { cluster, member_id, footprint, undecided, last_revision, kept, notes } =
            reverted;
        let lines = cluster.peers.iter().map(|peer| {
            let role = if peer.is_learner { "learner" } else { "voter" };
            let remark = if peer.id == *member_id { ", this member" } else { "" };
            format!("{:x} {:?} at {}: {role}{remark}", peer.id, peer.name, cluster.url(peer))
        });
        let title = format!("Members of etcd's cluster {:x}", cluster.id);
        self.section(&title, &lines.collect::<Vec<_>>());
        let mut lines = vec![
            format!(
                "revision {}; keys: {}, leases: {}, users: {}",
                footprint.revision, footprint.keys, footprint.leases, footprint.users
            ),
            format!(
                "later entries in the log, which etcd applies once committed: {undecided}, up \
                 to revision {last_revision}"
            ),
        ];
        lines.extend(kept.iter().map(|path| format!("raft-node's data are in {}", path.display())));
        self.section("Data", &lines);
        self.section("Verdict: reverted; start etcd once all members are reverted", notes);
        exit::CLEAN
    }

    /// Ends the report, and returns the exit code.
    fn verdict(&mut self) -> u8 {
        let (code, verdict) = match (self.refusals.is_empty(), self.concerns.is_empty()) {
            (true, true) => (exit::CLEAN, "ready"),
            (true, false) => (exit::NEEDS_ATTENTION, "the member would start, but"),
            (false, _) => (exit::CONFIGURATION, "the member would not start"),
        };
        let reasons = [&self.refusals[..], &self.concerns[..]].concat();
        self.section(&format!("Verdict: {verdict}"), &reasons);
        code
    }
}

fn expiry(port: &Port) -> String {
    let seconds = port.expires_s().and_then(|seconds| u64::try_from(seconds).ok());
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.unwrap_or(0));
    let mut text = String::new();
    // Formatting fails beyond the year 9999.
    write!(text, "at {}", humantime::format_rfc3339_seconds(time)).map_or("never".into(), |()| text)
}
