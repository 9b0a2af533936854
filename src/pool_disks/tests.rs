//! Tests of the stored descriptions, and of the comparison of disks.

use std::fs;
use std::os::unix::fs::FileExt;

use shimai_engine::offline::{NewTable, create_initial_md};

use super::*;

const COPY: &str = include_str!("../../tests/compat/fixtures/copy.description");
const SNAPSHOT: &str = include_str!("../../tests/compat/fixtures/snapshot.description");

/// Creates the empty file of a disk with its description.
fn store(dir: &Path, description: &DiskDescription) -> PathBuf {
    let path = dir.join(format!("tri-{}.img", description.disk.id));
    fs::write(&path, []).unwrap();
    directory::describe(&path, description).unwrap();
    path
}

/// The condition of each disk and whether it is the newest, in the order of the ids.
fn verdicts(dir: &Path) -> Vec<(Condition, bool)> {
    let mut all = scan(dir).unwrap();
    all.sort_by_key(|disk| disk.id);
    all.iter().map(|disk| (condition(disk, &all), is_newest(disk, &all))).collect()
}

#[test]
fn descriptions_keep_their_stored_form_and_a_damaged_one_is_ignored() {
    for stored in [COPY, SNAPSHOT] {
        assert_eq!(encode(&decode(stored.as_bytes()).unwrap()), stored.as_bytes());
        assert_eq!(decode(stored.replace("4194304", "4194305").as_bytes()), None);
    }
}

#[test]
fn lvm_tags_are_valid_and_are_read_in_any_order() {
    let stored: Vec<u8> = (0..=255).cycle().take(9000).collect();
    let mut tags = lvm::to_tags(&stored);
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "_-".contains(it);
    assert!(tags.iter().all(|tag| tag.len() <= 1024 && tag.chars().all(is_allowed)));
    tags.sort();
    assert_eq!(lvm::from_tags(tags.iter().map(String::as_str).chain(["foreign"])), stored);
}

#[test]
fn later_description_of_another_node_shows_that_a_copy_is_behind() {
    use Condition::{Behind, InSync, Snapshot, Undescribed};
    let dir = tempfile::tempdir().unwrap();
    let [snapshot, mut copy] = [SNAPSHOT, COPY].map(|stored| decode(stored.as_bytes()).unwrap());
    store(dir.path(), &snapshot);
    let first = store(dir.path(), &copy);
    fs::write(dir.path().join("tri-0000000000000002.img.partial"), []).unwrap();
    assert_eq!(verdicts(dir.path()), [(Snapshot, false), (InSync, true)]);

    let DiskRole::Copy { in_sync, .. } = &mut copy.role else { panic!("the fixture is a copy") };
    (*in_sync, copy.disk.id, copy.grant_version) = ([DiskId(1)].into(), DiskId(1), 9);
    let second = store(dir.path(), &copy);
    assert_eq!(verdicts(dir.path()), [(InSync, true), (Snapshot, false), (Behind, false)]);

    fs::copy(directory::description_path(&second), directory::description_path(&first)).unwrap();
    assert_eq!(verdicts(dir.path())[2], (Undescribed, false));
}

#[test]
fn blocks_whose_checksums_are_lost_are_extracted_only_by_force() {
    const SIZE: u64 = 4 << 20;
    let pool = tempfile::tempdir().unwrap();
    let images = tempfile::tempdir().unwrap();
    let disk = store(pool.path(), &decode(SNAPSHOT.as_bytes()).unwrap());
    let open = || fs::File::options().write(true).open(&disk).unwrap();
    open().set_len(2 * SIZE).unwrap();
    let metadata = create_initial_md(&disk, SIZE, Some(0x100), 1).unwrap();
    let table = NewTable::plan(&disk, SIZE, Some(metadata)).unwrap();
    let region_map = table.anchor().offset;
    table.write_blank(SIZE).unwrap();
    open().write_all_at(&[0; 512], region_map).unwrap();
    open().write_all_at(&[7], 0).unwrap();

    let [checked, forced] = ["checked", "forced"].map(|name| images.path().join(name));
    let error = extract(&disk, &checked, false).unwrap_err();
    assert!(matches!(error, ExtractError::LostChecksums { offset: 0, .. }), "{error}");
    assert_eq!(extract(&disk, &forced, true).unwrap(), (SIZE, true));
    assert_eq!([checked, forced].map(|image| fs::read(image).unwrap()[0]), [0, 7]);
}
