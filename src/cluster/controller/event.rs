//! The events that a member's controller receives, and the actions that it returns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::volumes::{Order, ReplicaStatus};
use crate::agents::{self, AgentCall};
use crate::commands::policy::PolicyInput;
use crate::execution::in_flight::{InFlight, LatestTransition};
use crate::execution::{self, NodeRequest};
use crate::grants::{self, Renewal};
use crate::state::history::Report;
use crate::state::{Entry, Incarnation, LeaderId, MembershipEpoch};
use shimai_model::ids::Ticket;
use shimai_model::replica_event::ReplicaEvent;
use shimai_model::time::Instant;

/// An input to the controller.
#[derive(Clone, Debug)]
pub enum Event<'a> {
    /// Supplies the current membership view, and runs all work that is possible or due. Sent after every other event
    /// and at the deadline.
    Poll(MembershipView),
    /// An entry of the cluster log was applied.
    Followed {
        /// The log entry that was applied to the cluster state.
        entry: &'a Entry,
        /// Whether the entry changed the state.
        is_news: bool,
    },
    /// The entry of an [`Action::ProposeUntilCommitted`] is committed.
    Written(&'a Entry),
    /// This member became the leader or, with `None`, is not the leader.
    Leadership(Option<LeaderTerm>),
    /// The result of [`Action::Confirm`].
    Confirmed {
        /// The number of the confirmation round.
        round: u64,
        /// Whether a majority confirmed the leadership, and all entries from before this leader's term are applied.
        is_confirmed: bool,
    },
    /// The [`Action::Grant`] for this resource was applied or refused.
    Decided(String),
    /// A holder asks this leader to renew its leases.
    Renewal(Renewal),
    /// The leader has replied to this node's lease renewal.
    Renewed(grants::RenewalReply),
    /// The leader asks this node to run an operation.
    Request(NodeRequest),
    /// A step that this leader requested was declined.
    Declined(DeclinedStep),
    /// A leader has sent [`Action::Inquire`]. Pass this before reading [`Controller::in_flight`](super::Controller::in_flight).
    Inquired(LatestTransition),
    /// The reply to [`Action::Inquire`].
    InFlight {
        /// What the query has carried.
        asked: LatestTransition,
        /// The node that replied.
        node: String,
        /// The operations that are running on that node.
        in_flight: Vec<InFlight>,
    },
    /// An operator forces a grant, which discards the data of other replicas.
    Force(ForceRequest),
    /// An agent call has finished.
    Ended {
        /// The number of the call.
        number: i64,
        /// The agent's result.
        answer: agents::AgentResult,
    },
    /// An [`Action::Order`] has finished.
    Done {
        /// The ticket of the order.
        ticket: Ticket,
        /// Success, or the reason for the failure.
        result: Result<(), String>,
    },
    /// The result of [`Action::Consult`]: the program's output, or the reason why it failed.
    Policy(Result<Vec<u8>, String>),
    /// A local replica reports an event.
    Replica(ReplicaEvent<ReplicaStatus>),
    /// Sets a transient attribute of this node. The log clears it whenever the node joins, so it is reported
    /// repeatedly.
    Attribute {
        /// The attribute's name.
        name: &'a str,
        /// The value; `None` removes the attribute.
        value: Option<String>,
    },
}

/// An action that the controller asks its caller to perform. Any message to another member may be lost.
#[derive(Clone, Debug)]
pub enum Action {
    /// Propose this entry, to any leader, until it is known to be committed. Applying it twice is harmless.
    ProposeUntilCommitted(Box<Entry>),
    /// Propose this entry once, without retrying.
    Propose(Box<Entry>),
    /// Append this grant entry only while this member is the leader, because it depends on this leader's clock.
    Grant {
        /// The resource that the entry is for.
        resource: String,
        /// The change to the grant record.
        entry: grants::GrantEntry,
    },
    /// Start a new round with this number, in which a majority confirms that this member is the leader.
    Confirm(u64),
    /// Send a lease renewal to the leader.
    Renew(Renewal),
    /// Send the reply to a holder's lease renewal.
    Answer {
        /// The holder's node.
        node: String,
        /// The reply, which lists the renewed leases.
        answer: grants::RenewalReply,
    },
    /// Ask a node to run an operation.
    Request {
        /// The node to send the request to.
        node: String,
        /// The operation that the node is asked to run.
        request: NodeRequest,
    },
    /// Notify the leader that this node declines one of its requests.
    Decline(DeclinedStep),
    /// Ask the named node which operations it is running.
    Inquire(String, LatestTransition),
    /// Fence a node. Either the cluster log records the result, or [`Event::Declined`] follows.
    Fence {
        /// The node to fence.
        node: String,
        /// The fence action: `off` or `reboot`.
        how: String,
        /// The delay before fencing.
        delay: Duration,
        /// The id of the plan step that needs the fencing.
        ticket: execution::OperationId,
    },
    /// Cancel the fencing that this member's plans requested, because those plans are no longer valid.
    WithdrawFencing,
    /// Fence this machine, for the given reason.
    FenceSelf(&'static str),
    /// Record for later runs of the daemon that services may be running on this machine. Precedes the first agent call.
    Touch,
    /// Call any agent except `volume`.
    Run {
        /// The number of the call, which is returned with the result.
        number: i64,
        /// The agent call.
        call: AgentCall,
        /// The tenure in which this node serves the volume named in the service's `volume` parameter.
        tenure: Option<u64>,
    },
    /// Run the program of `policy-exec`. [`Event::Policy`] follows in any case.
    Consult {
        /// The shell command that runs the placement policy program.
        program: String,
        /// The program's input.
        question: PolicyInput,
    },
    /// Kill the processes of a service whose stop is overdue.
    Kill(AgentCall),
    /// Send an order to the local replica of a resource. Orders for one resource start in the sequence in which they
    /// were issued.
    Order {
        /// Returned with [`Event::Done`]; `None` if no result is needed.
        ticket: Option<Ticket>,
        /// The resource's name.
        resource: String,
        /// The order for the replica.
        order: Order,
    },
    /// Report an operation that finished on this node, for alerts.
    Result(Report),
    /// Write a message to the daemon's log.
    Log(LogLevel, String),
}

/// The severity of a log message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// Normal operation.
    Info,
    /// A problem that is handled automatically.
    Warn,
    /// A problem that needs an operator.
    Error,
}

/// A member's view of quorum and of the other members, which is not in the cluster log.
#[derive(Clone, Debug, Default)]
pub struct MembershipView {
    /// The voter-set epoch that this member's cluster store belongs to.
    pub membership_epoch: MembershipEpoch,
    /// Whether this member and a majority follow the same leader.
    pub has_quorum: bool,
    /// Whether the node freezes instead of stopping services without quorum. True in a pair with power fencing, where
    /// no takeover is possible while it is alive.
    pub freezes: bool,
    /// Whether a tie-breaker forbids this member to fence.
    pub is_vetoed: bool,
    /// The last contact with each member, including this one. Only the leader uses it.
    pub contacts: BTreeMap<String, Contact>,
}

/// The last message received from a member.
#[derive(Clone, Copy, Debug)]
pub struct Contact {
    /// When the message was received.
    pub received_at: Instant,
    /// The incarnation of the sender's daemon. The cluster log may not have it yet.
    pub start: Option<Incarnation>,
}

/// One uninterrupted period in which this process is the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTerm {
    /// The number of such periods in this process, including this one.
    pub number: u64,
    /// The leader id under which entries are written in this period.
    pub id: LeaderId,
    /// The time after which no other leader has renewed a lease.
    pub since: Instant,
}

/// A step of a plan that was declined and will have no result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeclinedStep {
    /// The id of the step.
    pub ticket: execution::OperationId,
    /// Why the step was declined.
    pub reason: String,
}

/// An operator's request to grant a resource to a node and treat that node's data as current.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ForceRequest {
    /// The resource's name.
    pub resource: String,
    /// The node that gets the grant.
    pub node: String,
    /// The other nodes in the in-sync set, which are declared lost.
    pub lost: BTreeSet<String>,
    /// The generation on the node's disk, by volume number.
    pub found: BTreeMap<u16, u64>,
}

/// The leader's current activity, for the status display.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderActivity {
    /// The running and waiting actions, one per line; empty if there are none.
    pub doing: Vec<String>,
    /// The reason why the leader cannot act, if there is one.
    pub idle: Option<String>,
}
