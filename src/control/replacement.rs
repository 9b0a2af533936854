//! The admin requests that replace the daemon. They are words of the verb `cluster`, because the released verbs are fixed.

/// The first word of each request. No command line produces it.
pub const COMMAND: &str = "#replacement";

/// Succeeds if the daemon knows these requests.
pub const PROBE: &str = "probe";
/// Checks that the daemon can be replaced.
pub const CHECK: &str = "check";
/// Begins the replacement. The daemon exits soon after its reply.
pub const START: &str = "start";
/// Waits until a new daemon has taken over the resource that the next word names, or all. It prints a line if it had to wait.
pub const WAIT: &str = "wait";
/// Succeeds once the daemon has recovered from its start.
pub const READY: &str = "ready";

/// The file in the run directory that exists from the old daemon's last reply until the new daemon has taken over.
pub const HANDOVER_FILE: &str = "replacement.json";
