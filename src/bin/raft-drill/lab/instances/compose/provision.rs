//! Fills the lab's own volumes of a run: one with the runner, and one for each private copy.
//!
//! The paths are those of docker's host, so a container does the work, by `raft-drill lab
//! provision`.

use super::cleanup::PROJECT_LABEL;
use super::model::literal;
use super::mounts::{self, Kind};
use super::plan::copies::{FILE_NAME, PrivateCopy, Volume};
use crate::lab::instances::files::copy;
use crate::shared::docker;
use procfs::process::{MMPermissions, MMapPath, Process};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Where the containers find the runner, and the lab's certificates.
pub const SHARED_FOLDER: &str = "/raft-lab";
/// The container keeps the owners and the modes of the files that it copies.
const OPTIONS: [&str; 3] = ["--cap-add=CHOWN", "--cap-add=FOWNER", "--cap-add=FSETID"];

/// What the container is to copy. Both paths are its own mounts.
#[derive(Serialize, Deserialize)]
struct Transfer {
    from: PathBuf,
    to: PathBuf,
    parts: BTreeSet<PathBuf>,
}

pub struct Volumes {
    /// The name of the volume for [`SHARED_FOLDER`].
    pub shared: String,
    /// The words that start `raft-drill` in any container that has that volume.
    pub program: Vec<String>,
    /// The volume of each copy.
    pub of_copies: Vec<Volume>,
}

/// Creates and fills the volumes of `project`, in a container of the lab's `image`.
pub async fn volumes(
    project: &str,
    image: &str,
    copies: &[PrivateCopy],
) -> Result<Volumes, String> {
    let shared = shared_volume(project);
    let names: Vec<_> = (0..copies.len()).map(|at| format!("{shared}-copy-{at}")).collect();
    let program = fill(project, image, copies, &names).await?;
    Ok(Volumes { shared, program, of_copies: locate(names).await? })
}

fn shared_volume(project: &str) -> String {
    format!("{project}_raft-lab")
}

/// Puts each of the `copies` into the volume with its place among the `names`. Returns the words
/// that start the runner.
pub async fn fill(
    project: &str,
    image: &str,
    copies: &[PrivateCopy],
    names: &[String],
) -> Result<Vec<String>, String> {
    let label = format!("{PROJECT_LABEL}={project}");
    let mount = |name: &str, target: &str| {
        format!("--mount=source={name},target={target},volume-nocopy,volume-label={label}")
    };
    let mut options =
        vec![format!("--label={label}"), mount(&shared_volume(project), SHARED_FOLDER)];
    let mut transfers = Vec::new();
    for (at, (copy, name)) in copies.iter().zip(names).enumerate() {
        let (from, to) = (format!("/original/{at}"), format!("/copy/{at}"));
        options.push(mount(name, &to));
        if copy.kind != Kind::Missing {
            options.push(mounts::read_only(&literal(&copy.source), &from));
            let to = if copy.kind == Kind::File { format!("{to}/{FILE_NAME}") } else { to };
            let parts = copy.parts.iter().map(|part| literal(&part.to_string_lossy()).into());
            transfers.push(Transfer { from: from.into(), to: to.into(), parts: parts.collect() });
        }
    }
    options.extend(OPTIONS.map(str::to_owned));
    let order = serde_json::to_string(&transfers).expect("paths from a model always serialize");
    let command = mounts::command(image, &options, &["provision", &order]);
    let program = docker::run(command).await.map_err(|why| {
        let why = copies.iter().enumerate().rev().fold(why, |why, (at, copy)| {
            why.replace(&format!("/original/{at}"), &literal(&copy.source))
        });
        format!("the image {image:?} cannot fill the lab's volumes: {why}\n{}", mounts::REBUILD)
    })?;
    serde_json::from_str(&program).map_err(|why| why.to_string())
}

async fn locate(names: Vec<String>) -> Result<Vec<Volume>, String> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let mut command = docker::command(&["volume", "inspect", "--format={{.Mountpoint}}"]);
    command.args(&names);
    let mountpoints = docker::run(command).await?;
    let volume = |(name, path): (String, &str)| Volume { name, mountpoint: path.into() };
    Ok(names.into_iter().zip(mountpoints.lines()).map(volume).collect())
}

/// Carries out the `order` of [`volumes`] within its container, and returns the answer.
pub fn provision(order: &str) -> Result<String, String> {
    let transfers: Vec<Transfer> = serde_json::from_str(order).map_err(|why| why.to_string())?;
    transfers.iter().try_for_each(transfer)?;
    let program = install(Path::new(SHARED_FOLDER));
    let program = program.map_err(|why| format!("cannot install the runner: {why}"))?;
    Ok(serde_json::json!(program).to_string())
}

/// Docker would follow a link on the way to a part, and so mount what the copy was to protect.
fn transfer(Transfer { from, to, parts }: &Transfer) -> Result<(), String> {
    let ways = parts.iter().flat_map(|part| part.ancestors());
    if let Some(link) = ways.map(|way| from.join(way)).find(|way| way.is_symlink()) {
        return Err(format!(
            "a mount leads through the link \"{}\", and so out of its private copy: mount the \
             link's target instead",
            link.display()
        ));
    }
    copy(from, to)
}

/// Copies this program into `folder`, with the loader and the libraries that it has mapped, so that
/// it needs nothing of the image in which it will run. Returns the words that start the copy.
fn install(folder: &Path) -> io::Result<Vec<String>> {
    let own = std::env::current_exe()?;
    let maps = Process::myself().and_then(|process| process.maps()).map_err(io::Error::other)?;
    let executable = maps.iter().filter(|map| map.perms.contains(MMPermissions::EXECUTE));
    let files = executable.filter_map(|map| match &map.pathname {
        MMapPath::Path(file) => Some(file),
        _ => None,
    });
    let (mut loader, mut program) = (Vec::new(), String::new());
    for file in files.collect::<BTreeSet<_>>() {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let copy = folder.join(&*name).display().to_string();
        fs::copy(file, &copy)?;
        if *file == own {
            program = copy;
        } else if name.starts_with("ld-") {
            loader = vec![copy, "--library-path".to_owned(), folder.display().to_string()];
        }
    }
    Ok(loader.into_iter().chain([program]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
    use std::os::unix::net::UnixListener;

    #[test]
    fn copy_keeps_modes_times_and_links_and_omits_sockets() {
        let folder = tempfile::tempdir().unwrap();
        let at = |path: &str| folder.path().join(path);
        fs::create_dir_all(at("data/deep")).unwrap();
        fs::write(at("data/deep/key"), "text").unwrap();
        fs::set_permissions(at("data/deep"), fs::Permissions::from_mode(0o700)).unwrap();
        File::open(at("data/deep/key")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        symlink("/nowhere", at("data/link")).unwrap();
        let _socket = UnixListener::bind(at("data/db.sock")).unwrap();
        let with_part = |part: &str| {
            transfer(&Transfer { from: at("data"), to: at("copy"), parts: [part.into()].into() })
        };
        assert!(with_part("link/below").unwrap_err().contains("data/link"));
        assert_eq!(with_part("deep/key"), Ok(()));
        assert_eq!(fs::read_to_string(at("copy/deep/key")).unwrap(), "text");
        assert_eq!(at("copy/deep/key").metadata().unwrap().mtime(), 0);
        assert_eq!(at("copy/deep").metadata().unwrap().mode() & 0o777, 0o700);
        assert_eq!(fs::read_link(at("copy/link")).unwrap(), Path::new("/nowhere"));
        assert!(!at("copy/db.sock").exists());
    }

    #[test]
    fn installed_program_runs_from_its_folder() {
        let folder = tempfile::tempdir().unwrap();
        let words = install(folder.path()).unwrap();
        assert!(words.iter().all(|it| it.starts_with("--") || Path::new(it).starts_with(&folder)));
        // Another thread's child may still hold the copy open, between its fork and its exec.
        let listed = loop {
            match std::process::Command::new(&words[0]).args(&words[1..]).arg("--list").output() {
                Err(why) if why.kind() == io::ErrorKind::ExecutableFileBusy => {}
                listed => break String::from_utf8(listed.unwrap().stdout).unwrap(),
            }
        };
        assert!(listed.contains("installed_program_runs_from_its_folder"), "{listed}");
    }
}
