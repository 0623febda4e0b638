//! A small file system of a test's own, which the test can fill.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;

/// A tmpfs that is unmounted on drop.
pub struct Mount {
    /// The mount point.
    pub path: PathBuf,
}

impl Mount {
    /// Mounts a tmpfs at `path`, which needs root. `options` is the size, optionally followed by
    /// more mount options.
    pub fn tmpfs(path: PathBuf, options: &str) -> Self {
        fs::create_dir_all(&path).expect("create the mount point");
        let output = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={options}"), "tmpfs"])
            .arg(&path)
            .output()
            .expect("mount is installed");
        assert!(output.status.success(), "cannot mount a tmpfs: {output:?}");
        Self { path }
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

impl Drop for Mount {
    fn drop(&mut self) {
        // Unmount lazily, because processes that use the mount might still be running.
        Command::new("umount").arg("-l").arg(&self.path).status().ok();
    }
}
