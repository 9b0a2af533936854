//! The type of a step, and the tables of the long runs, the benchmarks and the release files. `tiers` has the test tiers.

use crate::bench::{
    ceph, checksums, comparisons, configuration, copies, defaults, monitoring, postgres, scaling, training, volumes,
};
use crate::run::{Priority, Profile, RunTests, Scope};
use crate::suites::{
    SKIP_ARM64, SKIP_GUESTS, SKIP_LARGE_CONFIGURATIONS, SKIP_RECOVERY_TIMES, SKIP_REPORTS, SKIP_SATURATION,
    SKIP_STALL_TIMES, Suite,
};
use crate::tiers::{self, ECOSYSTEM_PACKAGES, SKIP_UNITS, SKIP_WORKLOADS};
use crate::{csi, dist, fuzz, lints, matrix, packages, sweep};
use anyhow::{Context, Result, bail};
use std::process::Command;

/// One step of a run.
pub(crate) struct Step {
    /// The name on the command line.
    pub(crate) name: &'static str,
    /// What the step checks.
    pub(crate) heading: &'static str,
    pub(crate) work: Work,
}

/// What a step does.
pub(crate) enum Work {
    /// Runs cargo with `arguments`, and with the variables in `environment` unless they are already set.
    Cargo { arguments: &'static [&'static str], environment: &'static [(&'static str, &'static str)] },
    /// `cargo test` of one test target on the build of the run, with these variables as above.
    Target { target: &'static str, environment: &'static [(&'static str, &'static str)] },
    /// A system suite: all of it, or its smoke set and one share of the rest.
    Suite(&'static Suite),
    /// Rust code of this program.
    Function(fn() -> Result<()>),
    /// Rust code of this program that depends on what else is run.
    Scoped(fn(&Scope) -> Result<()>),
    /// Rust code of this program that prepares tests and runs them.
    Tests(fn(&Scope, RunTests<'_>) -> Result<()>),
    /// A program that starts with the earlier step `from`. It uses the processor time that the steps in between leave idle.
    /// Programs that start with the same step and have the same priority run one after the other.
    Background { from: &'static str, priority: Priority, command: fn(&Scope) -> Result<Command> },
}

pub(crate) const fn cargo(name: &'static str, heading: &'static str, arguments: &'static [&'static str]) -> Step {
    Step { name, heading, work: Work::Cargo { arguments, environment: &[] } }
}

pub(crate) const fn function(name: &'static str, heading: &'static str, work: fn() -> Result<()>) -> Step {
    Step { name, heading, work: Work::Function(work) }
}

pub(crate) const fn scoped(name: &'static str, heading: &'static str, work: fn(&Scope) -> Result<()>) -> Step {
    Step { name, heading, work: Work::Scoped(work) }
}

pub(crate) const fn target(name: &'static str, heading: &'static str) -> Step {
    Step { name, heading, work: Work::Target { target: name, environment: &[] } }
}

/// The simulator must pass every seed from 1 to this one.
pub(crate) const SEEDS: u64 = 1_000_000;
/// From this seed on the simulator draws only high-fault runs.
const FIRST_HIGH_FAULT_SEED: u64 = 1_000_000_000_000_000;
/// From this seed on the simulator draws pairs with two Primaries. The first `TWO_PRIMARIES_SEEDS` are known to pass.
const FIRST_TWO_PRIMARIES_SEED: u64 = 2 * FIRST_HIGH_FAULT_SEED;
const TWO_PRIMARIES_SEEDS: u64 = 50_000;
/// From this seed on the simulator draws pairs with frequent split brains and policies to resolve them.
const FIRST_SPLIT_BRAIN_SEED: u64 = 3 * FIRST_HIGH_FAULT_SEED;
const SPLIT_BRAIN_SEEDS: u64 = 50_000;
/// From this seed on the simulator draws pairs whose operator acts at any moment.
const FIRST_RANDOM_ADMIN_SEED: u64 = 4 * FIRST_HIGH_FAULT_SEED;
const RANDOM_ADMIN_SEEDS: u64 = 20_000;
/// From this seed on the simulator draws pairs that use shimai's protocol extensions.
const FIRST_EXTENSIONS_SEED: u64 = 5 * FIRST_HIGH_FAULT_SEED;
const EXTENSIONS_SEEDS: u64 = 50_000;

/// Installs the packages of every step.
const PACKAGES: Step = function("packages", "Debian packages that the tests use", packages::install);

const CLUSTER_TESTS: &[&str] = &[
    "test",
    "--locked",
    "--release",
    "--test",
    "cluster",
    "--",
    SKIP_UNITS,
    SKIP_WORKLOADS,
    tiers::SKIP_DEVICES,
    SKIP_ARM64,
    SKIP_REPORTS,
    SKIP_LARGE_CONFIGURATIONS,
    SKIP_SATURATION,
    SKIP_STALL_TIMES,
    SKIP_RECOVERY_TIMES,
    SKIP_GUESTS,
];

/// The steps of `cargo xtask interop`.
pub(crate) const INTEROP_ONLY: &[Step] = &[
    function("packages", "Debian packages that the tests use", || packages::install_for(|step| step == "interop")),
    tiers::INTEROP,
];

/// The steps of `cargo xtask full`, the long runs. Environment variables override their counts.
pub(crate) const FULL: &[Step] = &[
    PACKAGES,
    function("system", "every step of `test` and `ci`, with all tests of every system suite", tiers::run_system),
    cargo(
        "assertions",
        "the short suites that `ci` runs optimized, with debug assertions",
        &["test", "--locked", "--test=drbd_utils", "--test=scheduler", "--test=fencing", "--test=address"],
    ),
    Step {
        name: "sim",
        heading: "20,000 simulation runs (SHIMAI_SIM_SEEDS)",
        work: Work::Target {
            target: "sim",
            environment: &[("SHIMAI_SIM_SEEDS", "20000"), ("SHIMAI_MODEL_FAULTS", "4"), ("RUST_TEST_NOCAPTURE", "1")],
        },
    },
    Step {
        name: "seeds",
        heading: "a million simulation runs (SHIMAI_SIM_SEEDS, SHIMAI_SIM_SECONDS, SHIMAI_SIM_BASE)",
        work: Work::Function(|| run(&mut seeds(1, SEEDS))),
    },
    Step {
        name: "storms",
        heading: "a million high-fault runs, with seeds derived from the commit hash",
        work: Work::Function(|| run(&mut seeds(FIRST_HIGH_FAULT_SEED + commit_number()?, SEEDS))),
    },
    Step {
        name: "primaries",
        heading: "runs in which both nodes are Primary whenever they can be (SHIMAI_SIM_SEEDS, SHIMAI_SIM_BASE)",
        work: Work::Function(|| run(&mut seeds(FIRST_TWO_PRIMARIES_SEED, TWO_PRIMARIES_SEEDS))),
    },
    Step {
        name: "policies",
        heading: "runs in which after-sb-… and --discard-my-data end split brains (SHIMAI_SIM_SEEDS, SHIMAI_SIM_BASE)",
        work: Work::Function(|| run(&mut seeds(FIRST_SPLIT_BRAIN_SEED, SPLIT_BRAIN_SEEDS))),
    },
    Step {
        name: "restless",
        heading: "runs in which volumes grow, copies are invalidated and clients hang up at any time (SHIMAI_SIM_SEEDS)",
        work: Work::Function(|| run(&mut seeds(FIRST_RANDOM_ADMIN_SEED, RANDOM_ADMIN_SEEDS))),
    },
    function("ours", "runs with checkpoints, delayed barriers and compressed resyncs (SHIMAI_SIM_SEEDS)", || {
        run(&mut seeds(FIRST_EXTENSIONS_SEED, EXTENSIONS_SEEDS))
    }),
    Step {
        name: "replay",
        heading: "captures of kernel DRBD, mutated many times (SHIMAI_REPLAY_RUNS)",
        work: Work::Target { target: "replay", environment: &[("SHIMAI_REPLAY_RUNS", "100000")] },
    },
    Step {
        name: "scheduler",
        heading: "plans compared with Pacemaker's, imports with pcs and crm (SHIMAI_SCHEDULER_CASES, SHIMAI_IMPORT_LISTS)",
        work: Work::Target {
            target: "scheduler",
            environment: &[
                ("SHIMAI_SCHEDULER_CASES", "5000"),
                ("SHIMAI_IMPORT_LISTS", "1000"),
                ("RUST_TEST_NOCAPTURE", "1"),
            ],
        },
    },
    Step {
        name: "grants",
        heading: "write grants in very many simulated clusters (SHIMAI_GRANTS_SEEDS of each kind)",
        work: Work::Cargo {
            arguments: &["test", "--locked", "--release", "--test", "sim", "cluster::", "--", "--nocapture"],
            environment: &[("SHIMAI_GRANTS_SEEDS", "10000"), ("RUST_TEST_THREADS", "1")],
        },
    },
    Step {
        name: "timeouts",
        heading: "20,000 simulated clusters whose timeouts change (SHIMAI_GRANTS_SEEDS, SHIMAI_SIM_BASE)",
        work: Work::Cargo {
            arguments: &["test", "--locked", "--release", "--test", "sim", "timeouts_change", "--", "--nocapture"],
            environment: &[("SHIMAI_GRANTS_SEEDS", "20000")],
        },
    },
    Step {
        name: "pauses",
        heading: "twenty pauses of 8 s of each member under the long timeouts (SHIMAI_PAUSES)",
        work: Work::Cargo {
            arguments: &[
                "test",
                "--locked",
                "--release",
                "--test=cluster",
                "timeouts::long_timeouts",
                "--",
                "--nocapture",
            ],
            environment: &[("SHIMAI_PAUSES", "20")],
        },
    },
    Step {
        name: "copies",
        heading: "200,000 simulated clusters with two to five copies (SHIMAI_COPIES_SEEDS, SHIMAI_SIM_BASE)",
        work: Work::Cargo {
            arguments: &["test", "--locked", "--release", "--test", "sim", "any_mix_of_copies", "--", "--nocapture"],
            environment: &[("SHIMAI_COPIES_SEEDS", "200000")],
        },
    },
    Step {
        name: "operations",
        heading: "20,000 simulated clusters in which volumes come and go (SHIMAI_OPERATIONS_SEEDS, SHIMAI_SIM_BASE)",
        work: Work::Cargo {
            arguments: &["test", "--locked", "--release", "--test", "sim", "volumes_come_and_go", "--", "--nocapture"],
            environment: &[("SHIMAI_OPERATIONS_SEEDS", "20000")],
        },
    },
    Step {
        name: "sequences",
        heading: "100,000 random sequences of commands through the review (SHIMAI_SEQUENCES, SHIMAI_SIM_BASE)",
        work: Work::Cargo {
            arguments: &[
                "test",
                "--locked",
                "--release",
                "--package=shimai-cluster",
                "--lib",
                "sequences::no_unforced_command",
                "--",
                "--nocapture",
            ],
            environment: &[("SHIMAI_SEQUENCES", "100000")],
        },
    },
    Step {
        name: "catalog-mutants",
        heading: "mutants that the catalog's model must find",
        work: Work::Cargo {
            arguments: &["test", "--locked", "--package=shimai-cluster", "--features=mutants", "finds_every_mutant"],
            environment: &[],
        },
    },
    cargo(
        "log-mutants",
        "mutants that the tests of the activity log must find",
        &["test", "--locked", "--package=shimai-activity-log", "--features=mutants", "suite_finds_every_mutant"],
    ),
    cargo(
        "checksum-mutants",
        "mutants that the tests of the checksum layer must find",
        &["test", "--locked", "--package=shimai-checksums", "--features=mutants", "suite_finds_every_mutant"],
    ),
    cargo(
        "chain-mutants",
        "mutants that the tests of layered snapshots must find",
        &["test", "--locked", "--package=shimai-snapshot-chain", "--features=mutants", "suite_finds_every_mutant"],
    ),
    cargo(
        "disk-mutants",
        "mutants that the tests of the engine's disk jobs must find",
        &["test", "--locked", "--package=shimai-engine", "--features=mutants", "suite_finds_every_mutant"],
    ),
    Step {
        name: "mutants",
        heading: "mutants that the simulator must find, each within its budget of seeds",
        work: Work::Cargo {
            arguments: &[
                "test",
                "--locked",
                "--release",
                "--features",
                "mutants",
                "--test",
                "sim",
                "every_mutant_is_found",
                "--",
                "--nocapture",
            ],
            environment: &[],
        },
    },
    Step {
        name: "e2e",
        heading: "real daemons, many rounds (SHIMAI_E2E_ROUNDS)",
        work: Work::Target { target: "e2e", environment: &[("SHIMAI_E2E_ROUNDS", "20")] },
    },
    function("outside", "the test programs of nbd and of libnbd, built from Debian's sources", || {
        packages::build_third_party()?;
        run(&mut cargo_release(&["--test", "outside", "--", "--nocapture", "--test-threads=1"]))
    }),
    ECOSYSTEM_PACKAGES,
    Step {
        name: "ecosystem",
        heading: "50 failovers under Pacemaker, compared with its Stateful agent; 20 behind HAProxy and keepalived",
        work: Work::Cargo {
            arguments: &[
                "test",
                "--locked",
                "--release",
                "--test",
                "cluster",
                "ecosystem::",
                "--",
                SKIP_UNITS,
                SKIP_WORKLOADS,
                SKIP_RECOVERY_TIMES,
                tiers::SKIP_DEVICES,
                SKIP_ARM64,
                "--nocapture",
            ],
            environment: &[("SHIMAI_ECOSYSTEM_FULL", "1")],
        },
    },
    function(
        "units",
        "PostgreSQL on `map`, and Pacemaker behind a watchdog, under systemd on an emulated kernel",
        || run(&mut cargo_release(&["--test", "cluster", "ecosystem::units::", "--", "--test-threads=1"])),
    ),
    function(
        "device-packages",
        "the newest kernel of Debian, and the programs that `devices` needs",
        packages::install_for_devices,
    ),
    function("devices", "block devices through faults, on three emulated kernels (SHIMAI_DEVICE_KERNELS)", || {
        packages::install_for_devices()?;
        let mut command = cargo_release(&["--test", "cluster", "ecosystem::local_devices::", "--", "--test-threads=1"]);
        crate::run::with_defaults(&mut command, &[("SHIMAI_DEVICE_KILLS", "20")]);
        run(&mut command)
    }),
    function("workloads", "LVM pools; NFS, iSCSI, OCFS2, GFS2, QEMU through a node failure; emulated kernels", || {
        packages::install_for(|step| step == "cluster")?;
        run(Command::new("tests/tools/workloads/fetch").arg("target/workloads"))?;
        run(&mut cargo_release(&["--test", "cluster", "ecosystem::workloads::", "--", "--test-threads=1"]))
    }),
    Step {
        name: "arm64",
        heading: "the ARM64 package on emulated machines with 4 and 16 KiB pages, also beside x86-64 nodes",
        work: Work::Tests(dist::arm64::test),
    },
    function("compat", "rolling upgrades from release 0.5.0", crate::compat::run),
    function("upgrade", "an upgrade from an earlier revision's package, under client load (SHIMAI_EARLIER)", || {
        run(Command::new("tests/tools/build-earlier").arg("target/earlier"))?;
        run(cargo_release(&["--test", "cluster", "an_upgrade_is"])
            .env("SHIMAI_EARLIER_PACKAGE", "target/earlier/shimai.deb"))
    }),
    function(
        "container",
        "builds the container image, and fails over between containers that hold only its program",
        || {
            run(Command::new("tests/tools/build-image").arg("target/image"))?;
            run(cargo_release(&["--test", "cluster", "container::"])
                .env("SHIMAI_STATIC_PROGRAM", "target/image/shimai"))
        },
    ),
    Step {
        name: "kubernetes",
        heading: "the chart and the image on three kubelets; Nomad; devices through a pod restart, emulated",
        work: Work::Tests(csi::full),
    },
    function(
        "install",
        "`cargo package` and `cargo install`, and the demo of the installed programs",
        dist::check_install,
    ),
    Step {
        name: "failover",
        heading: "how long clients wait when a node is lost, here and under Pacemaker (SHIMAI_FAILOVER_RUNS)",
        work: Work::Cargo {
            arguments: &[
                "test",
                "--locked",
                "--release",
                "--test",
                "cluster",
                "failover",
                "--",
                "--skip=ecosystem::",
                "--nocapture",
            ],
            environment: &[("SHIMAI_FAILOVER_RUNS", "100")],
        },
    },
    function("s3", "backups to Ceph RGW, MinIO and SeaweedFS, and 60 seeds of two writers", crate::s3::run),
    function(
        "guests",
        "guests under libvirt and on the Proxmox VE plugin verify their disks (SHIMAI_GUEST_MIGRATIONS, SHIMAI_GUEST_FAULTS)",
        || {
            packages::install_libvirt()?;
            run(&mut Profile::Release.test(&["--test=cluster", "guests::", "--", "--nocapture", "--test-threads=1"]))
        },
    ),
    function("docker", "the volume plugin with Docker and Podman, and a database through ten power cuts", || {
        packages::install_for(|step| step == "cluster")?;
        run(&mut Profile::Release.test(&["--test=cluster", "docker::", "--", "--nocapture", "--test-threads=1"]))
    }),
    Step {
        name: "saturation",
        heading: "saturated disks, links and CPUs cause no failover (SHIMAI_SATURATION_SECONDS)",
        work: Work::Cargo {
            arguments: &["test", "--locked", "--release", "--test=cluster", "saturation::", "--", "--nocapture"],
            environment: &[("SHIMAI_SATURATION_SECONDS", "900")],
        },
    },
    Step {
        name: "torture",
        heading: "real daemons on disks that lose power (SHIMAI_TORTURE_SECONDS in each of SHIMAI_TORTURE_CLUSTERS)",
        work: Work::Cargo {
            arguments: &["test", "--locked", "--release", "--test", "cluster", "torture::", "--", "--nocapture"],
            environment: &[
                ("SHIMAI_TORTURE_SECONDS", "3600"),
                ("SHIMAI_TORTURE_CLUSTERS", "6"),
                ("SHIMAI_TORTURE_STRIDE", "1"),
            ],
        },
    },
    Step {
        name: "copy-torture",
        heading: "500 single and double faults on three copies (SHIMAI_TORTURE_COPY_FAULTS, SHIMAI_TORTURE_CLUSTERS)",
        work: Work::Cargo {
            arguments: &[
                "test",
                "--locked",
                "--release",
                "--test",
                "cluster",
                "torture::three_copies::",
                "--",
                "--nocapture",
            ],
            environment: &[("SHIMAI_TORTURE_COPY_FAULTS", "500"), ("SHIMAI_TORTURE_CLUSTERS", "4")],
        },
    },
    Step {
        name: "kernel-torture",
        heading: "the same faults, with the kernel's DRBD as one of the nodes (SHIMAI_TORTURE_SECONDS)",
        work: Work::Cargo {
            arguments: &["test", "--locked", "--release", "--test", "interop", "--", "torture"],
            environment: &[("SHIMAI_TORTURE_SECONDS", "3600")],
        },
    },
    Step {
        name: "idle",
        heading: "CPU and memory use of an idle cluster (SHIMAI_IDLE_SECONDS)",
        work: Work::Cargo {
            arguments: &["test", "--locked", "--release", "--test", "cluster", "idle::", "--", "--nocapture"],
            environment: &[("SHIMAI_IDLE_SECONDS", "60")],
        },
    },
    Step {
        name: "cluster",
        heading: "clusters of real daemons, many injected faults and moves (SHIMAI_CLUSTER_ROUNDS, SHIMAI_CLUSTER_MOVES)",
        work: Work::Cargo {
            arguments: CLUSTER_TESTS,
            environment: &[
                // Five clusters with one fault at a time, one with two, a pair with fencing, and a pair with a quorum
                // disk.
                ("SHIMAI_CLUSTER_ROUNDS", "100"),
                ("SHIMAI_CLUSTER_MOVES", "100"),
                ("RUST_TEST_THREADS", "8"),
            ],
        },
    },
    Step {
        name: "matrix",
        heading: "every changing command in each cluster state, or the cells that are named after `--`",
        work: Work::Tests(matrix::all_cells),
    },
    Step {
        name: "matrix-faults",
        heading: "each check of the command matrix finds its planted faults",
        work: Work::Tests(matrix::all_faults),
    },
    Step {
        name: "sweep",
        heading: "each pair of function and system call fails, and 1,000 further points, or what is named after `--`",
        work: Work::Tests(sweep::pairs_and_random_points),
    },
    Step {
        name: "snapshot-faults",
        heading: "30 minutes of random snapshots, backups and moves with power cuts, or what is named after `--`",
        work: Work::Tests(snapshot_faults),
    },
    Step {
        name: "interop",
        heading: "pairs with the kernel's DRBD, an hour of random operations (SHIMAI_INTEROP_SECONDS)",
        work: Work::Target { target: "interop", environment: &[("SHIMAI_INTEROP_SECONDS", "3600")] },
    },
    scoped("training", "the workload of the profile-guided build runs to its end", |scope| {
        tiers::build_programs(scope)?;
        run(&mut training::command(&scope.profile.programs()))
    }),
    Step {
        name: "kernel-bench",
        heading: KERNEL_BENCH.heading,
        work: Work::Tests(|scope, run_tests| dist::build_programs(scope).and_then(|_| kernel_bench(scope, run_tests))),
    },
    Step {
        name: "fuzz",
        heading: "every decoder against random bytes (SHIMAI_FUZZ_SECONDS each, SHIMAI_FUZZ_TARGETS)",
        work: Work::Function(fuzz::fuzz),
    },
    Step {
        name: "asan",
        heading: "the tests of src/io under AddressSanitizer",
        work: Work::Function(address_sanitizer),
    },
    // These come last, since they need the network.
    Step { name: "deny", heading: "licences and sources of dependencies", work: Work::Function(deny) },
    Step {
        name: "advisories",
        heading: "security advisories for dependencies (from the network)",
        work: Work::Function(advisories),
    },
];

/// Checks the rules of `tests/snapshot_faults`, and runs it. Arguments after `--` go to that program.
fn snapshot_faults(scope: &Scope, run_tests: RunTests<'_>) -> Result<()> {
    const DIRECTORY: &str = "tests/snapshot_faults";
    packages::install_for(|step| step == "sweep")?;
    run(Command::new("/usr/bin/python3").args(["-B", "-m", "unittest"]).current_dir(DIRECTORY))?;
    tiers::build_programs(scope)?;
    let seed = scope.rotation.map_or_else(commit_number, Ok)?;
    let mut command = Command::new(format!("{DIRECTORY}/main.py"));
    command.arg("--programs").arg(scope.profile.programs()).arg(format!("--seed={seed}")).args(&scope.filter);
    run_tests(command)
}

const KERNEL_BENCH: Step = Step {
    name: "kernel-bench",
    heading: "writes, resync and pgbench beside kernel DRBD, in an emulated machine (SHIMAI_KERNEL_BENCH_ROUNDS)",
    work: Work::Tests(kernel_bench),
};

/// The test program only drives the emulator, so it needs no optimization.
fn kernel_bench(_: &Scope, run_tests: RunTests<'_>) -> Result<()> {
    let mut command = Profile::Development.test(&["--test=interop", "--", "--kernel-bench"]);
    command.env(crate::bench::PROGRAMS_VARIABLE, crate::bench::programs());
    run_tests(command)
}

/// The benchmarks.
pub(crate) const BENCH: &[Step] = &[
    function("packages", "programs that the benchmarks use", packages::install_for_benchmarks),
    scoped("build", "the packaged program, which the next steps measure", |scope| {
        dist::build_programs(scope).map(drop)
    }),
    function("defaults", "writes, resyncs and recovery with nothing tuned (SHIMAI_BENCH_MIB)", defaults::defaults),
    function("sparse", "a nearly unwritten volume of 1 TiB", defaults::sparse),
    function("checksums", "the cost of block checksums (SHIMAI_BENCH_MIB)", checksums::checksums),
    function("ceph", "default volumes, compared with Ceph RBD and the local disk", ceph::ceph),
    function("pgbench", "PostgreSQL on new volumes, compared with the local disk", postgres::pgbench),
    function("peers", "request cost, compared with other NBD servers (SHIMAI_BENCH_ROUNDS)", comparisons::peers),
    function("threads", "the back end without io_uring, compared with the same servers", comparisons::threads),
    function("replication", "the cost of replication and of its options", comparisons::replication),
    function("copies", "three copies and an asynchronous copy, compared with two copies", copies::copies),
    function("resync", "resync speed, compared with a plain copy", comparisons::resync),
    function("scale", "many clients, many volumes, large volumes", scaling::scale),
    function("activity-log", "the effect of al-extents on writes and on resync size", scaling::activity_log),
    function("watching", "the cost of health checks and scrapes", monitoring::monitoring),
    function("configuration", "990 services and 2,000 constraints beside a volume", configuration::configuration),
    function("volumes", "volume create, the pause of a snapshot, and the failover of 100 volumes", volumes::volumes),
    function(
        "members",
        "idle volumes, and twelve members with many volumes (SHIMAI_BENCH_SECONDS)",
        crate::bench::members::members,
    ),
    function("backup", "backup and restore, compared with qemu-img (SHIMAI_BENCH_MIB)", crate::bench::backup::backup),
    function("import", "volume create --from, compared with qemu-img (SHIMAI_BENCH_MIB)", crate::bench::import::import),
    cargo(
        "attachments",
        "the default attachment, and a migratable one on the Primary and elsewhere",
        &["test", "--locked", "--release", "--test=cluster", "guests::rates::", "--", "--nocapture"],
    ),
    cargo(
        "stalls",
        "how long writes pause when a part hangs, is slow or is far away",
        &["test", "--locked", "--release", "--test=cluster", "stall_times::", "--", "--nocapture"],
    ),
    cargo(
        "recovery",
        "from a power cut or a crash until the tutorial's database commits a row (SHIMAI_FAILOVER_RUNS)",
        &["test", "--locked", "--release", "--test=cluster", "recovery_times::", "--", "--nocapture"],
    ),
    Step {
        name: "kubernetes",
        heading: "from a claim to a running pod, ten node losses, fifty idle volumes",
        work: Work::Tests(csi::bench),
    },
    KERNEL_BENCH,
    cargo("criterion", "parts of the product, one at a time", &["bench", "--locked"]),
];

/// The steps of `cargo xtask dist`, which build the release files.
pub(crate) const DIST: &[Step] = &[
    scoped("deb", "target/dist/shimai.deb", |scope| dist::package(scope, "deb")),
    function("proxmox", "target/dist/shimai-proxmox.deb, the plugin for Proxmox VE", dist::proxmox_package),
    scoped("rpm", "target/dist/shimai.rpm", |scope| dist::package(scope, "rpm")),
    scoped("static", "target/dist/shimai, which needs no library", dist::static_program),
    scoped("kubernetes", "target/dist/shimai-kubernetes.tar and shimai-chart.tgz", csi::dist),
    function("arm64", "target/dist/shimai-arm64.deb, cross-compiled", dist::arm64::package),
];

/// Each command with its steps.
const TABLES: [(&str, &[Step]); 6] = [
    ("quick", tiers::QUICK),
    ("test", tiers::TEST),
    ("ci", tiers::CI),
    ("full", FULL),
    ("bench", BENCH),
    ("dist", DIST),
];

/// Prints the names of all steps.
pub(crate) fn print() {
    for (command, steps) in TABLES {
        for step in steps {
            println!("{command:5} {:18} {}", step.name, step.heading);
        }
    }
}

/// A number taken from the commit hash, so that each commit runs other tests, and the same ones on every machine.
pub(crate) fn commit_number() -> Result<u64> {
    let stdout = Command::new("git").args(["rev-parse", "HEAD"]).output().context("cannot run git")?;
    let commit = String::from_utf8_lossy(&stdout.stdout);
    let number = commit.get(..10).and_then(|digits| u64::from_str_radix(digits, 16).ok());
    number.context("cannot read the commit hash: this is not a git checkout")
}

pub(crate) fn cargo_with(arguments: &[&str]) -> Command {
    let mut command = crate::run::cargo();
    command.args(arguments);
    if lints::is_requested_for(arguments) { lints::linted(command) } else { command }
}

pub(crate) fn cargo_release(arguments: &[&str]) -> Command {
    Profile::Release.test(arguments)
}

pub(crate) fn seeds(first: u64, count: u64) -> Command {
    let mut command = cargo_release(&["--test", "sim", "invariants_hold_for_all_seeds", "--", "--nocapture"]);
    let [first, count] = [first, count].map(|number| number.to_string());
    crate::run::with_defaults(&mut command, &[("SHIMAI_SIM_BASE", &first), ("SHIMAI_SIM_SEEDS", &count)]);
    command
}

fn deny() -> Result<()> {
    cargo_deny(&["bans", "licenses", "sources"])
}

/// Checks security advisories. It is separate from `deny`, because the database comes from GitHub and the network may
/// fail.
fn advisories() -> Result<()> {
    cargo_deny(&["advisories"])
}

/// Checks the workspace and the CSI driver, both with the `deny.toml` of the root.
fn cargo_deny(checks: &[&str]) -> Result<()> {
    ensure_cargo_command("deny")?;
    ["Cargo.toml", csi::MANIFEST].into_iter().try_for_each(|manifest| {
        run(Command::new("cargo").args(["deny", "--manifest-path", manifest, "check"]).args(checks))
    })
}

/// Tests `src/io`, the only crate with `unsafe`, under AddressSanitizer. Leaks also fail.
fn address_sanitizer() -> Result<()> {
    let mut command = crate::run::cargo();
    command.args([
        "test",
        "--locked",
        "--package=shimai-io",
        "--features=system-tests",
        "--lib",
        "--target",
        fuzz::TRIPLE,
    ]);
    run(command.env("RUSTC_BOOTSTRAP", "1").env("RUSTFLAGS", "-Zsanitizer=address"))
}

/// Installs `cargo-NAME` where it is missing.
pub(crate) fn ensure_cargo_command(name: &str) -> Result<()> {
    let is_installed =
        Command::new("cargo").args([name, "--version"]).output().is_ok_and(|output| output.status.success());
    if is_installed {
        return Ok(());
    }
    run(Command::new("cargo").args(["install", &format!("cargo-{name}"), "--locked"]))
}

/// Runs a program and returns its standard output. Fails if the program fails.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?} ended with {}: {}", output.status, String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a program in the foreground. Fails if the program fails.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    if !status.success() {
        bail!("{command:?} ended with {status}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_names_are_unique() {
        for (_, steps) in TABLES {
            for (index, step) in steps.iter().enumerate() {
                assert!(steps[..index].iter().all(|other| other.name != step.name), "{} appears twice", step.name);
            }
        }
    }
}
