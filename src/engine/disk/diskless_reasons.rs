//! Records why a volume is diskless: a failed attach, an operator's detach, or the I/O error that detached the disk.
//!
//! The reason refers to the most recent disk. A successful attach clears it, even if its client has disconnected. A new
//! error replaces one that the disk survived.
//!
//! This is only for display. The replica decides what happens to a disk, but keeps no reason. An operator who finds the
//! volume Diskless hours later needs to know whether, say, a file system filled up or a colleague detached it.

use std::collections::BTreeMap;

use shimai_control::causes::DetachCause;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_model::ids::CommandId;
use shimai_replica::refusal::{Code, Refusal};

use crate::specification::BackingPaths;

/// The reason why each volume lost its disk, or failed to attach one.
#[derive(Debug)]
pub(crate) struct DiskReasons {
    volumes: Vec<Option<(DetachCause, String)>>,
    /// The attach and detach commands in progress, each with its volume and stage.
    commands: BTreeMap<CommandId, (usize, DiskCommand)>,
    /// The `down` command that is running or has succeeded. It detaches all disks.
    down: Option<CommandId>,
}

/// The kind and stage of a command on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskCommand {
    /// An attach whose stores are still being opened.
    Open,
    /// An attach whose stores were handed to the replica.
    Attach,
    Detach,
}

impl DiskReasons {
    pub(crate) fn new(volumes: usize) -> Self {
        Self { volumes: vec![None; volumes], commands: BTreeMap::new(), down: None }
    }

    pub(crate) fn begin_down(&mut self, id: CommandId) {
        self.down.get_or_insert(id);
    }

    pub(crate) fn is_going_down(&self) -> bool {
        self.down.is_some()
    }

    /// Registers an attach or detach command that has started.
    pub(crate) fn begin(&mut self, id: CommandId, volume: usize, stage: DiskCommand) {
        self.commands.insert(id, (volume, stage));
    }

    /// Records the result of a command, if it was an attach or detach.
    pub(crate) fn complete(&mut self, id: CommandId, result: &Result<(), Refusal>) {
        self.down = self.down.filter(|down| *down != id || result.is_ok());
        match (self.commands.remove(&id), result) {
            (Some((volume, DiskCommand::Open | DiskCommand::Attach)), Ok(())) => self.clear(volume),
            (Some((volume, DiskCommand::Open | DiskCommand::Attach)), Err(refusal)) => {
                self.record_refusal(volume, refusal)
            }
            (Some((volume, DiskCommand::Detach)), Ok(())) => {
                self.set(volume, DetachCause::Operator, "an operator detached it")
            }
            (Some((_, DiskCommand::Detach)), Err(_)) | (None, _) => {}
        }
    }

    /// Records that an attach has opened its stores. From here on it runs to completion, even if its client stops
    /// waiting.
    pub(crate) fn on_opened(&mut self, id: CommandId) {
        if let Some((volume, stage @ DiskCommand::Open)) = self.commands.get_mut(&id) {
            *stage = DiskCommand::Attach;
            let volume = *volume;
            self.clear(volume);
        }
    }

    /// Adds to the machine's refusal of an attach what only the engine knows: the path, and an I/O error on the way.
    pub(crate) fn with_cause(&self, id: CommandId, mut refusal: Refusal, backing: &[Option<BackingPaths>]) -> Refusal {
        use ConfigurationRefusal::{MetaDiskTooSmall, MetadataUnreadable, NoMetadata};
        let Some(&(volume, DiskCommand::Attach)) = self.commands.get(&id) else { return refusal };
        let (Code::Configuration(code), Some(Some(paths))) = (refusal.code, backing.get(volume)) else {
            return refusal;
        };
        if let Some(error) = self.of(volume).filter(|_| refusal.cause != DetachCause::IoError) {
            refusal.sentence = format!("{}: {error}", refusal.sentence);
        }
        let is_metadata = matches!(code, NoMetadata | MetadataUnreadable | MetaDiskTooSmall);
        let path = paths.metadata.as_ref().filter(|_| is_metadata).unwrap_or(&paths.data).display();
        // The replica names the path of a disk that belongs to another volume.
        if refusal.cause != DetachCause::WrongOwner {
            // The path comes last, because scripts match DRBD's code and the text that follows it.
            refusal.sentence = format!("{}: {path}", refusal.sentence);
        }
        refusal
    }

    /// Handles a command whose client has stopped waiting. Only an attach that is still opening its stores is
    /// cancelled.
    pub(crate) fn cancel(&mut self, id: CommandId) {
        if matches!(self.commands.get(&id), Some((_, DiskCommand::Open))) {
            self.commands.remove(&id);
        }
    }

    /// Records a disk error. While the disk is attached (`is_attached`), it replaces the reason. Errors after a detach are
    /// only consequences, and do not.
    pub(crate) fn record_error(&mut self, volume: usize, is_attached: bool, error: &str) {
        if is_attached || self.of(volume).is_none() {
            self.set(volume, DetachCause::Other, error);
        }
    }

    /// Why the volume has no disk, if it has none.
    pub(crate) fn of(&self, volume: usize) -> Option<&str> {
        self.volumes.get(volume)?.as_ref().map(|(_, reason)| reason.as_str())
    }

    /// The cause of [`Self::of`].
    pub(crate) fn cause(&self, volume: usize) -> Option<DetachCause> {
        self.volumes.get(volume)?.as_ref().map(|(cause, _)| *cause)
    }

    /// Whether an operator has detached the disk, or is detaching it.
    pub(crate) fn is_detached(&self, volume: usize) -> bool {
        self.cause(volume) == Some(DetachCause::Operator)
            || self.commands.values().any(|command| *command == (volume, DiskCommand::Detach))
    }

    /// Records why an attach has failed.
    pub(crate) fn record_refusal(&mut self, volume: usize, refusal: &Refusal) {
        self.set(volume, refusal.cause, &refusal.sentence);
    }

    pub(crate) fn clear(&mut self, volume: usize) {
        if let Some(entry) = self.volumes.get_mut(volume) {
            *entry = None;
        }
    }

    fn set(&mut self, volume: usize, cause: DetachCause, reason: &str) {
        if let Some(entry) = self.volumes.get_mut(volume) {
            *entry = Some((cause, reason.to_owned()));
        }
    }
}

#[cfg(test)]
mod tests {
    use shimai_control::causes::DetachCause;
    use shimai_control::refusal::StateRefusal;

    use super::*;

    #[test]
    fn latest_cause_of_disk_loss_is_recorded() {
        let mut reasons = DiskReasons::new(1);
        let command = |reasons: &mut DiskReasons, id: u64, stage, result: Result<(), Refusal>| {
            reasons.begin(CommandId(id), 0, stage);
            reasons.complete(CommandId(id), &result);
        };
        let refused = || Err(Refusal::from(StateRefusal::NoUpToDateDisk));
        assert_eq!(reasons.of(0), None);
        command(&mut reasons, 1, DiskCommand::Open, refused());
        assert_eq!(reasons.of(0), Some("Need access to UpToDate data"));
        command(&mut reasons, 2, DiskCommand::Attach, Ok(()));
        assert_eq!(reasons.of(0), None);
        reasons.record_error(0, true, "Remote I/O error");
        reasons.record_error(0, true, "No space left on device");
        reasons.record_error(0, false, "Input/output error");
        assert_eq!(
            reasons.of(0),
            Some("No space left on device"),
            "the last error before the disk was detached is kept"
        );
        command(&mut reasons, 3, DiskCommand::Attach, Ok(()));
        command(&mut reasons, 4, DiskCommand::Detach, refused());
        assert_eq!(reasons.of(0), None);
        command(&mut reasons, 5, DiskCommand::Detach, Ok(()));
        assert_eq!(reasons.of(0), Some("an operator detached it"));
        assert!(reasons.is_detached(0));
    }

    #[test]
    fn refusal_of_an_attach_gets_the_error_and_the_path_unless_its_cause_implies_them() {
        let backing = [Some(BackingPaths { data: "/dev/a".into(), metadata: None, slot: None })];
        for (cause, expected) in [
            (DetachCause::Other, "refused: error: /dev/a"),
            (DetachCause::IoError, "refused: /dev/a"),
            (DetachCause::WrongOwner, "refused: error"),
        ] {
            let mut reasons = DiskReasons::new(1);
            reasons.begin(CommandId(1), 0, DiskCommand::Attach);
            reasons.record_error(0, true, "error");
            let refusal = Refusal::configuration(ConfigurationRefusal::MetadataUnreadable, "refused").caused_by(cause);
            let refusal = reasons.with_cause(CommandId(1), refusal, &backing);
            reasons.complete(CommandId(1), &Err(refusal));
            assert_eq!((reasons.of(0), reasons.cause(0)), (Some(expected), Some(cause)));
        }
    }

    #[test]
    fn abandoned_attach_is_dropped_only_while_still_opening() {
        let mut reasons = DiskReasons::new(1);
        let refused = || Err(Refusal::from(StateRefusal::NoUpToDateDisk));
        reasons.record_error(0, true, "No space left on device");
        reasons.begin(CommandId(1), 0, DiskCommand::Open);
        reasons.cancel(CommandId(1));
        reasons.complete(CommandId(1), &refused());
        assert_eq!(reasons.of(0), Some("No space left on device"), "the later error did not involve the disk");
        for (id, result, expected) in [(2, refused(), Some("Need access to UpToDate data")), (3, Ok(()), None)] {
            reasons.begin(CommandId(id), 0, DiskCommand::Open);
            reasons.on_opened(CommandId(id));
            reasons.cancel(CommandId(id));
            reasons.complete(CommandId(id), &result);
            assert_eq!(reasons.of(0), expected);
        }
    }
}
