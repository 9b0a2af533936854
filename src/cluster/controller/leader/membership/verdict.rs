//! The rules that decide whether a node joins, is lost, or stays as it is.

/// What the leader knows about one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NodeFacts {
    /// The log has the node in the current membership.
    pub(super) is_member: bool,
    /// The daemon that joined last is the latest one in the log.
    pub(super) has_same_daemon: bool,
    /// The log has an incarnation of the node, and the node's last message names no other.
    pub(super) is_incarnation_logged: bool,
    /// The node's daemon is in a planned replacement.
    pub(super) is_being_replaced: bool,
    /// The node has left, and has announced that it stops.
    pub(super) has_shut_down: bool,
    /// A message from the node has arrived recently.
    pub(super) is_reachable: bool,
    /// The node's heartbeat has timed out.
    pub(super) has_timed_out: bool,
    /// An outage of the whole network has just ended.
    pub(super) may_be_reconnecting: bool,
    /// The node is not expected to be up, and a cluster with fencing is about to lose its quorum to a planned stop.
    pub(super) could_not_record_stop: bool,
}

/// The rule that decides about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// The member's heartbeat has not timed out.
    InContact,
    /// The daemon of a planned replacement is not lost. Its successor joins.
    BeingReplaced,
    /// After an outage of the whole network, a majority may reconnect before the Primary does.
    Reconnecting,
    /// The member's daemon has restarted.
    Restarted,
    /// The member's heartbeat has timed out.
    TimedOut,
    /// Only a message shows that a node has returned.
    Silent,
    /// A restarted node joins only after the log has its new incarnation. Under the old one, it would be lost immediately.
    IncarnationNotLogged,
    /// A daemon that has shut down does not join again.
    ShutDown,
    /// A node that joined now could not record its stop, and would be fenced after a power-down.
    QuorumEnding,
    /// The node is in contact, and no other rule keeps it out.
    Returned,
}

/// What the leader proposes for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Unchanged,
    Lost,
    Joined,
}

impl NodeFacts {
    /// The first rule that applies to the node.
    pub(super) const fn rule(&self) -> Rule {
        let is_successor = self.is_being_replaced && !self.has_same_daemon;
        if self.is_member && !is_successor { self.rule_for_member() } else { self.rule_for_joining() }
    }

    const fn rule_for_member(&self) -> Rule {
        if self.is_being_replaced {
            Rule::BeingReplaced
        } else if !self.has_same_daemon {
            Rule::Restarted
        } else if !self.has_timed_out {
            Rule::InContact
        } else if self.may_be_reconnecting {
            Rule::Reconnecting
        } else {
            Rule::TimedOut
        }
    }

    const fn rule_for_joining(&self) -> Rule {
        if !self.is_reachable {
            Rule::Silent
        } else if !self.is_incarnation_logged {
            Rule::IncarnationNotLogged
        } else if self.has_shut_down {
            Rule::ShutDown
        } else if self.could_not_record_stop {
            Rule::QuorumEnding
        } else {
            Rule::Returned
        }
    }
}

impl Rule {
    pub(super) const fn verdict(self) -> Verdict {
        match self {
            Self::Restarted | Self::TimedOut => Verdict::Lost,
            Self::Returned => Verdict::Joined,
            Self::InContact
            | Self::BeingReplaced
            | Self::Reconnecting
            | Self::Silent
            | Self::IncarnationNotLogged
            | Self::ShutDown
            | Self::QuorumEnding => Verdict::Unchanged,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_applies_to_its_facts_and_gives_its_verdict() {
        let returned = NodeFacts { is_reachable: true, is_incarnation_logged: true, ..NodeFacts::default() };
        let member = NodeFacts { is_member: true, has_same_daemon: true, ..returned };
        let timed_out = NodeFacts { is_reachable: false, has_timed_out: true, ..member };
        let restarted = NodeFacts { has_same_daemon: false, ..member };
        for (facts, rule, verdict) in [
            (member, Rule::InContact, Verdict::Unchanged),
            (timed_out, Rule::TimedOut, Verdict::Lost),
            (NodeFacts { may_be_reconnecting: true, ..timed_out }, Rule::Reconnecting, Verdict::Unchanged),
            (NodeFacts { is_being_replaced: true, ..timed_out }, Rule::BeingReplaced, Verdict::Unchanged),
            (restarted, Rule::Restarted, Verdict::Lost),
            (NodeFacts { may_be_reconnecting: true, ..restarted }, Rule::Restarted, Verdict::Lost),
            (NodeFacts { is_being_replaced: true, ..restarted }, Rule::Returned, Verdict::Joined),
            (returned, Rule::Returned, Verdict::Joined),
            (NodeFacts { is_reachable: false, ..returned }, Rule::Silent, Verdict::Unchanged),
            (NodeFacts { is_incarnation_logged: false, ..returned }, Rule::IncarnationNotLogged, Verdict::Unchanged),
            (NodeFacts { has_shut_down: true, ..returned }, Rule::ShutDown, Verdict::Unchanged),
            (NodeFacts { could_not_record_stop: true, ..returned }, Rule::QuorumEnding, Verdict::Unchanged),
        ] {
            assert_eq!((facts.rule(), facts.rule().verdict()), (rule, verdict), "{facts:?}");
        }
    }
}
