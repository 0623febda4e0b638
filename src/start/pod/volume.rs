//! The files on a pod's volume, beside the data directory. The chart of release 0.2.0 uses the same
//! files, so an upgrade or a downgrade keeps the member's id and the peer secret.

use std::fmt::Write as _;
use std::io::{self, ErrorKind};
use std::num::NonZeroU64;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::io::Errno;
use sha2::{Digest, Sha256};
use tracing::warn;

use crate::config::{Config, Peer, Pod, RootPassword};
use crate::start::error::StartError;
use crate::start::file_system::{FileSystem, RealFileSystem};
use crate::storage;

use super::decision::VolumeOwner;

/// Where Bitnami's chart has etcd's data directory on a volume.
const BITNAMI: &str = "data";
/// The file that records the pod's member, if `RAFT_ETCD_DATA_DIR` is unset.
const OWN: &str = "member.env";
/// The file that records the pod's member, if `RAFT_ETCD_DATA_DIR` is set.
pub(crate) const BITNAMI_RECORD: &str = "bitnami.env";
const SECRET: &str = "peer-secret";
/// How many peer secrets are kept: the current one, and older ones that other pods use until they
/// restart.
const SECRETS_MAX: usize = 4;

/// The member that a pod has chosen. Its file is one line:
/// `export RAFT_NODE_ID=2 RAFT_PEERS=1=a:5001,2=b:5001`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChosenMember {
    /// The member's id. `None` if the id comes from an import of etcd's data.
    pub id: Option<NonZeroU64>,
    /// The initial members. Empty if this member joined later.
    pub(crate) initial_members: Vec<Peer>,
}

impl ChosenMember {
    fn path(config: &Config, pod: &Pod) -> PathBuf {
        pod.volume.join(if config.etcd_data_dir.is_some() { BITNAMI_RECORD } else { OWN })
    }

    pub(in crate::start) fn owner(&self) -> Option<VolumeOwner> {
        Some(VolumeOwner {
            id: self.id?.into(),
            initial_members: self.initial_members.len() as u64,
        })
    }

    pub(in crate::start) fn read(
        fs: &impl FileSystem,
        config: &Config,
        pod: &Pod,
    ) -> Result<Option<Self>, StartError> {
        let path = Self::path(config, pod);
        let Some(text) = read(fs, &path)? else { return Ok(None) };
        let why = "is damaged. Delete it: the data directory has the member's id too";
        Self::parse(&text).map(Some).ok_or_else(|| refusal(format!("{} {why}", path.display())))
    }

    fn parse(text: &str) -> Option<Self> {
        let line = text.strip_prefix("export RAFT_NODE_ID=")?.strip_suffix('\n')?;
        let (id, initial_members) = line.split_once(" RAFT_PEERS=")?;
        let peer = |entry: &str| {
            let (id, addr) = entry.split_once('=')?;
            Some(Peer { id: id.parse().ok()?, addr: addr.parse().ok()? })
        };
        Some(Self {
            id: if id == "auto" { None } else { Some(id.parse().ok()?) },
            initial_members: initial_members
                .split_terminator(',')
                .map(peer)
                .collect::<Option<_>>()?,
        })
    }

    fn render(&self) -> String {
        let id = self.id.map_or_else(|| "auto".to_owned(), |id| id.to_string());
        let initial_members =
            self.initial_members.iter().map(|peer| format!("{}={}", peer.id, peer.addr));
        format!(
            "export RAFT_NODE_ID={id} RAFT_PEERS={}\n",
            initial_members.collect::<Vec<_>>().join(",")
        )
    }

    /// Writes this record to the pod's volume. Does nothing outside a pod.
    pub(in crate::start) fn write(
        &self,
        fs: &impl FileSystem,
        config: &Config,
    ) -> Result<(), StartError> {
        let Some(pod) = &config.pod else { return Ok(()) };
        replace(fs, &Self::path(config, pod), &self.render(), 0o644)
    }
}

/// Refuses a volume whose layout (this chart's or Bitnami's) does not match the settings, because
/// its data would be ignored. Also checks that etcd's directory is writable.
pub(crate) fn check_layout(config: &Config, pod: &Pod) -> Result<(), StartError> {
    if config.etcd_data_dir.is_some() && !config.awaits_import() && pod.volume.join(OWN).exists() {
        return Err(refusal(
            "this volume was created by a Helm release without Bitnami's values. To keep its \
             data, remove `raftNodeImage`, `replicaCount` and `auth.rbac` from the chart's values. \
             To begin empty, delete the claims"
                .into(),
        ));
    }
    let directory = config.etcd_data_dir.clone().unwrap_or_else(|| pod.volume.join(BITNAMI));
    let Ok(found) = std::fs::metadata(&directory) else { return Ok(()) };
    let shown = directory.display();
    if config.etcd_data_dir.is_some() {
        if may_write(&directory) {
            return Ok(());
        }
        let user = rustix::process::getuid().as_raw();
        let owner = found.uid();
        return Err(refusal(format!(
            "user {user} cannot write to {shown}: set podSecurityContext.runAsUser to {owner}, \
             and any runAsUser of the container too"
        )));
    }
    if config.data_dir.starts_with(&directory) {
        return Ok(());
    }
    let why = format!("this volume has the data of Bitnami's chart in {shown}");
    if ChosenMember::path(config, pod).exists() {
        warn!("{why}; this member ignores those data");
        return Ok(());
    }
    Err(refusal(format!(
        "{why}. To continue with those data, uninstall this Helm release, and reinstall it with \
         raftNodeImage (deploy/helm/README.md). To begin empty, delete the claims"
    )))
}

/// Whether this user has write permission on `directory`. A read-only mount, as in the dry run,
/// counts as permitted: Linux returns `EROFS` only after the permission check has passed.
pub(crate) fn may_write(directory: &Path) -> bool {
    matches!(access(directory, Access::WRITE_OK), Ok(()) | Err(Errno::ROFS))
}

/// Renames the member's directory to `name` on the volume, and deletes any earlier directory of
/// that name. Returns the new path, or `None` if the member had no directory.
pub(super) fn set_aside(
    fs: &impl FileSystem,
    config: &Config,
    pod: &Pod,
    name: &str,
) -> Result<Option<PathBuf>, StartError> {
    let holds_own = |etcd: &&PathBuf| config.data_dir.starts_with(etcd);
    let own = config.etcd_data_dir.as_ref().filter(holds_own).unwrap_or(&config.data_dir);
    if !fs.is_dir(own) {
        return Ok(None);
    }
    let aside = pod.volume.join(name);
    if fs.exists(&aside) {
        fs.remove_dir_all(&aside).map_err(failed("remove", &aside))?;
    }
    fs.rename(own, &aside).map_err(failed("move", own))?;
    fs.sync_dir(&pod.volume).map_err(failed("sync", &pod.volume))?;
    Ok(Some(aside))
}

pub(crate) fn derives_secret(config: &Config) -> bool {
    config.pod.as_ref().is_some_and(|pod| config.peer_secret_file == Some(pod.volume.join(SECRET)))
}

/// Derives the peer secret from the root password, if `RAFT_PEER_SECRET_FILE` is the volume's
/// `peer-secret` file. All pods then get the same secret, however the chart is rendered. Returns
/// whether the file has changed. The secrets from before the password that all members have
/// (`shared`) are dropped, because no member sends them any more.
pub(in crate::start) fn derive_secret(
    config: &Config,
    shared: Option<&str>,
) -> Result<bool, StartError> {
    let Some(pod) = config.pod.as_ref().filter(|_| derives_secret(config)) else {
        return Ok(false);
    };
    let path = pod.volume.join(SECRET);
    let password = match &config.root_password {
        None => return Ok(false),
        Some(RootPassword::Text(text)) => text.clone(),
        Some(RootPassword::File(file)) => std::fs::read_to_string(file).map_err(|error| {
            let why = format!("{} cannot be read: {error}", file.display());
            StartError::File { variable: crate::config::ROOT_PASSWORD_FILE, why }
        })?,
    };
    let earlier = read(&RealFileSystem, &path)?.unwrap_or_default();
    let secrets = with_secret(&earlier, &pod.address.domain, &password, shared);
    // Write only if the secrets have changed, so that a member can start on a full disk.
    if secrets == earlier {
        Ok(false)
    } else {
        replace(&RealFileSystem, &path, &secrets, 0o600).map(|()| true)
    }
}

fn with_secret(earlier: &str, domain: &str, password: &str, shared: Option<&str>) -> String {
    let (secret, shared) = (secret_of(domain, password), shared.map(|it| secret_of(domain, it)));
    let earlier = earlier.lines().filter(|line| !line.is_empty() && *line != secret);
    let mut lines: Vec<_> =
        [secret.as_str()].into_iter().chain(earlier).take(SECRETS_MAX).collect();
    if let Some(at) = lines.iter().position(|line| Some(*line) == shared.as_deref()) {
        lines.truncate(at + 1);
    }
    lines.into_iter().flat_map(|line| [line, "\n"]).collect()
}

fn secret_of(domain: &str, password: &str) -> String {
    let hash = Sha256::digest(format!("{domain}\n{}\n", password.trim_end_matches('\n')));
    hash.iter().fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").expect("writing to a string cannot fail");
        hex
    })
}

fn read(fs: &impl FileSystem, path: &Path) -> Result<Option<String>, StartError> {
    match fs.read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(String::from_utf8_lossy(&bytes.map_err(failed("read", path))?).into())),
    }
}

fn replace(fs: &impl FileSystem, path: &Path, text: &str, mode: u32) -> Result<(), StartError> {
    fs.replace(path, mode, text.as_bytes()).map_err(failed("write", path))
}

pub(super) fn failed(op: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StartError {
    move |source| storage::Error::Io { path: path.to_owned(), op, source }.into()
}

fn refusal(why: String) -> StartError {
    StartError::File { variable: "RAFT_POD_VOLUME", why }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_member_file_of_release_0_2_round_trips_unchanged() {
        for (text, id, initial_members) in [
            ("export RAFT_NODE_ID=2 RAFT_PEERS=1=s-1.m.n.svc:5001,2=s-2.m.n.svc:5001\n", 2, 2),
            ("export RAFT_NODE_ID=6 RAFT_PEERS=\n", 6, 0),
            ("export RAFT_NODE_ID=auto RAFT_PEERS=\n", 0, 0),
        ] {
            let record = ChosenMember::parse(text).unwrap();
            assert_eq!(
                (record.id, record.initial_members.len()),
                (NonZeroU64::new(id), initial_members)
            );
            assert_eq!(record.render(), text);
            assert_eq!(ChosenMember::parse(text.trim_end()), None, "a line that is cut short");
        }
    }

    #[test]
    fn peer_secret_file_holds_the_derived_secret_and_three_older_secrets() {
        // printf '%s\n' m.n.svc first | sha256sum
        let secret = "9b3380acacfe66964ab77de30be6f9025b03a46aa618cb3f60f249094b4f1ca5\n";
        assert_eq!(with_secret("", "m.n.svc", "first\n", None), secret);
        let earlier = format!("a\n\n{secret}b\nc\nd\n");
        assert_eq!(with_secret(&earlier, "m.n.svc", "first", None), format!("{secret}a\nb\nc\n"));
    }

    #[test]
    fn secrets_from_before_the_shared_password_are_dropped() {
        let file = |passwords: &[&str]| {
            passwords.iter().map(|password| secret_of("m", password) + "\n").collect::<String>()
        };
        for (password, shared, expected) in [
            ("second", "second", &["second"][..]),
            ("third", "second", &["third", "second"]),
            ("second", "unknown", &["second", "first"]),
        ] {
            let found = with_secret(&file(&["second", "first"]), "m", password, Some(shared));
            assert_eq!(found, file(expected), "{password} {shared}");
        }
    }
}
