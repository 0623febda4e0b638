//! The kernel's calls for loop devices and file systems.

use clap::Parser as _;
use composefs_ioctls::loop_device::{flags, loopify_with_flags};
use linuxutils_system::fsfreeze;
use rustix::fs::{CWD, Dev, FileType, Mode};
use rustix::mount::{MountFlags, UnmountFlags};
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::ExitCode;

/// The journal otherwise commits every 5 s, which would save much that nobody has synced.
const OPTIONS: &std::ffi::CStr = c"commit=300,errors=continue";

/// Writes an empty ext4 with a journal into a sparse `file`.
pub fn format(file: &Path, bytes: u64) -> io::Result<()> {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
    let mut options = mkext4::Options::new(bytes, rand::random(), now);
    options.reserved_percent = 0;
    let mut sink = mkext4::sink::FileSink::create(file, bytes)?;
    let mut write = || mkext4::FsBuilder::new(options.clone())?.seal()?.writer(&mut sink)?.finish();
    write().map(drop).map_err(io::Error::other)
}

/// Attaches `file` to a free loop device, and returns that device opened. The kernel detaches
/// it again after its last use.
pub fn attach(file: &Path) -> io::Result<File> {
    let file = File::options().read(true).write(true).open(file)?;
    loopify_with_flags(file, flags::LO_FLAGS_AUTOCLEAR).map(File::from)
}

pub fn make_node(path: &Path, number: Dev) -> io::Result<()> {
    Ok(rustix::fs::mknodat(CWD, path, FileType::BlockDevice, Mode::RUSR | Mode::WUSR, number)?)
}

pub fn mount(device: &Path, folder: &Path) -> io::Result<()> {
    Ok(rustix::mount::mount(device, folder, "ext4", MountFlags::empty(), OPTIONS)?)
}

pub fn unmount(folder: &Path) -> io::Result<()> {
    Ok(rustix::mount::unmount(folder, UnmountFlags::empty())?)
}

/// Succeeds only while nobody has mounted the `device`.
pub fn open_exclusively(device: &Path) -> io::Result<File> {
    let exclusive = rustix::fs::OFlags::EXCL.bits().cast_signed();
    File::options().read(true).custom_flags(exclusive).open(device)
}

pub fn sync(root: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(root)?)?)
}

/// Ends all writing of the file system at `root`, and drops what it has not written yet.
pub fn abort(root: &Path) -> io::Result<()> {
    Ok(rustix::mount::mount_remount(root, MountFlags::empty(), "abort")?)
}

pub fn freeze(root: &Path, is_frozen: bool) -> io::Result<()> {
    let option = if is_frozen { "--freeze" } else { "--unfreeze" };
    let words = ["fsfreeze".as_ref(), option.as_ref(), root.as_os_str()];
    let code = fsfreeze::run(fsfreeze::Args::try_parse_from(words).map_err(io::Error::other)?);
    let refusal = || io::Error::other(format!("the kernel has refused fsfreeze {option}"));
    (code == ExitCode::SUCCESS).then_some(()).ok_or_else(refusal)
}
