//! The stored form of the cluster state, in which the catalog and the level are keys of `grants`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::state::catalog::Catalog;
use crate::state::catalog::transaction::is_zero;
use crate::state::changes::ChangeJournal;
use crate::state::grants::removed::RemovedRecords;
use crate::state::grants::{CopyRecord, GrantLedger, Record};
use crate::state::timeline::Timeline;
use crate::state::{ClusterState, Incarnation, Member, MembershipEpoch, Revision};
use crate::status::Status;

/// Borrows the state while it is encoded, so that a snapshot costs no copy.
#[derive(Serialize, Deserialize)]
struct StoredState<'a> {
    name: Cow<'a, str>,
    #[serde(rename = "charter")]
    membership_epoch: MembershipEpoch,
    members: Cow<'a, BTreeMap<String, Member>>,
    leaving: Cow<'a, BTreeSet<String>>,
    #[serde(default)]
    votes: Cow<'a, BTreeMap<String, usize>>,
    last_number: u64,
    revisions: Cow<'a, [Arc<Revision>]>,
    status: Cow<'a, Status>,
    grants: StoredGrants<'a>,
    armed: Cow<'a, BTreeMap<String, Incarnation>>,
    #[serde(default)]
    timeline: Cow<'a, Timeline>,
}

/// The value of the key `grants`.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredGrants<'a> {
    records: Cow<'a, BTreeMap<String, Record>>,
    #[serde(default, skip_serializing_if = "is_unused")]
    catalog: Arc<Catalog>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    copies: Cow<'a, BTreeMap<String, CopyRecord>>,
    #[serde(default, skip_serializing_if = "is_zero")]
    level: u32,
    #[serde(default, skip_serializing_if = "RemovedRecords::is_empty")]
    removed: RemovedRecords,
}

fn is_unused(catalog: &Catalog) -> bool {
    catalog.version == 0
}

impl Serialize for ClusterState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let stored = StoredState {
            name: Cow::Borrowed(&self.name),
            membership_epoch: self.membership_epoch,
            members: Cow::Borrowed(&self.members),
            leaving: Cow::Borrowed(&self.leaving),
            votes: Cow::Borrowed(&self.votes),
            last_number: self.last_number,
            revisions: Cow::Borrowed(&self.revisions),
            status: Cow::Borrowed(&self.status),
            grants: StoredGrants {
                records: Cow::Borrowed(&self.grants.records),
                catalog: Arc::clone(&self.catalog),
                copies: Cow::Borrowed(&self.grants.copies),
                level: self.level,
                removed: self.grants.removed,
            },
            armed: Cow::Borrowed(&self.armed),
            timeline: Cow::Borrowed(&self.timeline),
        };
        stored.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ClusterState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let stored = StoredState::deserialize(deserializer)?;
        let StoredGrants { records, catalog, copies, level, removed } = stored.grants;
        Ok(Self {
            name: stored.name.into_owned(),
            membership_epoch: stored.membership_epoch,
            members: stored.members.into_owned(),
            leaving: stored.leaving.into_owned(),
            votes: stored.votes.into_owned(),
            last_number: stored.last_number,
            revisions: stored.revisions.into_owned(),
            status: stored.status.into_owned(),
            grants: GrantLedger { records: records.into_owned(), copies: copies.into_owned(), removed },
            catalog,
            level,
            armed: stored.armed.into_owned(),
            timeline: stored.timeline.into_owned(),
            changes: ChangeJournal::default(),
        })
    }
}
