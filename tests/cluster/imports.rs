//! `volume create --from`: images that QEMU has written, block devices and directories.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::process::{Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::doc_cluster::{commands, section};
use crate::harness::LONG;
use crate::harness::disks::{LoopDevice, write_at};
use crate::harness::nbd::Nbd;
use crate::harness::node::SHIMAI;
use crate::harness::tools::{run, tool};
use crate::harness::wait::until;
use crate::restores::interrupt;
use crate::volume_file_systems::Machines;
use crate::volume_lab::{Rules, VolumeLab, under_both_rules};

const GUIDE: &str = include_str!("../../docs/guide/existing-data.md");
const MIB: u64 = 1 << 20;
/// What makes an image recognizably a disk, at the end of its first sector.
const BOOT_SIGNATURE: &[u8] = b"\x55\xaa";

/// Runs a shell script in the lab's scratch directory.
fn sh(lab: &VolumeLab, script: &str) -> String {
    run(tool("sh").args(["-ec", script]).current_dir(lab.scratch()))
}

fn path_of(lab: &VolumeLab, name: &str) -> String {
    lab.scratch().join(name).display().to_string()
}

/// Writes the sparse image `disk.raw`, which has 1.5 MiB of data that compresses, in pieces that are not aligned.
fn write_sparse_image(lab: &VolumeLab, bytes: u64) -> String {
    let path = path_of(lab, "disk.raw");
    let file = File::create(&path).unwrap();
    for (at, count) in [(0, 700), (MIB - 100, MIB + 5000), (9 * MIB + 4096, MIB / 2), (bytes - 3, 3)] {
        let data = Vec::from_iter((at..at + count).map(|offset| (offset * offset / 1009 % 251) as u8 | 1));
        file.write_all_at(&data, at).unwrap();
    }
    file.write_all_at(BOOT_SIGNATURE, 510).unwrap();
    // Zeroes that the file stores.
    file.write_all_at(&vec![0; 4 * MIB as usize], 3 * MIB).unwrap();
    path
}

/// Writes the image `full.raw`, which has 32 MiB of ones and needs `--raw`.
fn write_full_image(lab: &VolumeLab) -> String {
    let path = path_of(lab, "full.raw");
    fs::write(&path, vec![1; 32 * MIB as usize]).unwrap();
    path
}

/// Asserts that QEMU reads the same from a volume as from a raw image. A longer volume must end in zeroes.
fn assert_equals_image(lab: &VolumeLab, volume: &str, image: &str) {
    let uri = lab.uri(lab.primary(volume), volume);
    run(tool("qemu-img").args(["compare", "-f", "raw", "-F", "raw", image, &uri]));
}

#[test]
fn each_kind_of_qcow2_image_is_imported_as_qemu_reads_it() {
    let lab = VolumeLab::new();
    let raw = write_sparse_image(&lab, 12 * MIB + 512);
    for (number, options) in [
        "-o compat=0.10",
        "-c -o compat=0.10,cluster_size=512",
        "-c",
        "-c -o cluster_size=2M",
        "-o extended_l2=on,cluster_size=128k",
        "-c -o extended_l2=on,cluster_size=16k",
        "-o preallocation=metadata,lazy_refcounts=on,refcount_bits=1",
    ]
    .into_iter()
    .enumerate()
    {
        let name = format!("image{number}");
        sh(&lab, &format!("qemu-img convert -f raw -O qcow2 {options} disk.raw {name}"));
        let output = lab.ok(0, &format!("volume create {name} --copies 1 --from {}", path_of(&lab, &name)));
        assert!(output.contains("rounded up by 3584 bytes"), "{output}");
        assert_equals_image(&lab, &name, &raw);
    }
    // A guest has used this one: it has a snapshot, rewritten compressed clusters, and clusters that are marked as zeroes.
    sh(
        &lab,
        "qemu-img snapshot -c old image2
        qemu-io -c 'write -P 9 1M 5k' -c 'write -z 1280k 128k' -c 'discard 9M 256k' image2
        qemu-img convert -O raw image2 used.raw",
    );
    let result = lab.node(0).shimai(&["volume", "create", "used", "--copies", "1", "--from", &path_of(&lab, "image2")]);
    assert!(result.exit == Some(0) && result.err.contains("not its internal snapshots: 1"), "{result:?}");
    assert_equals_image(&lab, "used", &path_of(&lab, "used.raw"));
    lab.ok(0, &format!("volume create bytes --copies 1 --raw --from {}", path_of(&lab, "image2")));
    assert_equals_image(&lab, "bytes", &path_of(&lab, "image2"));
}

#[test]
fn unusable_source_is_refused_with_the_next_step_before_a_volume_exists() {
    let lab = VolumeLab::new();
    write_sparse_image(&lab, 12 * MIB);
    sh(
        &lab,
        "qemu-img create -f qcow2 -b disk.raw -F raw overlay
        qemu-img create -f qcow2 -o data_file=data external 1M
        qemu-img create -f qcow2 --object secret,id=s,data=x -o encrypt.format=aes,encrypt.key-secret=s encrypted 1M
        qemu-img convert -c -O qcow2 -o compression_type=zstd disk.raw zstd
        qemu-img convert -O qcow2 disk.raw truncated; truncate -s 1M truncated
        for format in vmdk vdi vhdx vpc qcow; do qemu-img create -f $format $format 1M; done
        echo text | gzip >gzip; touch empty; mkfifo fifo; cp disk.raw open
        echo '<html>404</html>' >page.qcow2; qemu-img create -f parallels parallels 1M
        qemu-img convert -O qcow2 disk.raw guest.raw; cp guest.raw guest.img; echo data >>guest.img",
    );
    let _writer = File::options().write(true).open(path_of(&lab, "open")).unwrap();
    for (arguments, expected) in [
        ("overlay", "names a backing file"),
        ("external", "names an external data file"),
        ("encrypted", "it is encrypted"),
        ("zstd", "zstd; convert it with `qemu-img convert"),
        ("truncated", "it is truncated"),
        ("vmdk", "format vmdk; convert it with `qemu-img convert"),
        ("vdi", "format vdi"),
        ("vhdx", "format vhdx"),
        ("vpc", "format vpc"),
        ("qcow", "unsupported version"),
        ("gzip", "unpack it first"),
        ("page.qcow2", "not recognizably a disk"),
        ("parallels", "not recognizably a disk"),
        ("guest.raw", "may be a raw disk"),
        ("guest.img", "may be a raw disk"),
        ("empty", "it is empty"),
        ("fifo", "not a file, a block device or a directory"),
        ("absent", "No such file"),
        ("data@monday", "run `shimai volume clone data@monday new`"),
        ("open", "it is in use by"),
        ("disk.raw --size 8M", "it has 12 MiB; choose a larger --size"),
        ("disk.raw --mount /srv/new", "omit --mount"),
    ] {
        let error = lab.refused(0, &format!("volume create new --from {}", path_of(&lab, arguments)));
        assert!(error.contains("cannot import") && error.contains(expected), "{arguments}: {error}");
    }
    lab.ok(0, &format!("volume create new --dry-run --from {}", path_of(&lab, "disk.raw")));
    lab.ok(0, &format!("volume create new --dry-run --qcow2 --from {}", path_of(&lab, "guest.raw")));
    assert_eq!(lab.volume("new"), None);
}

fn member_without_a_copy_imports_an_image_with_its_holes_and_leaves_it_unchanged(rules: Rules) {
    let lab = VolumeLab::under(rules);
    lab.ok(0, &format!("pool create thin --thin --dir {}", path_of(&lab, "pool")));
    let raw = write_sparse_image(&lab, 200 * MIB + 77);
    let before = sh(&lab, "sha256sum disk.raw; touch -a -d @1000 disk.raw; stat -c '%x %y %z' disk.raw");
    let line = format!("volume create data --from {raw} --raw --pool thin --nodes alpha,bravo --size 256M");
    let result = lab.node(2).shimai(&rules.arguments(&line));
    assert!(result.exit == Some(0) && result.out.contains("verified the copy"), "{result:?}");
    assert!(result.err.contains("copying the data to data [") && result.err.contains("verifying the data of data ["));
    assert_eq!(sh(&lab, "times=$(stat -c '%x %y %z' disk.raw); sha256sum disk.raw; echo \"$times\""), before);

    assert_equals_image(&lab, "data", &raw);
    lab.wait_until_idle();
    assert_eq!(lab.volume("data").unwrap()["size"], 256 * MIB);
    lab.assert_copies_equal("data");
    for copy in lab.copies("data") {
        // The metadata and the checksums take some space too.
        let stored = fs::metadata(&copy).unwrap().blocks() * 512;
        assert!(stored < 5 * MIB, "{} takes {stored} bytes", copy.display());
    }
    lab.fill("data", 3);
    assert!(lab.refused(2, &line).contains("exists already"));
    lab.ok(2, &format!("{line} --if-not-exists"));
    assert_eq!(lab.size_and_fill("data").1, 3);
}

under_both_rules!(member_without_a_copy_imports_an_image_with_its_holes_and_leaves_it_unchanged);

#[test]
fn unused_block_device_is_imported_to_three_copies_while_a_node_is_down() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create first --size 1M");
    lab.kill(1);
    let raw = write_sparse_image(&lab, 12 * MIB);
    let device = LoopDevice::attach(Path::new(&raw), 4096);
    let line = format!("volume create data --copies 3 --from {}", device.path());
    let claim = File::options().read(true).custom_flags(libc::O_EXCL).open(device.path());
    assert!(lab.refused(0, &line).contains("it is mounted or in use"));
    drop(claim.unwrap());
    lab.ok(0, &line);
    assert_equals_image(&lab, "data", &raw);
    lab.start(1, None);
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
}

#[test]
fn interrupted_import_is_not_served_and_its_repetition_leaves_none_of_its_data() {
    let mut lab = VolumeLab::new();
    let full = write_full_image(&lab);
    interrupt(lab.node(2), &format!("volume create data --from {full} --raw --nodes alpha,bravo --size 40M"));
    let first = lab.primary("data");
    let refusal = |lab: &VolumeLab, side| Nbd::open(&lab.socket(side, "data"), "data").err().expect("it is not served");
    refusal(&lab, first);
    lab.wait_for_output(0, "why data", &format!("shimai volume create data --from {full}    (on charlie)"));
    lab.kill(first);
    assert_eq!(lab.primary("data"), 1 - first);
    refusal(&lab, 1 - first);
    lab.start(first, None);
    lab.wait_for_members();

    let sparse = write_sparse_image(&lab, 20 * MIB);
    lab.wait_for_output(2, &format!("volume create data --from {sparse}"), "verified the copy");
    assert_equals_image(&lab, "data", &sparse);
    lab.wait_until_idle();
    assert_eq!(lab.volume("data").unwrap()["size"], 40 * MIB);
    lab.assert_copies_equal("data");
    assert!(!lab.node(0).shimai(&["why", "data"]).out.contains("--from"));
}

#[test]
fn import_continues_by_itself_after_its_daemon_has_restarted() {
    let mut lab = VolumeLab::with_crash_point(Some("trace"));
    let raw = write_sparse_image(&lab, 12 * MIB);
    for (name, point) in [("early", "restore:writing"), ("late", "restore:finished")] {
        let line = format!("volume create {name} --from {raw} --size 16M");
        assert!(crate::restores::run_through_crash(&mut lab, 0, point, &line).contains("verified the copy"));
        lab.wait_until_idle();
        assert_equals_image(&lab, name, &raw);
        assert_eq!(lab.volume(name).unwrap()["size"], 16 * MIB);
    }
}

/// Stops an import of 32 MiB among its writes, calls `disturb`, and lets the import continue.
fn run_with_pause(lab: &VolumeLab, side: usize, line: &str, disturb: &dyn Fn()) -> Output {
    let log = lab.scratch().join("strace.log");
    let _ = fs::remove_file(&log);
    let mut command = tool("strace");
    command.args(["-D", "-e", "trace=sendto", "-e", "inject=sendto:signal=STOP:when=100", "-o"]).arg(&log);
    command.args([SHIMAI, "--run-dir"]).arg(lab.node(side).run_dir()).args(line.split(' '));
    let running = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let has_stopped = || fs::read_to_string(&log).is_ok_and(|text| text.contains("stopped by SIGSTOP"));
    until("the import stops", LONG, || has_stopped().then_some(()).ok_or("not yet"));
    disturb();
    kill(Pid::from_raw(running.id().cast_signed()), Signal::SIGCONT).unwrap();
    running.wait_with_output().unwrap()
}

fn error_after(lab: &VolumeLab, line: &str, disturb: &dyn Fn()) -> String {
    let result = run_with_pause(lab, 0, line, disturb);
    assert!(!result.status.success());
    String::from_utf8(result.stderr).unwrap()
}

#[test]
fn forwarded_import_counts_as_the_writer_and_keeps_a_second_import_out() {
    let lab = VolumeLab::new();
    let full = write_full_image(&lab);
    let line = format!("volume create data --from {full} --raw --nodes alpha,bravo");
    let result = run_with_pause(&lab, 2, &line, &|| {
        for side in 0..2 {
            let error = lab.refused(side, &line);
            assert!(error.contains("data is being restored; try again"), "{error}");
        }
    });
    assert!(result.status.success(), "{result:?}");
    assert_equals_image(&lab, "data", &full);
}

#[test]
fn import_fails_if_the_volume_returns_other_data_or_the_source_changes() {
    let lab = VolumeLab::new();
    let full = write_full_image(&lab);
    let line = |name: &str| format!("volume create {name} --from {full} --raw --copies 1 checksums=off");
    let error = error_after(&lab, &line("damaged"), &|| {
        let disk = &lab.copies("damaged")[0];
        let is_written = || fs::read(disk).unwrap()[..MIB as usize].iter().all(|byte| *byte == 1);
        until("the first write has arrived", LONG, || is_written().then_some(()).ok_or("not yet"));
        write_at(disk, 70_000, &[2]);
    });
    assert!(error.contains("other data than was written between the bytes 65536 and 131072"), "{error}");
    let error = error_after(&lab, &line("changed"), &|| write_at(Path::new(&full), 0, &[2]));
    assert!(error.contains("it has changed during the import"), "{error}");
    for name in ["damaged", "changed"] {
        assert!(Nbd::open(&lab.socket(0, name), name).is_err(), "{name} is served");
        lab.wait_for_output(0, &format!("volume delete {name} --yes"), "deleted the volume");
    }
}

/// Fills the current directory with one file of each kind. The two binary attributes are an ACL and a capability.
const CREATE_FILES: &str = r#"
mkdir -p deep/er/est empty lost+found; echo found >lost+found/file
head -c 3000000 /dev/urandom >deep/random; ln deep/random deep/er/second; ln deep/random third
truncate -s 1G sparse; echo middle | dd of=sparse bs=1M seek=500 conv=notrunc status=none
echo x >"$(printf 'line\nbreak\377')"; echo x >program; echo x >private
ln -s deep/random link; ln -s /absent/ dangling; mkfifo fifo; mknod device c 1 3
chown -h 12:34 . program link fifo deep/er; chmod 6755 program; chmod 0 private; chmod 1777 empty; chmod 2750 .
python3 -c '
import os, struct
acl = struct.pack("<I" + "HHi" * 5, 2, 1, 7, -1, 2, 5, 56, 4, 5, -1, 16, 5, -1, 32, 0, -1)
os.setxattr("deep", "system.posix_acl_default", acl)
os.setxattr("third", "system.posix_acl_access", acl)
os.setxattr("program", "security.capability", struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0))
os.setxattr("link", "trusted.on-link", b"1", follow_symlinks=False)
os.setxattr("third", "user.binary", bytes(range(256)))
os.setxattr(".", "user.empty", b"")'
touch -h -d '2001-02-03 04:05:06.789' link third deep .
"#;

/// Prints everything that a copy of the current directory must keep.
const DESCRIBE_FILES: &str = r#"
find . -printf '%p %y %m %U:%G %T@ %l\n' | sort; find . -type f -printf '%p %n %s\n' | sort; stat -c '%t:%T' device
find . -type f -size -10M -exec cksum {} + | sort; dd if=sparse bs=1M skip=500 count=1 status=none | cksum
test "$(stat -c %b sparse)" -lt 10000
find . -print0 | sort -z | xargs -0 python3 -c '
import os, sys
for path in sys.argv[1:]:
    names = sorted(it for it in os.listxattr(path, follow_symlinks=False) if "SGI_ACL" not in it)
    print(ascii(path), [(it, os.getxattr(path, it, follow_symlinks=False)) for it in names])'
"#;

/// Fails if an import has left a device, a process or a socket on this machine.
const CHECK_CLEAN: &str = "test -z \"$(pgrep -f '[n]bdfuse .*@................[.]0')$(find /dev/shimai /run/shimai/ -name '*.forward' -o -name '*@????????????????*')\"";

#[test]
fn directory_keeps_its_metadata_on_both_file_systems_and_is_not_touched() {
    let cluster = Machines::new();
    cluster.sh(
        2,
        "truncate -s 300M /srv/image; mkfs.xfs -q /srv/image; mkdir /srv/old; mount -o loop /srv/image /srv/old",
    );
    let expected = cluster.sh(2, &format!("cd /srv/old; {CREATE_FILES} {DESCRIBE_FILES}"));
    let times = "cd /srv/old; stat -c '%n %x %y %z' . deep third link";
    let before = cluster.sh(2, &format!("cd /srv/old; touch -h -a -d @1000 . deep third link; {times}"));
    cluster.sh(2, "mount -t tmpfs -o mode=1777 tmpfs /srv/old/empty; touch /srv/old/empty/other");
    let refusal = cluster.try_sh(2, "shimai volume create data --from /srv/old").unwrap_err();
    assert!(refusal.contains("mounted at /srv/old/empty") && refusal.contains("--one-file-system"), "{refusal}");
    cluster.sh(2, "mkdir -p /srv/plain/below; touch /srv/plain/file; mount -t tmpfs tmpfs /srv/plain/below");
    let in_place = "shimai volume create data --from /srv/plain --one-file-system --mount /srv/plain";
    let refusal = cluster.try_sh(2, in_place).unwrap_err();
    assert!(refusal.contains("mounts that are not copied"), "{refusal}");
    for fs in ["ext4", "xfs"] {
        let line = format!(
            "shimai volume create {fs} --from /srv/old --one-file-system --nodes alpha,bravo --mount /srv/{fs} --fs {fs} 2>&1"
        );
        let text = cluster.sh(2, &line);
        assert!(text.contains("the file system at /srv/old/empty is another one"), "{text}");
        cluster.sh(2, CHECK_CLEAN);
        let side = usize::from(text.contains("mounted on bravo"));
        assert_eq!(
            cluster.sh(side, &format!("cd /srv/{fs}; findmnt -t {fs} . >/dev/null; {DESCRIBE_FILES}")),
            expected
        );
    }
    assert_eq!(cluster.sh(2, times), before);
    let preview = "shimai volume create data --from /srv/old/deep --dry-run";
    let refusal = cluster.try_sh(2, &format!("chattr +a /srv/old/third; {preview}")).unwrap_err();
    assert!(refusal.contains("is immutable or append-only"), "{refusal}");
    cluster.sh(2, &format!("{preview} --drop-attributes 2>&1 | grep 'neither immutable nor append-only'"));
}

#[test]
fn commands_of_the_guide_import_an_image_and_put_a_directory_on_a_volume() {
    let cluster = Machines::new();
    cluster.sh(2, "mkdir /srv/data; echo kept >/srv/data/file; qemu-img create -f qcow2 /srv/debian.qcow2 8M");
    for line in commands(section(GUIDE, "Import a disk image")) {
        cluster.sh(2, &format!("cd /srv; {}", line.replace("20G", "20M")));
    }
    let [line] = &commands(section(GUIDE, "Put a directory on a volume"))[..] else { panic!("it is one command") };
    let text = cluster.sh(2, &format!("{line} 2>&1"));
    assert!(
        text.contains("the original files are now in /srv/data.before-import on charlie")
            && !text.contains("is not empty"),
        "{text}"
    );
    cluster.sh(2, "findmnt /srv/data; grep kept /srv/data/file; echo new >/srv/data/later");
    cluster
        .sh(2, "shimai node standby charlie --wait; grep kept /srv/data.before-import/file; test ! -e /srv/data/file");
    cluster.sh(2, "shimai node unstandby charlie");
    cluster.sh(cluster.mounted(), "grep kept /srv/data/file; grep new /srv/data/later");
}

#[test]
fn image_with_a_file_system_is_mounted_and_grown() {
    let cluster = Machines::new();
    cluster.sh(
        0,
        "truncate -s 300M /srv/image; mkfs.xfs -q /srv/image; mkdir /srv/old; mount -o loop /srv/image /srv/old
        echo kept >/srv/old/file
        shimai volume create data --from /srv/image 2>&1 | grep 'in use by the loop device'
        shimai volume create data --from /srv/old --mount /srv/old 2>&1 | grep 'another file system is mounted there'
        umount /srv/old",
    );
    cluster.wait(0, "shimai volume create data --from /srv/image --mount /srv/data --fs ext4 2>&1 | grep 'omit --fs'");
    cluster
        .sh(0, "shimai volume create data --from /srv/image --mount /srv/data --size 500M; grep kept /srv/data/file");
    assert!(cluster.file_system_mib() > 400);
}

#[test]
fn import_is_refused_beforehand_for_a_writer_in_its_directory_and_for_an_ext4_that_cannot_grow() {
    let cluster = Machines::new();
    cluster.sh(0, "mkdir /srv/old; echo kept >/srv/old/log; mkfs.ext4 -q -d /srv/old /srv/image 16M");
    let refusal =
        cluster.try_sh(0, "exec 3>>/srv/old/log; shimai volume create data --from /srv/old; exit").unwrap_err();
    assert!(refusal.contains("has /srv/old/log open for writing"), "{refusal}");
    cluster.sh(0, "exec 3</srv/old/log; shimai volume create data --from /srv/old --dry-run");
    match cluster.try_sh(0, "shimai volume create data --from /srv/image --mount /srv/data --size 64M") {
        Ok(_) => assert!(cluster.file_system_mib() > 48),
        Err(refusal) => {
            assert!(refusal.contains("CAP_SYS_RESOURCE") && refusal.contains("omit --size"), "{refusal}");
            assert!(cluster.try_sh(0, "shimai volume show data").is_err());
        }
    }
}

#[test]
fn failed_import_of_a_directory_leaves_no_device_and_is_mounted_only_after_its_repetition() {
    let cluster = Machines::new();
    cluster.sh(0, "mkdir /srv/data; for name in a b c d; do head -c 3M /dev/urandom >/srv/data/$name; done");
    let sums = cluster.sh(0, "cksum /srv/data/?");
    cluster.sh(
        0,
        "shimai volume create small --from /srv/data --size 8M 2>&1 | grep 'it has 12 MiB'
        shimai volume create small --from /srv/data --size 12M 2>&1 | grep 'too small'",
    );
    cluster.wait(0, "shimai volume delete small --yes");
    let line = "shimai volume create data --from /srv/data --mount /srv/data --size 32M";
    cluster.sh(0, &format!("strace -e trace=pwrite64 -e inject=pwrite64:signal=KILL:when=7 {line} || test $? = 137"));
    cluster.wait(0, CHECK_CLEAN);
    cluster.wait(1, "shimai why data | grep 'shimai volume create data --from /srv/data    (on alpha)'");
    (0..3).for_each(|side| drop(cluster.sh(side, "! findmnt /srv/data")));
    assert_eq!(
        cluster.sh(0, "shimai volume create data --from /srv/data >&2; findmnt /srv/data >&2; cksum /srv/data/?"),
        sums
    );
}

#[test]
fn mount_over_files_is_refused_unless_they_are_the_source() {
    let cluster = Machines::new();
    cluster
        .sh(0, "mkdir /srv/data; echo rows >/srv/data/table; shimai volume create bare --size 16M --nodes alpha,bravo");
    cluster.sh(1, "mkdir /srv/data; echo other >/srv/data/table");
    let create = "shimai volume create data --size 16M --nodes alpha,bravo --mount /srv/data";
    for line in [create, &format!("{create} --dry-run"), "shimai volume set bare --mount /srv/data --mkfs"] {
        let text = cluster.sh(2, &format!("! {line} 2>&1"));
        assert!(text.contains("/srv/data on alpha is not empty") && text.contains("add --force"), "{text}");
    }
    let text = cluster.sh(0, &format!("! {create} --from /srv/data 2>&1"));
    assert!(text.contains("on bravo is not empty") && !text.contains("on alpha is not empty"), "{text}");
    assert!(!cluster.sh(0, "grep rows /srv/data/table; shimai volume list").contains("data"));
    cluster.sh(0, &format!("{create} --from /srv/data --force"));
    cluster.sh(cluster.mounted(), "grep rows /srv/data/table");
}
