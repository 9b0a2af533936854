//! Tests of directory pools, disk sizes and disk names.

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};

use shimai_checksums::{Anchor, Geometry};
use shimai_engine::pool_file::MARKER;
use shimai_metadata::layout::{Format, Layout, Placement};
use shimai_model::destruction::{Proof, permit};
use tempfile::TempDir;

use super::directory::reserve;
use super::*;

fn unwanted(disk: &Disk) -> Permit<Disk> {
    permit(disk.clone(), Proof::Unwanted).unwrap()
}

fn copy_file(
    source: &Path,
    target: &Path,
    bytes: u64,
    reads_zeroes: bool,
    budget: WriteBudget<'_>,
    progress: &dyn Fn(u64) -> bool,
) -> Result<(), PoolError> {
    let chain = Chain::of_image(source, bytes).map_err(failed("read", source))?;
    copy::copy((source, &chain), target, reads_zeroes, budget, progress)
}

/// A pool `files` in a temporary directory, beside the state directory.
struct Fixture {
    dir: TempDir,
    storage: PoolStorage,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("state")).unwrap();
        let storage = pool_at(dir.path(), "files");
        storage.set_up().unwrap();
        Self { dir, storage }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("files").join(name)
    }

    fn names(&self) -> Vec<String> {
        let names = fs::read_dir(self.path("")).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name != MARKER).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Builds a blank disk of 4 MiB, and writes `byte` to its second MiB.
    fn build(&self, id: u64, byte: u8) -> Disk {
        let mut disk = disk(id);
        let mut prepare = |path: &Path| {
            fs::File::options().write(true).open(path).unwrap().write_all_at(&[byte; 4096], MIB).unwrap();
            Ok(())
        };
        disk.path = self.storage.build::<PoolError>(&disk, 4 * MIB, Contents::Blank, &|_| true, &mut prepare).unwrap();
        disk
    }
}

fn pool_at(root: &Path, below: &str) -> PoolStorage {
    let kind = PoolKind::Directory { path: root.join(below).display().to_string() };
    PoolStorage::with_kind(&root.join("state"), &Catalog::default(), "files", kind)
}

fn disk(id: u64) -> Disk {
    let mut disk = Disk::default();
    (disk.id, disk.volume, disk.pool) = (DiskId(id), "data".into(), Some("files".into()));
    disk
}

const FIRST: &str = "data-0000000000000001.img";

#[test]
fn finished_disk_is_preallocated_private_and_never_built_again() {
    let fixture = Fixture::new();
    let disk = fixture.build(1, 7);
    let found = fs::metadata(&disk.path).unwrap();
    assert_eq!((found.len(), found.permissions().mode() & 0o777), (4 * MIB, 0o600));
    assert!(found.blocks() * 512 >= 4 * MIB);
    assert_eq!(fixture.build(1, 9), disk);
    assert_eq!(fs::read(&disk.path).unwrap()[MIB as usize], 7);
    assert_eq!(fixture.names(), [FIRST]);
}

#[test]
fn pool_in_the_documented_layout_is_recognized() {
    let fixture = Fixture::new();
    assert_eq!(fs::read_to_string(fixture.path(".shimai-pool")).unwrap(), "files\n");
    fs::write(fixture.path("data-00000000000000ab.img"), "").unwrap();
    assert!(fixture.storage.exists(&disk(0xab)).unwrap());
}

#[test]
fn partial_disk_of_a_killed_build_is_replaced_or_removed() {
    let fixture = Fixture::new();
    let partial = fixture.path(&format!("{FIRST}.partial"));
    fs::write(&partial, [5; 4096]).unwrap();
    assert!(!fixture.storage.exists(&disk(1)).unwrap());
    assert_eq!(fs::read(fixture.build(1, 7).path).unwrap()[0], 0);
    assert_eq!(fixture.names(), [FIRST]);
    fs::write(&partial, [5; 4096]).unwrap();
    (0..2).for_each(|_| {
        assert_eq!(fixture.storage.remove(&unwanted(&disk(1)), &|_| Need::Wanted).unwrap(), Release::Free)
    });
    assert_eq!(fixture.names(), [""; 0]);
}

#[test]
fn failed_build_leaves_no_file() {
    let fixture = Fixture::new();
    let build = |bytes| {
        fixture
            .storage
            .build::<PoolError>(&disk(1), bytes, Contents::Blank, &|_| true, &mut |_| Err(PoolError::NoManager))
    };
    assert!(matches!(build(MIB), Err(PoolError::NoManager)));
    assert!(build(1 << 50).unwrap_err().to_string().contains("but 1024 TiB are needed"));
    assert_eq!(fixture.names(), [""; 0]);
}

#[test]
fn removal_spares_other_files_symlinks_and_adopted_disks() {
    let fixture = Fixture::new();
    let other = fixture.build(2, 7);
    fs::write(fixture.path("data.img"), "foreign").unwrap();
    std::os::unix::fs::symlink(fixture.path("data.img"), fixture.path(FIRST)).unwrap();
    assert!(
        fixture
            .storage
            .remove(&unwanted(&disk(1)), &|_| Need::Wanted)
            .unwrap_err()
            .to_string()
            .contains("is not the file that shimai created")
    );
    let mut adopted = other.clone();
    adopted.pool = None;
    assert!(
        fixture
            .storage
            .remove(&unwanted(&adopted), &|_| Need::Wanted)
            .unwrap_err()
            .to_string()
            .contains("was not created in pool files")
    );
    assert!(fixture.storage.extend(&adopted, 8 * MIB).is_err());
    // The path in the record is not trusted; the name follows from the id.
    let mut misdirected = disk(3);
    (misdirected.path, misdirected.volume) = (other.path, "../files/data".into());
    fixture.storage.remove(&unwanted(&misdirected), &|_| Need::Wanted).unwrap();
    assert_eq!(fixture.names(), [FIRST, "data-0000000000000002.img", "data.img"]);
}

#[test]
fn unmounted_pool_is_not_mistaken_for_an_empty_one() {
    let fixture = Fixture::new();
    fs::remove_file(fixture.path(MARKER)).unwrap();
    let storage = &fixture.storage;
    let built = storage.build::<PoolError>(&disk(1), MIB, Contents::Blank, &|_| true, &mut |_| Ok(()));
    for error in [
        storage.remove(&unwanted(&disk(1)), &|_| Need::Wanted).err(),
        storage.exists(&disk(1)).err(),
        storage.usage().err(),
        built.err(),
    ] {
        assert!(error.unwrap().to_string().contains("mount the pool's file system"));
    }
}

#[test]
fn new_machine_takes_no_directory_for_its_pool_unless_a_file_system_is_mounted_there() {
    let fixture = Fixture::new();
    fixture.storage.set_up_on_new_machine().unwrap();
    fixture.storage.usage().unwrap();
    fs::remove_file(fixture.path(MARKER)).unwrap();
    for storage in [&fixture.storage, &pool_at(fixture.dir.path(), "absent")] {
        storage.set_up_on_new_machine().unwrap();
        assert!(matches!(storage.exists(&disk(1)), Err(PoolError::NoMarker { .. })));
    }
}

#[test]
fn set_up_refuses_the_daemons_directories_and_a_missing_parent() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.dir.path().join("state/cluster")).unwrap();
    std::os::unix::fs::symlink("state/cluster", fixture.dir.path().join("link")).unwrap();
    let refusal = |below| pool_at(fixture.dir.path(), below).set_up().unwrap_err().to_string();
    for below in ["state", "state/cluster", "state/cluster/disks", "link/disks"] {
        assert!(refusal(below).contains("keeps its own files"), "{below}");
    }
    assert!(refusal("missing/disks").contains("missing is not an existing directory"));
    assert_eq!(fs::read_dir(fixture.dir.path().join("state/cluster")).unwrap().count(), 0);
}

fn limits(options: &[&str]) -> PoolLimits {
    PoolLimits::new(&clap::Parser::parse_from([&["shimaid"], options].concat()))
}

#[test]
fn pool_leaves_the_largest_share_that_is_kept_free_on_its_own_file_system() {
    let mut fixture = Fixture::new();
    let found = nix::sys::statvfs::statvfs(fixture.dir.path()).unwrap();
    let total = found.blocks() * found.fragment_size();
    let [none, half] = [0, 50].map(|percent| format!("--keep-free={}={percent}", fixture.dir.path().display()));
    for (options, kept) in
        [([none.as_str(), "--keep-free=/proc=90"], 0), ([half.as_str(), none.as_str()], total / 100 * 50)]
    {
        fixture.storage.limits = limits(&options);
        let usage = fixture.storage.usage().unwrap();
        assert_eq!(usage.total, total - reserve(total).max(kept));
        assert!(usage.free <= usage.total);
    }
}

#[test]
fn only_a_dedicated_pool_is_refused_on_the_systems_disk() {
    let limits = limits(&["--dedicated-pool=fast"]);
    assert!(matches!(limits.check_disk("fast", Path::new("/")), Err(PoolError::OnSystemDisk { .. })));
    limits.check_disk("fast", Path::new("/proc")).unwrap();
    limits.check_disk("other", Path::new("/")).unwrap();
}

#[test]
fn pool_beside_the_cluster_log_leaves_a_reserve() {
    assert_eq!([reserve(1 << 30), reserve(20 << 30), reserve(1 << 40)], [256 * MIB, 1024 * MIB, 2048 * MIB]);
    let fixture = Fixture::new();
    let found = nix::sys::statvfs::statvfs(fixture.dir.path()).unwrap();
    let total = found.blocks() * found.fragment_size();
    let default = PoolStorage::open(&fixture.dir.path().join("state"), &Catalog::default(), DEFAULT_POOL).unwrap();
    for storage in [&fixture.storage, &default] {
        assert_eq!(storage.usage().unwrap().total, total - reserve(total));
    }
}

#[test]
fn holes_of_volumes_are_not_free_but_those_of_snapshots_are() {
    let mut fixture = Fixture::new();
    let total = fixture.storage.usage().unwrap().total;
    fs::File::create(fixture.path(FIRST)).unwrap().set_len(total).unwrap();
    assert_eq!(fixture.storage.usage().map(|usage| (usage.free, usage.used_percent)).unwrap(), (0, 100));
    fixture.storage.snapshots.insert(DiskId(1));
    assert!(fixture.storage.usage().unwrap().free > 0);
}

#[test]
fn copy_has_the_sources_data_and_nothing_behind_it() {
    let fixture = Fixture::new();
    let source = fixture.build(1, 7);
    fs::File::options().write(true).open(&source.path).unwrap().write_all_at(&[8; 4096], 3 * MIB).unwrap();
    let contents = Contents::CopyOf { disk: &source, bytes: 3 * MIB };
    let path = fixture.storage.build::<PoolError>(&disk(2), 5 * MIB, contents, &|_| true, &mut |_| Ok(())).unwrap();
    let mut expected = vec![0; 5 * MIB as usize];
    expected[MIB as usize..][..4096].fill(7);
    assert!(fs::read(path).unwrap() == expected);
}

#[test]
fn copy_stops_before_it_fills_a_thin_pool() {
    let fixture = Fixture::new();
    let source = fixture.path("source");
    let target = fixture.path("target");
    fs::write(&source, vec![9; 8 * MIB as usize]).and_then(|()| fs::write(&target, "")).unwrap();
    let written = || fs::metadata(&target).unwrap().len();
    let measure =
        || Ok(PoolUsage { total: 100 * MIB, free: 9 * MIB - written(), is_thin: true, ..PoolUsage::default() });
    let result = copy_file(&source, &target, 8 * MIB, true, WriteBudget::new("thin", &measure), &|_| true);
    assert!(matches!(result, Err(PoolError::WouldFill { .. })) && written() == 3 * MIB, "{result:?}");
}

#[test]
fn zeroing_covers_exactly_its_range_and_can_be_cancelled() {
    let fixture = Fixture::new();
    let target = fixture.path("target");
    fs::write(&target, vec![9; 34 * MIB as usize]).unwrap();
    let budget = || WriteBudget::new("thick", &|| Ok(PoolUsage::default()));
    let cancelled = copy::zero(&target, 0..MIB, budget(), &|_| false);
    assert!(matches!(cancelled, Err(PoolError::CopyCancelled(_))), "{cancelled:?}");
    copy::zero(&target, 512..33 * MIB, budget(), &|_| true).unwrap();
    let expected = [vec![9; 512], vec![0; 33 * MIB as usize - 512], vec![9; MIB as usize]].concat();
    assert!(fs::read(&target).unwrap() == expected);
}

#[test]
fn copy_overwrites_old_data_can_be_cancelled_and_refuses_a_short_source() {
    let fixture = Fixture::new();
    let source = PathBuf::from(fixture.build(1, 7).path);
    let target = fixture.path("target");
    fs::write(&target, vec![9; 4 * MIB as usize]).unwrap();
    let budget = || WriteBudget::new("thick", &|| Ok(PoolUsage::default()));
    copy_file(&source, &target, 4 * MIB, false, budget(), &|_| true).unwrap();
    assert!(fs::read(&target).unwrap() == fs::read(&source).unwrap());
    let calls = Cell::new(0);
    let cancelled = copy_file(&source, &target, 4 * MIB, false, budget(), &|_| calls.replace(calls.get() + 1) < 1);
    assert!(cancelled.unwrap_err().to_string().contains("was cancelled") && calls.get() == 2);
    assert!(
        copy_file(&source, &target, 5 * MIB, true, budget(), &|_| true)
            .unwrap_err()
            .to_string()
            .starts_with("cannot read")
    );
}

#[test]
fn copied_snapshot_takes_only_the_space_of_its_data() {
    let mut fixture = Fixture::new();
    fixture.storage.snapshots.insert(DiskId(1));
    let path = fixture.build(1, 7).path;
    assert!(fs::metadata(&path).unwrap().blocks() * 512 <= 2 * MIB);
    assert_eq!(fs::read(&path).unwrap()[MIB as usize], 7);
}

#[test]
fn extension_keeps_the_data_and_a_refused_one_keeps_the_length() {
    let fixture = Fixture::new();
    let disk = fixture.build(1, 7);
    for bytes in [8 * MIB, 8 * MIB, 2 * MIB] {
        fixture.storage.extend(&disk, bytes).unwrap();
    }
    assert!(fixture.storage.extend(&disk, 1 << 50).unwrap_err().to_string().contains("are needed"));
    let bytes = fs::read(&disk.path).unwrap();
    assert_eq!((bytes.len() as u64, bytes[MIB as usize]), (8 * MIB, 7));
}

#[test]
fn disk_has_room_for_its_metadata_and_any_growth_lets_the_metadata_move() {
    let layout = |bytes, peers| Layout::compute(Format::V09, Placement::Internal, bytes, peers, INITIAL_STRIPING);
    let table = |bytes| Anchor::at_end(1, layout(bytes, 4).unwrap().usable_sectors * 512, Geometry::DEFAULT).unwrap();
    let mut random = fastrand::Rng::with_seed(43);
    for _ in 0..10_000 {
        let limit = 1_u64 << random.u32(21..48);
        let size = random.u64(MIB..limit).next_multiple_of(4096);
        let has_table = random.bool();
        let current = disk_bytes(size, has_table);
        assert!(layout(current, 4).unwrap().usable_sectors * 512 >= size, "{size}");
        assert!(!has_table || table(current).offset >= size, "{size}");
        let wanted = disk_bytes(size + random.u64(1..2000) * 4096, has_table || random.bool());
        let Some(extended) = extended_bytes(current, wanted) else { continue };
        assert!(extended >= wanted && extended_bytes(extended, wanted).is_none());
        assert!(layout(extended, 4).unwrap().bitmap >= current, "{size} {wanted}");
        assert!(table(extended).offset >= table(current).table_bytes().end, "{size} {wanted}");
    }
}

#[test]
fn logical_volume_name_has_no_part_that_lvm_reserves() {
    let mut disk = disk(1);
    disk.volume = "my_tdata".into();
    assert_eq!(lvm::volume_name(&disk), "shimai-my-tdata-0000000000000001");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "it takes the lock as another program does")]
fn disk_that_is_attached_under_another_path_is_not_removed() {
    let fixture = Fixture::new();
    let disk = fixture.build(1, 7);
    let link = fixture.dir.path().join("link");
    std::os::unix::fs::symlink(&disk.path, &link).unwrap();
    let attached = fs::File::open(link).unwrap();
    attached.lock().unwrap();
    assert!(
        fixture.storage.remove(&unwanted(&disk), &|_| Need::Wanted).unwrap_err().to_string().contains("has locked it")
    );
    assert_eq!(fixture.names(), [FIRST]);
    attached.unlock().unwrap();
    fixture.storage.remove(&unwanted(&disk), &|_| Need::Wanted).unwrap();
    assert_eq!(fixture.names(), [""; 0]);
}

#[test]
fn marker_stays_while_the_directory_has_disks_and_overwrites_no_other_file() {
    let fixture = Fixture::new();
    let Ok(Backend::Directory(pool)) = fixture.storage.backend() else { panic!("it is a directory pool") };
    let disk = fixture.build(1, 7);
    pool.unmark().unwrap();
    fixture.storage.remove(&unwanted(&disk), &|_| Need::Wanted).unwrap();
    pool.unmark().unwrap();
    assert!(!fixture.path(MARKER).try_exists().unwrap());
    fs::write(fixture.path("foreign"), "rows").unwrap();
    std::os::unix::fs::symlink("foreign", fixture.path(".shimai-pool.new")).unwrap();
    pool.set_up().unwrap();
    assert_eq!(fs::read_to_string(fixture.path("foreign")).unwrap(), "rows");
}

#[test]
fn activation_allocates_the_holes_of_a_volume_but_not_of_a_snapshot() {
    let mut fixture = Fixture::new();
    fixture.storage.snapshots.insert(DiskId(1));
    let disk = fixture.build(1, 7);
    let data = fs::read(&disk.path).unwrap();
    let allocated = || fs::metadata(&disk.path).unwrap().blocks() * 512;
    fixture.storage.activate(&disk).unwrap();
    assert!(allocated() <= 2 * MIB);
    fixture.storage.snapshots.clear();
    fixture.storage.activate(&disk).unwrap();
    assert!(allocated() >= 4 * MIB && fs::read(&disk.path).unwrap() == data);
}

#[test]
fn thin_disk_takes_only_the_space_of_its_data_through_grow_activation_and_copy() {
    let mut fixture = Fixture::new();
    let path = fixture.path("").display().to_string();
    fixture.storage.kinds.insert("files".into(), PoolKind::ThinDirectory { path });
    let first = fixture.build(1, 7);
    let storage = &fixture.storage;
    storage.extend(&first, 1 << 40).unwrap();
    storage.activate(&first).unwrap();
    let contents = Contents::CopyOf { disk: &first, bytes: 4 * MIB };
    let copy = storage.build::<PoolError>(&disk(2), 8 * MIB, contents, &|_| true, &mut |_| Ok(())).unwrap();
    for (path, bytes) in [(&first.path, 1 << 40), (&copy, 8 * MIB)] {
        let found = fs::metadata(path).unwrap();
        assert!(found.len() == bytes && found.blocks() * 512 < 2 * MIB, "{path}: {found:?}");
    }
    assert_eq!(fs::read(&copy).unwrap()[MIB as usize], 7);
    assert!(storage.usage().is_ok_and(|usage| usage.is_thin && usage.free > 0));
    assert!(storage.risks(&Catalog::default(), "a").contains(&risks::Risk::ThinBesideLog));
}

#[test]
fn file_of_a_disk_is_never_shortened() {
    let file = tempfile::tempfile().unwrap();
    assert_eq!([9, 9, 8].map(|length| super::directory::set_length(&file, length).is_ok()), [true, true, false]);
    assert_eq!(file.metadata().unwrap().len(), 9);
}
