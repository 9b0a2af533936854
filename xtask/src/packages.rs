//! The programs that the tests need. Missing ones are installed when running as root on Debian, and listed otherwise.

use crate::steps::{Step, run};
use anyhow::{Context, Result, bail};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A Debian package, and files of which one exists when it is installed.
type Package = (&'static str, &'static [&'static str]);

/// Packages, and the steps of `cargo xtask test` and `ci` that need them.
struct Group {
    steps: &'static [&'static str],
    packages: &'static [Package],
}

const GROUPS: &[Group] = &[
    Group {
        steps: &["scripts", "e2e"],
        packages: &[
            ("shellcheck", &["/usr/bin/shellcheck"]),
            ("libperl-critic-perl", &["/usr/bin/perlcritic"]),
            ("python3-pip", &["/usr/bin/pip3"]),
            ("npm", &["/usr/bin/npm", "/usr/local/bin/npm"]),
        ],
    },
    Group {
        steps: &["system-unit", "e2e", "cluster"],
        packages: &[
            ("dbus-daemon", &["/usr/bin/dbus-daemon"]),
            ("resource-agents", &["/usr/lib/ocf/resource.d/heartbeat/pgsql"]),
        ],
    },
    Group {
        steps: &["basic-e2e", "drbd-utils", "e2e", "interop", "cluster"],
        packages: &[("drbd-utils", &["/usr/sbin/drbdmeta", "/sbin/drbdmeta"])],
    },
    Group {
        steps: &["scheduler", "e2e", "cluster"],
        packages: &[("pacemaker", &["/usr/sbin/pacemakerd"]), ("pacemaker-cli-utils", &["/usr/sbin/crm_simulate"])],
    },
    Group {
        steps: &["scheduler"],
        packages: &[
            ("pcs", &["/usr/sbin/pcs"]),
            ("crmsh", &["/usr/sbin/crm"]),
            ("resource-agents", &["/usr/lib/ocf/resource.d/heartbeat/pgsql"]),
        ],
    },
    Group {
        steps: &["fencing", "e2e", "cluster"],
        packages: &[
            ("fence-agents", &["/usr/sbin/fence_ipmilan"]),
            ("openipmi", &["/usr/bin/ipmi_sim"]),
            ("ipmitool", &["/usr/bin/ipmitool"]),
        ],
    },
    Group {
        steps: &["basic-e2e", "basic-cluster", "address", "e2e", "interop", "cluster"],
        packages: &[IPROUTE, ("iptables", &["/usr/sbin/iptables", "/sbin/iptables", "/usr/bin/iptables"])],
    },
    Group {
        steps: &["basic-e2e", "e2e", "interop", "cluster"],
        packages: &[
            ("libnbd-bin", &["/usr/bin/nbdinfo"]),
            ("fio", &["/usr/bin/fio"]),
            ("qemu-utils", &["/usr/bin/qemu-img"]),
        ],
    },
    Group {
        steps: &["address", "e2e", "interop", "cluster"],
        packages: &[("iputils-ping", &["/usr/bin/ping", "/bin/ping"])],
    },
    Group {
        steps: &["e2e", "interop", "cluster"],
        packages: &[
            ("python3-libnbd", &["/usr/lib/python3/dist-packages/nbd.py"]),
            ("nbdkit", &["/usr/sbin/nbdkit", "/usr/bin/nbdkit"]),
            ("e2fsprogs", &["/usr/sbin/mkfs.ext4", "/sbin/mkfs.ext4"]),
            ("fuse3", &["/usr/bin/fusermount3"]),
            ("faketime", &["/usr/bin/faketime"]),
            ("procps", &["/usr/bin/pkill"]),
        ],
    },
    Group {
        steps: &["e2e", "cluster"],
        packages: &[
            ("xfsprogs", &["/usr/sbin/xfs_io"]),
            ("postgresql-15", &["/usr/lib/postgresql/15/bin/postgres"]),
            ("postgresql-contrib", &["/usr/share/postgresql/15/extension/amcheck.control"]),
            ("corosync", &["/usr/sbin/corosync"]),
            ("pcs", &["/usr/sbin/pcs"]),
            ("util-linux-extra", &["/usr/bin/fincore"]),
            ("strace", &["/usr/bin/strace"]),
            ("systemd", &["/usr/bin/systemd-socket-activate"]),
            ("dbus", &["/lib/systemd/system/dbus.service"]),
            ("curl", &["/usr/bin/curl"]),
        ],
    },
    Group {
        steps: &["csi"],
        packages: &[
            ("python3-pip", &["/usr/bin/pip3"]),
            ("age", &["/usr/bin/age"]),
            IPROUTE,
            ("libnbd-bin", &["/usr/bin/nbdinfo"]),
            ("fuse3", &["/usr/bin/fusermount3"]),
            ("e2fsprogs", &["/usr/sbin/mkfs.ext4", "/sbin/mkfs.ext4"]),
            ("xfsprogs", &["/usr/sbin/xfs_io"]),
        ],
    },
    Group {
        steps: &["matrix", "sweep"],
        packages: &[
            ("python3", &["/usr/bin/python3"]),
            IPROUTE,
            ("libnbd-bin", &["/usr/bin/nbdinfo"]),
            ("fuse3", &["/usr/bin/fusermount3"]),
            ("e2fsprogs", &["/usr/sbin/mkfs.ext4", "/sbin/mkfs.ext4"]),
            ("resource-agents", &["/usr/lib/ocf/resource.d/heartbeat/pgsql"]),
        ],
    },
    Group {
        steps: &["sweep"],
        packages: &[
            ("gcc", &["/usr/bin/cc"]),
            ("binutils", &["/usr/bin/nm"]),
            ("python3-pip", &["/usr/bin/pip3"]),
            ("qemu-utils", &["/usr/bin/qemu-img"]),
        ],
    },
    Group {
        steps: &["interop", "cluster"],
        packages: &[
            ("qemu-system-x86", &["/usr/bin/qemu-system-x86_64"]),
            ("busybox-static", &["/usr/bin/busybox", "/bin/busybox"]),
            ("kmod", &["/usr/sbin/modprobe", "/sbin/modprobe"]),
            ("cpio", &["/usr/bin/cpio", "/bin/cpio"]),
            ("dmsetup", &["/usr/sbin/dmsetup", "/sbin/dmsetup"]),
            ("nbd-client", &["/usr/sbin/nbd-client", "/sbin/nbd-client"]),
        ],
    },
    Group {
        steps: &["ecosystem-packages", "cluster"],
        packages: &[
            ("debootstrap", &["/usr/sbin/debootstrap"]),
            ("python3-pip", &["/usr/bin/pip3"]),
            ("npm", &["/usr/bin/npm", "/usr/local/bin/npm"]),
        ],
    },
    Group {
        steps: &["cluster"],
        packages: &[
            ("age", &["/usr/bin/age"]),
            ("lvm2", &["/usr/sbin/lvm", "/sbin/lvm"]),
            ("cryptsetup-bin", &["/usr/sbin/cryptsetup", "/sbin/cryptsetup"]),
            ("btrfs-progs", &["/usr/sbin/mkfs.btrfs", "/sbin/mkfs.btrfs"]),
            ("msmtp", &["/usr/bin/msmtp"]),
            ("python3-aiosmtpd", &["/usr/lib/python3/dist-packages/aiosmtpd/smtp.py"]),
            ("snmp", &["/usr/bin/snmptrap"]),
            ("snmptrapd", &["/usr/sbin/snmptrapd"]),
            ("nginx-light", &["/usr/sbin/nginx"]),
            ("haproxy", &["/usr/sbin/haproxy"]),
            ("keepalived", &["/usr/sbin/keepalived"]),
            ("crmsh", &["/usr/sbin/crm"]),
            ("libxml2-utils", &["/usr/bin/xmllint"]),
            ("prometheus", &["/usr/bin/prometheus"]),
            ("snmpd", &["/usr/sbin/snmpd"]),
            ("lintian", &["/usr/bin/lintian"]),
            ("rpm", &["/usr/bin/rpmbuild"]),
            ("podman", &["/usr/bin/podman"]),
            ("crun", &["/usr/bin/crun"]),
            ("docker.io", &["/usr/sbin/dockerd"]),
            ("sqlite3", &["/usr/bin/sqlite3"]),
            ("docker-compose", &["/usr/bin/docker-compose"]),
            ("chromium", &["/usr/bin/chromium"]),
            ("fonts-dejavu-core", &["/usr/share/fonts/truetype/dejavu/DejaVuSans.ttf"]),
            OPENSSL,
        ],
    },
];

/// The steps that boot the emulated machine.
const VM_STEPS: [&str; 2] = ["interop", "cluster"];

/// The kernels of the emulated machine: where each is unpacked, and its metapackages, of which the first known one is
/// used. They are not installed, because that would change the host's boot configuration.
const KERNELS: [(&str, &[&str]); 2] = [
    // Debian's default kernel, which has DRBD as a module.
    ("target/kernel", &["linux-image-amd64"]),
    // A kernel with ublk. From Debian 13 on the default one has it.
    ("target/kernel-ublk", &["linux-image-6.12-amd64", "linux-image-amd64"]),
];

/// The packages with the programs of `tests/interop/image.rs`, for the emulated ARM machine.
const ARM64_PACKAGES: &str = "busybox-static,dmsetup,drbd-utils,e2fsprogs,fio,nbd-client,qemu-utils,util-linux";

/// The keys that sign Debian's suites.
const DEBIAN_KEYS: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// The `nbdfuse` package, split from `libnbd-bin` in Debian 13.
const NBDFUSE: Package = ("nbdfuse", &["/usr/bin/nbdfuse"]);

/// The C++ compiler, which only libFuzzer needs.
const COMPILER: Package = ("g++", &["/usr/bin/g++", "/usr/bin/c++"]);

const IPROUTE: Package = ("iproute2", &["/usr/sbin/ip", "/sbin/ip", "/usr/bin/ip", "/bin/ip"]);

const MMDEBSTRAP: Package = ("mmdebstrap", &["/usr/bin/mmdebstrap"]);

const OPENSSL: Package = ("openssl", &["/usr/bin/openssl"]);

/// The file that controls whether Debian's PostgreSQL packages create a default cluster.
const CLUSTER_POLICY: &str = "/etc/postgresql-common/createcluster.conf";

/// The program that Debian's packages ask before they start their daemons.
const START_POLICY: &str = "/usr/sbin/policy-rc.d";

/// Packages whose daemons would run from the next boot on, as a cluster of one or with an open port.
const DAEMONS: &[(&str, &str)] = &[
    ("ceph-mon", "ceph.target"),
    ("ceph-mon", "rbdmap"),
    ("radosgw", "ceph-radosgw.target"),
    ("radosgw", "radosgw"),
    ("containerd", "containerd"),
    ("docker.io", "containerd"),
    ("docker.io", "docker"),
    ("docker.io", "docker.socket"),
    ("corosync", "corosync"),
    ("pacemaker", "pacemaker"),
    ("pcs", "pcsd"),
    ("pcs", "pcsd-ruby"),
    ("snmptrapd", "snmptrapd.socket"),
    ("nginx-light", "nginx"),
    ("haproxy", "haproxy"),
    ("keepalived", "keepalived"),
    ("prometheus", "prometheus"),
    ("snmpd", "snmpd"),
    ("podman", "podman"),
    ("podman", "podman.socket"),
    ("podman", "podman-restart"),
    ("podman", "podman-auto-update"),
    ("podman", "podman-auto-update.timer"),
    ("resource-agents", "logd"),
];

/// The rustup components, as (step and cargo subcommand, component).
const COMPONENTS: &[(&str, &str)] = &[("fmt", "rustfmt"), ("clippy", "clippy")];

/// Installs what every step of every tier needs.
pub(crate) fn install() -> Result<()> {
    install_for(|_| true)
}

/// Lists the packages that the chosen steps need, then installs the missing ones.
pub(crate) fn install_for(is_selected: impl Fn(&str) -> bool) -> Result<()> {
    let needed = needed_by(&is_selected);
    let names =
        |keep: &dyn Fn(&Package) -> bool| needed.iter().filter(|it| keep(it)).map(|it| it.0).collect::<Vec<_>>();
    println!("Debian packages that these steps need: {}", names(&|_| true).join(" "));
    let missing = names(&|it| !is_installed(it));
    println!("to be installed: {}", if missing.is_empty() { "none".into() } else { missing.join(" ") });
    let is_linted = std::env::var_os(crate::lints::VARIABLE).is_some();
    for (command, component) in COMPONENTS.iter().filter(|(step, _)| is_linted || is_selected(step)) {
        let version = Command::new("cargo").args([command, "--version"]).output();
        if !version.is_ok_and(|output| output.status.success()) {
            run(Command::new("rustup").args(["component", "add", component]))?;
        }
    }
    let mut installed: Vec<&str> = Vec::new();
    // Installing a package can remove a backport that conflicts with it. The next round installs this release's version.
    loop {
        let missing = names(&|it| !is_installed(it) && !installed.contains(&it.0));
        if missing.is_empty() {
            break;
        }
        if missing.contains(&"postgresql-15") {
            disable_default_postgres_cluster()?;
        }
        apt_install(&missing)?;
        installed.extend(missing);
    }
    if needed.iter().any(|it| it.0 == "fuse3") {
        install_missing(&[NBDFUSE])?;
    }
    if let Some(package) = names(&|it| !is_installed(it)).first() {
        bail!("{package} conflicts with the other packages that the tests need: installing those removed it");
    }
    if VM_STEPS.into_iter().any(is_selected) { KERNELS.into_iter().try_for_each(unpack_kernel) } else { Ok(()) }
}

/// Installs the packages of these steps if this machine can run them. After a failure, [`obstacle`] names what is missing.
pub(crate) fn try_install_for(steps: &[Step]) {
    let is_selected = |name: &str| steps.iter().any(|step| step.name == name);
    if !needed_by(&is_selected).iter().all(is_installed)
        && may_install()
        && has_namespaces()
        && let Err(error) = install_for(is_selected)
    {
        eprintln!("cannot install the packages, so the steps that need them are left out: {error:#}");
    }
}

/// Why this machine cannot run a step of `cargo xtask test`, and what to do. `None` if it can.
pub(crate) fn obstacle(step: &str) -> Option<String> {
    let needed = needed_by(&|it| it == step);
    // The steps that need packages are also those that create network namespaces.
    if needed.is_empty() {
        return None;
    }
    let missing: Vec<&str> = needed.iter().filter(|it| !is_installed(it)).map(|it| it.0).collect();
    describe_obstacle(is_root(), has_namespaces(), &missing)
}

fn has_namespaces() -> bool {
    Command::new("unshare").args(["--net", "--mount", "true"]).output().is_ok_and(|output| output.status.success())
}

fn describe_obstacle(is_root: bool, has_namespaces: bool, missing: &[&str]) -> Option<String> {
    let privilege = match (is_root, has_namespaces) {
        (false, _) => Some("it creates network namespaces, so run it as root".to_owned()),
        (true, false) => Some("`unshare --net --mount true` fails; in a container, add --privileged".to_owned()),
        (true, true) => None,
    };
    let programs = (!missing.is_empty()).then(|| format!("install these (Debian's names): {}", missing.join(" ")));
    privilege.into_iter().chain(programs).reduce(|first, second| format!("{first}; {second}"))
}

fn needed_by(is_selected: &impl Fn(&str) -> bool) -> Vec<Package> {
    let groups = GROUPS.iter().filter(|group| group.steps.iter().any(|step| is_selected(step)));
    let mut needed: Vec<Package> = groups.flat_map(|group| group.packages).copied().collect();
    needed.sort_unstable();
    needed.dedup();
    needed
}

/// Downloads and unpacks a kernel for the test VM, unless one is already there.
fn unpack_kernel((dir, metapackages): (&str, &[&str])) -> Result<()> {
    unpack_kernel_from(None, dir, metapackages)
}

/// Installs what only `full devices` needs: the newest kernel, and the compiler for SELinux policies.
pub(crate) fn install_for_devices() -> Result<()> {
    install_for(|step| step == "cluster")?;
    install_missing(&[("secilc", &["/usr/bin/secilc"])])?;
    let backports = Some(Source { suite: "trixie-backports", architecture: "amd64" });
    unpack_kernel_from(backports, "target/kernel-newest", &["linux-image-amd64/trixie-backports"])
}

/// Installs the programs that build a package for ARM64.
pub(crate) fn install_cross_compiler() -> Result<()> {
    install_missing(&[
        ("gcc-aarch64-linux-gnu", &["/usr/bin/aarch64-linux-gnu-gcc"]),
        ("libc6-dev-arm64-cross", &["/usr/aarch64-linux-gnu/lib/libc.so"]),
        ("qemu-user", &["/usr/bin/qemu-aarch64"]),
    ])
}

/// Installs what only `full arm64` needs: the emulator, and the kernels and programs of its machines.
pub(crate) fn install_for_arm64() -> Result<()> {
    install_for(|step| step == "cluster")?;
    install_missing(&[("qemu-system-arm", &["/usr/bin/qemu-system-aarch64"]), MMDEBSTRAP])?;
    let trixie = Some(Source { suite: "trixie", architecture: "arm64" });
    unpack_kernel_from(trixie, "target/arm64/kernel", &["linux-image-arm64"])?;
    unpack_kernel_from(trixie, "target/arm64/kernel-16k", &["linux-image-arm64-16k"])?;
    let root = Path::new("target/arm64/root");
    if root.exists() {
        return Ok(());
    }
    let partial = root.with_extension("partial");
    let _ = fs::remove_dir_all(&partial);
    // This variant only unpacks the packages, so it runs none of their programs.
    let mut command = Command::new("mmdebstrap");
    command.args(["--variant=extract", "--architectures=arm64", &format!("--include={ARM64_PACKAGES}"), "bookworm"]);
    run(command.arg(&partial).arg("http://deb.debian.org/debian"))?;
    Ok(fs::rename(partial, root)?)
}

/// Like [`unpack_kernel`], from the machine's own sources or from another suite of Debian.
fn unpack_kernel_from(source: Option<Source>, dir: &str, metapackages: &[&str]) -> Result<()> {
    let dir = std::path::absolute(dir)?;
    let is_installed = fs::read_dir(dir.join("boot")).is_ok_and(|mut entries| entries.next().is_some());
    if is_installed {
        return Ok(());
    }
    let download = Download::begin(&dir, source)?;
    let is_image = |name: &String| name.starts_with("linux-image-");
    let image =
        metapackages.iter().find_map(|metapackage| download.dependencies(metapackage).into_iter().find(is_image));
    let image = image.with_context(|| {
        format!("{} is unknown; is this Debian, and has `apt-get update` been run?", metapackages[0])
    })?;
    let release = image.trim_start_matches("linux-image-");
    // From Linux 6.19 on, the kernel and its modules are in packages of their own.
    let mut packages = download.dependencies(&image);
    packages.retain(|name| name.ends_with(release));
    packages.push(image.clone());
    let root = download.unpack(&packages)?;
    // Later packages have all files below /usr, and leave the copy in /boot to their installation.
    if !root.join("lib").exists() {
        std::os::unix::fs::symlink("usr/lib", root.join("lib"))?;
    }
    let kernel = root.join(format!("boot/vmlinuz-{release}"));
    if !kernel.exists() {
        fs::create_dir_all(root.join("boot"))?;
        fs::rename(root.join("lib/modules").join(release).join("vmlinuz"), kernel)?;
    }
    download.finish(&dir)?;
    println!("unpacked: {image}, for the emulated machine");
    Ok(())
}

/// A part of Debian's archive that the machine's own sources may lack.
#[derive(Clone, Copy)]
struct Source {
    suite: &'static str,
    architecture: &'static str,
}

/// A directory in which packages are downloaded and unpacked. The machine's own sources and package lists stay as they are.
struct Download {
    partial: PathBuf,
    /// The options with which apt uses another suite.
    options: Vec<String>,
}

impl Download {
    fn begin(dir: &Path, source: Option<Source>) -> Result<Self> {
        let mut download = Self { partial: dir.with_extension("partial"), options: Vec::new() };
        let _ = fs::remove_dir_all(&download.partial);
        fs::create_dir_all(download.partial.join("lists/partial"))?;
        let Some(Source { suite, architecture }) = source else { return Ok(download) };
        let source = format!("deb [signed-by={DEBIAN_KEYS}] http://deb.debian.org/debian {suite} main\n");
        fs::write(download.partial.join("sources.list"), source)?;
        let places = [
            ("Etc::SourceList", "sources.list"),
            ("Etc::SourceParts", "lists/partial"),
            ("State::Lists", "lists"),
            ("Cache", ""),
        ];
        download.options =
            places.map(|(option, name)| format!("-oDir::{option}={}", download.partial.join(name).display())).into();
        download.options.extend(["Architecture", "Architectures"].map(|it| format!("-oAPT::{it}={architecture}")));
        run(download.apt("apt-get").args(["update", "-q"]))?;
        Ok(download)
    }

    fn apt(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.args(&self.options).current_dir(&self.partial).env("LC_ALL", "C");
        command
    }

    /// The packages on which one depends. There are none if it is unknown.
    fn dependencies(&self, package: &str) -> Vec<String> {
        let listed = self.apt("apt-cache").args(["depends", "--important", package]).output();
        let listed = listed.map(|it| String::from_utf8_lossy(&it.stdout).into_owned()).unwrap_or_default();
        listed.lines().filter_map(|line| line.trim().strip_prefix("Depends: ")).map(str::to_owned).collect()
    }

    /// Returns the directory that has the files of the packages.
    fn unpack(&self, packages: &[String]) -> Result<PathBuf> {
        let root = self.partial.join("root");
        run(self.apt("apt-get").args(["download", "-q"]).args(packages))?;
        let files = fs::read_dir(&self.partial)?.flatten().map(|entry| entry.path());
        for file in files.filter(|path| path.extension().is_some_and(|it| it == "deb")) {
            run(Command::new("dpkg-deb").arg("--extract").arg(file).arg(&root))?;
        }
        Ok(root)
    }

    /// Moves the unpacked files to `dir`, and removes the rest.
    fn finish(self, dir: &Path) -> Result<()> {
        fs::rename(self.partial.join("root"), dir)?;
        Ok(fs::remove_dir_all(self.partial)?)
    }
}

/// Installs libvirt for its dependencies, and unpacks that of Debian 12's backports, whose guests can reconnect to NBD servers.
pub(crate) fn install_libvirt() -> Result<()> {
    const PARTS: [&str; 6] = ["0", "-clients", "-common", "-daemon", "-daemon-common", "-daemon-driver-qemu"];
    install_missing(&[
        ("libvirt-daemon", &["/usr/sbin/libvirtd"]),
        ("libvirt-clients", &["/usr/bin/virsh"]),
        ("qemu-system-x86", &["/usr/bin/qemu-system-x86_64"]),
        ("binutils", &["/usr/bin/objcopy"]),
    ])?;
    let dir = std::path::absolute("target/libvirt")?;
    if dir.exists() {
        return Ok(());
    }
    let download = Download::begin(&dir, Some(Source { suite: "bookworm-backports", architecture: "amd64" }))?;
    download.unpack(&PARTS.map(|part| format!("libvirt{part}/bookworm-backports")))?;
    download.finish(&dir)
}

/// Installs the C++ compiler for fuzzing, if it is missing.
pub(crate) fn install_compiler() -> Result<()> {
    install_missing(&[COMPILER])
}

/// Installs the test packages, `perf`, `nft` and Ceph, for the benchmarks.
pub(crate) fn install_for_benchmarks() -> Result<()> {
    install()?;
    install_missing(&[
        ("linux-perf", &["/usr/bin/perf"]),
        ("time", &["/usr/bin/time"]),
        ("nftables", &["/usr/sbin/nft"]),
        ("ceph-mon", &["/usr/bin/ceph-mon"]),
        ("ceph-osd", &["/usr/bin/ceph-osd"]),
    ])
}

/// Installs Ceph with its S3 gateway.
pub(crate) fn install_ceph_gateway() -> Result<()> {
    install_missing(&[
        ("ceph-mon", &["/usr/bin/ceph-mon"]),
        ("ceph-osd", &["/usr/bin/ceph-osd"]),
        ("radosgw", &["/usr/bin/radosgw"]),
    ])
}

/// Installs the programs that build the image for Kubernetes.
pub(crate) fn install_image_builder() -> Result<()> {
    install_missing(&[MMDEBSTRAP, OPENSSL])
}

/// Installs a container runtime and PostgreSQL from Debian, and Kubernetes, Helm and Nomad from conda-forge.
pub(crate) fn install_kubernetes() -> Result<()> {
    disable_default_postgres_cluster()?;
    install_missing(&[
        ("runc", &["/usr/sbin/runc", "/usr/bin/runc"]),
        ("containerd", &["/usr/bin/containerd"]),
        ("containernetworking-plugins", &["/usr/lib/cni/ptp"]),
        ("busybox-static", &["/usr/bin/busybox", "/bin/busybox"]),
        IPROUTE,
        ("python3-pip", &["/usr/bin/pip3"]),
        ("age", &["/usr/bin/age"]),
        ("procps", &["/usr/bin/pgrep"]),
        ("curl", &["/usr/bin/curl"]),
        ("postgresql-15", &["/usr/lib/postgresql/15/bin/postgres"]),
    ])?;
    let tools = std::path::absolute("target/kubernetes/tools")?;
    if ["kubelet", "kubectl", "helm", "etcd", "nomad"].iter().all(|program| tools.join("bin").join(program).exists()) {
        return Ok(());
    }
    let mut command = Command::new("micromamba");
    command.args(["create", "--quiet", "--yes", "--override-channels", "--channel=conda-forge", "--prefix"]).arg(tools);
    command.args(["kubernetes-server=1.34", "kubernetes-client=1.34", "kubernetes-helm=4", "etcd=3.4", "nomad=1.11"]);
    run(&mut command).context("cannot install Kubernetes from conda-forge, which needs the program micromamba")
}

/// Builds the test programs of other projects.
pub(crate) fn build_third_party() -> Result<()> {
    install_missing(&[
        ("libglib2.0-dev", &["/usr/include/glib-2.0"]),
        ("libgnutls28-dev", &["/usr/include/gnutls"]),
        ("libnbd-dev", &["/usr/include/libnbd.h"]),
        ("bison", &["/usr/bin/bison"]),
        ("flex", &["/usr/bin/flex"]),
        ("make", &["/usr/bin/make"]),
        ("xz-utils", &["/usr/bin/xz"]),
        OPENSSL,
    ])?;
    run(Command::new("tests/tools/build-outside").arg("target/outside"))
}

fn install_missing(rows: &[Package]) -> Result<()> {
    rows.iter().filter(|row| !is_installed(row)).try_for_each(|(package, _)| apt_install(&[package]))
}

/// Keeps the PostgreSQL package from creating and starting the cluster `main`. The tests create their own.
fn disable_default_postgres_cluster() -> Result<()> {
    let path = Path::new(CLUSTER_POLICY);
    if path.exists() || !may_install() {
        return Ok(());
    }
    let dir = path.parent().context("the file has no parent directory")?;
    fs::create_dir_all(dir).and_then(|()| fs::write(path, "create_main_cluster = false\n"))?;
    println!("wrote {CLUSTER_POLICY}: no cluster `main`");
    Ok(())
}

fn is_installed((_, files): &Package) -> bool {
    files.iter().any(|file| Path::new(file).exists())
}

fn apt_install(packages: &[&str]) -> Result<()> {
    if !may_install() {
        bail!("missing programs; install these (Debian's names) and try again: {}", packages.join(" "));
    }
    // One repository that is out of reach fails the update, although the others may have the packages.
    if let Err(error) = run(Command::new("apt-get").args(["update", "-q"])) {
        eprintln!("continuing with the package lists that apt has: {error:#}");
    }
    let mut command = Command::new("apt-get");
    command.args(["install", "-q", "-y", "--no-install-recommends"]).args(packages);
    without_daemons(packages, || run(command.env("DEBIAN_FRONTEND", "noninteractive")))
}

/// Runs `install` without starting the packages' daemons, and disables them. The tests start their own.
fn without_daemons(packages: &[&str], install: impl FnOnce() -> Result<()>) -> Result<()> {
    let is_created_here = !Path::new(START_POLICY).exists();
    if is_created_here {
        fs::write(START_POLICY, "#!/bin/sh\nexit 101\n")?;
        fs::set_permissions(START_POLICY, fs::Permissions::from_mode(0o755))?;
    }
    let installed = install();
    if is_created_here {
        fs::remove_file(START_POLICY)?;
    }
    installed?;
    for (package, daemon) in DAEMONS {
        if packages.contains(package) && Path::new("/usr/bin/systemctl").exists() {
            run(Command::new("systemctl").args(["disable", "--quiet", daemon]))?;
        }
    }
    Ok(())
}

fn may_install() -> bool {
    Path::new("/etc/debian_version").exists() && is_root()
}

fn is_root() -> bool {
    Command::new("id").arg("-u").output().is_ok_and(|output| output.stdout.trim_ascii() == b"0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_gets_only_its_own_packages() {
        let names = |step: &str| needed_by(&|it| it == step).into_iter().map(|it| it.0).collect::<Vec<_>>();
        assert_eq!(names("drbd-utils"), ["drbd-utils"]);
        assert_eq!(names("sim"), [""; 0]);
        assert!(names("cluster").contains(&"chromium") && !names("e2e").contains(&"chromium"));
    }

    #[test]
    fn the_test_command_needs_six_packages() {
        let needed = needed_by(&|step| crate::tiers::TEST.iter().any(|it| it.name.starts_with(step)));
        let names: Vec<&str> = needed.into_iter().map(|it| it.0).collect();
        assert_eq!(names, ["drbd-utils", "fio", "iproute2", "iptables", "libnbd-bin", "qemu-utils"]);
    }

    #[test]
    fn an_obstacle_names_all_that_is_missing() {
        assert_eq!(obstacle("unit"), None);
        assert_eq!(describe_obstacle(true, true, &[]), None);
        assert!(describe_obstacle(true, false, &[]).unwrap().contains("--privileged"));
        assert_eq!(
            describe_obstacle(false, false, &["fio"]).unwrap(),
            "it creates network namespaces, so run it as root; install these (Debian's names): fio"
        );
    }

    #[test]
    fn every_group_names_existing_steps() {
        for name in GROUPS.iter().flat_map(|group| group.steps).chain(&VM_STEPS) {
            assert!(crate::tiers::named_steps().any(|step| step.name == *name), "there is no step {name}");
        }
    }
}
