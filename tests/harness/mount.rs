//! A small file system of a test's own, which the test can fill, freeze or break.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;

/// A file system that is unmounted on drop.
pub struct Mount {
    /// The mount point.
    pub path: PathBuf,
}

impl Mount {
    /// Mounts a tmpfs at `path`, which needs root. `options` is the size, optionally followed by
    /// more mount options.
    pub fn tmpfs(path: PathBuf, options: &str) -> Self {
        fs::create_dir_all(&path).expect("create the mount point");
        let options = format!("size={options}");
        run(Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(&path));
        Self { path }
    }

    /// Mounts an ext4 file system at `path`, which needs root. Unlike a tmpfs, it can be frozen.
    pub fn ext4(path: PathBuf, mib: u64) -> Self {
        fs::create_dir_all(&path).expect("create the mount point");
        let image = path.with_extension("img");
        fs::File::create(&image).and_then(|file| file.set_len(mib << 20)).expect("an image");
        run(Command::new("mkfs.ext4").arg("-q").arg(&image));
        run(Command::new("mount").args(["-o", "loop,errors=remount-ro"]).arg(image).arg(&path));
        Self { path }
    }

    /// Makes every write wait, as on a network volume whose server is gone. A process that waits
    /// cannot be killed, so drop this mount before the process.
    pub fn freeze(&self) {
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.path));
    }

    /// Ends [`Self::freeze`], if the file system is frozen.
    pub fn thaw(&self) {
        Command::new("fsfreeze").arg("--unfreeze").arg(&self.path).output().ok();
    }

    /// Turns the file system read-only under its open files, as an error of the device does.
    pub fn abort(&self) {
        run(Command::new("mount").args(["-o", "remount,abort"]).arg(&self.path));
    }

    /// Fills all free space with a ballast file.
    pub fn fill(&self) {
        let file = fs::File::create(self.path.join("ballast")).expect("create");
        let piece = vec![1; 1 << 16];
        let mut offset = 0;
        while file.write_all_at(&piece, offset).is_ok() {
            offset += piece.len() as u64;
        }
    }

    /// Frees the space that [`Self::fill`] took.
    pub fn make_room(&self) {
        fs::remove_file(self.path.join("ballast")).expect("remove");
    }
}

fn run(command: &mut Command) {
    let output = command.output().expect("the program is installed");
    assert!(output.status.success(), "{command:?}: {output:?}");
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.thaw();
        // Unmount lazily, because processes that use the mount might still be running.
        Command::new("umount").arg("-l").arg(&self.path).status().ok();
    }
}
