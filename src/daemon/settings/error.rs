//! The reasons why a valid configuration cannot run.

use shimai_config::{Family, OnCongestion};

/// The reason why a configured resource cannot be run.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// An address is not a valid IP address.
    #[error("resource {resource}: {address:?} is not an IP address; write the address, not a name")]
    Address {
        /// The resource name.
        resource: String,
        /// The address as written in the configuration.
        address: String,
    },
    /// An address names a network interface that this machine does not have.
    #[error("resource {resource}: {address} names the interface {interface}, which this machine does not have")]
    Interface {
        /// The resource name.
        resource: String,
        /// The address as written in the configuration.
        address: String,
        /// The interface name, which follows the `%` in the address.
        interface: String,
    },
    /// An address uses an unsupported address family.
    #[error("resource {resource}: addresses of family {family} are not supported; use ipv4 or ipv6")]
    Family {
        /// The resource name.
        resource: String,
        /// The configured address family.
        family: Family,
    },
    /// An option names an unsupported algorithm.
    #[error("resource {resource}: {option} {name} is not supported; supported are {known}")]
    Algorithm {
        /// The resource name.
        resource: String,
        /// The option's name.
        option: &'static str,
        /// The configured algorithm.
        name: String,
        /// The supported algorithms.
        known: String,
    },
    /// `fencing resource-and-stonith` is combined with protocol A, which acknowledges writes before I/O can be frozen.
    #[error("resource {resource}: fencing resource-and-stonith only works with protocol B or C")]
    Stonith {
        /// The resource name.
        resource: String,
    },
    /// An `on-congestion` policy is set with protocol B or C. There every write waits for the peer, so a slow peer
    /// would stall them all.
    #[error("resource {resource}: on-congestion {policy} only works with protocol A")]
    Congestion {
        /// The resource name.
        resource: String,
        /// The configured `on-congestion` policy.
        policy: OnCongestion,
    },
    /// An option is incompatible with the cluster manager.
    #[error("resource {resource} is managed by the cluster, and {why}; set {wanted}")]
    Unmanageable {
        /// The resource name.
        resource: String,
        /// Why the option is incompatible.
        why: &'static str,
        /// The setting that the configuration must have instead.
        wanted: &'static str,
    },
    /// Only one of two options that require each other is set.
    #[error("resource {resource}: {present} is set but {missing} is not; peer authentication needs both")]
    Incomplete {
        /// The resource name.
        resource: String,
        /// The option that is set.
        present: &'static str,
        /// The option that is missing.
        missing: &'static str,
    },
}
