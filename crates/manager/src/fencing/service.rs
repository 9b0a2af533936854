//! The machine of `cluster::fencing` with its clock and its agents, as a task that is told and that reports.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::agents::{AgentError, Agents};
use super::check::{Finding, check, monitor};
use shimai_cluster::fencing::device::Device;
use shimai_cluster::fencing::machine::{Action, Event, Fencing, Setup};
use shimai_cluster::fencing::report::Report;
use shimai_io::clock;
use shimai_model::time::Instant;

/// How long nothing may happen. What is slept through while the machine is suspended is noticed after that.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// Fencing on this node. Clones speak to the same machine; when the last one is dropped, it ends.
#[derive(Clone, Debug)]
pub struct Service {
    // Without a limit: orders and reports are a few for each node that is lost, and nobody could wait because of a full queue.
    orders: mpsc::UnboundedSender<Order>,
    agents: Agents,
    /// How many there were: an older one that is ready later is not used.
    configurations: Arc<AtomicU64>,
}

type Look = Box<dyn FnOnce(&Fencing, Instant) + Send>;

enum Order {
    Event(Event),
    Look(Look),
}

impl Service {
    /// Begins, on the runtime that is entered. What becomes of requests arrives at the receiver.
    #[must_use]
    pub fn start(agents: Agents) -> (Self, mpsc::UnboundedReceiver<Report>) {
        let (orders, heard) = mpsc::unbounded_channel();
        let (reports, received) = mpsc::unbounded_channel();
        tokio::spawn(serve(agents.clone(), heard, reports));
        (Self { orders, agents, configurations: Arc::default() }, received)
    }

    /// Tells the machine what has happened.
    pub fn tell(&self, event: Event) {
        // The task ends only after us.
        let _ = self.orders.send(Order::Event(event));
    }

    /// There is a new configuration. Agents that are not known yet are asked what they can do; until that is done the old one holds.
    /// What comes back are agents that did not say it: their devices are not used until they do, and they are asked again and again.
    pub async fn configure(&self, mut setup: Setup) -> Vec<AgentError> {
        let number = self.configurations.fetch_add(1, Ordering::AcqRel) + 1;
        let errors = self.agents.equip(&mut setup.devices).await;
        if self.configurations.load(Ordering::Acquire) == number {
            self.tell(Event::Configured(setup.clone()));
            if !errors.is_empty() {
                let latest = Arc::clone(&self.configurations);
                tokio::spawn(ask_again(self.agents.clone(), self.orders.downgrade(), setup, move || {
                    latest.load(Ordering::Acquire) == number
                }));
            }
        }
        errors
    }

    /// Looks at the machine.
    pub async fn look<T: Send + 'static>(&self, look: impl FnOnce(&Fencing, Instant) -> T + Send + 'static) -> T {
        let (answer, answered) = oneshot::channel();
        let look: Look = Box::new(move |fencing, now| {
            let _ = answer.send(look(fencing, now));
        });
        let _ = self.orders.send(Order::Look(look));
        answered.await.expect("the task ends only after us")
    }

    /// Asks every device whether it works and knows its nodes. Nobody is fenced. `nodes`: all nodes with their attributes.
    pub async fn check(&self, nodes: &BTreeMap<String, BTreeMap<String, String>>) -> Vec<Finding> {
        let fencing = self.look(|fencing, _| fencing.clone()).await;
        check(&self.agents, &fencing, nodes).await
    }

    /// What agents there are, one a line: `fence_ipmilan - Fence agent for IPMI`.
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

    /// Asks one device, and no other, whether it works.
    ///
    /// # Errors
    /// Why it does not.
    pub async fn monitor(&self, device: Device, limit: Duration) -> Result<(), String> {
        monitor(&self.agents, device, limit).await
    }

    /// The agents that it runs.
    #[must_use]
    pub const fn agents(&self) -> &Agents {
        &self.agents
    }
}

/// An agent may be installed later, or was slow while the node began.
async fn ask_again(
    agents: Agents,
    orders: mpsc::WeakUnboundedSender<Order>,
    mut setup: Setup,
    is_latest: impl Fn() -> bool + Send,
) {
    loop {
        tokio::time::sleep(SLEEP_MAX).await;
        let missing = |setup: &Setup| setup.devices.iter().filter(|device| device.metadata.is_none()).count();
        let before = missing(&setup);
        agents.equip(&mut setup.devices).await;
        let Some(orders) = orders.upgrade().filter(|_| is_latest()) else { return };
        if missing(&setup) < before {
            let _ = orders.send(Order::Event(Event::Configured(setup.clone())));
        }
        if missing(&setup) == 0 {
            return;
        }
    }
}

async fn serve(agents: Agents, mut orders: mpsc::UnboundedReceiver<Order>, reports: mpsc::UnboundedSender<Report>) {
    let mut fencing = Fencing::default();
    let (answer, mut answers) = mpsc::unbounded_channel();
    loop {
        let left = fencing.next_deadline().map_or(SLEEP_MAX, |deadline| deadline.since(clock::now()).min(SLEEP_MAX));
        let event = tokio::select! {
            order = orders.recv() => match order {
                None => return,
                Some(Order::Event(event)) => event,
                Some(Order::Look(look)) => {
                    look(&fencing, clock::now());
                    continue;
                }
            },
            Some((ticket, answer)) = answers.recv() => Event::Ended { ticket, answer },
            () = tokio::time::sleep(left) => Event::Timer,
        };
        let mut actions = Vec::new();
        fencing.handle(clock::now(), event, &mut actions);
        for action in actions {
            match action {
                Action::Report(report) => {
                    tracing::info!("{report}");
                    // Who does not listen does not need it.
                    let _ = reports.send(report);
                }
                Action::Run(call) => {
                    tracing::debug!(device = call.device, verb = %call.verb, target = call.target, "an agent is run");
                    let (agents, answer) = (agents.clone(), answer.clone());
                    tokio::spawn(async move {
                        let _ = answer.send((call.ticket, agents.run(&call).await));
                    });
                }
            }
        }
    }
}
