//! The test harness: two real daemons on one machine, each in its own network namespace.
//!
//! A [`Cluster`] creates and removes the configuration, backing files, namespaces and link. A [`Node`] is one side: its
//! daemon, its `shimai` and its disks. Tests wait for conditions with a deadline, never for a fixed time. Disks are
//! compared as files, independently of shimai.
//!
//! No test is skipped: one that cannot run fails and names what is missing.

pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod configuration;
pub(crate) mod disks;
pub(crate) mod drbdmeta;
pub(crate) mod failing_disk;
pub(crate) mod filesystem;
pub(crate) mod load;
pub(crate) mod nbd;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod pacemaker;
pub(crate) mod tools;
pub(crate) mod wait;

pub(crate) use cluster::Cluster;
pub(crate) use configuration::{Format, MetaDisk, Options, Style};
pub(crate) use node::Node;
pub(crate) use wait::{LONG, SHORT};

/// Returns the number of rounds for a random test: `SHIMAI_E2E_ROUNDS`, or else `default`.
pub(crate) fn rounds(default: u32) -> u32 {
    std::env::var("SHIMAI_E2E_ROUNDS").ok().map_or(default, |text| {
        text.parse().unwrap_or_else(|_| panic!("SHIMAI_E2E_ROUNDS={text:?} is not a number of rounds"))
    })
}

/// Returns the seed for a random test: `SHIMAI_E2E_SEED` if set, a random one in long runs, or else `default`. It is
/// printed, so it appears in a failure's output.
pub(crate) fn seed(default: u64) -> u64 {
    let seed = match std::env::var("SHIMAI_E2E_SEED") {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("SHIMAI_E2E_SEED={text:?} is not a number")),
        Err(_) if is_full() => shimai::io::random::random_u64().expect("the system has random numbers") >> 16,
        Err(_) => default,
    };
    println!("SHIMAI_E2E_SEED={seed}");
    seed
}

/// True if the environment requests the long runs.
pub(crate) fn is_full() -> bool {
    ["SHIMAI_E2E_ROUNDS", "SHIMAI_INTEROP_SECONDS"].iter().any(|name| std::env::var_os(name).is_some())
}

/// Returns the duration of a load in seconds: `full` in long runs, otherwise `default`.
pub(crate) fn seconds(default: u32, full: u32) -> u32 {
    if is_full() { full } else { default }
}
