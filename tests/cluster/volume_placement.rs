//! Where the copies of a new volume go: zones, single copies, thin directories, long names and clones on other nodes.

use crate::pools::FileSystem;
use crate::volume_lab::{ALL_NAMES, Rules, VolumeLab, items, under_both_rules};
use std::fs;
use std::os::unix::fs::MetadataExt;

const MIB: u64 = 1 << 20;

fn nodes_of(lab: &VolumeLab, name: &str) -> Vec<String> {
    items(&lab.volume(name).unwrap()["copies"]).map(|copy| copy["node"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn single_copy_is_grown_rolled_back_served_elsewhere_moved_and_replicated() {
    let mut lab = VolumeLab::new();
    assert!(lab.ok(0, "volume create data --size 4M --copies 1 --nodes alpha").contains("only one copy"));
    lab.fill("data", 1);
    lab.ok(0, "snapshot create data one");
    lab.fill("data", 2);
    lab.ok(0, "snapshot rollback data one --yes --force");
    lab.ok(0, "volume grow data --size 8M");
    lab.kill(0);
    lab.start(0, None);
    assert_eq!(lab.size_and_fill("data"), (8 * MIB, 1));
    lab.wait_until_idle();
    lab.ok(0, "volume add-copy data charlie --diskless");
    lab.ok(0, "resource move data-clone charlie --promoted --wait");
    assert_eq!(lab.primary("data"), 2);
    lab.fill("data", 3);
    lab.ok(0, "resource clear data-clone");
    lab.ok(0, "volume remove-copy data charlie");
    lab.ok(0, "volume replace-copy data alpha bravo");
    assert_eq!(nodes_of(&lab, "data"), ["bravo"]);
    let mut client = lab.open(1, "data");
    lab.ok(0, "volume add-copy data charlie");
    client.write(MIB, &[4; 4096]).unwrap();
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
    assert_eq!(lab.size_and_fill("data"), (8 * MIB, 3));
}

#[test]
fn primaries_spread_when_volumes_are_created_and_when_their_node_is_lost() {
    let mut lab = VolumeLab::new();
    let names = ["one", "two", "three", "four"];
    names.iter().for_each(|name| drop(lab.ok(0, &format!("volume create {name} --size 1M --copies 3"))));
    lab.wait_until_idle();
    assert_eq!(names.map(|name| lab.primary(name)), [0, 1, 2, 0]);
    lab.kill(0);
    assert_eq!(names.map(|name| lab.primary(name)), [1, 1, 2, 2]);
}

#[test]
fn copies_stay_in_different_zones_through_an_evacuation() {
    let lab = VolumeLab::with_nodes(4);
    for (node, zone) in ALL_NAMES.into_iter().zip(["east", "east", "west", "west"]) {
        lab.ok(0, &format!("node attribute {node} zone={zone}"));
    }
    lab.ok(0, "volume create data --size 2M");
    for _ in 0..2 {
        let nodes = nodes_of(&lab, "data");
        assert!(nodes[0].as_str() <= "bravo" && nodes[1].as_str() >= "charlie", "{nodes:?}");
        lab.wait_until_idle();
        lab.ok(0, &format!("node evacuate {}", nodes[1]));
    }
    let output = lab.ok(0, "volume create near --size 2M --nodes alpha,bravo");
    assert!(output.contains("in the zone east"), "{output}");
}

fn clone_with_a_long_name_is_larger_than_its_source_on_any_nodes(rules: Rules) {
    let lab = VolumeLab::with_nodes(4).with_rules(rules);
    // The names differ only after the part that file names have.
    let [data, one, near, far] = ["data", "one", "near", "far"].map(|name| format!("{name:x>63}"));
    lab.ok(0, &format!("volume create {data} --size 2M --nodes alpha,bravo"));
    lab.fill(&data, 1);
    lab.ok(0, &format!("snapshot create {data} {one}"));
    lab.fill(&data, 2);
    for (name, nodes) in [(&near, "alpha,bravo"), (&far, "charlie,delta")] {
        lab.ok(0, &format!("volume clone {data}@{one} {name} --size 6M --nodes {nodes}"));
        assert_eq!(lab.size_and_fill(name), (6 * MIB, 1));
        assert!(lab.open(lab.primary(name), name).read(2 * MIB, 4 << 20).unwrap().iter().all(|byte| *byte == 0));
        lab.wait_until_idle();
        lab.assert_copies_equal(name);
    }
}

fn thin_directory_is_overcommitted_freed_by_trims_and_reported_when_it_fills(rules: Rules) {
    let file_system = FileSystem::mount("mkfs.ext4", 96 * MIB);
    let lab = VolumeLab::under(rules);
    lab.ok(0, &format!("pool create thin --thin --dir {}", file_system.path().join("pool").display()));
    lab.ok(0, "volume create data --size 200M --pool thin --nodes alpha,bravo");
    lab.fill("data", 1);
    lab.ok(0, "snapshot create data one");
    lab.ok(0, "volume grow data --size 300M");
    lab.ok(0, &format!("volume replace-disk data {}", ALL_NAMES[1 - lab.primary("data")]));
    lab.wait_until_idle();
    let used = || lab.copies("data").iter().map(|path| fs::metadata(path).unwrap().blocks() * 512).sum::<u64>();
    let before = used();
    let mut client = lab.open(lab.primary("data"), "data");
    client.trim(0, 1 << 20).and_then(|()| client.flush()).unwrap();
    assert!(before < 16 * MIB && used() + MIB < before, "{before} bytes before the trim, and {} after", used());
    let space = nix::sys::statvfs::statvfs(&file_system.path()).unwrap();
    let filler = vec![1; (space.blocks_available() * space.fragment_size() - 2 * MIB) as usize];
    fs::write(file_system.path().join("filler"), filler).unwrap();
    assert!(lab.refused(0, "volume create more --size 2M --pool thin").contains("% full"));
    lab.wait_for_output(0, "status", "% full on alpha");
}

under_both_rules!(
    clone_with_a_long_name_is_larger_than_its_source_on_any_nodes,
    thin_directory_is_overcommitted_freed_by_trims_and_reported_when_it_fills,
);

#[test]
fn colocated_volumes_are_evacuated_together_whichever_moves_first() {
    let lab = VolumeLab::new();
    for name in ["archive", "data", "log"] {
        lab.ok(0, &format!("volume create {name} --size 1M --copies 1 --nodes alpha"));
    }
    for name in ["archive", "log"] {
        lab.ok(0, &format!("constraint colocation add Promoted {name}-clone with Promoted data-clone"));
    }
    lab.fill("log", 7);
    lab.ok(0, "node evacuate alpha");
    let primaries = ["archive", "data", "log"].map(|name| lab.primary(name));
    assert!(primaries[0] != 0 && primaries == [primaries[0]; 3], "{primaries:?}");
    assert_eq!(lab.size_and_fill("log"), (MIB, 7));
}
