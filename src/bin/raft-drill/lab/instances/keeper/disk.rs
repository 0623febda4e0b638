//! One file system on a loop device, and its faults.

use super::guard::{self, Checked, LOOP_MAJOR};
use super::kernel::{self, make_node};
use crate::lab::instances::files;
use rustix::fs::{Dev, makedev, statvfs};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// A file that is written just before a power cut, and never synced. Its loss proves the cut.
const CANARY: &str = ".raft-lab-canary";
/// Another program may take a free loop device first, or the device may be new and have no node.
const ATTEMPTS: usize = 20;
/// A disk is full if less than this part of its blocks or of its inodes is free. A database
/// reserves large files, so it fails long before the last block.
const FULL_PART: u64 = 10;

pub struct Disk {
    /// The name of the backing file and of the device's node.
    name: String,
    /// Keeps the loop device attached while nothing mounts it.
    device: File,
    number: Dev,
    node: PathBuf,
    /// Where the keeper mounts the disk. Without that mount, docker would unmount the disk cleanly
    /// when its container dies.
    folder: PathBuf,
    /// A copy of what the disk held before the first start.
    seed: PathBuf,
    settled: SystemTime,
    is_frozen: bool,
}

impl Disk {
    /// Makes an empty disk, whose files are in `store` and whose device is in `nodes`.
    pub fn create(name: &str, mib: u64, store: &Path, nodes: &Path) -> io::Result<Self> {
        let file = store.join(name);
        kernel::format(&file, mib << 20)?;
        let attach = || {
            for number in loop_devices() {
                make_node(&nodes.join(format!("loop{}", rustix::fs::minor(number))), number).ok();
            }
            kernel::attach(&file)
        };
        let device = (1..ATTEMPTS).fold(attach(), |found, _| found.or_else(|_| attach()));
        let device = device.map_err(|why| io::Error::other(format!("no loop device: {why}")))?;
        let number = device.metadata()?.rdev() as Dev;
        let disk = Self::open(name, number, store, nodes)?;
        // Docker copies an image's files only into a volume that is empty.
        fs::remove_dir(disk.root()?.path().join("lost+found"))?;
        Ok(disk)
    }

    /// Mounts the loop device with this `number`, if its backing file is called `name`.
    fn open(name: &str, number: Dev, store: &Path, nodes: &Path) -> io::Result<Self> {
        let node = nodes.join(name);
        make_node(&node, number)?;
        // An open device keeps its backing file.
        let device = File::open(&node)?;
        if guard::backing_file(number).as_deref() != Some(name) {
            return Err(io::Error::other("the loop device has another backing file"));
        }
        let [folder, seed] = ["mount", "seed"].map(|part| store.join(format!("{name}.{part}")));
        fs::create_dir(&folder)?;
        kernel::mount(&node, &folder)?;
        let (name, settled) = (name.to_owned(), SystemTime::UNIX_EPOCH);
        Ok(Self { name, device, number, node, folder, seed, settled, is_frozen: false })
    }

    fn root(&self) -> io::Result<Checked> {
        Checked::open(&self.folder, self.number, &self.name)
    }

    /// Notes what the disk holds now, for a wipe, and makes that safe from a power cut.
    pub fn remember(&mut self) -> io::Result<()> {
        let root = self.root()?;
        files::copy(&root.path().join("."), &self.seed).map_err(io::Error::other)?;
        kernel::sync(&root.path())
    }

    pub fn settle(&mut self) -> io::Result<()> {
        kernel::sync(&self.root()?.path())?;
        self.settled = SystemTime::now();
        Ok(())
    }

    pub fn cut_power(&mut self) -> io::Result<()> {
        let root = self.root()?;
        fs::write(root.path().join(CANARY), "unsynced")?;
        kernel::abort(&root.path())
    }

    pub fn unmount(&mut self) -> io::Result<()> {
        drop(self.root()?);
        kernel::unmount(&self.folder)
    }

    pub fn is_unused(&self) -> bool {
        let device = format!("/proc/self/fd/{}", self.device.as_raw_fd());
        kernel::open_exclusively(device.as_ref()).is_ok()
    }

    /// Mounts the disk after a power cut, and fails unless the cut has dropped what was not synced.
    pub fn restore(&mut self) -> io::Result<()> {
        kernel::mount(&self.node, &self.folder)?;
        let root = self.root()?;
        let canary = root.path().join(CANARY);
        match fs::read(&canary) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(()),
            Ok(text) if text.iter().all(|byte| *byte == 0) => fs::remove_file(canary),
            Ok(_) => Err(io::Error::other(
                "it has kept a file that nobody synced: does a program on the host call `sync`?",
            )),
            Err(why) => Err(why),
        }
    }

    pub fn hang(&mut self) -> io::Result<()> {
        kernel::freeze(&self.root()?.path(), true)?;
        self.is_frozen = true;
        Ok(())
    }

    pub fn thaw(&mut self) -> io::Result<()> {
        if self.is_frozen {
            kernel::freeze(&self.root()?.path(), false)?;
            self.is_frozen = false;
        }
        Ok(())
    }

    pub fn wipe(&mut self) -> io::Result<()> {
        let root = self.root()?;
        for entry in fs::read_dir(root.path())? {
            let entry = entry?;
            let remove =
                if entry.file_type()?.is_dir() { fs::remove_dir_all } else { fs::remove_file };
            remove(entry.path())?;
        }
        files::copy(&self.seed, &root.path().join(".")).map_err(io::Error::other)?;
        kernel::sync(&root.path())
    }

    /// Whether anything on the disk has changed since it settled.
    pub fn is_written(&self) -> bool {
        has_changed(&self.folder, self.settled)
    }

    pub fn is_full(&self) -> bool {
        statvfs(&self.folder).is_ok_and(|it| {
            it.f_bavail < it.f_blocks / FULL_PART || it.f_favail < it.f_files / FULL_PART
        })
    }

    /// Gives the disk up, so that nobody can mount it again. Each step is tried whatever became of
    /// the others.
    pub fn withdraw(&mut self) {
        fs::remove_file(&self.node).ok();
        self.thaw().ok();
        self.unmount().ok();
    }
}

/// Thaws each disk whose name begins with `prefix`. A frozen file system stays mounted in the
/// kernel, and keeps its loop device, even after its keeper is gone.
pub fn rescue(prefix: &str, store: &Path, nodes: &Path) -> io::Result<()> {
    for number in loop_devices() {
        let Some(name) = guard::backing_file(number).filter(|it| it.starts_with(prefix)) else {
            continue;
        };
        match Disk::open(&name, number, store, nodes) {
            Ok(disk) => Disk { is_frozen: true, ..disk }.withdraw(),
            Err(_) if guard::backing_file(number) != Some(name) => {}
            Err(why) => return Err(why),
        }
    }
    Ok(())
}

fn loop_devices() -> impl Iterator<Item = Dev> {
    let entries = fs::read_dir("/sys/dev/block").into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let name = entry.file_name();
        let minor = name.to_str()?.strip_prefix(&format!("{LOOP_MAJOR}:"))?.parse().ok()?;
        Some(makedev(LOOP_MAJOR, minor))
    })
}

fn has_changed(path: &Path, since: SystemTime) -> bool {
    let Ok(found) = path.symlink_metadata() else { return true };
    let changed = Duration::from_secs(found.ctime().cast_unsigned())
        + Duration::from_nanos(found.ctime_nsec().cast_unsigned());
    let mut below = found.is_dir().then(|| fs::read_dir(path).ok()).flatten().into_iter().flatten();
    SystemTime::UNIX_EPOCH + changed > since
        || below.any(|entry| entry.is_ok_and(|entry| has_changed(&entry.path(), since)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;
    use std::sync::mpsc;

    /// A disk that is given up even if its test fails.
    struct Trial(Disk, #[expect(dead_code, reason = "holds the disk's files")] tempfile::TempDir);

    impl Drop for Trial {
        fn drop(&mut self) {
            self.0.withdraw();
        }
    }

    fn trial() -> Trial {
        let (folder, name) = (tempfile::tempdir().unwrap(), format!("t-{}", rand::random::<u64>()));
        let nodes = folder.path().join("dev");
        fs::create_dir(&nodes).unwrap();
        Trial(Disk::create(&name, 64, folder.path(), &nodes).unwrap(), folder)
    }

    fn write_synced(folder: &Path, name: &str) {
        let mut file = File::create(folder.join(name)).unwrap();
        file.write_all(b"safe").and_then(|()| file.sync_all()).unwrap();
    }

    #[test]
    #[ignore = "needs root and loop devices"]
    fn power_cut_drops_only_what_was_not_synced() {
        let Trial(disk, _) = &mut trial();
        write_synced(&disk.folder, "synced");
        fs::write(disk.folder.join("unsynced"), "lost").unwrap();
        disk.cut_power().and_then(|()| disk.unmount()).and_then(|()| disk.restore()).unwrap();
        let names = fs::read_dir(&disk.folder).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(names.collect::<Vec<_>>(), ["synced"]);
        assert_eq!(fs::read(disk.folder.join("synced")).unwrap(), b"safe");

        fs::write(disk.folder.join(CANARY), "unsynced").unwrap();
        disk.unmount().unwrap();
        assert!(disk.restore().unwrap_err().to_string().contains("nobody synced"));
    }

    #[test]
    #[ignore = "needs root and loop devices"]
    fn device_is_detached_after_its_last_use() {
        let trial = trial();
        let (number, name) = (trial.0.number, Some(trial.0.name.clone()));
        assert_eq!(guard::backing_file(number), name);
        drop(trial);
        // Another program may have the device open for a moment, as udev does.
        super::super::await_unmount(|| guard::backing_file(number) != name).unwrap();
    }

    #[test]
    #[ignore = "needs root and loop devices"]
    fn no_fault_touches_another_loop_device() {
        let (Trial(disk, _), Trial(other, _)) = (&mut trial(), &mut trial());
        write_synced(&other.folder, "precious");
        disk.remember().unwrap();
        let (folder, number) = (disk.folder.clone(), disk.number);
        for (number, doubt) in [(number, "another loop device"), (other.number, "another backing")]
        {
            (disk.folder, disk.number) = (other.folder.clone(), number);
            for fault in [Disk::cut_power, Disk::hang, Disk::wipe, Disk::unmount] {
                assert!(fault(disk).unwrap_err().to_string().contains(doubt));
            }
        }
        (disk.folder, disk.number) = (folder, number);
        write_synced(&other.folder, "later");
        assert_eq!(fs::read(other.folder.join("precious")).unwrap(), b"safe");
    }

    #[test]
    #[ignore = "needs root and loop devices"]
    fn rescue_thaws_the_disks_of_its_project_and_no_other() {
        let (Trial(disk, _), Trial(other, _)) = (&mut trial(), &mut trial());
        disk.hang().and_then(|()| other.hang()).unwrap();
        let ((wrote, has_written), folder) = (mpsc::channel(), disk.folder.clone());
        std::thread::spawn(move || wrote.send(fs::write(folder.join("late"), "").is_ok()));
        assert!(has_written.recv_timeout(Duration::from_millis(200)).is_err());
        let place = tempfile::tempdir().unwrap();
        rescue(&disk.name, place.path(), place.path()).unwrap();
        assert_eq!(has_written.recv_timeout(Duration::from_mins(1)), Ok(true));
        other.thaw().expect("the other disk is still frozen");
    }

    #[test]
    #[ignore = "needs root and loop devices"]
    fn wipe_returns_to_the_first_state_and_a_disk_knows_when_it_is_written_or_full() {
        let Trial(disk, _) = &mut trial();
        write_synced(&disk.folder, "from-image");
        std::os::unix::fs::chown(&disk.folder, Some(999), None).unwrap();
        disk.remember().and_then(|()| disk.settle()).unwrap();
        assert!(!disk.is_written() && !disk.is_full());
        // The times of files are coarser than the clock.
        std::thread::sleep(Duration::from_millis(20));
        fs::create_dir(disk.folder.join("data")).unwrap();
        fs::write(disk.folder.join("data/big"), vec![1; 64 << 20]).unwrap_err();
        assert!(disk.is_written() && disk.is_full());
        disk.wipe().unwrap();
        let names = fs::read_dir(&disk.folder).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(names.collect::<Vec<_>>(), ["from-image"]);
        assert_eq!(disk.folder.metadata().unwrap().uid(), 999);
    }
}
