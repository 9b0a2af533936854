//! `map`: attaches a remote volume as `/dev/nbdN`, and keeps the device working through moves and failovers. Data
//! passes through this process only with TLS.
//!
//! ```text
//!   open the export ─▶ offer the socket to the kernel repeatedly ─▶ the connection closes ─▶ open the export …
//! ```
//!
//! The offer is repeated because the kernel does not report whether it took the socket. A restarted `map` therefore
//! simply continues: its connection is a spare for the one that the kernel has.
//!
//! Invariants: a device never gets an export with another name or a smaller size. The kernel uses connections in the
//! order in which they were opened, so the server can close abandoned ones, whose writes could overwrite later data.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use clap::{Args, value_parser};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::socket::{setsockopt, sockopt};
use sd_notify::NotifyState;
use shimai_io::lock_file::{Lock, LockError};
use shimai_io::nbd_device::{NbdConnection, NbdDevice, become_io_flusher};
use shimai_io::tcp::{self, StreamOptions};
use shimai_manager::agents::{disable_scheduler, selinux_breaks_nbd};
use shimai_nbd::terms::{Suffix, WRITEBACK};

use super::nbd::{Connection, ExportAddress, ServerAddress};

/// The boot ID and the device number identify this client, even across restarts of `map`.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The interval between checks of the device and its connection.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The TCP keepalive interval. A failed server stays silent, but the node that took over its address answers a probe
/// with a reset.
const KEEPALIVE: Duration = Duration::from_secs(2);
/// How long `map` waits for the change of the I/O scheduler. That waits for the requests in flight, which may need a new connection.
const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest timeout, one day. The kernel stores timeouts as 32-bit tick counts.
const SECONDS_MAX: u64 = 86_400;

/// Options of `map`.
#[derive(Clone, Debug, Args)]
pub struct Map {
    /// URI of the volume, with an address that follows the Primary; for TLS, the nbds:// URI that `shimai volume export` prints
    #[arg(value_name = "nbd://HOST:PORT/EXPORT")]
    uri: String,
    /// The device to create or take over; `nbd-client -d` removes it
    #[arg(value_name = "/dev/nbdN", value_parser = parse_device_index)]
    device: u32,
    /// How long to retry if the volume is not available at first, as after a power failure
    #[arg(long, value_name = "SECONDS", default_value_t = 0, value_parser = value_parser!(u64).range(0..=SECONDS_MAX))]
    open_timeout: u64,
    /// How long requests wait for a connection before they fail
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = value_parser!(u64).range(1..=SECONDS_MAX))]
    reconnect_delay: u64,
    /// Resend a request after this time without a reply; it must exceed the slowest request
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = value_parser!(u64).range(1..=SECONDS_MAX))]
    io_timeout: u64,
    /// Acknowledge writes before they are durable; if both nodes lose power, these writes are lost without an error
    #[arg(long)]
    writeback: bool,
}

fn parse_device_index(device: &str) -> Result<u32, &'static str> {
    device
        .strip_prefix("/dev/nbd")
        .and_then(|it| it.parse::<u16>().ok())
        .map(u32::from)
        .ok_or("expected /dev/nbd0 to /dev/nbd65535")
}

/// Runs `map`: connects the device, and reconnects it until it is removed.
pub(super) fn map(options: &Map) -> anyhow::Result<u8> {
    let address = address(options, fs::read_to_string(BOOT_ID).context(BOOT_ID)?.trim())?;
    let device = NbdDevice {
        index: options.device,
        backend: options.uri.clone(),
        io_timeout: Duration::from_secs(options.io_timeout),
        reconnect_delay: Duration::from_secs(options.reconnect_delay),
    };
    let _lock = lock(&device)?;
    become_io_flusher();
    // The device must outlive the terminal from which it was created.
    SigSet::from(Signal::SIGHUP).thread_block()?;
    let mut first = None;
    if device.bytes()?.is_none() {
        let opened = open_with_retries(&address, &device, Duration::from_secs(options.open_timeout))?;
        device.connect(first.insert(opened)).map_err(|error| device_error(&device, error))?;
        ensure!(device.bytes()?.is_some(), "this needs Linux 5.14; next: nbd-client -d /dev/nbd{}", device.index);
    }
    prepare_for_users(&device)?;
    let _ = sd_notify::notify(&[NotifyState::Ready]);
    keep_connected(&address, &device, first);
    Ok(0)
}

/// Keeps the signals of the device's users from breaking its connection, and warns if SELinux would break it.
fn prepare_for_users(device: &NbdDevice) -> anyhow::Result<()> {
    let path = format!("/dev/nbd{}", device.index);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if let Err(error) = runtime.block_on(disable_scheduler(path.as_ref(), SCHEDULER_TIMEOUT)) {
        remark!("{path}: {error}");
    }
    if selinux_breaks_nbd() {
        remark!(
            "{path}: SELinux is enforcing, and this kernel drops the connection when a confined program does I/O; install a kernel with the NBD fix of Linux 6.18"
        );
    }
    Ok(())
}

fn address(options: &Map, boot: &str) -> anyhow::Result<ExportAddress> {
    let ExportAddress { server: endpoint, export } = options.uri.parse()?;
    ensure!(!matches!(endpoint, ServerAddress::Unix(_)), "for a volume of this node, use `shimai attach-device`");
    let suffix = Suffix { writes_through: !options.writeback, client: Some(format!("{boot}-{}", options.device)) };
    let writeback = if options.writeback { WRITEBACK } else { "" };
    Ok(ExportAddress { server: endpoint, export: format!("{export}{writeback}{suffix}") })
}

fn lock(device: &NbdDevice) -> anyhow::Result<Lock> {
    match Lock::on_file(Path::new(&format!("/run/shimai-nbd{}.lock", device.index)), Duration::ZERO) {
        Err(LockError::Held { .. }) => {
            Err(anyhow!("another `shimai map` is using /dev/nbd{}; stop it, or name another device", device.index))
        }
        other => Ok(other?),
    }
}

/// Opens the export, retrying until the timeout `timeout`. Refusals are retried too, because a node refuses clients
/// until it is promoted.
fn open_with_retries(address: &ExportAddress, device: &NbdDevice, timeout: Duration) -> anyhow::Result<NbdConnection> {
    let started = Instant::now();
    let mut last_message = String::new();
    loop {
        match open(address, device, 0) {
            Err(error) if started.elapsed() < timeout => {
                report_and_pause(device, &mut last_message, format!("{error:#}"))
            }
            result => return result,
        }
    }
}

/// Keeps the device connected until it is removed. No error ends this loop, or the next failover would cause I/O
/// errors.
fn keep_connected(address: &ExportAddress, device: &NbdDevice, mut opened: Option<NbdConnection>) {
    let mut last_message = String::new();
    while let Some(bytes) = device.bytes().transpose() {
        let connected = bytes.map_err(Into::into).and_then(|it| reconnect_if_needed(address, device, it, &mut opened));
        let message = match connected {
            Ok(()) => format!("connected to {}", device.backend),
            Err(error) => format!("{error:#}"),
        };
        report_and_pause(device, &mut last_message, message);
    }
}

#[expect(clippy::disallowed_methods, reason = "no event signals that the server is back or that an offer is wanted")]
fn report_and_pause(device: &NbdDevice, last_message: &mut String, message: String) {
    if message != *last_message {
        remark!("/dev/nbd{}: {message}", device.index);
        *last_message = message;
    }
    std::thread::sleep(CHECK_INTERVAL);
}

fn reconnect_if_needed(
    address: &ExportAddress,
    device: &NbdDevice,
    bytes: u64,
    opened: &mut Option<NbdConnection>,
) -> anyhow::Result<()> {
    // Returning an error here causes a pause, which lets a device that is being removed disappear.
    ensure!(opened.take_if(|it| is_hung_up(it)).is_none(), "the connection to the NBD server broke");
    let opened = match opened {
        Some(opened) => opened,
        None => opened.insert(open(address, device, bytes)?),
    };
    // Check the device again: opening takes time, and the driver does not protect a device that another program has
    // since created without a backend name.
    device.bytes()?.map_or(Ok(()), |_| device.offer(opened)).map_err(|error| device_error(device, error))
}

fn open(address: &ExportAddress, device: &NbdDevice, bytes_min: u64) -> anyhow::Result<NbdConnection> {
    let opened = Connection::open_for_kernel(address, &|socket| configure(socket, device))?;
    ensure!(opened.bytes >= bytes_min, "the export has {} bytes, but the device has {bytes_min}", opened.bytes);
    Ok(opened)
}

fn configure(socket: &TcpStream, device: &NbdDevice) -> anyhow::Result<()> {
    let options =
        StreamOptions { user_timeout: Some(device.io_timeout), keepalive: Some(KEEPALIVE), ..StreamOptions::default() };
    tcp::configure(socket, &options)?;
    // Discard unsent data when the driver closes the socket, so that it cannot arrive later.
    setsockopt(socket, sockopt::Linger, &libc::linger { l_onoff: 1, l_linger: 0 }).context("SO_LINGER")
}

/// True if either end has shut the connection down. Does not read, because incoming data belongs to the kernel.
fn is_hung_up(opened: &NbdConnection) -> bool {
    let ends = PollFlags::from_bits_retain(libc::POLLRDHUP);
    poll(&mut [PollFd::new(opened.socket.as_fd(), ends)], PollTimeout::ZERO) == Ok(1)
}

fn device_error(device: &NbdDevice, error: io::Error) -> anyhow::Error {
    match error.kind() {
        ErrorKind::NotFound => anyhow!("this kernel has no NBD driver; next: modprobe nbd"),
        ErrorKind::ResourceBusy => {
            anyhow!("/dev/nbd{} is in use by another program; name another device", device.index)
        }
        ErrorKind::PermissionDenied => anyhow!("only root can set up a device; run as root"),
        _ => anyhow!("the kernel refused the request, see `dmesg`: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_name_has_client_id_and_writethrough_unless_writeback() {
        for (writeback, export) in [(false, "data/1/writethrough/client=b-3"), (true, "data/1/writeback/client=b-3")] {
            let options = Map {
                uri: "nbd://vip/data/1".into(),
                device: 3,
                open_timeout: 0,
                reconnect_delay: 1,
                io_timeout: 1,
                writeback,
            };
            assert_eq!(address(&options, "b").unwrap().export, export);
        }
    }
}
