//! The admin requests that replace the daemon. They are words of the verb `cluster`, because the released verbs are fixed.

/// The first word of each request. No command line produces it.
#[doc(hidden)]
pub const COMMAND: &str = "#replacement";

/// Succeeds if the daemon knows these requests.
#[doc(hidden)]
pub const PROBE: &str = "probe";
/// Checks that the daemon can be replaced.
#[doc(hidden)]
pub const CHECK: &str = "check";
/// Begins the replacement. The daemon exits soon after its reply.
#[doc(hidden)]
pub const START: &str = "start";
/// Waits until a new daemon has taken over the resource that the next word names, or all. It prints a line if it had to wait.
#[doc(hidden)]
pub const WAIT: &str = "wait";
/// Succeeds once the daemon has recovered from its start.
#[doc(hidden)]
pub const READY: &str = "ready";

/// The file in the run directory that exists from the old daemon's last reply until the new daemon has taken over.
#[doc(hidden)]
pub const HANDOVER_FILE: &str = "replacement.json";
