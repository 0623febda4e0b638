//! Sets up authentication: the threads that hash passwords, the keys that sign tokens, the audit
//! log, and the guards of the peer port.

mod clocks;
pub(super) mod guards;
pub(super) mod root_password;

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use tokio::runtime::Runtime;
use tracing::warn;

use crate::api;
use crate::config::{AuditLog, Config, ROOT_PASSWORD, ROOT_PASSWORD_FILE, RootPassword, TokenKind};
use crate::handlers::{JwtOptions, PasswordWork, Passwords, Tokens};
use crate::os::sync::MutexExt;
use crate::os::threads::{SystemError, off_loop, start_thread};
use crate::output::log;
use crate::start::StartError;
use crate::start::security::root_password;
use crate::transport::PeerClient;

use clocks::Clocks;

/// Maximum number of passwords queued for hashing or checking. It is large because all clients of a
/// large site may start at once, and etcd's clients do not retry a refused login.
pub(super) const PASSWORDS_MAX: usize = 4096;

/// The file in the data directory that says which tokens are in use at this member.
const RENEWALS_FILE: &str = "token-renewals";

/// How many times per token lifetime the token renewals are saved to disk. A restart shortens a
/// token's life by at most the time between two saves.
const SAVES_PER_TTL: u32 = 16;

/// Checks the root password and the files for tokens and the audit log. They are needed only when
/// the client port opens, but a node must not join a cluster if they are unusable.
pub(super) fn faults(config: &Config) -> Vec<String> {
    let audit_log = match &config.authentication.audit_log {
        Some(AuditLog::File(path)) if !is_pipe(path) => open_audit_log(path).map(drop),
        // Skip a pipe: opening and closing it for this check would signal EOF to its reader.
        Some(AuditLog::File(_) | AuditLog::StandardOutput) | None => Ok(()),
    };
    let mut faults = faults_of_secrets(config);
    faults.extend(audit_log.err().map(|fault| fault.to_string()));
    faults
}

/// Checks the token keys and the root password. Unlike [`faults`], this creates no file.
pub(super) fn faults_of_secrets(config: &Config) -> Vec<String> {
    let checked = [configured_tokens(config).map(drop), root_password(config).map(drop)];
    checked.into_iter().filter_map(Result::err).map(|fault| fault.to_string()).collect()
}

/// Warns if root's password has characters that a person would not type. They are not trimmed,
/// because a password may have them on purpose.
fn warn_of_stray_characters(config: &Config, password: &str) {
    let is_file = matches!(config.root_password, Some(RootPassword::File(_)));
    let variable = if is_file { ROOT_PASSWORD_FILE } else { ROOT_PASSWORD };
    if let Some(stray) = stray_characters(password) {
        warn!(
            "{variable}: root's password includes {stray}, so a login must include the same. If \
             that is a mistake, log in with it once and run `etcdctl user passwd root`"
        );
    }
}

fn stray_characters(password: &str) -> Option<&'static str> {
    let is_quoted = |quote| password.strip_prefix(quote).is_some_and(|rest| rest.ends_with(quote));
    if password.starts_with('\u{feff}') {
        Some("a byte order mark")
    } else if password.contains(char::is_control) {
        Some("a line break or another control character")
    } else if password.trim() != password {
        Some("a blank at its beginning or end")
    } else if is_quoted('"') || is_quoted('\'') {
        Some("the quotes around it")
    } else {
        None
    }
}

fn is_pipe(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.file_type().is_fifo())
}

/// Sets up the tokens of a running member, and starts the task that saves their renewals. `client`
/// is used to read the other members' clocks.
pub(super) fn tokens(
    runtime: &Runtime,
    config: &Config,
    client: PeerClient,
) -> Result<Tokens, StartError> {
    if !config.has_tokens {
        return Ok(Tokens::None);
    }
    let clocks = Clocks::new(client);
    let tokens = configured_tokens(config)?
        .dated_by(move |others| Box::pin(Arc::clone(&clocks).latest(others)));
    let file = config.data_dir.join(RENEWALS_FILE);
    // Ignore a missing or unreadable file: clients then have to log in again.
    let saved = fs::read(&file).unwrap_or_default();
    if let Some(renewals) = tokens.resume(&saved) {
        let ttl = Duration::from_millis(config.authentication.token_ttl_ms);
        let pause = (ttl / SAVES_PER_TTL).min(Duration::from_secs(20));
        runtime.spawn(keep_renewals(file, saved, pause, renewals));
    }
    Ok(tokens)
}

/// Writes the token renewals to `file` whenever they have changed, until `renewals` returns `None`.
async fn keep_renewals(
    file: PathBuf,
    mut saved: Vec<u8>,
    pause: Duration,
    renewals: impl Fn() -> Option<Vec<u8>>,
) {
    let mut has_failed = false;
    let write = |file: PathBuf, bytes: Vec<u8>| {
        off_loop(move || {
            let next = file.with_extension("new");
            let mut options = fs::OpenOptions::new();
            options.create(true).write(true).truncate(true).mode(0o600);
            options.open(&next)?.write_all(&bytes)?;
            fs::rename(next, file)
        })
    };
    loop {
        tokio::time::sleep(pause).await;
        let Some(current) = renewals() else { return };
        if current == saved {
            continue;
        }
        match write(file.clone(), current.clone()).await {
            Ok(()) => {
                saved = current;
                has_failed = false;
            }
            Err(_) if has_failed => {}
            Err(error) => {
                has_failed = true;
                let file = file.display();
                warn!(
                    %file,
                    %error,
                    "could not save the token renewals; after a restart, clients must log in again"
                );
            }
        }
    }
}

/// Creates the issuer of auth tokens, of the kind that `config` selects.
fn configured_tokens(config: &Config) -> Result<Tokens, StartError> {
    let TokenKind::Jwt { sign_method, public_key, private_key, ttl } = &config.authentication.token
    else {
        return Ok(Tokens::signed(Duration::from_millis(config.authentication.token_ttl_ms)));
    };
    let options = JwtOptions {
        method: sign_method.clone(),
        public_key: read(public_key.as_ref())?,
        private_key: read(private_key.as_ref())?,
        ttl: *ttl,
    };
    Tokens::jwt(&options).map_err(|error| {
        let files = [("pub-key", public_key), ("priv-key", private_key)].into_iter();
        let files = files.filter_map(|(option, file)| Some((option, file.as_ref()?.display())));
        let named =
            |text: String, (option, file)| text.replace(option, &format!("{option}={file}"));
        fault(files.fold(error.to_string(), named))
    })
}

fn fault(why: String) -> StartError {
    StartError::File { variable: "RAFT_AUTH_TOKEN", why }
}

fn read(path: Option<&PathBuf>) -> Result<Option<Vec<u8>>, StartError> {
    let read = |path: &PathBuf| {
        fs::read(path).map_err(|error| fault(format!("{}: {error}", path.display())))
    };
    path.map(read).transpose()
}

/// Creates the password hasher, and starts its threads.
pub(super) fn passwords(config: &Config) -> Result<Passwords, SystemError> {
    Ok(Passwords::new(start_password_threads()?, config.authentication.bcrypt_cost))
}

/// Starts the threads that hash passwords: one per two cores, so that logins cannot use all CPUs.
fn start_password_threads() -> Result<SyncSender<PasswordWork>, SystemError> {
    let (work, to_do) = sync_channel::<PasswordWork>(PASSWORDS_MAX);
    let to_do = Arc::new(Mutex::new(to_do));
    let cores = thread::available_parallelism().map_or(1, usize::from);
    for _ in 0..cores.div_ceil(2) {
        let to_do = Arc::clone(&to_do);
        // The thread ends when the services drop the sending end of the channel.
        start_thread("passwords", move || {
            loop {
                let next = to_do.locked().recv();
                let Ok(work) = next else { break };
                work();
            }
        })?;
    }
    Ok(work)
}

/// The audit log, if `config` asks for one.
pub(super) fn audit_log(config: &Config) -> Result<Option<api::AuditLog>, StartError> {
    let sink = match &config.authentication.audit_log {
        None => return Ok(None),
        Some(AuditLog::StandardOutput) => log::lines("audit", io::stdout())?,
        Some(AuditLog::File(path)) => log::lines("audit", open_audit_log(path)?)?,
    };
    Ok(Some(api::AuditLog::new(sink)))
}

fn open_audit_log(path: &Path) -> Result<fs::File, StartError> {
    let file = fs::OpenOptions::new().create(true).append(true).mode(0o600).open(path);
    let variable = "RAFT_AUDIT_LOG";
    file.map_err(|error| StartError::File { variable, why: format!("{}: {error}", path.display()) })
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::sync::mpsc::channel;

    use rustix::process::getpriority_process;

    use super::*;

    #[test]
    fn password_hashing_threads_keep_the_cpu_priority_of_the_process() {
        let threads = start_password_threads().expect("the threads start");
        let (sender, priority) = channel();
        let work =
            Box::new(move || sender.send(getpriority_process(None)).expect("the test is waiting"));
        threads.send(work).expect("the queue is open");
        assert_eq!(priority.recv().expect("the job runs"), getpriority_process(None));
    }

    #[test]
    fn accidental_whitespace_and_quotes_in_a_password_are_detected() {
        for odd in ["a ", " a", "a\t", "a\u{a0}", "\u{feff}a", "a\nb", "a\r", "\"a\"", "'a'"] {
            assert!(stray_characters(odd).is_some(), "{odd:?}");
        }
        for usual in ["correct horse", "\"", "it's", "'a\"", "pässword"] {
            assert_eq!(stray_characters(usual), None, "{usual:?}");
        }
    }
}
