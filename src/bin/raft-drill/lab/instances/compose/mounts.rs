//! Looks into the files and folders that the project mounts.
//!
//! Their paths are those of docker's host, which the lab may not see, or not as root. So a
//! container mounts each path, and runs `raft-drill lab examine` on it.

use super::model::{entries, items, literal, replicas, text};
use crate::shared::docker;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rustix::fs::{StatVfsMountFlags, statvfs};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, FileType};
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The sections of a model whose entries become files of the containers.
pub const SECTIONS: [&str; 2] = ["secrets", "configs"];
/// Where the container has the path.
const TARGET: &str = "/examined";
/// A larger file is data, and no secret or setting.
const CONTENT_BYTES_MAX: u64 = 256 << 10;
/// The lab copies no larger file or folder. Each entry of a folder counts as at least one block.
pub const COPY_BYTES_MAX: u64 = 1 << 30;
const BLOCK_BYTES: u64 = 4096;
/// Every container has these devices anyway.
const HARMLESS_DEVICES: [&str; 4] = ["/dev/null", "/dev/zero", "/dev/random", "/dev/urandom"];
pub const REBUILD: &str = "If the image is older than the lab, build it anew with `docker compose \
                           build` in a clone of raft-node";
const CONTAINERS_AT_ONCE: usize = 4;
/// The container reads as root, and can do nothing else.
const OPTIONS: [&str; 9] = [
    "--network=none",
    "--log-driver=none",
    "--no-healthcheck",
    "--read-only",
    "--user=0",
    "--userns=host",
    "--cap-drop=ALL",
    "--cap-add=DAC_OVERRIDE",
    "--security-opt=label=disable",
];
/// Docker's words for a missing path.
const MISSING: &str = "path does not exist";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    #[default]
    Missing,
    File,
    Folder,
    /// A socket, a FIFO or a device.
    Channel,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Examination {
    pub kind: Kind,
    /// Whether the path holds more than [`COPY_BYTES_MAX`].
    pub is_large: bool,
    /// What leads to the host despite a read-only mount, as a noun phrase.
    pub hazard: Option<String>,
    /// The text of a small file.
    pub content: Option<String>,
}

/// The examination of each path, by its spelling in the model.
pub type Examinations = BTreeMap<String, Examination>;

pub fn is_harmless_device(path: &str) -> bool {
    HARMLESS_DEVICES.contains(&path)
}

pub fn is_writable_bind(mount: &Value) -> bool {
    mount["type"] == "bind"
        && (mount["read_only"] != true || mount["bind"]["recursive"] == "writable")
}

/// The paths of the files in the `section` of secrets or of configs.
pub fn files<'m>(model: &'m Value, section: &str) -> impl Iterator<Item = &'m str> + use<'m> {
    entries(&model[section]).filter_map(|(_, it)| it["file"].as_str())
}

/// The paths that `service` mounts read-only, also as secrets and configs.
pub fn read_only_paths<'m>(model: &'m Value, service: &'m Value) -> impl Iterator<Item = &'m str> {
    let binds = items(&service["volumes"]).filter(|it| it["type"] == "bind");
    let binds = binds.filter(|it| !is_writable_bind(it)).map(|it| text(&it["source"]));
    let files = SECTIONS.into_iter().flat_map(move |section| {
        let file = move |used: &Value| model[section][text(&used["source"])]["file"].as_str();
        items(&service[section]).filter_map(file)
    });
    binds.chain(files)
}

/// The paths that any container of `model` mounts read-only.
pub fn all_read_only_paths(model: &Value) -> impl Iterator<Item = &str> {
    let services = entries(&model["services"]).filter(|(_, it)| replicas(it) > 0);
    services.flat_map(|(_, service)| read_only_paths(model, service))
}

/// Examines each of the `paths` in a container of the lab's `image`.
pub async fn examine_all(paths: BTreeSet<&str>, image: &str) -> Result<Examinations, String> {
    let examined = stream::iter(paths).map(|path| async move {
        Ok((path.to_owned(), examine_in_container(&literal(path), image).await?))
    });
    examined.buffered(CONTAINERS_AT_ONCE).try_collect().await
}

/// The option of `docker run` that shows the host's `path` at `target`.
pub fn read_only(path: &str, target: &str) -> String {
    // The option is a line of CSV.
    let source = path.replace('"', "\"\"");
    format!("--mount=type=bind,\"source={source}\",target={target},readonly")
}

/// Runs `raft-drill lab` with `args` in a container of `image`, which has the further `options`.
pub fn command(image: &str, options: &[String], args: &[&str]) -> Command {
    let mut command = docker::command(&["run", "--rm", "--pull=never"]);
    command.args(OPTIONS).args(options);
    command.args(["--entrypoint=/raft-drill", "--", image, "lab"]).args(args);
    command
}

async fn examine_in_container(path: &str, image: &str) -> Result<Examination, String> {
    match docker::run(command(image, &[read_only(path, TARGET)], &["examine", TARGET])).await {
        Ok(json) => serde_json::from_str(&json).map_err(|why| why.to_string()),
        Err(why) if why.contains(MISSING) => Ok(Examination::default()),
        Err(why) => Err(why),
    }
    .map_err(|why| format!("the image {image:?} cannot look into {path:?}: {why}\n{REBUILD}"))
}

/// Examines `path`, which is a mount of this process's container.
pub fn examine(path: &Path) -> Examination {
    let hazard = find_hazard(path).unwrap_or_else(|why| Some(format!("unreadable files ({why})")));
    let is_small = path.metadata().is_ok_and(|it| it.is_file() && it.len() <= CONTENT_BYTES_MAX);
    let kind = match path.metadata() {
        Ok(found) if found.is_dir() => Kind::Folder,
        Ok(found) if found.is_file() => Kind::File,
        _ => Kind::Channel,
    };
    let content = is_small.then(|| fs::read_to_string(path).ok()).flatten();
    Examination { kind, is_large: room_after(path, COPY_BYTES_MAX).is_none(), hazard, content }
}

/// What is left of `room` after a copy of `path`, or `None` as soon as the copy does not fit.
fn room_after(path: &Path, room: u64) -> Option<u64> {
    let Ok(found) = path.symlink_metadata() else { return Some(room) };
    let room = room.checked_sub(found.len().max(BLOCK_BYTES))?;
    let entries = found.is_dir().then(|| fs::read_dir(path).ok()).flatten().into_iter().flatten();
    entries.flatten().try_fold(room, |room, entry| room_after(&entry.path(), room))
}

/// A read-only mount does not keep a process from writing to these kinds of file.
fn channel(kind: FileType) -> Option<&'static str> {
    let is_device = kind.is_block_device() || kind.is_char_device();
    let kinds = [(kind.is_socket(), "socket"), (kind.is_fifo(), "FIFO"), (is_device, "device")];
    kinds.into_iter().find_map(|(is_it, name)| is_it.then_some(name))
}

/// Links are not followed, because they resolve within the container.
fn find_hazard(root: &Path) -> io::Result<Option<String>> {
    let is_read_only = |path: &Path| -> io::Result<bool> {
        Ok(statvfs(path)?.f_flag.contains(StatVfsMountFlags::RDONLY))
    };
    let kind = root.metadata()?.file_type();
    if !kind.is_dir() {
        return Ok(channel(kind).map(|name| format!("a {name}")));
    }
    let is_root_read_only = is_read_only(root)?;
    let named = |what: &str, path: &Path| {
        let inside = path.strip_prefix(root).unwrap_or(path).display().to_string();
        Some(format!("a folder with the {what} {inside:?}"))
    };
    let search = |folder: &Path, folders: &mut Vec<PathBuf>| -> io::Result<Option<String>> {
        // Before Docker 25, the mounts below a read-only mount stay writable.
        if is_root_read_only && !is_read_only(folder)? {
            return Ok(named("writable mount", folder));
        }
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            if let Some(name) = channel(kind) {
                return Ok(named(name, &entry.path()));
            }
            folders.extend(kind.is_dir().then(|| entry.path()));
        }
        Ok(None)
    };
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        match search(&folder, &mut folders) {
            Ok(None) => {}
            Err(why) if why.kind() == io::ErrorKind::NotFound => {}
            found => return found,
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    #[test]
    fn folder_is_large_once_its_files_exceed_the_limit_together() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("deep")).unwrap();
        for (file, is_large) in [("a", false), ("deep/b", true)] {
            let file = fs::File::create(folder.path().join(file)).unwrap();
            file.set_len(COPY_BYTES_MAX / 2).unwrap();
            assert_eq!(examine(folder.path()).is_large, is_large);
        }
    }

    #[test]
    fn socket_fifo_and_device_are_found_at_any_depth_but_not_through_a_link() {
        let folder = tempfile::tempdir().unwrap();
        let at = |path: &str| folder.path().join(path);
        for path in ["run/deep", "pipes", "plain"] {
            fs::create_dir_all(at(path)).unwrap();
        }
        let _socket = UnixListener::bind(at("run/deep/.s.5432")).unwrap();
        docker::output(std::process::Command::new("mkfifo").arg(at("pipes/jobs"))).unwrap();
        fs::write(at("plain/file"), "text").unwrap();
        symlink(at("run"), at("plain/link")).unwrap();
        for (path, hazard, content) in [
            ("run", Some(r#"a folder with the socket "deep/.s.5432""#), None),
            ("run/deep/.s.5432", Some("a socket"), None),
            ("pipes", Some(r#"a folder with the FIFO "jobs""#), None),
            ("pipes/jobs", Some("a FIFO"), None),
            ("/dev/null", Some("a device"), None),
            ("plain", None, None),
            ("plain/file", None, Some("text")),
        ] {
            let found = examine(&at(path));
            assert_eq!((found.hazard.as_deref(), found.content.as_deref()), (hazard, content));
        }
    }
}
