//! Runs the test programs of nbd and libnbd against a replicated volume. `cargo xtask full outside` builds them first.

#[allow(dead_code, unused_imports, reason = "the other tests with real daemons use the rest")]
mod harness;

use std::fs;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use harness::clients::qemu_io;
use harness::configuration::RESOURCE;
use harness::network::inside;
use harness::tools::{ended, run, spawn, tool};
use harness::wait::until;
use harness::{Cluster, LONG, MetaDisk, Options};

fn built_program(name: &str) -> String {
    let path = format!("{}/target/outside/{name}", env!("CARGO_MANIFEST_DIR"));
    assert!(Path::new(&path).exists(), "{path} is missing; `cargo xtask full outside` builds it");
    path
}

fn options_for_size(disk_mib: u64) -> Options {
    Options { disk_mib, meta_disk: MetaDisk::Flexible, ..Options::default() }
}

#[test]
fn nbd_tester_client_passes_in_every_mode() {
    let mut cluster = Cluster::new(options_for_size(50));
    let certificates = built_program("certificates");
    cluster.a.daemon_arguments =
        ["--nbd-listen=127.0.0.1:10809", "--nbd-tls=on", "--nbd-tls-certificates", &certificates]
            .map(String::from)
            .into();
    let cluster = cluster.into_ready();
    cluster.a.ok(&["primary", RESOURCE]);
    let unix = format!("-w -u {}", cluster.a.nbd_socket().display());
    let tls =
        "-w -C certificates/server-cert.pem -K certificates/server-key.pem -A certificates/ca-cert.pem -H localhost";
    let traces = ["-i -t integrity-test.tr", "-i -t integrityhuge-test.tr", "-l -i -t integrity-test.tr"];
    for mode in ["", "-o", "-w", "-w -f", "-h", "-F -N missing", &unix, tls].into_iter().chain(traces) {
        qemu_io(&cluster.a.nbd_uri(0), &["write -z 0 50M"]);
        let mut client = inside(&cluster.a.namespace, "timeout");
        // The client hangs if a read is refused, so give it a timeout.
        client.args(["600", &built_program("nbd-tester-client")]);
        client.current_dir(built_program("")).args(["-N", RESOURCE]).args(mode.split_whitespace());
        run(client.args(if mode == unix { &[][..] } else { &["127.0.0.1", "10809"] }));
        cluster.assert_in_sync_and_identical();
        println!("nbd-tester-client {mode}: ok");
    }
}

/// The program runs for only ten seconds, so each fault gets its own run.
#[test]
fn aio_parallel_passes_while_the_peer_is_cut_off_and_while_it_is_killed() {
    let mut cluster = Cluster::with_primary(options_for_size(64));
    let log = cluster.scratch().join("aio-parallel.log");
    for is_killed in [false, true] {
        run(tool("nbdcopy").args(["--", "[", "nbdkit", "pattern", "64M", "]", &cluster.a.nbd_uri(0)]));
        let before = cluster.a.status().volumes[0].written_kib;
        let mut client = spawn(Command::new(built_program("aio-parallel")).arg(cluster.a.nbd_socket()), &log);
        cluster.a.wait("it writes", LONG, |status| status.volumes[0].written_kib > before + 1024);
        if is_killed {
            cluster.b.kill9();
            cluster.b.start();
            cluster.b.up();
        } else {
            cluster.cut(&cluster.a);
            cluster.network.heal();
        }
        assert_eq!(client.try_wait().unwrap(), None, "the client must still be running");
        assert_eq!(ended("aio-parallel", &mut client, LONG), Some(0), "{}", fs::read_to_string(&log).unwrap());
        cluster.assert_in_sync_and_identical();
    }
    print!("{}", fs::read_to_string(&log).unwrap());
}

/// The program starts the daemon by socket activation, and is paused until the daemon is Primary.
#[test]
fn libnbds_interop_program_starts_the_daemon_and_reads() {
    let cluster = Cluster::new(options_for_size(1));
    cluster.create_md();
    let daemon = cluster.a.daemon_command();
    let args = daemon.get_args().take_while(|arg| *arg != "--parent").map(|arg| arg.to_string_lossy());
    let line = format!("exec {} {} --parent $PPID", daemon.get_program().display(), Vec::from_iter(args).join(" "));
    let mut client = spawn(Command::new(built_program("interop")).arg(line), &cluster.a.log());
    until("the daemon is started", LONG, || fs::metadata(cluster.a.run_dir().join("control.sock")));
    let process = Pid::from_raw(client.id().cast_signed());
    kill(process, Signal::SIGSTOP).unwrap();
    cluster.a.up();
    cluster.a.ok(&["primary", "--force", RESOURCE]);
    kill(process, Signal::SIGCONT).unwrap();
    assert_eq!(ended("interop", &mut client, LONG), Some(0), "{}", cluster.a.log_tail());
}
