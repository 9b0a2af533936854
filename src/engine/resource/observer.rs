//! Notifies an observer when a disk, the connection or a volume's size changes.
//!
//! Polling the status would miss a short resync, so the loop compares a few fields after each pass that may have changed them.

use shimai_control::checksums::ChecksumStatus;
use shimai_control::copies::VerifyStatus;
use shimai_control::status::ResourceStatus;
use shimai_replica::VolumeCondition;

use super::ResourceLoop;

/// The state of a resource after a change.
#[derive(Clone, Debug)]
pub struct Observation {
    pub status: ResourceStatus,
    /// The data for each volume, in the same order as in the status.
    pub volumes: Vec<ObservedVolume>,
}

/// What the status lacks.
#[derive(Clone, Debug, Default)]
pub struct ObservedVolume {
    /// Whether a verify of every block has ended since the previous observation.
    pub was_verified: bool,
    /// The latest I/O error, also of a disk that is still attached.
    pub error: Option<String>,
    /// Whether an operator's `detach` removed the disk.
    pub was_detached: bool,
    /// Whether this is an asynchronous copy of a multi-copy resource, which is Outdated by design.
    pub is_asynchronous: bool,
    /// The running or last verify of a multi-copy volume.
    pub verify: Option<VerifyStatus>,
    /// `None` if the disk has no checksums.
    pub checksums: Option<ChecksumStatus>,
    /// Why the path of an open backing file no longer leads to that file.
    pub lost_file: Option<String>,
}

/// Called on the resource's thread. It is dropped when that thread ends.
pub type ObserverCallback = Box<dyn FnMut(Observation) + Send>;

pub(super) struct Observer {
    notify: ObserverCallback,
    last_conditions: Vec<VolumeCondition>,
    /// Whether to notify even if the conditions are the same.
    is_stale: bool,
}

impl Observer {
    pub(super) fn new(notify: ObserverCallback) -> Self {
        Self { notify, last_conditions: Vec::new(), is_stale: false }
    }
}

impl ResourceLoop {
    /// Notifies the observer after this pass. The conditions do not cover the copy set.
    pub(super) fn refresh_observer(&mut self) {
        self.observer.iter_mut().for_each(|observer| observer.is_stale = true);
    }

    pub(super) fn is_observer_stale(&self) -> bool {
        self.observer.as_ref().is_some_and(|observer| observer.is_stale)
    }

    /// Notifies the observer of a change. The steps of `down` are not reported.
    pub(super) fn notify_observer(&mut self) {
        let is_running = self.shutdown.is_running() && !self.reasons.is_going_down();
        let Some(observer) = self.observer.as_ref().filter(|_| is_running) else { return };
        if !observer.is_stale && self.resource.conditions().eq(observer.last_conditions.iter().copied()) {
            return;
        }
        let conditions: Vec<VolumeCondition> = self.resource.conditions().collect();
        let copies = self.resource.copy_status(self.now);
        let is_asynchronous = copies
            .iter()
            .flat_map(|it| &it.copies)
            .any(|it| it.node == self.spec.settings.node_name && it.is_asynchronous);
        let observed = |(index, condition): (usize, &VolumeCondition)| {
            let number = self.spec.settings.volumes[index].number.0;
            let was_detached = self.reasons.is_detached(index);
            ObservedVolume {
                was_verified: condition.verified != observer.last_conditions.get(index).and_then(|seen| seen.verified),
                error: self.reasons.of(index).filter(|_| !was_detached).map(str::to_owned),
                was_detached,
                is_asynchronous,
                checksums: self.resource.checksum_status(index),
                lost_file: self.disks.opened(index).and_then(|it| it.watch.as_ref()?.path_warning()).map(str::to_owned),
                verify: copies.iter().flat_map(|it| &it.verify).find(|it| it.volume == number).cloned(),
            }
        };
        let volumes = conditions.iter().enumerate().map(observed).collect();
        copies.iter().for_each(|copies| self.report_findings(copies));
        let status = self.status();
        if let Some(observer) = &mut self.observer {
            (observer.last_conditions, observer.is_stale) = (conditions, false);
            (observer.notify)(Observation { status, volumes });
        }
    }
}
