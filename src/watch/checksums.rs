//! Describes what the block checksums have found, for the health and the API.

use shimai_api::build;
use shimai_api::view::ChecksumView;
use shimai_control::checksums::ChecksumStatus;
use shimai_model::advice::{Advice, StorageAction};
use shimai_model::finding::{Code, Finding, why_on};
use shimai_model::shell;

/// The damage that was found in this node's part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotDamage {
    pub volume: String,
    pub snapshot: String,
    pub healed_blocks: u64,
    pub has_lost_checksums: bool,
    pub bad_blocks: u64,
    pub first_bad_offset: Option<u64>,
}

pub fn view(status: &ChecksumStatus) -> ChecksumView {
    build!(ChecksumView {
        healed_blocks: status.healed_blocks,
        bad_blocks: status.bad_blocks,
        bad_offsets: status.bad_offsets.clone(),
        unverified_blocks: status.unverified_blocks,
        is_incomplete: status.is_table_new,
        scrub_percent: status.scrub_percent,
        last_scrub: status.scrubbed_at_s,
    })
}

/// The warnings about the copy on `node`, of which `healed` blocks were healed during or after its last scrub.
///
/// Unverified blocks are a warning only if copies differ in them, because a mere crash leaves some.
pub fn warnings(name: &str, node: &str, status: &ChecksumStatus, healed: u64) -> Vec<Finding> {
    let mut found = Vec::new();
    let bad = status.bad_blocks;
    let undecided = status.undecided_blocks;
    if let Some(offset) = status.bad_offsets.first() {
        found.push(Code::BadBlocks.finding(
            name,
            format!("the copy on {node} has damaged blocks that no copy could heal: {bad}, the first at byte {offset}"),
            "a read of such a block fails until an intact copy connects, the block is overwritten, or a repair accepts one copy's data",
            why_on(name, node),
        ));
    }
    if undecided > 0 {
        found.push(Code::CopiesDiffer.finding(
            name,
            format!("the copy on {node} has unverified blocks that differ from another copy: {undecided}"),
            "no checksum shows which copy is right",
            format!("shimai verify --wait {name}", name = shell::quote(name)),
        ));
    }
    if healed > 0 {
        found.push(Code::DiskErrors.finding(
            name,
            format!("the disk on {node} has returned damaged blocks, which were healed from another copy: {healed}"),
            "no client got wrong data, but the disk may be failing; the warning ends after a scrub that finds no more",
            format!("shimai verify --wait {name}", name = shell::quote(name)),
        ));
    }
    if status.lost_checksums > 0 {
        found.push(Code::DiskErrors.finding(
            name,
            format!("the disk on {node} has returned damaged checksums"),
            "their blocks are compared with another copy, or served unverified without one; the warning ends after a scrub",
            format!("shimai verify --wait {name}", name = shell::quote(name)),
        ));
    }
    found
}

pub fn snapshot_warning(node: &str, damage: &SnapshotDamage) -> Option<Finding> {
    let SnapshotDamage { volume, snapshot, bad_blocks: bad, .. } = damage;
    let delete = StorageAction::DeleteSnapshot { volume: volume.clone(), snapshot: snapshot.clone() };
    let advice = Advice::from(delete).condition("if no such node will return");
    if damage.has_lost_checksums {
        return Some(Code::Snapshot.finding(
            volume,
            format!("the snapshot {snapshot} on {node} has lost checksums"),
            "a read of their blocks fails until a node that has those checksums is online",
            advice,
        ));
    }
    let offset = damage.first_bad_offset?;
    Some(Code::Snapshot.finding(
        volume,
        format!(
            "the snapshot {snapshot} on {node} has damaged blocks that no node could heal: {bad}, the first at byte {offset}"
        ),
        "a read of such a block fails until a node that has it intact is online",
        advice,
    ))
}

/// The warning about the part of a snapshot on `node`, of which `healed` blocks were healed during or after its last scrub.
pub fn snapshot_healing_warning(node: &str, volume: &str, snapshot: &str, healed: u64) -> Option<Finding> {
    (healed > 0).then(|| {
        Code::DiskErrors.finding(
            volume,
            format!(
                "the disk on {node} has returned damaged blocks of the snapshot {snapshot}, which were healed: {healed}"
            ),
            "no client got wrong data, but the disk may be failing; the warning ends after a scrub that finds no more",
            format!("shimai verify --wait {volume}"),
        )
    })
}
