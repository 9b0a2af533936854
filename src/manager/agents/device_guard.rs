//! Does the work of `device_timeout` for a daemon in a container, whose child processes end with it.
//!
//! The guard runs in another container, and shares only `/dev` and the run directory with the daemon. It keeps no state, so its
//! own restart only begins the waits again.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::device_timeout::fail_abandoned;
use super::front_end::{DeviceReply, DeviceRequest, ask};
use super::kernel_device::KernelDevice;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a daemon may take to reply. One that cannot finish exiting still has its socket.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Fails each device that no daemon has served for `limit`, until this process gets SIGTERM or SIGINT.
///
/// # Errors
/// The run directory or the daemon's socket is not accessible.
pub fn guard_devices(run_dir: &Path, limit: Duration) -> io::Result<()> {
    std::fs::read_dir(run_dir)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        // The first process of a container gets only the signals that it handles.
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        tokio::select! {
            result = watch(run_dir, limit) => result.map(|never| match never {}),
            _ = terminate.recv() => Ok(()),
            _ = interrupt.recv() => Ok(()),
        }
    })
}

async fn watch(run_dir: &Path, limit: Duration) -> io::Result<Infallible> {
    // By token and daemon, so that a takeover ends the wait even if that daemon dies before the next check.
    let mut waiting_since = BTreeMap::new();
    loop {
        let earlier = std::mem::take(&mut waiting_since);
        for device in unserved_devices(run_dir).await? {
            let key = (device.token, device.daemon);
            let path = device.path();
            let since: Instant = earlier.get(&key).copied().unwrap_or_else(Instant::now);
            waiting_since.insert(key, since);
            if since.elapsed() >= limit
                && let Err(error) = fail_abandoned(device)
            {
                let _ = writeln!(io::stderr(), "cannot stop {}, so its requests may wait: {error}", path.display());
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// The devices of the daemons that serve none of theirs. A daemon that serves one also decides about its others.
async fn unserved_devices(run_dir: &Path) -> io::Result<Vec<KernelDevice>> {
    let mut devices = shimai_io::files::retry_or_skip(|| KernelDevice::all(run_dir)).await;
    let mut serving = None;
    devices.retain(|device| !device.has_failed);
    for device in &devices {
        match ask(run_dir, &DeviceRequest::IsServed(device.token), REPLY_TIMEOUT).await {
            Ok(Some(DeviceReply::Served)) => serving = Some(device.daemon),
            Ok(Some(_)) => continue,
            Err(error) if !matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) => {
                return Err(error);
            }
            Ok(None) | Err(_) => {}
        }
        break;
    }
    devices.retain(|device| Some(device.daemon) != serving);
    Ok(devices)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixListener;

    use super::*;
    use crate::agents::{DEVICE_SOCKET, DeviceTarget, FrontEnd};

    fn create(run_dir: &Path, name: &str, daemon: u64) -> KernelDevice {
        let target = DeviceTarget { resource: name.into(), volume: 0, export: name.into(), link: None };
        let record = run_dir.join(format!("devices/disks/{name}.0.device"));
        KernelDevice::create(record, target, FrontEnd::Nbd, Some(7), daemon).unwrap()
    }

    async fn serve_only(listener: UnixListener, token: u64) {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut line = String::new();
            BufReader::new(&mut stream).read_line(&mut line).await.unwrap();
            let reply = if line.contains(&token.to_string()) { DeviceReply::Served } else { DeviceReply::NotServed };
            stream.write_all(&serde_json::to_vec(&reply).unwrap()).await.unwrap();
        }
    }

    #[tokio::test]
    async fn device_waits_until_a_running_daemon_has_taken_it_over() {
        let dir = tempfile::tempdir().unwrap();
        let left = create(dir.path(), "left", 1);
        let taken = create(dir.path(), "taken", 2);
        assert_eq!(unserved_devices(dir.path()).await.unwrap().len(), 2);
        shimai_io::task::spawn(serve_only(UnixListener::bind(dir.path().join(DEVICE_SOCKET)).unwrap(), taken.token));
        assert_eq!(unserved_devices(dir.path()).await.unwrap(), [left]);
    }

    #[test]
    fn device_that_was_taken_over_since_the_check_is_not_failed() {
        let dir = tempfile::tempdir().unwrap();
        let mut device = create(dir.path(), "data", 1);
        let checked = device.clone();
        device.update(|it| it.daemon = 2).unwrap();
        fail_abandoned(checked).unwrap();
        assert!(!device.has_been_stopped());
        fail_abandoned(device.clone()).unwrap();
        assert!(device.has_been_stopped());
    }
}
