//! Answers `/liveness` without waking the thread of every resource.
//!
//! A thread fails the check if it has ended, or has left a message unread for [`REPLY_TIMEOUT`]. Lease renewals and reports
//! are such messages. An idle thread may get none, so each check also asks a few threads, in turn.

use parking_lot::Mutex;
use shimai_io::clock;
use shimai_watch::view::NodeView;
use tokio::time::{Instant, timeout_at};

use super::collector::{REPLY_TIMEOUT, REPORT_CACHE_TIME};
use super::node::Node;
use crate::resources::running::RunningResource;

/// The threads that one check asks. They cost about as much as the HTTP request.
const THREADS_PER_CHECK: usize = 8;

/// When threads were last asked, and the position of the next one.
#[derive(Debug, Default)]
pub(crate) struct Rotation(Mutex<(Option<Instant>, usize)>);

impl Rotation {
    /// The positions of the threads to ask now, out of `count`. However many clients check, there is one round per cache time.
    fn advance(&self, now: Instant, count: usize) -> Vec<usize> {
        let (asked_at, next) = &mut *self.0.lock();
        if asked_at.is_some_and(|at| now < at + REPORT_CACHE_TIME) {
            return Vec::new();
        }
        let positions: Vec<usize> = (0..count.min(THREADS_PER_CHECK)).map(|step| (*next + step) % count).collect();
        (*asked_at, *next) = (Some(now), positions.last().map_or(0, |last| last + 1));
        positions
    }
}

/// A view that has only the resources whose threads do not respond.
pub(crate) async fn view(node: &Node) -> NodeView {
    let all = node.all_running();
    let mut view = NodeView::default();
    let due = node.liveness.advance(Instant::now(), all.len()).into_iter().map(|position| &all[position]);
    // More messages would fill the mailbox of a hung thread.
    let replies: Vec<_> = due.filter(|it| !is_silent(it)).map(|it| (it, it.detailed_status())).collect();
    let deadline = Instant::now() + REPLY_TIMEOUT;
    for (running, reply) in replies {
        view.silent.extend(timeout_at(deadline, reply).await.is_err().then(|| running.name().to_owned()));
    }
    view.silent.extend(all.iter().filter(|it| is_silent(it)).map(|it| it.name().to_owned()));
    view
}

fn is_silent(running: &RunningResource) -> bool {
    running.has_died() || running.unread_message().is_some_and(|(_, at)| clock::now().since(at) >= REPLY_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_ask_every_thread_in_turn_at_a_limited_rate() {
        let rotation = Rotation::default();
        let start = Instant::now();
        let ask = |round: u32, count| rotation.advance(start + REPORT_CACHE_TIME * round, count);
        assert_eq!(ask(0, 10), [0, 1, 2, 3, 4, 5, 6, 7]);
        assert!(ask(0, 10).is_empty());
        assert_eq!(ask(1, 10), [8, 9, 0, 1, 2, 3, 4, 5]);
        assert_eq!(ask(2, 2), [0, 1]);
        assert!(ask(3, 0).is_empty());
    }
}
