//! The commands of `/dev/ublk-control`. They need `CAP_SYS_ADMIN`, and they block: some wait for the device's queue, so
//! the thread that serves it must not give them.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::Duration;

use io_uring::types::{Fd, SubmitArgs, Timespec};
use io_uring::{IoUring, opcode, squeue};
use nix::{request_code_read, request_code_readwrite};

use super::{QUEUE_DEPTH, REQUEST_BYTES_MAX, SECTOR_SHIFT};
use crate::clock;

/// The size of `struct ublksrv_ctrl_cmd`.
const COMMAND_BYTES: usize = 32;

const GET_DEV_INFO: u32 = request_code_read!(b'u', 0x02, COMMAND_BYTES) as u32;
const ADD_DEV: u32 = request_code_readwrite!(b'u', 0x04, COMMAND_BYTES) as u32;
const START_DEV: u32 = request_code_readwrite!(b'u', 0x06, COMMAND_BYTES) as u32;
const STOP_DEV: u32 = request_code_readwrite!(b'u', 0x07, COMMAND_BYTES) as u32;
const SET_PARAMS: u32 = request_code_readwrite!(b'u', 0x08, COMMAND_BYTES) as u32;
const START_USER_RECOVERY: u32 = request_code_readwrite!(b'u', 0x10, COMMAND_BYTES) as u32;
const END_USER_RECOVERY: u32 = request_code_readwrite!(b'u', 0x11, COMMAND_BYTES) as u32;
const GET_FEATURES: u32 = request_code_read!(b'u', 0x13, COMMAND_BYTES) as u32;
const DEL_DEV_ASYNC: u32 = request_code_read!(b'u', 0x14, COMMAND_BYTES) as u32;
const UPDATE_SIZE: u32 = request_code_readwrite!(b'u', 0x15, COMMAND_BYTES) as u32;

const F_USER_RECOVERY: u64 = 1 << 3;
/// Without it, the requests in flight fail when the server dies.
const F_USER_RECOVERY_REISSUE: u64 = 1 << 4;
const F_USER_COPY: u64 = 1 << 7;
const F_UPDATE_SIZE: u64 = 1 << 10;
const REQUIRED_FEATURES: u64 = F_USER_RECOVERY | F_USER_RECOVERY_REISSUE | F_USER_COPY;

const ATTR_READ_ONLY: u32 = 1 << 0;
const ATTR_ROTATIONAL: u32 = 1 << 1;
/// Without it, the driver passes on neither flushes nor FUA.
const ATTR_VOLATILE_CACHE: u32 = 1 << 2;
const ATTR_FUA: u32 = 1 << 3;
const PARAM_TYPES_BASIC_AND_DISCARD: u32 = 0b11;

const STATE_DEAD: u16 = 0;
/// The id with which the driver chooses one.
const ANY_ID: u32 = u32::MAX;

/// The size of a block in the bitmap: smaller writes cost as much.
const PHYSICAL_BLOCK_SHIFT: u8 = 12;
/// The largest discard or write of zeroes, 1 GiB.
const ZEROING_SECTORS_MAX: u32 = 1 << 21;

/// How long a command may take. Only one that waits for a queue without a server takes more than a moment.
const TIMEOUT: Duration = Duration::from_secs(30);

/// `struct ublksrv_ctrl_dev_info`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct DeviceInfo {
    queues: u16,
    queue_depth: u16,
    state: u16,
    _padding: u16,
    request_bytes_max: u32,
    id: u32,
    _process: [u32; 2],
    flags: u64,
    /// `ublksrv_flags`, which the driver only stores.
    token: u64,
    _rest: [u64; 3],
}

/// The start of `struct ublk_params`: the basic and the discard parameters.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Parameters {
    bytes: u32,
    types: u32,
    attributes: u32,
    /// The logical block, the physical block, the optimal and the minimal request.
    shifts: [u8; 4],
    request_sectors_max: u32,
    _chunk_sectors: u32,
    sectors: u64,
    _boundary_mask: u64,
    _discard_alignment: u32,
    discard_granularity: u32,
    discard_sectors_max: u32,
    zeroes_sectors_max: u32,
    discard_segments_max: u16,
    _reserved: [u16; 3],
}

const _: () = assert!(size_of::<DeviceInfo>() == 64 && size_of::<Parameters>() == 64);

/// What the kernel's ublk driver can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UblkSupport {
    /// Whether a device can change its size, as it can since Linux 6.16.
    pub can_resize: bool,
}

impl UblkSupport {
    /// Asks the driver.
    ///
    /// # Errors
    /// The driver is not loaded, or its devices cannot outlive their server.
    pub fn probe() -> io::Result<Self> {
        let features = exchange(GET_FEATURES, ANY_ID, 0, Some(0_u64))?;
        if features & REQUIRED_FEATURES != REQUIRED_FEATURES {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(Self { can_resize: features & F_UPDATE_SIZE != 0 })
    }
}

/// The properties of a new device.
#[derive(Clone, Copy, Debug, Default)]
pub struct UblkGeometry {
    /// The size.
    pub bytes: u64,
    /// Whether seeks are slow.
    pub is_rotational: bool,
    /// Whether the device takes discards.
    pub may_discard: bool,
    /// Whether the kernel refuses writes.
    pub is_read_only: bool,
}

/// A ublk device. Dropping this value leaves the device as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UblkDevice {
    id: u32,
    is_started: bool,
    can_resize: bool,
}

impl UblkDevice {
    /// Adds a device that is not started yet. Ids are reused, so [`Self::find`] recognizes the device by `token`.
    ///
    /// # Errors
    /// The driver refused.
    pub fn add(token: u64, geometry: UblkGeometry) -> io::Result<Self> {
        let resize = if UblkSupport::probe()?.can_resize { F_UPDATE_SIZE } else { 0 };
        let info = DeviceInfo {
            queues: 1,
            queue_depth: QUEUE_DEPTH,
            request_bytes_max: REQUEST_BYTES_MAX,
            id: ANY_ID,
            flags: REQUIRED_FEATURES | resize,
            token,
            ..DeviceInfo::default()
        };
        let device = Self::of(&exchange(ADD_DEV, ANY_ID, 0, Some(info))?);
        let parameters = Parameters {
            bytes: size_of::<Parameters>() as u32,
            types: PARAM_TYPES_BASIC_AND_DISCARD,
            attributes: ATTR_VOLATILE_CACHE
                | ATTR_FUA
                | if geometry.is_rotational { ATTR_ROTATIONAL } else { 0 }
                | if geometry.is_read_only { ATTR_READ_ONLY } else { 0 },
            shifts: [SECTOR_SHIFT, PHYSICAL_BLOCK_SHIFT, PHYSICAL_BLOCK_SHIFT, PHYSICAL_BLOCK_SHIFT],
            request_sectors_max: REQUEST_BYTES_MAX >> SECTOR_SHIFT,
            sectors: geometry.bytes >> SECTOR_SHIFT,
            discard_granularity: 1 << PHYSICAL_BLOCK_SHIFT,
            discard_sectors_max: if geometry.may_discard { ZEROING_SECTORS_MAX } else { 0 },
            zeroes_sectors_max: ZEROING_SECTORS_MAX,
            discard_segments_max: 1,
            ..Parameters::default()
        };
        exchange(SET_PARAMS, device.id, 0, Some(parameters)).inspect_err(|_| drop(device.remove()))?;
        Ok(device)
    }

    /// Returns the device with this id, if it was added with `token`.
    ///
    /// # Errors
    /// The driver cannot be asked.
    pub fn find(id: u32, token: u64) -> io::Result<Option<Self>> {
        match exchange(GET_DEV_INFO, id, 0, Some(DeviceInfo::default())) {
            Ok(info) => Ok((info.token == token).then(|| Self::of(&info))),
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENODEV | libc::ENOENT)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn of(info: &DeviceInfo) -> Self {
        Self { id: info.id, is_started: info.state != STATE_DEAD, can_resize: info.flags & F_UPDATE_SIZE != 0 }
    }

    /// The N of `/dev/ublkbN`.
    #[must_use]
    pub fn id(self) -> u32 {
        self.id
    }

    /// Whether the block device existed when the device was found.
    #[must_use]
    pub fn is_started(self) -> bool {
        self.is_started
    }

    /// Whether [`Self::resize`] is supported.
    #[must_use]
    pub fn can_resize(self) -> bool {
        self.can_resize
    }

    pub(super) fn character_device(self) -> PathBuf {
        format!("/dev/ublkc{}", self.id).into()
    }

    /// Creates the block device. A thread of this process must have fetched from the queue.
    ///
    /// # Errors
    /// The driver refused.
    pub fn start(self) -> io::Result<()> {
        self.command(START_DEV, std::process::id().into())
    }

    /// Prepares a device whose server has ended for a new one.
    ///
    /// # Errors
    /// `ResourceBusy`: the kernel has not finished with the previous server yet.
    pub fn begin_recovery(self) -> io::Result<()> {
        match self.command(START_USER_RECOVERY, 0) {
            // A previous server died after this step.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
            result => result,
        }
    }

    /// Sends the waiting requests, and those that were in flight, to the thread that has fetched from the queue.
    ///
    /// # Errors
    /// The driver refused.
    pub fn end_recovery(self) -> io::Result<()> {
        self.command(END_USER_RECOVERY, std::process::id().into())
    }

    /// Changes the size of a started device, also while it is mounted.
    ///
    /// # Errors
    /// `Unsupported`: the kernel is older than 6.16.
    pub fn resize(self, bytes: u64) -> io::Result<()> {
        if self.can_resize {
            self.command(UPDATE_SIZE, bytes >> SECTOR_SHIFT)
        } else {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    /// Fails all waiting and future requests, and removes the device. Its dirty pages are lost. It waits for the requests
    /// that a live server holds, but not for the last opener.
    ///
    /// # Errors
    /// The driver refused.
    pub fn remove(self) -> io::Result<()> {
        // Deleting would also stop the device, but it would wait while it holds a lock of the whole driver.
        match self.command(STOP_DEV, 0).and_then(|()| self.command(DEL_DEV_ASYNC, 0)) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(()),
            result => result,
        }
    }

    fn command(self, opcode: u32, argument: u64) -> io::Result<()> {
        exchange::<u64>(opcode, self.id, argument, None).map(drop)
    }
}

/// Gives one command, and returns its buffer as the driver has left it. `T` must consist of integers.
fn exchange<T: Copy + Default>(opcode: u32, id: u32, argument: u64, buffer: Option<T>) -> io::Result<T> {
    let control = File::options().read(true).write(true).open("/dev/ublk-control")?;
    let mut ring: IoUring<squeue::Entry128> = IoUring::builder().build(2)?;
    // It is freed only after the completion. If that does not come, the kernel may still use it, so it is leaked.
    let memory = Box::into_raw(Box::new(buffer.unwrap_or_default()));
    let (bytes, address) = if buffer.is_some() { (size_of::<T>() as u16, memory as u64) } else { (0, 0) };
    let no_queue = u16::MAX.to_ne_bytes();
    let fields: [&[u8]; 5] =
        [&id.to_ne_bytes(), &no_queue, &bytes.to_ne_bytes(), &address.to_ne_bytes(), &argument.to_ne_bytes()];
    let fields = fields.concat();
    let mut command = [0; 80];
    command[..fields.len()].copy_from_slice(&fields);
    let entry = opcode::UringCmd80::new(Fd(control.as_raw_fd()), opcode).cmd(command).build();
    // SAFETY: the entry names `memory` with its size, and that stays allocated until the completion.
    unsafe { ring.submission().push(&entry) }.expect("a new queue is empty");
    let result = wait_for_result(&mut ring)?;
    // SAFETY: the pointer came from a box, the command has ended, and any bytes are valid for integers.
    let buffer = *unsafe { Box::from_raw(memory) };
    if result < 0 { Err(io::Error::from_raw_os_error(-result)) } else { Ok(buffer) }
}

fn wait_for_result(ring: &mut IoUring<squeue::Entry128>) -> io::Result<i32> {
    let deadline = clock::now() + TIMEOUT;
    loop {
        let left = deadline.since(clock::now());
        let entered = ring.submitter().submit_with_args(1, &SubmitArgs::new().timespec(&Timespec::from(left)));
        if let Some(completion) = ring.completion().next() {
            return Ok(completion.result());
        }
        match entered {
            Err(error) if !matches!(error.raw_os_error(), Some(libc::EINTR | libc::ETIME)) => return Err(error),
            _ if left.is_zero() => return Err(io::ErrorKind::TimedOut.into()),
            _ => {}
        }
    }
}
