//! The thread on which the controller runs.
//!
//! The controller renews leases, so it must not wait for a worker of the daemon's runtime: those parse configurations and compute
//! status reports, which can take seconds. Tasks that the controller spawns still run on the daemon's runtime.

use std::future::poll_fn;
use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;

use shimai_cluster::commands::limits::STACK_BYTES;
use shimai_io::alarm::Alarm;

/// How long a stop waits for a controller that hangs.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The thread. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct ControllerThread {
    should_stop: watch::Sender<bool>,
}

impl ControllerThread {
    /// Runs the future that `work` returns. The thread itself drives the alarm that `work` receives.
    pub(crate) fn start<F: Future<Output = ()>>(work: impl FnOnce(Alarm) -> F + Send + 'static) -> io::Result<Self> {
        let shared = Handle::current();
        let own = Builder::new_current_thread().enable_io().build()?;
        let alarm = {
            let _context = own.enter();
            Alarm::new()
        };
        let alarm = match alarm {
            Ok(alarm) => alarm,
            Err(error) => {
                own.shutdown_background();
                return Err(error);
            }
        };
        let (should_stop, mut stopped) = watch::channel(false);
        let thread = std::thread::Builder::new().name("controller".to_owned()).stack_size(STACK_BYTES);
        shimai_io::task::spawn_with_runtime(thread, own, move |own| {
            let mut work = Box::pin(async move {
                tokio::select! {
                    biased;
                    _ = stopped.changed() => {}
                    () = work(alarm) => {}
                }
            });
            own.block_on(poll_fn(|context| {
                let _context = shared.enter();
                work.as_mut().poll(context)
            }));
        })?;
        Ok(Self { should_stop })
    }

    /// Waits for the controller's current pass, which would take all members for lost once their connections are closed.
    pub(crate) async fn stop(&self) {
        self.should_stop.send_replace(true);
        let _ = tokio::time::timeout(STOP_TIMEOUT, self.should_stop.closed()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use shimai_io::clock;

    #[tokio::test]
    async fn alarm_rings_while_the_shared_runtime_is_blocked() {
        let (sender, receiver) = mpsc::channel();
        let _thread = ControllerThread::start(|mut alarm| async move {
            alarm.at(clock::now() + Duration::from_millis(5)).await;
            sender.send(()).unwrap();
        })
        .unwrap();
        // This blocks the only thread of the test's runtime.
        receiver.recv_timeout(Duration::from_secs(60)).unwrap();
    }
}
