//! The configurations that the multi-copy rules refuse.

use shimai_model::copies::HOSTS_MAX;

use crate::error::ResolveError;

/// Why the resource `name` cannot run under the multi-copy rules.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopySetError {
    #[error("resource {name} has {count} hosts, and the limit is {HOSTS_MAX}; remove some")]
    TooManyHosts { name: String, count: usize },
    #[error("resource {name}: {host} has a disk for only some volumes; give it a disk for all of them, or for none")]
    PartlyDiskless { name: String, host: String },
    #[error("resource {name}: a replicated volume needs at least two hosts with a disk")]
    TooFewDisks { name: String },
    #[error(
        "resource {name}: protocol B between {host} and {other} needs two hosts and no quorum; use protocol C, or A for an asynchronous copy"
    )]
    ProtocolB { name: String, host: String, other: String },
    #[error("resource {name}: two Primaries need two hosts and no quorum; set allow-two-primaries no")]
    TwoPrimaries { name: String },
    #[error(
        "resource {name}: a fencing policy needs two hosts and no quorum; set fencing dont-care, because the cluster's grants protect this resource"
    )]
    Fencing { name: String },
    #[error(
        "resource {name}: {host} cannot tell the connections of {twin} and {other} apart, because they have the same IP address; write a connection section for each, with different ports on {host}"
    )]
    SameAddress { name: String, host: String, twin: String, other: String },
    #[error(
        "resource {name} needs {wanted} synchronous copies for a write, and has fewer; lower quorum or quorum-minimum-redundancy"
    )]
    TooFewCopies { name: String, wanted: usize },
    #[error(
        "resource {name}: each host must be one cluster member; write it as `on NODE`, not as floating, stacked or a list of names"
    )]
    NotOneMember { name: String },
    #[error("resource {name}: {first} and {second} have different volumes; give all hosts the same")]
    DifferentVolumes { name: String, first: String, second: String },
    #[error(
        "resource {name} has no connection between {first} and {second}, and every copy needs one to every other host; add a connection section, or list both in a connection-mesh"
    )]
    NoConnection { name: String, first: String, second: String },
    #[error(
        "resource {name}: the diskless host {node} belongs to no site; connect it to all copies of one site with protocol C"
    )]
    NoSite { name: String, node: String },
    #[error(
        "resource {name}: the protocol between {first} and {second} does not fit the other connections; use protocol C between all hosts of a site, and A between sites"
    )]
    MixedProtocols { name: String, first: String, second: String },
    #[error("resource {name}: {why}")]
    Invalid { name: String, why: String },
    #[error(transparent)]
    Resolve(#[from] ResolveError),
}
