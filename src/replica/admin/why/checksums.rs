//! Explains the blocks that do not match their checksums.

use shimai_control::checksums::ChecksumStatus;
use shimai_model::advice::{Advice, Step};
use shimai_model::finding::{Code, Finding};

/// The warnings about one volume's disk. `name` is the resource's.
pub(crate) fn explain(name: &str, status: &ChecksumStatus) -> Vec<Finding> {
    let number = status.volume;
    let target = format!("{name}/{number}");
    let verify = || Advice::command(&["verify", "--wait", &target]).at("on the Primary");
    let mut found = Vec::new();
    if status.bad_blocks > 0 {
        let mut offsets: Vec<String> = status.bad_offsets.iter().map(u64::to_string).collect();
        offsets.extend((status.bad_blocks > offsets.len() as u64).then(|| "...".to_owned()));
        let kib = status.bad_blocks * 4;
        let offsets = offsets.join(", ");
        let repair = Step::command(&["repair", &target, "--from", "NODE"]);
        found.push(Code::Replica.finding(
            name,
            format!(
                "{kib} KiB of volume {number} are damaged and cannot be read; the 4 KiB blocks begin at byte {offsets}"
            ),
            "a block that fails its checksum gives an I/O error until a copy that has it connects, or it is \
             overwritten; a snapshot or a backup may have its data",
            verify().note(format!("then, to accept one copy's damaged data: {repair}")),
        ));
    }
    if status.undecided_blocks > 0 {
        let kib = status.undecided_blocks * 4;
        found.push(Code::Replica.finding(
            name,
            format!("{kib} KiB of volume {number} differ from another copy, and no checksum shows which is right"),
            "verify lists such blocks, and repair copies them from the node that you name",
            verify(),
        ));
    }
    found
}
