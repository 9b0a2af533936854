//! One problem, as `status`, the health, `why`, `wait` and the console report it.
//!
//! Programs decide by the [`Code`]. The sentences are for people, and may be reworded.
//!
//! Not here: finding the problems and their causes (`cluster::report::health`).

use crate::advice::Advice;
use serde::{Deserialize, Serialize};

/// One problem, with its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The kind of problem.
    #[serde(default = "Code::other")]
    pub code: Code,
    /// How the problem affects clients.
    #[serde(default)]
    pub severity: Severity,
    /// A resource, a service, a pool, a member or the cluster.
    pub subject: String,
    /// A description of the problem.
    pub fact: String,
    /// Why it matters, or what causes it.
    pub rule: String,
    /// What the operator should run next; empty if there is nothing. [`sent`] keeps its steps between members.
    #[serde(rename = "command", with = "crate::advice::as_line")]
    pub advice: Advice,
    /// The earlier finding of the same list that explains this one.
    #[serde(default)]
    pub follows: Option<FindingId>,
    /// The nodes whose absence would explain the finding.
    #[serde(skip)]
    pub nodes: Vec<String>,
    /// The pools, each with its node, that together would explain the finding if they were unusable.
    #[serde(skip)]
    pub pools: Vec<(String, String)>,
    /// How the finding relates to the others.
    #[serde(skip)]
    pub relation: Relation,
}

/// Serializes findings for another member, with their advice as a value too, which the receiver can review. For `#[serde(with)]`.
pub mod sent {
    use crate::advice::{Advice, deserialize_sent};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::Finding;

    #[derive(Serialize, Deserialize)]
    struct SentFinding {
        #[serde(flatten)]
        finding: Finding,
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "deserialize_sent")]
        advice: Option<Advice>,
    }

    /// # Errors
    /// The serializer fails.
    pub fn serialize<S: Serializer>(findings: &[Finding], serializer: S) -> Result<S::Ok, S::Error> {
        serializer
            .collect_seq(findings.iter().map(|it| SentFinding { finding: it.clone(), advice: it.advice.to_sent() }))
    }

    /// # Errors
    /// The input is no list of findings.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Finding>, D::Error> {
        let receive = |SentFinding { finding, advice }| Finding { advice: advice.unwrap_or(finding.advice), ..finding };
        Ok(Vec::<SentFinding>::deserialize(deserializer)?.into_iter().map(receive).collect())
    }
}

/// A reference to a [`Finding`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindingId {
    /// The finding's code.
    pub code: Code,
    /// The finding's subject.
    pub subject: String,
}

/// How a problem affects clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Clients are affected now.
    Error,
    /// Nothing is wrong. A notice is not part of the health.
    Notice,
    /// Clients may be affected later.
    #[default]
    #[serde(other)]
    Warning,
}

/// How a finding relates to the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Relation {
    #[default]
    Independent,
    /// The subject is a node, and this explains the findings on that node.
    NodeFault,
    /// The subject is a volume, and this explains the findings that follow it.
    VolumeFault,
    /// This explains the findings that follow a volume without a fault of its own.
    ClusterFault,
    /// A consequence of any fault of the named volume.
    Follows(String),
}

impl Finding {
    /// Builds a finding with the code [`Code::Other`].
    #[must_use]
    pub fn new(subject: &str, fact: impl Into<String>, rule: &str, advice: impl Into<Advice>) -> Self {
        Code::Other.finding(subject, fact, rule, advice)
    }

    /// Makes this a consequence while `node` is unreachable, offline, in standby or in maintenance.
    #[must_use]
    pub fn on_node(self, node: &str) -> Self {
        self.on_nodes([node])
    }

    /// As [`on_node`](Self::on_node), for any of `nodes`.
    #[must_use]
    pub fn on_nodes(mut self, nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.nodes.extend(nodes.into_iter().map(Into::into));
        self
    }

    /// Makes this a consequence while `volume` or the whole cluster has a fault.
    #[must_use]
    pub fn following(self, volume: &str) -> Self {
        Self { relation: Relation::Follows(volume.into()), ..self }
    }

    /// Whether `other` follows from this finding.
    #[must_use]
    pub fn explains(&self, other: &Self) -> bool {
        other.follows.as_ref().is_some_and(|cause| cause.code == self.code && cause.subject == self.subject)
    }

    /// The line of the advice, if there is any.
    #[must_use]
    pub fn remedy(&self) -> Option<String> {
        (!self.advice.is_empty()).then(|| self.advice.to_string())
    }
}

/// The remedy of a finding whose details only `node` knows.
#[must_use]
pub fn why_on(resource: &str, node: &str) -> Advice {
    Advice::command(&["why", resource]).on(node)
}

impl Code {
    /// Builds a finding with this code.
    #[must_use]
    pub fn finding(self, subject: &str, fact: impl Into<String>, rule: &str, advice: impl Into<Advice>) -> Finding {
        let (severity, relation) = self.class();

        Finding {
            code: self,
            severity,
            subject: subject.into(),
            fact: fact.into(),
            rule: rule.into(),
            advice: advice.into(),
            follows: None,
            nodes: Vec::new(),
            pools: Vec::new(),
            relation,
        }
    }

    const fn other() -> Self {
        Self::Other
    }
}

macro_rules! codes {
    ($($(#[$attribute:meta])* $code:ident: $severity:ident, $relation:ident;)*) => {
        /// The kind of a [`Finding`]. `docs/reference/findings.md` lists the names, which are stable.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum Code {
            $($(#[$attribute])* $code,)*
        }

        impl Code {
            /// All codes.
            pub const ALL: &[Self] = &[$(Self::$code),*];

            const fn class(self) -> (Severity, Relation) {
                match self {
                    $(Self::$code => (Severity::$severity, Relation::$relation),)*
                }
            }
        }
    };
}

codes! {
    /// The member's cluster manager has failed, or does not run.
    ManagerStopped: Error, ClusterFault;
    /// The scheduler fails on the cluster's state, so nothing starts, stops or fails over.
    SchedulerFailed: Error, ClusterFault;
    /// The member has no quorum.
    NoQuorum: Error, ClusterFault;
    /// An operator has stopped all services with `cluster stop --all`.
    ClusterStopped: Error, ClusterFault;
    /// Maintenance mode or a lock prevents every failover.
    FailoverOff: Warning, ClusterFault;
    /// Fencing is enabled, but no device can fence a node.
    NoFenceDevice: Warning, ClusterFault;
    /// A node cannot use the watchdog that a fence device names for it.
    WatchdogUnusable: Warning, Independent;
    /// The loss of one more member would end the quorum.
    NoSpareVote: Warning, Independent;
    /// A failover or a volume needs the votes of distant members.
    DistantVotes: Warning, Independent;
    /// A member sends no heartbeats.
    NodeUnreachable: Warning, NodeFault;
    /// A node sends heartbeats, but is offline or must be fenced.
    NodeOffline: Warning, NodeFault;
    /// A node is in maintenance.
    NodeMaintenance: Warning, NodeFault;
    /// A node is in standby, and a volume lacks its copy.
    NodeStandby: Warning, NodeFault;
    /// A member is reachable, but not at one of its addresses.
    PathDown: Warning, Independent;
    /// A member's cluster store is on a read-only file system.
    StoreReadOnly: Warning, Independent;
    /// A member has not reported its findings.
    HealthUnknown: Warning, Independent;
    /// A service should run, but does not.
    ServiceStopped: Error, Independent;
    /// The start of a service is planned or running, perhaps as a retry.
    ServiceStarting: Warning, Independent;
    /// The cluster cannot stop a service.
    ServiceBlocked: Error, Independent;
    /// A service has not recovered from a failure, or the failure still restricts where it can run.
    ServiceFailed: Warning, Independent;
    /// A volume or its service would stop after the loss of one node.
    NoFailover: Warning, Independent;
    /// A node lacks a privilege, a program or a link that a volume's service needs.
    CannotTakeOver: Warning, Independent;
    /// Another host uses a virtual IP that a node holds.
    AddressConflict: Warning, Independent;
    /// A volume has no Primary.
    NotServed: Error, VolumeFault;
    /// Fewer copies are in sync than a write needs.
    BelowMinimum: Error, VolumeFault;
    /// An operator has suspended I/O.
    Suspended: Error, VolumeFault;
    /// Client requests are waiting, and none completes.
    Stalled: Error, Independent;
    /// Two copies each have writes that the other lacks.
    SplitBrain: Error, VolumeFault;
    /// A replication link is down.
    LinkDown: Warning, VolumeFault;
    /// A copy has no disk, or its open file was removed.
    NoDisk: Warning, VolumeFault;
    /// The Primary continues without a hung or slow copy.
    LeftBehind: Warning, VolumeFault;
    /// A copy is the target of a resync.
    Resync: Warning, VolumeFault;
    /// A volume has fewer up-to-date copies in use than it should.
    CopyMissing: Warning, VolumeFault;
    /// A copy is not up to date.
    CopyBehind: Warning, Independent;
    /// Copies have different data.
    CopiesDiffer: Warning, Independent;
    /// A copy has damaged blocks that no other copy could heal.
    BadBlocks: Error, Independent;
    /// A disk has returned damaged blocks or checksums.
    DiskErrors: Warning, Independent;
    /// A resource does not run on one of its hosts.
    NotUp: Warning, Independent;
    /// The thread of a resource hangs, or has ended.
    ThreadFailed: Error, Independent;
    /// One host's own account of its disk, links or role.
    Replica: Warning, Independent;
    /// A restore has not finished.
    Restore: Error, Independent;
    /// A snapshot is lost or damaged, or lacks a part.
    Snapshot: Warning, Independent;
    /// A scheduled job fails, hangs or is late.
    Schedule: Warning, Independent;
    /// A pool is full, or a thin pool is filling.
    PoolFull: Warning, Independent;
    /// The mounted file system of a volume is nearly out of bytes or inodes.
    FileSystemFull: Warning, Independent;
    /// A node cannot check a pool.
    PoolUnusable: Warning, Independent;
    /// A pool with copies is in memory or shared between nodes.
    PoolUnsafe: Warning, Independent;
    /// A certificate expires, or a reload has failed.
    Certificate: Warning, Independent;
    /// A port, its users or certificates, or the export of metrics does not work.
    OptionalPart: Warning, Independent;
    /// A step of a node has failed, and the daemon repeats it.
    Retrying: Warning, Independent;
    /// A file or an option is unusable, or differs between nodes.
    Configuration: Warning, Independent;
    /// A step of a volume operation fails.
    StepFailed: Warning, Independent;
    /// A volume operation waits for a node, or for its commit.
    OperationWaiting: Warning, Independent;
    /// A volume cannot move away from a node that is leaving or gone, or `rebuild-after` cannot replace a copy.
    EvacuationBlocked: Warning, Independent;
    /// The state has something that the review of a change would refuse to introduce.
    BrokenPromise: Warning, Independent;
    /// No CSI driver runs the Kubernetes controllers.
    ControllersStopped: Error, Independent;
    /// A program still uses the failed FUSE device of a migratable attachment or of a snapshot.
    DeviceFailed: Error, Independent;
    /// An NBD device has lost its connection within the last minute, and has got a new one.
    DeviceReconnected: Warning, Independent;
    /// The last volume operation had no effect.
    OperationUndone: Notice, Independent;
    /// The cluster has work left on a volume.
    InProgress: Notice, Independent;
    /// A replaced or discarded disk still exists.
    OldDisk: Notice, Independent;
    /// An action of an agent has been running for long.
    SlowAction: Warning, Independent;
    /// A member lacks the program of an alert, or its last attempt to deliver the alert has failed.
    AlertFailing: Warning, Independent;
    /// The finding comes from another release, and has no known code.
    #[serde(other)]
    Other: Warning, Independent;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_gets_the_steps_of_the_advice() {
        let findings = [Finding::new("a", "b", "c", Advice::cluster(&["node", "standby", "a"]))];
        let shown = serde_json::to_value(&findings).unwrap();
        let mut json = sent::serialize(&findings, serde_json::value::Serializer).unwrap();
        assert_eq!(sent::deserialize(&json).unwrap(), findings);
        let as_text = [Finding::new("a", "b", "c", "shimai node standby a")];
        assert_eq!(sent::deserialize(&shown).unwrap(), as_text);
        json[0]["advice"]["steps"][0] = "of a later release".into();
        assert_eq!(sent::deserialize(&json).unwrap(), as_text);
        json[0].as_object_mut().unwrap().remove("advice");
        assert_eq!(json, shown);
    }

    #[test]
    fn finding_of_an_earlier_or_later_release_is_a_warning_without_a_code() {
        for keys in ["", r#","code":"later","severity":"later""#] {
            let json = format!(r#"{{"subject":"a","fact":"b","rule":"c","command":"d"{keys}}}"#);
            assert_eq!(serde_json::from_str::<Finding>(&json).unwrap(), Finding::new("a", "b", "c", "d"));
        }
    }
}
