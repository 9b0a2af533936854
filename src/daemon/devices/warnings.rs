//! Reports the NBD devices whose connections have been replaced, and those whose connections SELinux would break.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shimai_io::task::spawn_blocking;
use shimai_manager::agents::{ForwardedName, KernelDevice, selinux_breaks_nbd};
use shimai_model::finding::{Code, Finding};
use tokio::time::Instant;

/// How long the health names a device after its last new connection. It covers the usual intervals of monitoring systems.
const REPORT_TIME: Duration = Duration::from_secs(60);

/// The devices that have got a new connection within [`REPORT_TIME`], by path.
#[derive(Debug, Default)]
pub(crate) struct Reconnections(Mutex<BTreeMap<PathBuf, Reconnection>>);

#[derive(Debug)]
struct Reconnection {
    resource: String,
    at: Instant,
    is_selinux_suspected: bool,
}

impl Reconnections {
    pub(super) async fn record(&self, device: &KernelDevice) {
        let resource = &device.target.resource;
        let resource = ForwardedName::parse(resource).map_or_else(|| resource.clone(), |name| name.volume);
        let is_selinux_suspected = is_selinux_in_the_way().await;
        self.recent().insert(device.path(), Reconnection { resource, at: Instant::now(), is_selinux_suspected });
    }

    /// The health warnings about these devices of this node.
    pub(crate) fn warnings(&self, node: &str) -> Vec<Finding> {
        let warning = |(path, last): (&PathBuf, &Reconnection)| {
            let path = path.display();
            let problem =
                format!("the block device {path} on {node} has lost its NBD connection, and has got a new one");
            let rule = if last.is_selinux_suspected {
                "under SELinux, this kernel drops the connection when a confined program does I/O; install a newer kernel, or choose the front end ublk or fuse"
            } else {
                "no write is lost, but requests pause for about a second each time"
            };
            Code::DeviceReconnected.finding(&last.resource, problem, rule, format!("dmesg    (on {node})"))
        };
        self.recent().iter().map(warning).collect()
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Reconnection>> {
        let mut recent = self.0.lock();
        recent.retain(|_, last| last.at.elapsed() < REPORT_TIME);
        recent
    }
}

/// The warning about an NBD device that confined programs cannot use properly, for the log and for `lint`. It is not part of the
/// health, because a node without such programs works, and `shimai wait` would never end there.
pub(crate) async fn selinux_warning(device: &Path) -> Option<String> {
    is_selinux_in_the_way().await.then(|| {
        let path = device.display();
        format!(
            "NBD-SELINUX: SELinux is enforcing, and this kernel drops the connection of {path} when a confined program does I/O; \
             install a kernel with the NBD fix of Linux 6.18, or choose the front end ublk or fuse"
        )
    })
}

async fn is_selinux_in_the_way() -> bool {
    spawn_blocking(selinux_breaks_nbd).await.unwrap_or_default()
}
