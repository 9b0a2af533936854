//! The admin requests that replace the daemon. They are words of the verb `cluster`, because the released verbs are fixed.

/// The first word of each request. No command line produces it.
pub(crate) const COMMAND: &str = "#replacement";

/// Succeeds if the daemon knows these requests.
pub(crate) const PROBE: &str = "probe";
/// Checks that the daemon can be replaced.
pub(crate) const CHECK: &str = "check";
/// Begins the replacement. The daemon exits soon after its reply.
pub(crate) const START: &str = "start";
/// Waits until a new daemon has taken over the resource that the next word names, or all. It prints a line if it had to wait.
pub(crate) const WAIT: &str = "wait";
/// Succeeds once the daemon has recovered from its start.
pub(crate) const READY: &str = "ready";

/// The file in the run directory that exists from the old daemon's last reply until the new daemon has taken over.
pub(crate) const HANDOVER_FILE: &str = "replacement.json";
