//! Tracks which ranges of one disk have been written since its latest snapshots.
//!
//! It is only in memory, and begins again at each attach. Without it, the next snapshot compares the whole volume with its
//! parent, which takes longer and no more space.

use std::ops::Range;

use shimai_bitmap::changes::Changes;
use shimai_model::mutants::Mutant;

/// The changes since each of at most two snapshots, after the id of its disk: the newest snapshot and its parent. The parent
/// is needed again if the newest one fails or is deleted.
#[derive(Debug, Default)]
pub struct ChangeTracker(Vec<(u64, Changes)>);

impl ChangeTracker {
    /// Records a write that is about to go to the disk.
    #[inline]
    pub fn mark(&mut self, bytes: &Range<u64>) {
        self.0.iter_mut().for_each(|(_, changes)| changes.mark(bytes.clone()));
    }

    /// Records the volume's present size. What lies beyond counts as changed.
    #[inline]
    pub fn limit(&mut self, bytes: u64) {
        self.0.iter_mut().for_each(|(_, changes)| changes.limit(bytes));
    }

    /// What may have changed since a snapshot. `None` if that is unknown.
    pub fn since(&self, snapshot: u64) -> Option<&Changes> {
        let is_wanted = |id: u64| id == snapshot || Mutant::ChangesOfAnotherSnapshot.active();
        self.0.iter().rfind(|(id, _)| is_wanted(*id)).map(|(_, changes)| changes)
    }

    /// Begins to track the changes since the snapshot `id`, which has `bytes`.
    pub fn begin(&mut self, id: u64, bytes: u64, parent: Option<u64>) {
        self.0.retain(|(known, _)| Some(*known) == parent);
        self.0.push((id, Changes::new(bytes)));
    }

    /// Forgets everything, because the disk may change unnoticed.
    pub fn lose(&mut self) {
        if !Mutant::ChangesSurviveDetach.active() {
            self.0.clear();
        }
    }
}
