//! The addresses that this node holds for its services: the shell around `cluster::address`.
//!
//! One task holds them all. It is asked through [`Addresses`], which answers as an agent would:
//!
//! ```text
//! let addresses = Addresses::begin()?;                          // once, within a runtime
//! let parameters = Parameters::parse(&primitive.parameters)?;
//! let report = addresses.start("web-ip", &parameters, Lease::Until(end)).await;
//! addresses.extend("web-ip", later);                            // whenever the lease was renewed
//! let report = addresses.monitor("web-ip", &parameters).await;  // 0, 7, or what is wrong
//! let report = addresses.stop("web-ip", &parameters).await;
//! ```
//!
//! An address carries a number that says it is ours. So a daemon that was restarted finds again what it had, and nothing that
//! somebody else has set up is ever touched.
//!
//! Not here: when an address is asked for, told of or prolonged (`cluster::address::holder`).

mod keeper;
mod neighbours;
mod table;

use std::io;

use tokio::sync::{mpsc, oneshot};

use shimai_cluster::address::Lease;
use shimai_cluster::address::finding::Report;
use shimai_cluster::address::parameters::Parameters;
use shimai_io::alarm::Alarm;
use shimai_model::time::Instant;

/// Requests that wait while the kernel is busy: more than a node has services, each with one operation at a time.
const REQUESTS_MAX: usize = 1024;

/// The way to the task that holds the addresses. It ends with the last clone; what is held for good stays, and the rest goes within
/// a second or so.
#[derive(Clone, Debug)]
pub struct Addresses {
    requests: mpsc::Sender<Request>,
}

/// What the task is asked.
#[derive(Debug)]
enum Request {
    Start { service: String, parameters: Parameters, lease: Lease, answer: oneshot::Sender<Report> },
    Stop { service: String, parameters: Parameters, answer: oneshot::Sender<Report> },
    Monitor { service: String, parameters: Parameters, answer: oneshot::Sender<Report> },
    Extend { service: String, until: Instant },
    Healed,
}

impl Addresses {
    /// Begins the task, in the network namespace of the calling thread.
    ///
    /// # Errors
    /// The kernel does not talk to us.
    ///
    /// # Panics
    /// Outside of a runtime with time and I/O.
    pub fn begin() -> io::Result<Self> {
        let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
        tokio::spawn(keeper::Keeper::open()?.run(inbox, Alarm::new()?));
        Ok(Self { requests })
    }

    /// Takes the addresses of a service, all or none. What is here from an earlier run is taken over without a pause.
    ///
    /// Dropping the future does not stop it; [`Addresses::stop`] does.
    pub async fn start(&self, service: &str, parameters: &Parameters, lease: Lease) -> Report {
        let (service, parameters) = (service.to_owned(), parameters.clone());
        self.ask(|answer| Request::Start { service, parameters, lease, answer }).await
    }

    /// Gives the addresses of a service back.
    pub async fn stop(&self, service: &str, parameters: &Parameters) -> Report {
        let (service, parameters) = (service.to_owned(), parameters.clone());
        self.ask(|answer| Request::Stop { service, parameters, answer }).await
    }

    /// Whether they are here, where they belong, and can be reached. Who is told that they are not here may start them elsewhere:
    /// nothing brings them back here after that.
    pub async fn monitor(&self, service: &str, parameters: &Parameters) -> Report {
        let (service, parameters) = (service.to_owned(), parameters.clone());
        self.ask(|answer| Request::Monitor { service, parameters, answer }).await
    }

    /// The service's lease now lasts until then. To be told after each renewal, before the lease has less than a second to go: from
    /// then on the addresses are no longer prolonged. A pair that is frozen while it fences goes on extending it.
    pub fn extend(&self, service: &str, until: Instant) {
        // Without the task there are no addresses to prolong, and one that is so far behind would hear of it too late.
        let _ = self.requests.try_send(Request::Extend { service: service.to_owned(), until });
    }

    /// Parts of the network that did not hear each other do so again: all of them are told where the addresses are.
    pub async fn announce(&self) {
        let _ = self.requests.send(Request::Healed).await;
    }

    async fn ask(&self, request: impl FnOnce(oneshot::Sender<Report>) -> Request) -> Report {
        let (answer, report) = oneshot::channel();
        let _ = self.requests.send(request(answer)).await;
        report.await.unwrap_or_else(|_| Report::failed("the virtual IP task on this node has stopped"))
    }
}
