//! All that can happen to a member's controller, and all that it may ask for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::volumes::{Order, Word};
use crate::agent::{self, Call};
use crate::execution::inquiry::InFlight;
use crate::execution::{self, Demand};
use crate::grants::{self, Renewal};
use crate::history::Report;
use crate::policy::Question;
use crate::state::{Charter, Entry, Incarnation, LeaderId};
use shimai_model::ids::Ticket;
use shimai_model::time::Instant;

/// What can happen.
#[derive(Clone, Debug)]
pub enum Event<'a> {
    /// This is how things are; whatever has become possible or due is done. Follows every other event, and the deadline.
    Look(Sight),
    /// The log was followed.
    Followed {
        /// What it said.
        entry: &'a Entry,
        /// Whether that has changed anything.
        is_news: bool,
    },
    /// What [`Action::Insist`] asked for is in the log.
    Written(&'a Entry),
    /// This member leads, or does not.
    Reign(Option<Reign>),
    /// The answer to [`Action::Confirm`].
    Confirmed {
        /// Which.
        round: u64,
        /// Whether a majority has said so, and all is applied that was written before this reign.
        is_confirmed: bool,
    },
    /// The [`Action::Grant`] of this resource has been followed or refused.
    Decided(String),
    /// A holder asks for its leases.
    Renewal(Renewal),
    /// The leader has renewed them.
    Renewed(grants::Answer),
    /// The leader wants something done here.
    Demand(Demand),
    /// Something that this leader wanted will not be done.
    Declined(Declined),
    /// The answer to [`Action::Inquire`].
    InFlight {
        /// Of whom.
        node: String,
        /// What it has under way.
        in_flight: Vec<InFlight>,
    },
    /// An operator gives copies up.
    Force(Force),
    /// An agent has answered.
    Ended {
        /// Which call.
        number: i64,
        /// What.
        answer: agent::Answer,
    },
    /// An [`Action::Order`] is carried out.
    Done {
        /// Which.
        ticket: Ticket,
        /// Or why not.
        result: Result<(), String>,
    },
    /// The answer to [`Action::Consult`]: what the program has printed, or why that is nothing.
    Policy(Result<Vec<u8>, String>),
    /// A resource says something.
    Word(Word),
    /// An attribute of this node. The log forgets it whenever the node joins, so it is said again and again.
    Attribute {
        /// Which.
        name: &'a str,
        /// `None`: it has none.
        value: Option<String>,
    },
}

/// What may be asked for. Whatever goes to another member may be lost.
#[derive(Clone, Debug)]
pub enum Action {
    /// Have this followed, whoever leads, and do not let go before that is certain. It does no harm if it is followed twice.
    Insist(Box<Entry>),
    /// Try that once.
    Propose(Box<Entry>),
    /// Write this as leader, or not at all: it rests on this leader's clock.
    Grant {
        /// About which resource.
        resource: String,
        /// What.
        entry: grants::Entry,
    },
    /// Ask a majority, in a round of this number that begins now, whether this member leads.
    Confirm(u64),
    /// To the leader.
    Renew(Renewal),
    /// To a holder.
    Answer {
        /// Which.
        node: String,
        /// What stands.
        answer: grants::Answer,
    },
    /// To a node.
    Demand {
        /// Which.
        node: String,
        /// What it is to do.
        demand: Demand,
    },
    /// To the leader.
    Decline(Declined),
    /// Ask this node what it has under way.
    Inquire(String),
    /// Make sure that a node does nothing any more; the log hears of it, or [`Event::Declined`] follows.
    Fence {
        /// Which.
        node: String,
        /// `off` or `reboot`.
        how: String,
        /// How long it is spared.
        delay: Duration,
        /// For which step.
        ticket: execution::Ticket,
    },
    /// Plans of this member count no more: nobody is fenced for them.
    WithdrawFencing,
    /// End this machine's run, for this reason.
    FenceSelf(&'static str),
    /// Note for later daemons that something may run on this machine. Comes before the first call.
    Touch,
    /// Call an agent other than that of volumes.
    Run {
        /// Comes back with the answer.
        number: i64,
        /// What.
        call: Call,
        /// In which this node serves the volume that the service is told of.
        tenure: Option<u64>,
    },
    /// Run the program of `policy-exec`. [`Event::Policy`] follows in any case.
    Consult {
        /// A line for the shell.
        program: String,
        /// What it reads.
        question: Question,
    },
    /// Kill what this stop should have ended long ago.
    Kill(Call),
    /// To whoever runs the replicas. Orders about one resource are begun in their order.
    Order {
        /// Comes back with [`Event::Done`]; `None` if nobody waits.
        ticket: Option<Ticket>,
        /// Which resource.
        resource: String,
        /// What.
        order: Order,
    },
    /// An operation has ended here. For alerts.
    Result(Report),
    /// For people.
    Log(Level, String),
}

/// How much a sentence matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// As things go.
    Info,
    /// Something is wrong, and is dealt with.
    Warn,
    /// A person has to look.
    Error,
}

/// What a member knows besides the log.
#[derive(Clone, Debug, Default)]
pub struct Sight {
    /// The history of voters that its store belongs to.
    pub charter: Charter,
    /// Whether it and a majority follow the same leader.
    pub has_quorum: bool,
    /// Whether nobody can follow before this node is dead: a pair with power fencing.
    pub freezes: bool,
    /// Whether a tie-breaker forbids it to fence.
    pub is_vetoed: bool,
    /// Who has been heard, itself too. Only a leader looks at it.
    pub contacts: BTreeMap<String, Contact>,
}

/// A member's last sign of life.
#[derive(Clone, Copy, Debug)]
pub struct Contact {
    /// When.
    pub heard: Instant,
    /// Of which start of its daemon. The log may not know that yet.
    pub start: Option<Incarnation>,
}

/// One time of this process as leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reign {
    /// How many this process has had, this one among them.
    pub number: u64,
    /// What entries are written by, as long as it lasts.
    pub id: LeaderId,
    /// No other leader has renewed a lease since.
    pub since: Instant,
}

/// A step of a plan that will have no result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Declined {
    /// Which.
    pub ticket: execution::Ticket,
    /// Why.
    pub reason: String,
}

/// An operator's word that the data on one node is good.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Force {
    /// Of which resource.
    pub resource: String,
    /// Where.
    pub node: String,
    /// The other nodes whose copies count.
    pub lost: BTreeSet<String>,
    /// What the node's volumes carry.
    pub found: BTreeMap<u16, u64>,
}
