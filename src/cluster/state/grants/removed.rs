//! What the ledger remembers of the grant records that it has removed.
//!
//! Invariant: the epochs and versions under one name only grow, also across a removal. A node that was cut off, or an entry that
//! commits late, can still name those of the deleted volume.

use serde::{Deserialize, Serialize};

use super::record::Record;
use shimai_model::mutants::Mutant;

/// A summary of constant size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemovedRecords {
    epoch_max: u64,
    version_max: u64,
    version_sum: u64,
}

impl RemovedRecords {
    pub(super) fn add(&mut self, record: &Record) {
        self.epoch_max = self.epoch_max.max(record.epoch);
        self.version_max = self.version_max.max(record.version);
        self.version_sum += record.version;
    }

    /// The empty record for a name that has none.
    pub(super) fn new_record(&self) -> Record {
        match Mutant::NewRecordRepeatsEpochs.active() {
            true => Record::default(),
            false => Record { epoch: self.epoch_max, version: self.version_max, ..Record::default() },
        }
    }

    pub(super) const fn version_sum(&self) -> u64 {
        self.version_sum
    }

    pub(in crate::state) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
