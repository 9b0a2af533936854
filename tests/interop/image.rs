//! Builds the VM's boot image: Debian's kernel and modules, a few programs, and four test scripts.

use super::PREFIX;
use super::architecture::Architecture;
use crate::harness::tools::{run, tool};
use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The VM's scripts, as (path, contents).
const SCRIPTS: &[(&str, &str)] = &[
    ("init", include_str!("../tools/kernel/init")),
    ("sbin/agent", include_str!("../tools/kernel/agent")),
    ("sbin/helper", include_str!("../tools/kernel/helper")),
    ("sbin/system", include_str!("../tools/kernel/system")),
];
/// The modules loaded at boot, in order, with their options. DRBD calls `/sbin/helper` instead of drbdadm.
const MODULES: &[(&str, &str)] = &[
    ("virtio_pci", ""),
    ("virtio_console", ""),
    ("virtio_blk", ""),
    ("virtio_net", ""),
    ("crc32c-intel", ""),
    ("crc32_generic", ""),
    ("sha1_generic", ""),
    ("sha256_generic", ""),
    ("md5", ""),
    ("hmac", ""),
    ("ext4", ""),
    ("drbd", "usermode_helper=/sbin/helper"),
    ("nbd", "nbds_max=4"),
];
/// Those of [`MODULES`] that the newest kernel does not have under these names. Only DRBD's tests need them there.
const REPLACED_MODULES: &[&str] = &["crc32c-intel", "crc32_generic", "sha1_generic", "sha256_generic"];
/// Modules that tests may load on demand: RAM disks, device mapper, loopback vsock, a watchdog, and access to the
/// host's files.
const OPTIONAL_MODULES: &[&str] = &["brd", "dm-mod", "vsock_loopback", "softdog", "9p", "9pnet_virtio", "overlay"];
/// The programs copied into the image, along with their libraries.
const PROGRAMS: &[&str] = &[
    "drbdadm",
    "drbdsetup",
    "drbdmeta",
    "fio",
    "mkfs.ext4",
    "fsck.ext4",
    "nbd-client",
    "blkdiscard",
    "blkid",
    "blockdev",
    "dmsetup",
    "qemu-nbd",
    "qemu-io",
];
/// The programs that drbdadm and drbdsetup execute on a kernel with DRBD 8.4.
const DRBD_84_PROGRAMS: &[&str] = &["/lib/drbd/drbdadm-84", "/lib/drbd/drbdsetup-84"];
const DIRECTORIES: &[&str] = &[
    "bin",
    "sbin",
    "usr/sbin",
    "usr/bin",
    "usr/lib",
    "lib/drbd",
    "dev",
    "proc",
    "sys",
    "etc",
    "run",
    "var/lib/drbd",
    "var/run/drbd",
    "var/lock",
    "mnt",
];

/// A kernel of Debian, which xtask unpacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kernel {
    /// Linux 6.1, the default of Debian 12. It lacks ublk.
    Debian12,
    /// Linux 6.12, the default of Debian 13.
    Debian13,
    /// The kernel of Debian 13's backports. `cargo xtask full device-packages` fetches it.
    #[allow(dead_code, reason = "only the tests of local devices use it")]
    Newest,
    /// Debian 13's for ARM64, with pages of 4 KiB. `cargo xtask full arm64` fetches it.
    #[allow(dead_code, reason = "only the tests of ARM64 use it")]
    Arm64,
    /// The same with pages of 16 KiB.
    #[allow(dead_code, reason = "only the tests of ARM64 use it")]
    Arm64With16KiBPages,
}

/// The files that a VM boots from.
pub(crate) struct Image {
    pub(crate) architecture: Architecture,
    pub(crate) kernel: PathBuf,
    /// Additional words for the kernel's command line.
    pub(crate) options: &'static str,
    pub(crate) initrd: PathBuf,
    /// A disk image that holds a cpio archive of shimai and its libraries.
    pub(crate) shimai_archive: PathBuf,
    /// The directory of these files, removed when the image is dropped.
    dir: tempfile::TempDir,
}

impl Image {
    /// Builds the image in a temporary directory.
    ///
    /// # Panics
    /// If a program or the kernel is missing. The message names the package.
    pub(crate) fn build() -> Self {
        Self::with_modules(&[])
    }

    /// Like `build`, with additional kernel modules that can be loaded.
    pub(crate) fn with_modules(additional: &[&str]) -> Self {
        Self::with_kernel(Kernel::Debian12, additional)
    }

    /// Like `with_modules`, on a kernel that also has ublk, which Debian 12's default kernel lacks. `modprobe ublk_drv`
    /// loads the driver.
    #[allow(dead_code, reason = "not every suite that includes this file uses ublk")]
    pub(crate) fn with_ublk(additional: &[&str]) -> Self {
        Self::with_kernel(Kernel::Debian13, additional)
    }

    /// Adds a program of Debian, with its libraries. The kernel unpacks concatenated archives in order.
    #[allow(dead_code, reason = "not every suite that includes this file adds programs")]
    pub(crate) fn with_program(self, name: &str) -> Self {
        let archive = pack_program(self.architecture, self.dir.path(), &self.architecture.find(name), name);
        let mut initrd = fs::File::options().append(true).open(&self.initrd).expect("the file is ours");
        initrd.write_all(&fs::read(archive).expect("the file is ours")).expect("the directory is writable");
        self
    }

    /// Replaces shimai with another build.
    #[allow(dead_code, reason = "only the benchmark runs another build")]
    pub(crate) fn with_shimai(mut self, program: &Path) -> Self {
        self.shimai_archive = pack_program(self.architecture, self.dir.path(), program, "shimai");
        self
    }

    /// Like `with_modules`, on any kernel.
    pub(crate) fn with_kernel(kernel: Kernel, additional: &[&str]) -> Self {
        let (architecture, unpacked, driver) = match kernel {
            Kernel::Debian12 => (Architecture::X86_64, "target/kernel", "drbd"),
            Kernel::Debian13 => (Architecture::X86_64, "target/kernel-ublk", "ublk_drv"),
            Kernel::Newest => (Architecture::X86_64, "target/kernel-newest", "ublk_drv"),
            Kernel::Arm64 => (Architecture::Arm64, "target/arm64/kernel", "ublk_drv"),
            Kernel::Arm64With16KiBPages => (Architecture::Arm64, "target/arm64/kernel-16k", "ublk_drv"),
        };
        let exists = |(name, _): &(&str, &str)| kernel != Kernel::Newest || !REPLACED_MODULES.contains(name);
        let portable = |(name, options)| match (name, architecture) {
            ("crc32c-intel", Architecture::Arm64) => ("crc32c_generic", options),
            _ => (name, options),
        };
        let loaded: Vec<(&str, &str)> = MODULES.iter().copied().filter(exists).map(portable).collect();
        let names: Vec<&str> = loaded.iter().map(|(name, _)| *name).collect();
        let modules = [&names[..], OPTIONAL_MODULES, additional, &[driver]].concat();
        let (kernel, version, root) = installed_kernel(unpacked, driver);
        let own = tempfile::Builder::new().prefix(PREFIX).tempdir().expect("a temporary directory can be created");
        let dir = own.path();
        let tree = dir.join("image");
        for below in DIRECTORIES {
            fs::create_dir_all(tree.join(below)).expect("the directory is writable");
        }
        let put = |from: &Path, to: &str| {
            let to = tree.join(to.trim_start_matches('/'));
            fs::create_dir_all(to.parent().expect("it is below the tree")).expect("the directory is writable");
            fs::copy(from, &to).unwrap_or_else(|error| panic!("{}: {error}", from.display()));
        };
        copy_modules(&root, &version, &modules, &tree, &put);
        put(&architecture.find("busybox"), "bin/busybox");
        let mut libraries = BTreeSet::new();
        let programs = PROGRAMS.iter().map(|name| (architecture.find(name), format!("usr/sbin/{name}")));
        let others = DRBD_84_PROGRAMS.iter().map(|path| (architecture.file(path), (*path).to_owned()));
        for (from, to) in programs.chain(others) {
            put(&from, &to);
            libraries.extend(architecture.libraries_of(&from));
        }
        libraries.iter().for_each(|library| put(&architecture.file(library), library));
        for (path, text) in SCRIPTS {
            let path = tree.join(path);
            fs::write(&path, text).expect("the directory is writable");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("the file is ours");
        }
        let lines: String = loaded.iter().map(|(name, options)| format!("{name} {options}\n")).collect();
        fs::write(tree.join("etc/modules"), lines).expect("the directory is writable");
        let initrd = dir.join("initrd");
        pack(&tree, &initrd);
        fs::remove_dir_all(&tree).expect("the directory is writable");
        // shimai is kept out of the initrd because it is large and few scenarios run it in a VM.
        let shimai_archive = pack_program(architecture, dir, &architecture.shimai(), "shimai");
        Self { architecture, kernel, options: "", initrd, shimai_archive, dir: own }
    }
}

/// Packs a program as `/usr/sbin/NAME` into its own archive, with its libraries.
fn pack_program(architecture: Architecture, dir: &Path, program: &Path, name: &str) -> PathBuf {
    let tree = dir.join(name);
    let archive = dir.join(name).with_extension("img");
    let libraries = architecture.libraries_of(program).into_iter().map(|path| (architecture.file(&path), path));
    for (from, to) in libraries.chain([(program.to_owned(), format!("/usr/sbin/{name}"))]) {
        let to = tree.join(to.trim_start_matches('/'));
        fs::create_dir_all(to.parent().expect("it is below the tree")).expect("the directory is writable");
        fs::copy(&from, &to).unwrap_or_else(|error| panic!("{}: {error}", from.display()));
    }
    // With debug information it would fill the VM's file system, which is half of its memory.
    run(architecture.build_tool("strip").arg("--strip-debug").arg(tree.join("usr/sbin").join(name)));
    pack(&tree, &archive);
    fs::remove_dir_all(&tree).expect("the directory is writable");
    archive
}

/// Returns the newest kernel with this block driver, its version, and the root directory that contains its modules. It
/// looks in the directory `unpacked` first, and then on the host.
fn installed_kernel(unpacked: &str, driver: &str) -> (PathBuf, String, PathBuf) {
    for root in [Path::new(env!("CARGO_MANIFEST_DIR")).join(unpacked), PathBuf::from("/")] {
        let entries = fs::read_dir(root.join("boot")).into_iter().flatten().flatten();
        let kernels = entries.filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let version = name.strip_prefix("vmlinuz-")?.to_owned();
            let drivers = fs::read_dir(root.join("lib/modules").join(&version).join("kernel/drivers/block")).ok()?;
            let has_driver = drivers.flatten().any(|it| it.file_name().to_string_lossy().starts_with(driver));
            has_driver.then(|| (entry.path(), version))
        });
        if let Some((kernel, version)) = kernels.max() {
            return (kernel, version, root);
        }
    }
    panic!(
        "{unpacked} has no kernel with the driver {driver}; `cargo xtask test packages` fetches one from Debian, and `cargo xtask full device-packages` the newest"
    )
}

fn copy_modules(root: &Path, version: &str, names: &[&str], tree: &Path, put: &impl Fn(&Path, &str)) {
    let modules = root.join("lib/modules").join(version);
    if !modules.join("modules.dep").is_file() {
        run(tool("depmod").arg("-b").arg(root).arg(version));
    }
    let mut files = BTreeSet::new();
    for module in names {
        let mut command = tool("modprobe");
        command.args(["--show-depends", "--dirname"]).arg(root).args(["--set-version", version, module]);
        let listed = run(&mut command);
        files.extend(
            listed.lines().filter_map(|line| Some(line.strip_prefix("insmod ")?.split(' ').next()?.to_owned())),
        );
    }
    for file in &files {
        let path = Path::new(file);
        let below = path.strip_prefix(root).unwrap_or(path).to_string_lossy().into_owned();
        put(path, &below);
        if below.ends_with(".xz") {
            // Decompression is slow in the emulator.
            run(tool("busybox").arg("unxz").arg(tree.join(below.trim_start_matches('/'))));
        }
    }
    for list in ["modules.order", "modules.builtin"] {
        put(&modules.join(list), &format!("lib/modules/{version}/{list}"));
    }
    run(tool("depmod").arg("-b").arg(tree).arg(version));
}

/// Packs `tree` as a cpio archive in initramfs format.
fn pack(tree: &Path, initrd: &Path) {
    let names = run(tool("find").current_dir(tree).arg("."));
    let out = fs::File::create(initrd).expect("the directory is writable");
    let mut command: Command = tool("cpio");
    command.current_dir(tree).args(["--create", "--format=newc", "--quiet"]);
    let mut child = command.stdin(Stdio::piped()).stdout(out).spawn().expect("cpio can be run");
    child.stdin.take().expect("it is piped").write_all(names.as_bytes()).expect("cpio reads names");
    let status = child.wait().expect("it is our child");
    assert!(status.success(), "cpio: {status}");
}
