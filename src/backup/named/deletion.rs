//! Deletes a backup from any place in its chain: it gets a marker, and its objects go when no unmarked backup needs them.
//!
//! There is no lock. A deletion writes its marker and then lists the bucket. An incremental upload writes its first object and then
//! looks for the marker of its parent. So either the deletion keeps the parent, or the upload fails before it has a manifest.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use shimai_model::destruction::{Proof, permit};

use crate::directory::BackupDirectory;
use crate::inventory::Inventory;
use crate::names::{BackupId, FileKind};

/// Deletes the backup of a snapshot with its killed attempts, and finishes the interrupted deletions in the directory.
pub(crate) fn delete(directory: &BackupDirectory, snapshot: &str) -> Result<()> {
    for id in super::attempts(directory, snapshot)? {
        directory.store.mark_deleted(id).with_context(|| directory.backup_dir(id))?;
    }
    let mut inventory = Inventory::read(directory)?;
    // An unread backup would keep its parent, and the caller would not ask again.
    inventory.check_requests_from(0)?;
    for id in unneeded(&inventory) {
        let backup = permit(id, Proof::Unwanted).expect("nothing objects to this proof");
        directory.store.delete(&backup, &inventory.contents).with_context(|| directory.backup_dir(id))?;
    }
    Ok(())
}

/// The marked backups that no unmarked one may be based on, the newest first.
fn unneeded(inventory: &Inventory) -> Vec<BackupId> {
    let contents = &inventory.contents;
    let mut kept = BTreeSet::new();
    let mut unneeded = Vec::new();
    for id in contents.all().rev() {
        // The parent of an unfinished or unreadable backup is unknown.
        let may_need = |next| inventory.get(next).is_none_or(|it| it.label.parent == id.tag.map(|tag| tag.checkpoint));
        let is_needed = contents.with_number(id.number + 1).any(|next| kept.contains(&next) && may_need(next));
        if contents.is_deleted(id) && !is_needed {
            unneeded.push(id);
        } else if is_needed || contents.kinds(id).any(|kind| kind != FileKind::Manifest) {
            // A lone manifest is from an upload that has outlived its deletion.
            kept.insert(id);
        }
    }
    unneeded
}
