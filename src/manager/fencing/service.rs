//! The task that drives the `cluster::fencing` state machine with a clock and fence agents.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::agents::{AgentError, FenceAgents};
use super::check::{FencingFinding, check, monitor};
use shimai_cluster::fencing::device::FenceDevice;
use shimai_cluster::fencing::machine::{Action, Event, Fencer, FencingSettings};
use shimai_cluster::fencing::report::FenceReport;
use shimai_io::clock;
use shimai_io::task::spawn;
use shimai_model::time::Instant;

/// The longest sleep. A deadline that passes during a system suspend is noticed after at most this time.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// A handle to this node's fencing task, which ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct FencingService {
    // Unbounded: there are only a few messages per lost node, and senders cannot wait.
    commands: mpsc::UnboundedSender<ServiceCommand>,
    agents: FenceAgents,
    /// The number of configurations so far. An older one that becomes ready later is discarded.
    configurations: Arc<AtomicU64>,
}

type FencerQuery = Box<dyn FnOnce(&Fencer, Instant) + Send>;

enum ServiceCommand {
    Event(Event),
    Query(FencerQuery),
    RaceDelay(Duration),
}

impl FencingService {
    /// Starts the task on the current runtime. The receiver gets the results of fencing requests.
    #[must_use]
    pub fn start(agents: FenceAgents) -> (Self, mpsc::UnboundedReceiver<FenceReport>) {
        let (commands, receiver) = mpsc::unbounded_channel();
        let (reports, received) = mpsc::unbounded_channel();
        spawn(serve(agents.clone(), receiver, reports));
        (Self { commands, agents, configurations: Arc::default() }, received)
    }

    /// Sends an event to the fencing state machine.
    pub fn tell(&self, event: Event) {
        // The task outlives all handles.
        let _ = self.commands.send(ServiceCommand::Event(event));
    }

    /// Calls [`Fencer::set_race_delay`], before any event that is sent later.
    pub(crate) fn set_race_delay(&self, delay: Duration) {
        let _ = self.commands.send(ServiceCommand::RaceDelay(delay));
    }

    /// Applies a new fencing configuration, after fetching the metadata of new agents. The old one stays in effect
    /// until then. Returns the errors of agents that gave no metadata; their devices are unused until a periodic retry
    /// succeeds.
    pub async fn configure(&self, mut setup: FencingSettings) -> Vec<AgentError> {
        let number = self.configurations.fetch_add(1, Ordering::AcqRel) + 1;
        let errors = self.agents.equip(&mut setup.devices).await;
        if self.configurations.load(Ordering::Acquire) == number {
            self.tell(Event::Configured(setup.clone()));
            if !errors.is_empty() {
                let latest = Arc::clone(&self.configurations);
                spawn(retry_metadata(self.agents.clone(), self.commands.downgrade(), setup, move || {
                    latest.load(Ordering::Acquire) == number
                }));
            }
        }
        errors
    }

    /// Runs a read-only query on the fencing state machine.
    pub async fn look<T: Send + 'static>(&self, query: impl FnOnce(&Fencer, Instant) -> T + Send + 'static) -> T {
        let (reply, receiver) = oneshot::channel();
        let query: FencerQuery = Box::new(move |fencing, now| {
            let _ = reply.send(query(fencing, now));
        });
        let _ = self.commands.send(ServiceCommand::Query(query));
        receiver.await.expect("the task outlives this handle")
    }

    /// Checks that every device works and knows its nodes, without fencing any. `nodes` has all nodes with their
    /// attributes.
    pub async fn check(&self, nodes: &BTreeMap<String, BTreeMap<String, String>>) -> Vec<FencingFinding> {
        let fencing = self.look(|fencing, _| fencing.clone()).await;
        check(&self.agents, &fencing, nodes).await
    }

    /// Lists the installed agents, one per line: `fence_ipmilan - Fence agent for IPMI`.
    pub async fn agent_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for agent in self.agents.installed() {
            lines.push(match self.agents.describe(&agent).await {
                Ok(metadata) => format!("{agent} - {}", metadata.words),
                Err(error) => error.to_string(),
            });
        }
        lines
    }

    /// Checks that one device works.
    ///
    /// # Errors
    /// The reason why it does not.
    pub async fn monitor(&self, device: FenceDevice, limit: Duration) -> Result<(), String> {
        monitor(&self.agents, device, limit).await.map_err(|error| error.to_string())
    }

    /// The fence agents that this service runs.
    #[must_use]
    pub const fn agents(&self) -> &FenceAgents {
        &self.agents
    }
}

/// Retries fetching missing metadata, since an agent may be installed later or have been slow at boot.
async fn retry_metadata(
    agents: FenceAgents,
    commands: mpsc::WeakUnboundedSender<ServiceCommand>,
    mut setup: FencingSettings,
    is_latest: impl Fn() -> bool + Send,
) {
    loop {
        tokio::time::sleep(SLEEP_MAX).await;
        let missing = |setup: &FencingSettings| setup.devices.iter().filter(|device| device.metadata.is_none()).count();
        let before = missing(&setup);
        agents.equip(&mut setup.devices).await;
        let Some(commands) = commands.upgrade().filter(|_| is_latest()) else { return };
        if missing(&setup) < before {
            let _ = commands.send(ServiceCommand::Event(Event::Configured(setup.clone())));
        }
        if missing(&setup) == 0 {
            return;
        }
    }
}

async fn serve(
    agents: FenceAgents,
    mut commands: mpsc::UnboundedReceiver<ServiceCommand>,
    reports: mpsc::UnboundedSender<FenceReport>,
) {
    let mut fencing = Fencer::default();
    let (reply, mut results) = mpsc::unbounded_channel();
    loop {
        let left = fencing.next_deadline().map_or(SLEEP_MAX, |deadline| deadline.since(clock::now()).min(SLEEP_MAX));
        let event = tokio::select! {
            command = commands.recv() => match command {
                None => return,
                Some(ServiceCommand::Event(event)) => event,
                Some(ServiceCommand::RaceDelay(delay)) => {
                    fencing.set_race_delay(delay);
                    continue;
                }
                Some(ServiceCommand::Query(query)) => {
                    query(&fencing, clock::now());
                    continue;
                }
            },
            Some((ticket, reply)) = results.recv() => Event::Ended { ticket, answer: reply },
            () = tokio::time::sleep(left) => Event::Timer,
        };
        let mut actions = Vec::new();
        fencing.handle(clock::now(), event, &mut actions);
        for action in actions {
            match action {
                Action::Report(report) => {
                    tracing::info!("{report}");
                    // The receiver may have been dropped.
                    let _ = reports.send(report);
                }
                Action::Run(call) => {
                    tracing::debug!(device = call.device, verb = %call.verb, target = call.target, "an agent is run");
                    let agents = agents.clone();
                    let reply = reply.clone();
                    spawn(async move {
                        let _ = reply.send((call.ticket, agents.run(&call).await));
                    });
                }
            }
        }
    }
}
