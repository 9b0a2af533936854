//! Tells a user who presses Ctrl-C that the daemon continues the operation.

use nix::sys::signal::{SigSet, Signal, raise};
use shimai_cluster::commands::is_wait_option;
use shimai_control::private_request::VerifyCommand;
use shimai_control::{Request, Verb};

use super::language::translated;

/// From now on, SIGINT prints a notice that suggests the command `next`, and then ends the process as usual.
pub(super) fn explain(next: &'static str) {
    let interrupt = SigSet::from_iter([Signal::SIGINT]);
    if interrupt.thread_block().is_err() {
        return;
    }
    let watcher = std::thread::Builder::new().spawn(move || {
        let _ = interrupt.wait();
        let notice = "interrupted: only the wait has ended; an operation that has started continues";
        // The main thread may hold the lock of standard error.
        let _ =
            nix::unistd::write(std::io::stderr(), translated(&format!("\n{notice}\nnext: shimai {next}\n")).as_bytes());
        // A shell stops its script only if the signal itself has ended the command.
        let _ = interrupt.thread_unblock().and_then(|()| raise(Signal::SIGINT));
    });
    if watcher.is_err() {
        let _ = interrupt.thread_unblock();
    }
}

/// Calls [`explain`] if the request waits for work that does not depend on the client.
pub(super) fn explain_if_waiting(request: &Request) {
    let waits = request.verb == Verb::WaitSync || VerifyCommand::of(request) == Some(VerifyCommand::VerifyAndWait);
    if waits || request.options.words.iter().any(|word| is_wait_option(word)) {
        explain("status");
    }
}
