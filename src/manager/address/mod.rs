//! The virtual IPs of this node's services: the I/O layer for `cluster::address`.
//!
//! One task holds them all. [`Addresses`] is its handle, and replies as a resource agent would:
//!
//! ```text
//! let addresses = Addresses::begin()?;                          // once, within a runtime
//! let parameters = VipParameters::parse(&primitive.parameters)?;
//! let report = addresses.start("web-ip", &parameters, Lease::Until(end)).await;
//! addresses.extend("web-ip", later);                            // whenever the lease was renewed
//! let report = addresses.monitor("web-ip", &parameters).await;  // 0, 7, or the error
//! let report = addresses.stop("web-ip", &parameters).await;
//! ```
//!
//! Each address is tagged with shimai's protocol number. So a restarted daemon finds its addresses again, and never
//! touches those of other programs.
//!
//! Not here: when an address is probed, announced or renewed (`cluster::address::holder`).

mod links;
mod neighbours;
mod opening;
mod table;
mod task;
mod trial;

use std::io;
use std::net::IpAddr;

use tokio::sync::{mpsc, oneshot};

pub use self::links::{LinkFault, Links, retry_when_links_return};
pub use self::trial::{TrialError, try_addresses};
use shimai_cluster::address::monitor::OcfResult;
use shimai_cluster::address::parameters::VipParameters;
use shimai_cluster::address::{Lease, MacAddress};
use shimai_io::alarm::Alarm;
use shimai_io::task::spawn;
use shimai_model::time::Instant;

/// The length of the request queue. It exceeds the number of services on a node, each of which has one operation at a
/// time.
const REQUESTS_MAX: usize = 1024;

/// A handle to the virtual IP task. The task ends when the last clone is dropped. Permanent addresses then stay, and
/// leased ones expire within about a second.
#[derive(Clone, Debug)]
pub struct Addresses {
    requests: mpsc::Sender<AddressRequest>,
}

/// An address that this node holds for `service`, and that the host `by` uses too.
#[derive(Debug)]
pub(crate) struct AddressConflict {
    pub(crate) service: String,
    pub(crate) address: IpAddr,
    pub(crate) by: MacAddress,
}

/// A request to the virtual IP task.
#[derive(Debug)]
enum AddressRequest {
    Start { service: String, parameters: VipParameters, lease: Lease, reply: oneshot::Sender<OcfResult> },
    Stop { service: String, parameters: VipParameters, reply: oneshot::Sender<OcfResult> },
    Monitor { service: String, parameters: VipParameters, reply: oneshot::Sender<OcfResult> },
    Extend { service: String, until: Instant },
    NodeReturned,
    Conflicts { reply: oneshot::Sender<Vec<AddressConflict>> },
    Leave { until: Instant, reply: oneshot::Sender<OcfResult> },
}

impl Addresses {
    /// Starts the task, in the network namespace of the calling thread.
    ///
    /// # Errors
    /// A netlink socket or a timer cannot be created.
    ///
    /// # Panics
    /// Outside of a runtime with time and I/O.
    pub fn begin() -> io::Result<Self> {
        let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
        spawn(task::AddressTask::open()?.run(inbox, Alarm::new()?));
        Ok(Self { requests })
    }

    /// Like [`Self::begin`]. If the sockets cannot be opened now, the task keeps trying.
    pub(crate) fn begin_or_retry() -> Self {
        Self::begin().unwrap_or_else(|error| {
            let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
            spawn(opening::run_when_open(error, inbox));
            Self { requests }
        })
    }

    /// Adds the addresses of a service, all or none. Addresses from an earlier run are adopted without interruption.
    ///
    /// Dropping the future does not cancel the start; [`Addresses::stop`] does.
    pub async fn start(&self, service: &str, parameters: &VipParameters, lease: Lease) -> OcfResult {
        let service = service.to_owned();
        let parameters = parameters.clone();
        self.send_request(|reply| AddressRequest::Start { service, parameters, lease, reply }).await
    }

    /// Removes the addresses of a service.
    pub async fn stop(&self, service: &str, parameters: &VipParameters) -> OcfResult {
        let service = service.to_owned();
        let parameters = parameters.clone();
        self.send_request(|reply| AddressRequest::Stop { service, parameters, reply }).await
    }

    /// Checks that the addresses are on the right interfaces and reachable. After a report of "stopped" the task never
    /// restores them, so the caller may start them elsewhere.
    pub async fn monitor(&self, service: &str, parameters: &VipParameters) -> OcfResult {
        let service = service.to_owned();
        let parameters = parameters.clone();
        self.send_request(|reply| AddressRequest::Monitor { service, parameters, reply }).await
    }

    /// Extends the service's lease to `until`. Call it after each renewal, while at least a second of the lease is
    /// left: after that, the addresses are no longer renewed. A two-node cluster that is frozen while it fences keeps
    /// calling it.
    pub fn extend(&self, service: &str, until: Instant) {
        // If the task has ended, there is nothing to renew. If its queue is full, the request would come too late.
        let _ = self.requests.try_send(AddressRequest::Extend { service: service.to_owned(), until });
    }

    /// Announces all addresses again, after a network partition has healed.
    pub async fn announce(&self) {
        let _ = self.requests.send(AddressRequest::NodeReturned).await;
    }

    /// Has the task send the current conflicts to `reply`. A task that has ended, or whose queue is full, drops it.
    pub(crate) fn report_conflicts(&self, reply: oneshot::Sender<Vec<AddressConflict>>) {
        let _ = self.requests.try_send(AddressRequest::Conflicts { reply });
    }

    /// Stops managing all addresses, and has the kernel keep them until `until`, for the next daemon to adopt.
    pub(crate) async fn leave_until(&self, until: Instant) {
        self.send_request(|reply| AddressRequest::Leave { until, reply }).await;
    }

    async fn send_request(&self, request: impl FnOnce(oneshot::Sender<OcfResult>) -> AddressRequest) -> OcfResult {
        let (reply, report) = oneshot::channel();
        let _ = self.requests.send(request(reply)).await;
        report.await.unwrap_or_else(|_| OcfResult::failed("the virtual IP task on this node has stopped"))
    }
}
