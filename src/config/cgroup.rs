//! The memory limit of this process's control group, v1 or v2, and the memory of its sockets.
//!
//! A limit applies to a cgroup and all of its descendants, so the lowest limit on the path to the
//! root is the effective one. Without cgroups none of the files exists, and there is no limit.

use std::path::{Path, PathBuf};

/// cgroup v1 represents "no limit" by a number close to the maximum.
const UNLIMITED_FROM: u64 = 1 << 62;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

/// The effective memory limit in bytes, if there is one. `read` returns the text of a file.
pub(super) fn memory_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let mut limits = Vec::new();
    for (version, mount_point, below) in own_groups(&read) {
        for directory in below.ancestors().map(|ancestor| mount_point.join(ancestor)) {
            let file = |name: &str| read(&directory.join(name)).unwrap_or_default();
            let number = |text: &str| text.trim().parse::<u64>().ok();
            match version {
                // `memory.high` counts as a limit too: above it, the kernel throttles the process
                // until it hardly runs.
                Version::V2 => {
                    limits.extend(["memory.max", "memory.high"].map(|n| number(&file(n))));
                }
                Version::V1 => {
                    limits.push(number(&file("memory.limit_in_bytes")));
                    // The hierarchical limit also covers ancestor cgroups that are not mounted.
                    let stat = file("memory.stat");
                    let lines = stat.lines();
                    let inherited =
                        lines.filter_map(|l| l.strip_prefix("hierarchical_memory_limit "));
                    limits.extend(inherited.map(number));
                }
            }
        }
    }
    limits.into_iter().flatten().filter(|bytes| (1..UNLIMITED_FROM).contains(bytes)).min()
}

/// Reads the size of the cgroup's socket buffers. These do not count towards a process's resident
/// memory.
#[derive(Debug)]
pub(crate) struct SocketMemory(Vec<(Version, PathBuf)>);

impl SocketMemory {
    /// Finds the files that report socket memory. A cgroup without a memory limit is ignored,
    /// because it may contain the sockets of the whole machine.
    pub(crate) fn find(read: impl Fn(&Path) -> Option<String>) -> Self {
        let groups = if memory_limit(&read).is_some() { own_groups(&read) } else { Vec::new() };
        let files = groups.into_iter().map(|(version, mount_point, below)| {
            let name = match version {
                Version::V1 => "memory.kmem.tcp.usage_in_bytes",
                Version::V2 => "memory.stat",
            };
            (version, mount_point.join(below).join(name))
        });
        Self(files.filter(|(_, file)| read(file).is_some()).collect())
    }

    pub(crate) fn bytes(&self, read: impl Fn(&Path) -> Option<String>) -> u64 {
        let bytes = self.0.iter().find_map(|(version, file)| {
            let label = if *version == Version::V2 { "sock " } else { "" };
            read(file)?.lines().find_map(|line| line.strip_prefix(label)?.parse().ok())
        });
        bytes.unwrap_or(0)
    }
}

/// The cgroups of this process, each as (version, mount point, path below the mount point).
fn own_groups(read: impl Fn(&Path) -> Option<String>) -> Vec<(Version, PathBuf, PathBuf)> {
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let mounts = read(Path::new("/proc/self/mountinfo")).unwrap_or_default();
    let own = mounts.lines().filter_map(mount).filter_map(|(version, root, mount_point)| {
        let group = groups.lines().find_map(|line| group(line, version))?;
        // Make the path relative to the mounted root: a container mounts only its own subtree.
        Some((version, mount_point, Path::new(group).strip_prefix(root).ok()?.to_owned()))
    });
    own.collect()
}

/// Parses a line of `mountinfo` into (version, mounted cgroup, mount point). Returns `None` unless
/// the line describes a cgroup hierarchy that can limit memory.
fn mount(line: &str) -> Option<(Version, PathBuf, PathBuf)> {
    let (place, file_system) = line.split_once(" - ")?;
    let version = match file_system.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => Version::V2,
        ["cgroup", .., options] if has_memory(options) => Version::V1,
        _ => return None,
    };
    let path = |field: &str| PathBuf::from(field.replace("\\040", " ").replace("\\134", "\\"));
    let mut paths = place.split(' ').skip(3).map(path);
    Some((version, paths.next()?, paths.next()?))
}

/// The group in a line of `/proc/self/cgroup`, if that line is about the hierarchy of `version`.
fn group(line: &str, version: Version) -> Option<&str> {
    let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
    let matches = match version {
        Version::V1 => has_memory(controllers),
        Version::V2 => controllers.is_empty(),
    };
    matches.then_some(group)
}

fn has_memory(list: &str) -> bool {
    list.split(',').any(|word| word == "memory")
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "35 26 0:30 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw";
    const V1_UNLIMITED: &str = "9223372036854771712\n";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let of_process = [("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)];
        memory_limit(|path| {
            let file = of_process.iter().chain(files).find(|(name, _)| path == Path::new(name));
            file.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn cgroup_v2_memory_limit_is_read_from_the_memory_max_file() {
        assert_eq!(limit("0::/\n", V2, &[("/sys/fs/cgroup/memory.max", "1000\n")]), Some(1000));
        assert_eq!(limit("0::/\n", V2, &[("/sys/fs/cgroup/memory.max", "max\n")]), None);
    }

    #[test]
    fn cgroup_v2_memory_limit_is_the_lowest_limit_among_the_ancestor_groups() {
        let files = [
            ("/sys/fs/cgroup/a/b/c/memory.max", "max\n"),
            ("/sys/fs/cgroup/a/b/memory.max", "3000\n"),
            ("/sys/fs/cgroup/a/memory.high", "2000\n"),
            ("/sys/fs/cgroup/other/memory.max", "1\n"),
        ];
        assert_eq!(limit("0::/a/b/c\n", V2, &files), Some(2000));
    }

    #[test]
    fn cgroup_v1_container_inherits_the_memory_limit_of_its_pod() {
        let groups = "5:cpu:/x\n4:memory:/pod/container\n0::/\n";
        let mounts = "1 0 0:1 /x /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu\n\
                      2 0 0:2 /pod/container /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n";
        let own = ("/sys/fs/cgroup/memory/memory.limit_in_bytes", V1_UNLIMITED);
        let stat = ("/sys/fs/cgroup/memory/memory.stat", "rss 5\nhierarchical_memory_limit 4096\n");
        assert_eq!(limit(groups, mounts, &[own, stat]), Some(4096));
        assert_eq!(limit(groups, mounts, &[own]), None);
        assert_eq!(limit(groups, mounts, &[(own.0, "512\n")]), Some(512));
    }

    #[test]
    fn cgroup_v2_socket_memory_is_reported_only_when_a_memory_limit_is_set() {
        for (max, expected) in [("1000\n", 300), ("max\n", 0)] {
            let read = |path: &Path| {
                let text = match path.to_str()? {
                    "/proc/self/cgroup" => "0::/a\n",
                    "/proc/self/mountinfo" => V2,
                    "/sys/fs/cgroup/a/memory.max" => max,
                    "/sys/fs/cgroup/a/memory.stat" => "anon 1\nsock_throttled 2\nsock 300\n",
                    _ => return None,
                };
                Some(text.to_owned())
            };
            assert_eq!(SocketMemory::find(read).bytes(read), expected);
        }
    }

    #[test]
    fn no_memory_limit_is_detected_without_cgroups() {
        assert_eq!(memory_limit(|_| None), None);
        assert_eq!(limit("", "nonsense", &[]), None);
    }
}
