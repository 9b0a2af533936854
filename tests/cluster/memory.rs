//! Volumes whose bitmaps do not fit into a node's memory or into a thin pool.

use crate::harness::tools::{run, tool};
use crate::pools::FileSystem;
use crate::volume_lab::VolumeLab;
use std::fs;

/// Lets a daemon take only so many MiB more, as on a small machine.
fn limit_memory(lab: &VolumeLab, side: usize, mib: u64) {
    let process = lab.node(side).process().to_string();
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let used = status.lines().find_map(|line| line.strip_prefix("VmData:")?.split_whitespace().next()).unwrap();
    let limit = (used.parse::<u64>().unwrap() << 10) + (mib << 20);
    run(tool("prlimit").args(["--pid", &process, &format!("--data={limit}:")]));
}

#[test]
fn change_beyond_the_memory_or_the_pool_is_refused_and_disturbs_nothing() {
    let pool = FileSystem::mount("mkfs.ext4", 1 << 30);
    let lab = VolumeLab::new();
    lab.ok(0, &format!("pool create thin --thin --dir {}", pool.path().join("pool").display()));
    lab.ok(0, "volume create data --size 8M --pool thin --nodes alpha,bravo");
    lab.ok(0, "snapshot create data first");
    lab.ok(0, "volume create large --size 256G --pool thin --nodes alpha,bravo checksums=off");
    let mut clients = ["data", "large"].map(|name| lab.open(lab.primary(name), name));
    let check = |line: &str, expected: &str| {
        let message = lab.refused(0, line);
        assert!(message.contains(expected), "{line}: {message}");
    };
    check("volume grow data --size 15T", "the metadata alone needs");
    lab.ok(0, "volume create thin --size 8M --pool thin --nodes alpha --copies 1");
    lab.ok(0, "volume add-copy thin charlie --diskless");
    limit_memory(&lab, 2, 110);
    for line in
        ["volume add-copy large charlie", "volume add-copy large charlie --diskless", "volume grow thin --size 512G"]
    {
        check(line, "of memory on charlie");
    }
    lab.ok(0, "volume delete thin --yes");
    limit_memory(&lab, 1, 100);
    for line in [
        "volume grow data --size 4T",
        "volume create new --size 4T --pool thin --nodes alpha,bravo",
        "volume clone data@first new --size 4T --nodes alpha,bravo",
        "volume add-copy large charlie",
        "volume convert large --multi-copy",
    ] {
        check(line, "of memory on bravo");
    }
    lab.ok(0, "volume grow data --size 16M");
    clients.iter_mut().for_each(|client| client.write(0, &[1; 4096]).expect("the session has continued"));
    lab.wait_until_idle();
}

#[test]
fn volume_beyond_the_memory_stays_down_on_that_node_until_it_has_more() {
    let lab = VolumeLab::new();
    lab.ok(0, &format!("pool create thin --thin --dir {}", lab.scratch().join("pool").display()));
    lab.ok(0, "volume create large --size 384G --pool thin --nodes bravo --copies 1 checksums=off");
    lab.ok(0, "resource disable large --wait");
    limit_memory(&lab, 1, 36);
    lab.ok(0, "resource enable large");
    lab.wait_for_output(1, "status", "need 48 MiB of memory on bravo");
    limit_memory(&lab, 1, 1024);
    lab.fill("large", 7);
}
