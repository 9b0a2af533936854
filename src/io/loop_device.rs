//! Sets up temporary loop devices, and reads and changes the settings of one that `losetup` has set up.
//!
//! All calls ask the file system of the backing file, so they can block for as long as that does.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use nix::errno::Errno;

/// `LO_FLAGS_AUTOCLEAR` and `LO_FLAGS_DIRECT_IO`.
const TEMPORARY_FLAGS: u32 = 4 | 16;
/// How often another process may take the free device first.
const ATTEMPTS_MAX: u32 = 64;

/// `struct loop_info64` of `linux/loop.h`.
#[repr(C)]
#[derive(Default)]
struct Info {
    device: u64,
    inode: u64,
    backing_device: u64,
    offset: u64,
    size_limit: u64,
    number_and_encryption: [u32; 3],
    flags: u32,
    /// Names and keys, which are passed back unchanged.
    rest: [u64; 22],
}

/// `struct loop_config` of `linux/loop.h`.
#[repr(C)]
struct Config {
    file: i32,
    block_bytes: u32,
    info: Info,
    reserved: [u64; 8],
}

const _: () = assert!(size_of::<Info>() == 232 && size_of::<Config>() == 304);

mod calls {
    nix::ioctl_write_ptr_bad!(set_status, 0x4c04, super::Info);
    nix::ioctl_read_bad!(get_status, 0x4c05, super::Info);
    nix::ioctl_write_ptr_bad!(configure, 0x4c0a, super::Config);
    nix::ioctl_none_bad!(get_free, 0x4c82);
}

/// A loop device that the kernel removes when this value is dropped, and nothing else has it open or mounted.
#[derive(Debug)]
pub struct TemporaryDevice {
    pub path: PathBuf,
    _open: File,
}

impl TemporaryDevice {
    /// Sets up a device for these bytes of `file`. Unlike `losetup`, this needs no path, and leaves no device if it is killed.
    ///
    /// # Errors
    /// The kernel has no loop driver or is older than 5.8, or permission is denied.
    pub fn create(file: &File, range: &Range<u64>) -> io::Result<Self> {
        let control = File::open("/dev/loop-control")?;
        let size_limit = range.end - range.start;
        let info = Info { offset: range.start, size_limit, flags: TEMPORARY_FLAGS, ..Info::default() };
        let config = Config { file: file.as_raw_fd(), block_bytes: 512, info, reserved: [0; 8] };
        for _ in 0..ATTEMPTS_MAX {
            // SAFETY: the call takes no argument.
            let number = unsafe { calls::get_free(control.as_raw_fd()) }?;
            let path = PathBuf::from(format!("/dev/loop{number}"));
            let writable = match File::options().read(true).write(true).open(&path) {
                // The kernel is removing the previous file of this device.
                Err(error) if error.raw_os_error() == Some(libc::ENXIO) => continue,
                opened => opened?,
            };
            // SAFETY: the kernel reads one `Config`, which lives until the call returns.
            match unsafe { calls::configure(writable.as_raw_fd(), &raw const config) } {
                // Some kernels mount no device that is open for writing.
                Ok(_) => return Ok(Self { _open: File::open(&path)?, path }),
                Err(Errno::EBUSY) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(Errno::EBUSY.into())
    }
}

/// Returns the device number and the inode of the backing file.
///
/// # Errors
/// The loop device is not set up, or the file system of the backing file has failed.
pub fn backing_file(device: &Path) -> io::Result<(u64, u64)> {
    status(&File::open(device)?).map(|info| (info.device, info.inode))
}

/// Raises the size limit to `bytes`, also while the device is mounted. The device cannot exceed its backing file.
///
/// # Errors
/// As [`backing_file`]; or the kernel refuses, as older ones do for a device in use.
pub fn raise_size_limit(device: &Path, bytes: u64) -> io::Result<()> {
    let file = File::open(device)?;
    let info = status(&file)?;
    if (1..bytes).contains(&info.size_limit) {
        let info = Info { size_limit: bytes, ..info };
        // SAFETY: the kernel reads one `Info`, which lives until the call returns.
        unsafe { calls::set_status(file.as_raw_fd(), &raw const info) }?;
    }
    Ok(())
}

fn status(file: &File) -> io::Result<Info> {
    let mut info = Info::default();
    // SAFETY: the kernel writes one `Info`, which lives until the call returns.
    unsafe { calls::get_status(file.as_raw_fd(), &raw mut info) }?;
    Ok(info)
}
