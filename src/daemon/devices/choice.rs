//! Chooses the front end of a new device.

use std::path::Path;

use shimai_io::backend::{self, Backend};
use shimai_io::capabilities::has_sys_admin;
use shimai_io::files;
use shimai_io::ublk::UblkSupport;
use shimai_manager::agents::{DeviceReply, FrontEnd};
use shimai_manager::program::run_line;

use super::node::Node;
use super::{STEP_TIMEOUT, blocking};

/// What a node lacks for its configured front end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrontEndError {
    #[error(
        "cannot create a ublk device: this needs io_uring and the kernel module ublk_drv of Linux 6.12 or later; choose another front end"
    )]
    NoUblk,
    #[error("cannot create a ublk device, because shimaid does not run as root; run `shimai run-as-root`")]
    NotRoot,
    #[error("the front end nbd needs the kernel module nbd")]
    NoNbd,
}

/// The front ends that this daemon can create.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Drivers {
    is_privileged: bool,
    has_ublk: bool,
    can_resize_ublk: bool,
    has_nbd: bool,
}

impl Drivers {
    /// Loads the drivers that matter for `wanted`. ublk needs a resource that runs on io_uring.
    pub(super) async fn probe(wanted: FrontEnd, has_io_uring: bool) -> Self {
        let mut drivers = Self { is_privileged: has_sys_admin(), ..Self::default() };
        let matters = |front_end| drivers.is_privileged && [front_end, FrontEnd::Auto].contains(&wanted);
        let ublk_matters = matters(FrontEnd::Ublk) && has_io_uring;
        let nbd_matters = matters(FrontEnd::Nbd);
        if ublk_matters
            && load("ublk_drv", "/dev/ublk-control").await
            && let Ok(support) = blocking(UblkSupport::probe).await
        {
            (drivers.has_ublk, drivers.can_resize_ublk) = (true, support.can_resize);
        }
        drivers.has_nbd = nbd_matters && !drivers.can_resize_ublk && load("nbd", "/dev/nbd0").await;
        drivers
    }

    /// Like [`Self::probe`], but prefers nbd: a forwarder is an NBD server, so ublk needs one more thread.
    pub(super) async fn probe_for_forwarder(wanted: FrontEnd) -> Self {
        let without_ublk = Self::probe(wanted, false).await;
        if without_ublk.has_nbd { without_ublk } else { Self::probe(wanted, has_io_uring()).await }
    }

    /// Returns the front end that the daemon creates, or else the reply to the request.
    pub(super) fn choose(self, wanted: FrontEnd) -> Result<FrontEnd, DeviceReply> {
        match wanted {
            FrontEnd::Auto if self.can_resize_ublk => Ok(FrontEnd::Ublk),
            FrontEnd::Auto | FrontEnd::Nbd if self.has_nbd => Ok(FrontEnd::Nbd),
            FrontEnd::Ublk if self.has_ublk => Ok(FrontEnd::Ublk),
            FrontEnd::Ublk if self.is_privileged => Err(DeviceReply::Unavailable(FrontEndError::NoUblk.to_string())),
            FrontEnd::Ublk => Err(DeviceReply::Unavailable(FrontEndError::NotRoot.to_string())),
            other => Err(DeviceReply::Declined(other)),
        }
    }

    fn would_use_fuse(self, wanted: FrontEnd) -> Result<bool, FrontEndError> {
        match self.choose(wanted) {
            Ok(_) => Ok(false),
            Err(DeviceReply::Unavailable(_)) if self.is_privileged => Err(FrontEndError::NoUblk),
            Err(DeviceReply::Unavailable(_)) => Err(FrontEndError::NotRoot),
            Err(DeviceReply::Declined(FrontEnd::Nbd)) => Err(FrontEndError::NoNbd),
            Err(_) => Ok(true),
        }
    }
}

/// Whether a `mount` service with the front end `wanted` would get a loop device over nbdfuse on this node.
///
/// # Errors
/// The node lacks what its configured front end needs.
pub(crate) async fn would_use_fuse(node: &Node, wanted: FrontEnd) -> Result<bool, FrontEndError> {
    let wanted = if wanted == FrontEnd::Auto { node.devices.front_end } else { wanted };
    Drivers::probe(wanted, has_io_uring()).await.would_use_fuse(wanted)
}

fn has_io_uring() -> bool {
    backend::select().is_ok_and(|selection| selection.backend == Backend::Uring)
}

/// Loads a kernel module unless its device file exists. Returns whether the file exists then; in a container it may not.
async fn load(module: &str, device_file: &str) -> bool {
    if !files::exists(Path::new(device_file)).unwrap_or(false) {
        let _ = run_line(&format!("modprobe {module}"), Vec::new(), STEP_TIMEOUT).await;
    }
    files::may_exist(Path::new(device_file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_takes_ublk_only_where_it_can_resize() {
        use FrontEnd::{Auto, Fuse, Nbd, Ublk};
        let without_drivers = Drivers { is_privileged: true, ..Drivers::default() };
        let linux_6_1 = Drivers { has_nbd: true, ..without_drivers };
        let linux_6_12 = Drivers { has_ublk: true, ..linux_6_1 };
        let linux_6_16 = Drivers { can_resize_ublk: true, ..linux_6_12 };
        for (drivers, wanted, expected) in [
            (linux_6_16, Auto, Ok(Ublk)),
            (linux_6_16, Nbd, Ok(Nbd)),
            (linux_6_16, Fuse, Err(DeviceReply::Declined(Fuse))),
            (linux_6_12, Auto, Ok(Nbd)),
            (linux_6_12, Ublk, Ok(Ublk)),
            (linux_6_1, Auto, Ok(Nbd)),
            (without_drivers, Auto, Err(DeviceReply::Declined(Auto))),
            (Drivers::default(), Nbd, Err(DeviceReply::Declined(Nbd))),
        ] {
            assert_eq!(drivers.choose(wanted), expected, "{drivers:?}, {wanted}");
        }
        for (drivers, advice) in [(linux_6_1, "ublk_drv"), (Drivers::default(), "run-as-root")] {
            assert!(matches!(drivers.choose(Ublk), Err(DeviceReply::Unavailable(why)) if why.contains(advice)));
        }
    }

    #[test]
    fn nbdfuse_is_needed_only_without_a_kernel_device() {
        let without_drivers = Drivers { is_privileged: true, ..Drivers::default() };
        let with_nbd = Drivers { has_nbd: true, ..without_drivers };
        assert_eq!(with_nbd.would_use_fuse(FrontEnd::Auto), Ok(false));
        assert_eq!(with_nbd.would_use_fuse(FrontEnd::Fuse), Ok(true));
        assert_eq!(without_drivers.would_use_fuse(FrontEnd::Auto), Ok(true));
        assert!(without_drivers.would_use_fuse(FrontEnd::Nbd).unwrap_err().to_string().contains("module nbd"));
        assert!(with_nbd.would_use_fuse(FrontEnd::Ublk).unwrap_err().to_string().contains("ublk_drv"));
    }
}
