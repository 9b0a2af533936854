//! Mounts the volume that release 0.2.0 has formatted and written. `tests/compat` checks the rest of that cluster.

#[path = "../compat/relocation.rs"]
mod relocation;
#[path = "../compat/site.rs"]
#[allow(dead_code, reason = "the compatibility tests use the rest")]
mod site;

use std::fs;

use crate::harness::tools::assert_root;
use crate::harness::wait::{SHORT, until};
use crate::harness::{nbd, wait};
use site::{COPY_NODES, Site};

/// Unmounts the volume before the daemons are killed, also after a failure.
struct Mounted<'a>(&'a Site);

impl Drop for Mounted<'_> {
    fn drop(&mut self) {
        let result = self.0.try_run("alpha", "resource disable files-mount --wait=90", "");
        assert!(result.is_ok() || std::thread::panicking(), "{result:?}");
    }
}

#[test]
fn volume_of_the_release_mounts_with_its_files_and_rolls_back() {
    assert_root();
    let site = relocation::start_fixture("volumes", &COPY_NODES);
    site.wait_for_members();
    let _mounted = Mounted(&site);
    let read = |name: &str| until("the volume is mounted", SHORT, || fs::read_to_string(site.path(name)));
    site.retry("alpha", "resource enable files-mount");
    assert_eq!(["mount/first", "mount/second"].map(read), ["before the snapshot\n", "after the snapshot\n"]);

    // The command is refused while the fixture's schedule takes a snapshot.
    site.retry("alpha", "snapshot rollback files first --yes");
    assert_eq!(read("mount/first"), "before the snapshot\n");
    assert!(!site.path("mount/second").exists());
}
