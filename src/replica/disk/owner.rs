//! Checks at attach that a disk belongs to the volume that it is configured for.
//!
//! The disk's [`Label`] is compared with the volume's name and with the owner recorded at the last attach of its minor.
//!
//! | Label | Result |
//! |---|---|
//! | none | attached; labelled when the peer accepts its generation or the node is promoted |
//! | this volume | attached |
//! | another name, with the recorded id | attached and labelled again: the resource was renamed |
//! | another name | refused |
//! | this name, with another id than the recorded one | attached as Outdated: it comes from another node or cluster |
//! | external metadata, written for another data store | refused, unless the metadata store has changed too (a copy of both) |
//!
//! `attach --force` accepts any label.

use shimai_control::causes::DetachCause;
use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_generation::Tuple;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::flags::DeviceFlags;
use shimai_metadata::label::{Label, Owner};
use shimai_metadata::superblock::Superblock;
use shimai_model::advice::Advice;
use shimai_model::shell;
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::context::{Facts, PeerFacts};
use super::store::Store;
use crate::action::LogLevel;
use crate::admin::refusal::Refusal;
use crate::output::Output;
use crate::settings::VolumeSettings;

/// What the disk that is being attached should be.
#[derive(Clone, Debug)]
pub struct ExpectedOwner {
    /// The label for a disk that is new here; its id is random.
    pub label: Label,
    /// The owner of the disk that was last attached under this minor.
    pub recorded: Option<Owner>,
    /// The operator gave `attach --force`.
    pub force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Unlabelled,
    Accepted,
    Renamed,
    FromAnotherNode,
    OfAnotherVolume,
    ForAnotherDataStore,
}

impl ExpectedOwner {
    fn recorded_id(&self) -> Option<u64> {
        self.recorded.as_ref().filter(|owner| owner.has_name_of(&self.label.owner)).map(|owner| owner.id)
    }

    fn check(&self, found: Option<&Label>) -> Verdict {
        let Some(found) = found else { return Verdict::Unlabelled };
        let has_own_name = found.owner.has_name_of(&self.label.owner);
        let is_recorded_owner = self.recorded.as_ref().is_some_and(|owner| owner.id == found.owner.id);
        let has_other_data = found.data_store.differs_from(self.label.data_store)
            && !found.metadata_store.differs_from(self.label.metadata_store);
        match (has_own_name, is_recorded_owner) {
            _ if self.force => Verdict::Accepted,
            (false, false) => Verdict::OfAnotherVolume,
            _ if has_other_data => Verdict::ForAnotherDataStore,
            (false, true) => Verdict::Renamed,
            (true, false) if self.recorded_id().is_some() => Verdict::FromAnotherNode,
            (true, _) => Verdict::Accepted,
        }
    }

    /// The id that the disk has from now on. A forced copy of another volume must not share that volume's id.
    fn id_for(&self, found: Option<&Label>) -> u64 {
        let kept = found.filter(|_| !self.force).map(|label| label.owner.id);
        self.recorded_id().or(kept).unwrap_or(self.label.owner.id)
    }
}

/// The state of the owner check of an open disk.
#[derive(Debug)]
pub(super) struct Ownership {
    expected: ExpectedOwner,
    /// The labels at the places where a superblock was looked for, by device size.
    found: Vec<(u64, Label)>,
    /// The disk is known to be this volume's, so its superblock is written with the label.
    is_confirmed: bool,
    /// A handshake found that the peer's data is unrelated to this disk's, or ended earlier because the peer is smaller.
    mismatches_peer: bool,
}

impl Ownership {
    pub(super) fn new(expected: ExpectedOwner) -> Self {
        Self { expected, found: Vec::new(), is_confirmed: false, mismatches_peer: false }
    }
}

impl Store {
    /// Notes the label of a block that was read as the superblock of a device with this size.
    pub(super) fn note_label(&mut self, device_bytes: u64, block: &[u8]) {
        if let Some(ownership) = self.ownership.as_mut() {
            ownership.found.extend(Label::decode(block).map(|label| (device_bytes, label)));
        }
    }

    /// Checks the label of the superblock that is going to be used. Nothing has been written to the disk yet.
    pub(super) fn check_owner(
        &mut self,
        out: &mut Output,
        settings: &VolumeSettings,
        device_bytes: u64,
        superblock: &mut Superblock,
    ) -> Result<(), Refusal> {
        let Some(ownership) = self.ownership.as_mut() else { return Ok(()) };
        let found = ownership.found.drain(..).find(|(size, _)| *size == device_bytes).map(|(_, label)| label);
        let verdict = ownership.expected.check(found.as_ref());
        ownership.expected.label.owner.id = ownership.expected.id_for(found.as_ref());
        let Some(Label { owner, .. }) = found else { return Ok(()) };
        let target = ownership.expected.label.owner.to_string();
        let path = settings.backing_device.clone();
        let path = path.unwrap_or_default();
        ownership.is_confirmed = true;
        let refuse = |message: String, next: String| {
            let refusal = Refusal::configuration(ConfigurationRefusal::DataNotCurrent, message);
            Err(refusal.caused_by(DetachCause::WrongOwner).next(next))
        };
        match verdict {
            Verdict::Unlabelled | Verdict::Accepted => {}
            Verdict::Renamed => out.log(LogLevel::Info, format!("{owner} was renamed to {target}")),
            Verdict::FromAnotherNode => {
                superblock.flags.remove(DeviceFlags::WAS_UP_TO_DATE);
                let message = format!(
                    "{path} was last used for {target} on another node; it counts as Outdated until the peer has been \
                     compared with it"
                );
                out.log(LogLevel::Warn, message);
            }
            Verdict::OfAnotherVolume => {
                return refuse(
                    format!(
                        "the metadata of {path} belongs to {owner}, not to {target}, so this may be the wrong disk; \
                         check whether disks have swapped names, and configure stable paths such as /dev/disk/by-id"
                    ),
                    format!(
                        "attach --force {target}    (only if {owner} was renamed or copied to {target})",
                        target = shell::quote(&target)
                    ),
                );
            }
            Verdict::ForAnotherDataStore => {
                return refuse(
                    format!(
                        "{path} is not the disk that the external metadata of {target} was written for; check whether \
                         disks have swapped names (a new, empty disk needs create-md --force and a full resync)"
                    ),
                    format!(
                        "attach --force {target}    (only if {path} is an exact copy of the former disk)",
                        target = shell::quote(&target)
                    ),
                );
            }
        }
        Ok(())
    }

    /// Adds the label to an encoded superblock. An unlabelled disk may be another volume's, so it gets the label only
    /// when it is in use as this one.
    pub(super) fn write_label(&mut self, facts: &Facts, block: &mut [u8; METADATA_BLOCK_BYTES]) {
        let Some(ownership) = self.ownership.as_mut() else { return };
        let is_compared = |PeerFacts { view, .. }: &PeerFacts| {
            view.conn >= ConnectionState::Connected
                && view.pdsk > DiskState::Negotiating
                && view.pdsk != DiskState::Unknown
        };
        let is_accepted = facts.expects_writes.unwrap_or_else(|| facts.peers().any(is_compared));
        ownership.is_confirmed |=
            facts.disk_state > DiskState::Negotiating && (facts.role == Role::Primary || is_accepted);
        if ownership.is_confirmed {
            ownership.expected.label.encode(block);
        }
    }

    /// The owner to record for the volume's minor, once, if an attach has changed it.
    pub(crate) fn take_owner_to_record(&mut self) -> Option<Owner> {
        let expected = &mut self.ownership.as_mut()?.expected;
        let owner = Some(expected.label.owner.clone());
        (std::mem::replace(&mut expected.recorded, owner.clone()) != owner).then_some(owner)?
    }

    /// Notes after a refused handshake if the two disks share no generation. DRBD's rules call that a split brain when both
    /// histories have an empty entry.
    pub(crate) fn note_if_unrelated(&mut self, own: Tuple, theirs: Tuple) {
        let [own, theirs] = [own, theirs].map(|it| [it.current, it.bitmap, it.history[0], it.history[1]]);
        let is_unrelated = !own.iter().any(|id| !id.is_none() && theirs.iter().any(|other| other.same_as(*id)));
        if is_unrelated {
            self.note_mismatch_with_peer();
        }
    }

    /// Notes that the disk does not fit the peer's, which makes it suspect as long as it has no label.
    pub(crate) fn note_mismatch_with_peer(&mut self) {
        if let Some(ownership) = self.ownership.as_mut() {
            ownership.mismatches_peer = true;
        }
    }

    /// Refuses to promote an unlabelled disk that does not fit the peer's: it may be another volume's.
    pub(crate) fn check_owner_for_promotion(&self, name: &str, facts: &Facts, force: bool) -> Result<(), Refusal> {
        let is_suspect = |ownership: &Ownership| ownership.mismatches_peer && !ownership.is_confirmed;
        if force || !facts.has_disk || !self.ownership.as_ref().is_some_and(is_suspect) {
            return Ok(());
        }
        let number = facts.number;
        let message = format!(
            "the data of volume {number} is unrelated to the peer's or larger, and its disk has no owner label; check whether disks \
             have swapped names"
        );
        let advice = Advice::force_primary(name).condition("only if this is the right disk");
        Err(Refusal::state(StateRefusal::NoUpToDateDisk, message).advise(advice))
    }
}

#[cfg(test)]
mod tests {
    use shimai_metadata::label::StoreId;

    use super::*;

    const RANDOM: u64 = 99;

    fn label(id: u64, resource: &str, volume: u16, [data, metadata]: [&str; 2]) -> Label {
        let data_store = StoreId::new(1, data);
        let metadata_store = StoreId::new(1, metadata);
        Label { owner: Owner::new(id, resource, volume), data_store, metadata_store }
    }

    #[test]
    fn label_is_checked_against_the_name_and_the_recorded_owner() {
        use Verdict as V;
        const SAME: [&str; 2] = ["d", "m"];
        let check = |recorded: Option<(u64, &str)>, found: Option<Label>, force, result: (Verdict, u64)| {
            let recorded = recorded.map(|(id, name)| Owner::new(id, name, 0));
            let expected = ExpectedOwner { label: label(RANDOM, "data", 0, SAME), recorded, force };
            assert_eq!((expected.check(found.as_ref()), expected.id_for(found.as_ref())), result, "{found:?}");
        };
        let known = Some((1, "data"));
        check(None, None, false, (V::Unlabelled, RANDOM));
        check(known, None, false, (V::Unlabelled, 1));
        check(known, Some(label(1, "data", 0, SAME)), false, (V::Accepted, 1));
        // The state directory is new, or the volume has another minor.
        check(None, Some(label(2, "data", 0, SAME)), false, (V::Accepted, 2));
        check(Some((1, "logs")), Some(label(2, "data", 0, SAME)), false, (V::Accepted, 2));
        check(known, Some(label(2, "data", 0, SAME)), false, (V::FromAnotherNode, 1));
        check(known, Some(label(2, "logs", 0, SAME)), false, (V::OfAnotherVolume, 1));
        check(known, Some(label(2, "data", 1, SAME)), false, (V::OfAnotherVolume, 1));
        check(None, Some(label(2, "logs", 0, SAME)), false, (V::OfAnotherVolume, 2));
        check(None, Some(label(2, "logs", 0, SAME)), true, (V::Accepted, RANDOM));
        check(Some((2, "old")), Some(label(2, "old", 0, SAME)), false, (V::Renamed, 2));
        check(known, Some(label(1, "data", 0, ["other", "m"])), false, (V::ForAnotherDataStore, 1));
        check(known, Some(label(1, "data", 0, ["d", "copy"])), false, (V::Accepted, 1));
        check(known, Some(label(1, "data", 0, ["copy", "copy"])), false, (V::Accepted, 1));
    }
}
