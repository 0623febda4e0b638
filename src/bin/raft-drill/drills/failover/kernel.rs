//! Injects faults for which docker has no command into one container, with iptables and cgroups.
//!
//! This needs Linux, root, and the docker engine on the same host. If one of these is missing,
//! `obstacle` returns the reason.

use rustix::fs::{major, minor};
use rustix::process::geteuid;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A container, as this host sees it.
pub struct Container {
    /// Docker's container id.
    pub id: String,
    /// The host's id of the container's first process.
    pub pid: u32,
}

/// The cgroup setting that limits writes to one device.
struct DiskLimit {
    file: PathBuf,
    device: String,
    version: Version,
}

/// The cgroup version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

/// The write rate of a throttled disk. One page of the log takes seconds, and later writes queue
/// behind it.
const SLOW_BYTES_PER_S: u32 = 1024;

impl Container {
    /// Why kernel faults cannot be injected into this container from here.
    pub fn obstacle(&self) -> Option<String> {
        let groups = std::fs::read_to_string(self.proc("cgroup"));
        if !groups.is_ok_and(|groups| groups.contains(&self.id)) {
            return Some("the containers do not run on this host's own kernel".to_owned());
        }
        (!geteuid().is_root()).then(|| "this fault needs root: try `sudo`".to_owned())
    }

    /// Blocks all incoming traffic to `address`. Outgoing traffic still passes.
    pub fn block_incoming(&self, address: &str) -> Result<(), String> {
        self.filter("--insert", address)
    }

    /// Undoes [`Self::block_incoming`].
    pub fn unblock_incoming(&self, address: &str) -> Result<(), String> {
        self.filter("--delete", address)
    }

    fn filter(&self, change: &str, address: &str) -> Result<(), String> {
        let network = format!("--net={}", self.proc("ns/net").display());
        let rule = ["iptables", "--wait", change, "INPUT", "--destination", address];
        let output = Command::new("nsenter")
            .arg(network)
            .args(rule)
            .args(["--jump", "DROP"])
            .output()
            .map_err(|error| format!("cannot run nsenter: {error}"))?;
        let complaint = String::from_utf8_lossy(&output.stderr);
        let failed = || format!("iptables: {}", complaint.trim());
        output.status.success().then_some(()).ok_or_else(failed)
    }

    /// Why the disk that holds `directory` cannot be throttled, or `None` if it can.
    pub fn disk_obstacle(&self, directory: &Path) -> Option<String> {
        self.disk_limit(directory).err()
    }

    /// Turns throttling of the container's writes to the disk of `directory` on or off.
    pub fn slow_disk(&self, directory: &Path, slow: bool) -> Result<(), String> {
        let limit = self.disk_limit(directory)?;
        let DiskLimit { file, device, version } = limit;
        let line = match (version, slow) {
            (Version::One, true) => format!("{device} {SLOW_BYTES_PER_S}"),
            (Version::One, false) => format!("{device} 0"),
            (Version::Two, true) => format!("{device} wbps={SLOW_BYTES_PER_S}"),
            (Version::Two, false) => format!("{device} wbps=max"),
        };
        std::fs::write(&file, line).map_err(|error| format!("{}: {error}", file.display()))
    }

    fn disk_limit(&self, directory: &Path) -> Result<DiskLimit, String> {
        let at = |path: &Path, error| format!("{}: {error}", path.display());
        let groups = self.proc("cgroup");
        let groups = std::fs::read_to_string(&groups).map_err(|error| at(&groups, error))?;
        let (group, version) = disk_group(&groups).ok_or("the container is in no cgroup")?;
        let (hierarchy, file) = match version {
            Version::One => ("/sys/fs/cgroup/blkio", "blkio.throttle.write_bps_device"),
            Version::Two => ("/sys/fs/cgroup", "io.max"),
        };
        let file = Path::new(hierarchy).join(group.trim_start_matches('/')).join(file);
        if !file.exists() {
            return Err(format!("this kernel cannot throttle disk writes: no {}", file.display()));
        }
        let device = std::fs::metadata(directory).map_err(|error| at(directory, error))?.dev();
        let device = device as rustix::fs::Dev;
        Ok(DiskLimit { file, device: whole_disk(major(device), minor(device))?, version })
    }

    fn proc(&self, file: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/{file}", self.pid))
    }
}

/// Finds a process's I/O cgroup in the text of its `/proc/…/cgroup`.
fn disk_group(groups: &str) -> Option<(&str, Version)> {
    let fields = |line| {
        let mut fields = str::splitn(line, 3, ':').skip(1);
        Some((fields.next()?, fields.next()?))
    };
    let groups: Vec<(&str, &str)> = groups.lines().filter_map(fields).collect();
    let of = |wanted: fn(&str) -> bool| groups.iter().find(|(names, _)| wanted(names));
    let first = of(|names| names.split(',').any(|name| name == "blkio"));
    let second = of(str::is_empty);
    first
        .map(|(_, path)| (*path, Version::One))
        .or_else(|| second.map(|(_, path)| (*path, Version::Two)))
}

/// Returns `major:minor` of the disk that holds this device, because cgroups cannot throttle a
/// single partition.
fn whole_disk(major: u32, minor: u32) -> Result<String, String> {
    let device = format!("{major}:{minor}");
    let entry = PathBuf::from(format!("/sys/dev/block/{device}"));
    if !entry.exists() {
        return Err("the data is not on a disk that can be throttled".to_owned());
    }
    if !entry.join("partition").exists() {
        return Ok(device);
    }
    let disk = std::fs::read_to_string(entry.join("../dev"));
    disk.map(|disk| disk.trim().to_owned()).map_err(|error| format!("{device}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_cgroup_of_a_container_is_parsed_from_both_cgroup_v1_and_v2_listings() {
        let first = "9:name=systemd:/docker/a\n7:blkio,cpu:/docker/a\n0::/docker/b";
        assert_eq!(disk_group(first), Some(("/docker/a", Version::One)));
        let second = "0::/system.slice/docker-a.scope\n";
        assert_eq!(disk_group(second), Some(("/system.slice/docker-a.scope", Version::Two)));
        assert_eq!(disk_group(""), None);
    }
}
