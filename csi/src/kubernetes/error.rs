//! Why a job has failed. The message becomes an event on the job's object.

use shimai_api::ApiError;
use tonic::{Code, Status};

/// Why a controller cannot continue with an object.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each variant's message describes it")]
pub enum Error {
    #[error("cannot read the pod's service account: {0}")]
    ServiceAccount(#[from] kube::config::InClusterError),
    #[error("a request to the API server has failed: {}", first_cause(.0))]
    Kubernetes(Box<kube::Error>),
    #[error("cannot decode an object: {0}")]
    Decode(#[from] serde_json::Error),
    #[error("{}", with_next_command(.0))]
    Daemon(#[from] ApiError),
    #[error("{}", .0.message())]
    Driver(#[from] Status),
    #[error("shimaid has sent a reply of the wrong type; run the same release of shimaid and shimai-csi")]
    UnexpectedReply,
    #[error("the API server or shimaid has not replied in time")]
    Timeout,
    #[error("this node has not joined the shimai cluster yet; the events of its Node give the reason")]
    NotMember,
    #[error("this node is not online in the shimai cluster; run `shimai status` in the daemon's pod")]
    Offline,
    #[error("the shimai cluster is not created until the driver and the daemon run on {0}, which may have its data")]
    Unreported(String),
    #[error(
        "no driver has sent this node a join token; start the members, or, if all of them have lost their state, delete \
         the ConfigMap shimai-cluster to create a new cluster"
    )]
    NoToken,
    #[error(
        "this node belongs to another shimai cluster than the ConfigMap shimai-cluster names; run `shimai cluster destroy` on \
         this node, or delete the ConfigMap if its cluster is gone"
    )]
    OtherCluster,
    #[error(
        "shimaid on the Node {node} has the name {member}, so pods there get no volumes; give the Node that name, or run \
         `shimai node evacuate {member}` and `shimai cluster leave {member}`, and then `shimai cluster destroy` on the node, \
         and restart its daemon"
    )]
    Renamed { node: String, member: String },
    #[error(
        "{node} has lost its cluster state, and no online node has a current copy of {volume}; restore its state directory, \
         start another node with such a copy, or give up its data and join it with `shimai cluster token {node}` and `shimai cluster join`"
    )]
    LostOnlyCopy { node: String, volume: String },
    #[error("the Node {0} has no valid IP address; set one in its annotation csi.shimai/address")]
    NoAddress(String),
    #[error("write the label as NAME=VALUE")]
    Label,
    #[error("the {0} {1} does not exist")]
    Missing(&'static str, String),
    #[error("the {0} {1} is not ready")]
    NotReady(&'static str, String),
    #[error("the {0} {1} does not belong to shimai; name one that does")]
    OtherDriver(&'static str, String),
    #[error("the snapshot {0} does not exist, and its instant cannot be captured again; delete this VolumeSnapshot")]
    NoSnapshot(String),
    #[error("the output lacks {0} backups that cannot be restored; add --all to choose earlier ones")]
    UnusableBackups(usize),
    #[error("the target {0} has no backup of such a claim; check its URL")]
    NoBackups(String),
    #[error("cannot write the output: {0}")]
    Output(std::io::Error),
    #[error("the source has the volume mode {0}; create the claim with that mode")]
    VolumeMode(String),
    #[error("{0}; create the claim with at least the size of its source")]
    SmallerThanSource(String),
    #[error("shimai does not support {0}; create the claim without it")]
    Unsupported(&'static str),
    #[error("{node} cannot store the only copy: it is offline, gets no new copies, or lacks the pool {pool}")]
    CannotStore { node: String, pool: String },
    #[error("shimai does not support allowedTopologies; use a StorageClass whose pool has only those nodes")]
    AllowedTopologies,
    #[error("the size {0:?} is out of range; use one such as 10Gi")]
    Size(String),
    #[error("the volume is not deleted, because the {0} {1} refers to it")]
    Referenced(&'static str, String),
    #[error("the volume is deleted when the kubelet on {0} has unmounted it")]
    StillMounted(String),
    #[error("the {0} {1} does not exist; create it, or replace this claim with one that has another dataSource")]
    NoSource(&'static str, String),
    #[error(
        "{node} has lost its cluster state, and no online node has the snapshot {snapshot}; restore its state directory, \
         start another node with that snapshot, or give up the snapshot and join {node} with `shimai cluster token {node}` and `shimai cluster join`"
    )]
    LostOnlySnapshot { node: String, snapshot: String },
}

impl Error {
    /// Whether another writer has changed the object first. A retry solves that, so it gets no event.
    pub(super) fn is_conflict(&self) -> bool {
        matches!(self, Self::Kubernetes(error) if http_status(error) == Some(409))
    }

    /// Whether the daemon may still complete the request.
    pub(super) fn is_unfinished(&self) -> bool {
        matches!(self, Self::Driver(status) if matches!(status.code(), Code::Aborted | Code::DeadlineExceeded | Code::Unavailable))
    }
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        Self::Kubernetes(Box::new(error))
    }
}

pub(super) fn http_status(error: &kube::Error) -> Option<u16> {
    if let kube::Error::Api(status) = error { Some(status.code) } else { None }
}

/// kube's own message leaves out the cause, such as a refused connection.
fn first_cause(error: &kube::Error) -> String {
    let causes = std::iter::successors(Some::<&dyn std::error::Error>(error), |error| (*error).source());
    causes.last().unwrap_or(error).to_string()
}

fn with_next_command(error: &ApiError) -> String {
    error.next.as_ref().map_or_else(|| error.to_string(), |next| format!("{error}; next: shimai {next}"))
}
