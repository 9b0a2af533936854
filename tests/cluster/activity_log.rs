//! The automatic activity log of created volumes, as drbdmeta reads it.

use crate::harness::configuration::{Format, MetaDisk};
use crate::harness::drbdmeta::MetadataLocation;
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::VolumeLab;

/// The KiB that a crash of the Primary would leave to resync.
fn marked_kib(lab: &VolumeLab, name: &str) -> u64 {
    let file = lab.copies(name).swap_remove(lab.primary(name));
    let location = MetadataLocation { format: Format::V09, meta_disk: MetaDisk::Internal, file };
    location.bitmap_and_al_kib(&lab.scratch().join("copy.img"))
}

#[test]
fn idle_extents_leave_the_log_of_a_grown_volume_unless_al_extents_is_set() {
    let lab = VolumeLab::new();
    let volumes =
        [("fixed", "--nodes alpha,bravo al-extents=67"), ("pair", "--nodes alpha,bravo"), ("triple", "--copies 3")];
    for (name, options) in volumes {
        lab.ok(0, &format!("volume create {name} --size 4M {options}"));
        lab.wait_until_idle();
        lab.ok(0, &format!("volume grow {name} --size 5M"));
        until("the written extent is in the log", WAIT_TIMEOUT, || {
            lab.fill(name, 7);
            let kib = marked_kib(&lab, name);
            if kib >= 4096 { Ok(()) } else { Err(format!("{name} has {kib} KiB")) }
        });
    }
    for name in ["pair", "triple"] {
        until("the log is empty", 2 * WAIT_TIMEOUT, || match marked_kib(&lab, name) {
            0 => Ok(()),
            kib => Err(format!("{name} has {kib} KiB")),
        });
    }
    assert_eq!(marked_kib(&lab, "fixed"), 4096);
}
