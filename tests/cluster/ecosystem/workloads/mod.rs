//! NFS, iSCSI, OCFS2 and GFS2 on shimai volumes, set up with the commands of the guide, and
//! pools on LVM, and a virtual machine on exports.
//!
//! They need Debian's kernel and minutes of emulation, so only `cargo xtask full workloads` runs them.
//! `SHIMAI_WORKLOADS_PACKAGE` names a Debian package of shimai to test in place of this build.

mod gfs2;
mod guest;
mod iscsi;
mod lvm;
mod nfs;
mod ocfs2;
mod pair;
mod virtual_machine;
mod writer;

use super::repo_path;
use super::testbed::{PACKAGE, Testbed};
use crate::doc_cluster::{after_first_block, commands, section};
use crate::harness::tools::{run, tool};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

static PAGE: LazyLock<String> = LazyLock::new(|| {
    let pages = ["docs/guide/shared-storage.md", "docs/guide/drbd/cluster-file-systems.md"];
    pages.map(|page| fs::read_to_string(repo_path(page)).unwrap()).concat()
});

/// Where a machine has the scripts of `tests/tools/workloads`, and `tests/tools/boot`.
const TOOLS: &str = "/opt/workloads";

/// Makes the daemon run as root, and starts it.
const START_AS_ROOT: &str = "mkdir -p /etc/drbd.d /etc/systemd/system/shimaid.service.d && \
    ln -sf /dev/null /etc/systemd/system/shimaid.service.d/unprivileged.conf && \
    systemctl daemon-reload && systemctl start shimaid";

/// The `.res` guide's resource.
const RESOURCE: &str = "resource data {
    device /dev/drbd0; disk /dev/vg/data; meta-disk internal;
    on alpha { address 10.77.0.1:7789; }
    on bravo { address 10.77.0.2:7789; }
}";

/// Machines on the host's kernel, each with a copy of the package under test.
fn boot_testbed(count: usize) -> Testbed {
    let package = std::env::var_os("SHIMAI_WORKLOADS_PACKAGE").map_or_else(|| PACKAGE.clone(), PathBuf::from);
    Testbed::with_system(count, 64, Path::new("/"), &package)
}

/// Installs Debian packages and the test scripts on a machine. No service is started.
fn install(testbed: &Testbed, side: usize, packages: &str) {
    let archives = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/workloads");
    assert!(archives.is_dir(), "{} is missing; `cargo xtask full workloads` fetches it", archives.display());
    run(tool("cp").arg("-rT").arg(archives).arg(testbed.path(side, "/var/cache/apt/archives")));
    run(tool("cp").arg("-rT").arg(repo_path("tests/tools/workloads")).arg(testbed.path(side, TOOLS)));
    run(tool("cp").arg(repo_path("tests/tools/boot")).arg(testbed.path(side, TOOLS)));
    testbed.sh(side, "printf '#!/bin/sh\\nexit 101\\n' | install /dev/stdin /usr/sbin/policy-rc.d");
    let apt = "DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-download --no-install-recommends";
    testbed.sh(side, &format!("{apt} {packages} && dpkg -i /shimai.deb && rm /usr/sbin/policy-rc.d"));
}

/// The text of a section from its command block with this index on.
fn block_of(title: &str, index: usize) -> &'static str {
    (0..index).fold(section(&PAGE, title), |rest, _| after_first_block(rest))
}

/// Calls `run` with a machine's name and a command, for each command of a block and each machine that its comment names.
/// Commands without a comment run on alpha.
fn for_each_command(title: &str, index: usize, mut run: impl FnMut(&str, &str)) {
    for line in commands(block_of(title, index)) {
        let (command, machines) = line.split_once(" # ").unwrap_or((&line, "alpha"));
        machines.split(", ").for_each(|machine| run(machine, command));
    }
}
