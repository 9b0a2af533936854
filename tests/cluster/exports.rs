//! `volume export`, with QEMU and libnbd as clients and with the options that the command prints.

use crate::doc_cluster::{commands, section};
use crate::harness::network::inside;
use crate::harness::node::SHIMAI;
use crate::harness::tools::{find, kill, output, run};
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::{NAMES, Rules, VolumeLab, under_both_rules};
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

under_both_rules!(client_writes_through_a_failover_until_its_export_is_removed, export_has_one_writer_unless_shared);

pub(crate) const CREATE: &str = "volume create data --size 16M --nodes alpha,bravo --vip 10.77.0.100/24";
const NOT_EXPORTED: &str = "is not exported to this certificate";

/// What `volume export` has printed.
pub(crate) struct Printed {
    text: String,
    namespace: String,
}

impl Printed {
    /// Exports a volume from charlie, which has no copy. `arguments` begins with the volume's name.
    pub(crate) fn export(lab: &VolumeLab, client: &str, arguments: &str) -> Self {
        Self { text: lab.ok(2, &export_line(lab, client, arguments)), namespace: lab.network.hub.clone() }
    }

    /// The word that starts with `prefix`.
    pub(crate) fn word(&self, prefix: &str) -> &str {
        let mut words = self.text.split_whitespace().map(|word| word.trim_matches('\''));
        words.find(|word| word.starts_with(prefix)).unwrap_or_else(|| panic!("no {prefix} in:\n{}", self.text))
    }

    fn with(&self, old: &str, new: &str) -> Self {
        assert!(self.text.contains(old), "no {old} in:\n{}", self.text);
        Self { text: self.text.replace(old, new), namespace: self.namespace.clone() }
    }

    fn qemu_io(&self) -> Command {
        let mut command = inside(&self.namespace, "qemu-io");
        let image = self.word("if=virtio,").replace("if=virtio,", "");
        command.args(["--object", self.word("tls-creds-x509,"), "--image-opts", &image]);
        command
    }

    fn assert_refused(&self, expected: &str) {
        assert_fails(self.with("open-timeout=120", "open-timeout=0").qemu_io().args(["-c", "write 0 512"]), expected);
    }

    /// Runs Python statements on the libnbd handle `h`, which leaves all checks to the server.
    fn libnbd(&self, statements: &str) -> Command {
        find("nbdsh");
        let mut command = inside(&self.namespace, "/usr/bin/python3");
        let uri = self.word("nbds://");
        let connect = format!("h.set_uri_allow_local_file(True); h.set_strict_mode(0); h.connect_uri('{uri}')");
        command.args(["-m", "nbd", "-c", &connect, "-c", statements, "-c", "h.shutdown()"]);
        command
    }
}

fn export_line(lab: &VolumeLab, client: &str, arguments: &str) -> String {
    format!("volume export {arguments} --client {client} --credentials {}", lab.scratch().join(client).display())
}

/// Repeats a client until it succeeds. On a busy machine the virtual IP can be absent for a moment.
fn run_client(command: &mut Command) -> String {
    until(&format!("{command:?} succeeds"), WAIT_TIMEOUT, || {
        let result = output(command);
        result
            .status
            .success()
            .then(|| String::from_utf8_lossy(&result.stdout).into_owned())
            .ok_or(format!("{result:?}"))
    })
}

/// Repeats a client until it reports the expected error. No attempt may succeed.
fn assert_fails(command: &mut Command, expected: &str) {
    until(&format!("{command:?} reports {expected:?}"), WAIT_TIMEOUT, || {
        let result = output(command);
        assert!(!result.status.success(), "{command:?}: {result:?}");
        String::from_utf8_lossy(&result.stderr).contains(expected).then_some(()).ok_or(format!("{result:?}"))
    });
}

/// A qemu-io that keeps its connection.
struct Session {
    process: Child,
    log: PathBuf,
}

impl Session {
    fn start(lab: &VolumeLab, name: &str, mut command: Command) -> Self {
        let log = lab.scratch().join(format!("{name}.log"));
        let file = File::create(&log).unwrap();
        Self {
            process: command.stdin(Stdio::piped()).stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap(),
            log,
        }
    }

    /// Fills the first MiB with one byte, and returns whether that has succeeded.
    fn write(&mut self, byte: u8) -> bool {
        let known = self.submit(&format!("write -P {byte} 0 1M"));
        self.has_written(known)
    }

    /// Begins a command, and returns the length of the output before it.
    fn submit(&mut self, command: &str) -> usize {
        let known = fs::read_to_string(&self.log).unwrap().len();
        self.process.stdin.as_mut().unwrap().write_all(format!("{command}\n").as_bytes()).unwrap();
        known
    }

    fn has_written(&self, known: usize) -> bool {
        until("qemu-io replies", WAIT_TIMEOUT, || {
            let reply = fs::read_to_string(&self.log).unwrap().split_off(known);
            if reply.contains("wrote") || reply.contains("write failed") {
                Ok(reply.contains("wrote"))
            } else {
                Err(reply)
            }
        })
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        kill(&mut self.process);
    }
}

fn listens(lab: &VolumeLab, side: usize) -> bool {
    run(inside(&lab.network.namespaces[side], "ss").arg("-ltn")).contains(":10808 ")
}

/// Ends a node whose kernel has acknowledged a request, so that the client has nothing to retransmit.
fn cut_power_during_write(lab: &mut VolumeLab, side: usize, session: &mut Session) {
    lab.node(side).signal(Signal::SIGSTOP);
    let known = session.submit("write 2M 512");
    until("the request is acknowledged", WAIT_TIMEOUT, || {
        let queues = |namespace: &str, end: &str| {
            run(inside(namespace, "ss").args(["-Htn", "state", "established", end, ":10808"]))
        };
        let server = queues(&lab.network.namespaces[side], "sport");
        let client = queues(&lab.network.hub, "dport");
        let is_waiting = !server.starts_with("0 ") && client.split_whitespace().nth(1) == Some("0");
        // On a busy machine, the failover can come first.
        (is_waiting || fs::read(&session.log).unwrap().len() > known).then_some(()).ok_or(server + &client)
    });
    lab.network.unplug(side);
    lab.kill(side);
    assert!(session.has_written(known));
}

#[test]
fn idle_writer_is_remembered_after_a_move_and_never_writes_after_its_revocation() {
    let lab = VolumeLab::new();
    lab.ok(0, CREATE);
    let vm = Printed::export(&lab, "vm1", "data").with("reconnect-delay=300", "reconnect-delay=3");
    let elsewhere = Printed { text: vm.text.clone(), namespace: lab.network.namespaces[2].clone() };
    // A program that disconnects leaves no session.
    for host in [&vm, &elsewhere].repeat(5) {
        run_client(host.qemu_io().args(["-c", "write 0 512"]));
    }
    let mut session = Session::start(&lab, "idle", vm.qemu_io());
    assert!(session.write(1));
    lab.ok(2, &format!("volume move data {}", NAMES[1 - lab.primary("data")]));
    run_client(&mut vm.libnbd("h.pread(512, 0)"));
    elsewhere.assert_refused("has a writer on 10.77.0.254 that may reconnect");
    assert!(lab.refused(2, "volume delete data --yes").contains("vm1@10.77.0.254"));

    assert!(lab.ok(2, "volume unexport data").contains("never works again"));
    assert!(lab.ok(2, "volume export data --client vm1 --credentials /nonexistent").contains("keeps its credentials"));
    assert!(!session.write(2));
    vm.assert_refused("was revoked");
    run_client(Printed::export(&lab, "vm1", "data").qemu_io().args(["-c", "read -P 1 0 1M"]));
    assert!(!lab.ok(2, "volume unexport data").contains("never works again"));
    lab.ok(2, "volume forget-client vm1");
}

#[test]
fn address_of_another_volume_serves_a_small_disk_through_a_grow_a_move_and_a_power_cut() {
    let mut lab = VolumeLab::new();
    lab.ok(0, CREATE);
    lab.ok(0, "volume create efi --size 528K --nodes bravo,charlie");
    ["data alpha", "efi bravo"].iter().for_each(|place| drop(lab.ok(0, &format!("volume move {place}"))));
    let vm = Printed::export(&lab, "vm1", "efi --address 10.77.0.100");
    run_client(&mut vm.libnbd("assert h.get_size() == 528 << 10; h.pwrite(bytes(528 << 10), 0)"));
    let mut session = Session::start(&lab, "forwarded", vm.qemu_io());
    let known = session.submit("write 0 512");
    assert!(session.has_written(known));
    vm.assert_refused("already open for writing from 10.77.0.254");

    assert!(lab.ok(0, "volume grow efi --size 4M").contains("virsh blockresize"));
    let known = session.submit("write 0 512");
    assert!(session.has_written(known));
    let known = session.submit("truncate 4M");
    until("qemu-io prompts", WAIT_TIMEOUT, || {
        (fs::read(&session.log).unwrap().len() > known).then_some(()).ok_or("not yet")
    });
    assert!(session.write(1));
    lab.ok(0, "volume move efi charlie");
    // A host firewall drops segments outside a connection's window.
    run(inside(&vm.namespace, "iptables").args("-w -A INPUT -m conntrack --ctstate INVALID -j DROP".split(' ')));
    assert!(session.write(2));
    cut_power_during_write(&mut lab, 0, &mut session);
    assert_eq!(lab.size_and_fill("efi"), (4 << 20, 2));
}

#[test]
fn restarted_writer_replaces_its_unanswered_connection() {
    let lab = VolumeLab::new();
    lab.ok(0, CREATE);
    lab.ok(0, "volume create other --size 16M --nodes bravo,charlie");
    lab.ok(0, "volume move data alpha");
    // alpha serves the first volume, and forwards the second.
    for (name, arguments) in [("data", "data"), ("other", "other --address 10.77.0.100")] {
        let vm = Printed::export(&lab, "vm1", arguments);
        let mut old = Session::start(&lab, name, vm.qemu_io());
        assert!(old.write(1));
        vm.assert_refused("already open for writing");

        // The host no longer receives anything on this connection, and its end is never sent.
        let open = run(inside(&vm.namespace, "ss").args(["-Htn", "state", "established", "dport", ":10808"]));
        let (_, port) = open.split_whitespace().nth(2).unwrap().rsplit_once(':').unwrap();
        let drop_packets =
            |rule: &str| run(inside(&vm.namespace, "iptables").args(format!("-w -A {rule} {port} -j DROP").split(' ')));
        drop_packets("INPUT -p tcp --dport");
        drop_packets("OUTPUT -p tcp --sport");
        drop(old);

        let known = fs::read_to_string(lab.node(0).log()).unwrap().len();
        run_client(&mut vm.libnbd("h.pwrite(bytes([2]) * (1 << 20), 0)"));
        let log = fs::read_to_string(lab.node(0).log()).unwrap().split_off(known);
        assert!(log.contains("reset the unanswered connection"), "{log}");
        assert_eq!(lab.size_and_fill(name).1, 2);
    }
}

#[test]
fn writer_on_a_member_continues_when_the_virtual_ip_leaves_and_returns() {
    let lab = VolumeLab::new();
    // Linux uses an address that has a network of its own as the source of local connections to it.
    lab.ok(0, &CREATE.replace("/24", "/32"));
    lab.ok(0, "volume move data alpha");
    let vm = Printed { namespace: lab.network.namespaces[0].clone(), ..Printed::export(&lab, "vm1", "data") };
    let mut session = Session::start(&lab, "local", vm.qemu_io());
    assert!(session.write(1));
    vm.assert_refused("already open for writing from 10.77.0.1;");
    for (node, byte) in [("bravo", 2), ("alpha", 3)] {
        lab.ok(0, &format!("volume move data {node}"));
        assert!(session.write(byte));
    }
    assert_eq!(lab.size_and_fill("data").1, 3);
}

fn client_writes_through_a_failover_until_its_export_is_removed(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    lab.ok(0, CREATE);
    assert!(!listens(&lab, 0));
    let vm = Printed::export(&lab, "vm1", "data");
    assert_eq!([0, 1, 2].map(|side| listens(&lab, side)), [true, true, false]);
    let mut session = Session::start(&lab, "patient", vm.qemu_io());
    assert!(session.write(1));
    assert!(lab.refused(2, "volume delete data --yes").contains("vm1@10.77.0.254"));

    let first = lab.primary("data");
    cut_power_during_write(&mut lab, first, &mut session);
    assert!(session.write(2));
    drop(session);
    run_client(&mut vm.libnbd("assert h.pread(1 << 20, 0) == bytes([2]) * (1 << 20)"));

    let mut session = Session::start(&lab, "revoked", vm.with("reconnect-delay=300", "reconnect-delay=5").qemu_io());
    assert!(session.write(3));
    // Another export keeps the port open.
    Printed::export(&lab, "backup", "data --read-only");
    lab.ok(2, "volume unexport data --client vm1");
    assert!(!session.write(4));
    vm.assert_refused(NOT_EXPORTED);
    assert_eq!(lab.size_and_fill("data").1, 3);
    assert!(!lab.ok(2, "volume show data").contains("vm1"));
    lab.ok(2, "volume unexport data");
    until("the port is closed", WAIT_TIMEOUT, || if listens(&lab, 1 - first) { Err("it is open") } else { Ok(()) });
}

fn export_has_one_writer_unless_shared(rules: Rules) {
    let lab = VolumeLab::under(rules);
    lab.ok(0, CREATE);
    let source = Printed::export(&lab, "source", "data").with("reconnect-delay=300", "reconnect-delay=5");
    let mut session = Session::start(&lab, "source", source.qemu_io());
    assert!(session.write(1));
    source.assert_refused("already open for writing from 10.77.0.254");
    source.assert_refused("try again in a minute");
    assert!(lab.refused(2, &export_line(&lab, "target", "data")).contains("exported to source for writing"));
    assert!(!lab.scratch().join("target").exists(), "a refused command leaves no credentials");

    Printed::export(&lab, "target", "data --read-only");
    let reader = Printed::export(&lab, "target", "data");
    assert!(lab.refused(2, &export_line(&lab, "target", "data --read-write")).contains("exported to source"));
    run_client(&mut reader.libnbd("assert h.is_read_only() and h.pread(1, 0)[0] == 1"));
    for change in ["h.pwrite(bytes(512), 0)", "h.zero(512, 0)", "h.trim(4096, 0)"] {
        assert_fails(&mut reader.libnbd(change), "command failed");
    }
    assert_eq!(lab.size_and_fill("data").1, 1);

    Printed::export(&lab, "source", "data --shared");
    let target = Printed::export(&lab, "target", "data --shared");
    run_client(target.qemu_io().args(["-c", "read -P 1 0 1M", "-c", "write -P 2 0 1M"]));
    assert!(session.write(3));
    // QEMU would reconnect to a read-only export without end.
    let mut session = Session::start(&lab, "once", source.with("reconnect-delay=5", "reconnect-delay=0").qemu_io());
    assert!(session.write(3));
    Printed::export(&lab, "source", "data --read-only");
    assert!(!session.write(4));
    assert_eq!(lab.size_and_fill("data").1, 3);
}

#[test]
fn certificate_opens_only_the_live_contents_of_its_volumes() {
    let lab = VolumeLab::new();
    lab.ok(0, CREATE);
    lab.ok(0, "volume create other --size 8M --nodes alpha,bravo");
    lab.ok(0, "snapshot create data one");
    let vm = Printed::export(&lab, "vm1", "data");
    let key = lab.scratch().join("vm1/client-key.pem");
    assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(lab.ok(2, &export_line(&lab, "vm1", "data --json")).contains("\"changed\": false"));

    let name = vm.word("if=virtio,").split(',').find(|option| option.starts_with("export=")).unwrap();
    for other in ["other", "absent", "data@one", "data/exclusive", "data/growable"] {
        vm.with(name, &format!("export={other}")).assert_refused(NOT_EXPORTED);
    }
    assert_fails(inside(&vm.namespace, "qemu-io").arg("nbd://10.77.0.100:10808/data"), "TLS is required");
    let list = run_client(inside(&vm.namespace, "nbdinfo").args(["--list", "--no-content", vm.word("nbds://")]));
    assert!(list.contains("\"data\"") && !list.contains("\"other") && !list.contains("data@one"), "{list}");

    // One directory serves all volumes of a client. shimai's own client has the TLS relay of `map`.
    let second = Printed::export(&lab, "vm1", "other");
    assert!(second.text.contains("WARNING: other has no virtual IP"), "{}", second.text);
    let load = ["--load=randrw", "--block-bytes=4096,1048576", "--seconds=1"];
    run(inside(&vm.namespace, SHIMAI).args(["bench", second.word("nbds://")]).args(load));

    assert!(lab.ok(0, "snapshot rollback data one --yes").contains("the export name of data has changed"));
    vm.assert_refused("does not have the contents with this id");
    run_client(&mut Printed::export(&lab, "vm1", "data").libnbd("h.pwrite(bytes(512), 0)"));
}

#[test]
fn commands_of_the_guide_give_a_working_disk() {
    let lab = VolumeLab::new();
    let mut text = String::new();
    for line in commands(section(include_str!("../../docs/guide/exports.md"), "Export a volume")) {
        let mut command = Command::new(SHIMAI);
        command.current_dir(lab.scratch()).env("SHIMAI_RUN_DIR", lab.node(0).run_dir());
        text = run(command.args(line.replace("10G", "8M").split(' ').skip(1)));
    }
    assert!(lab.scratch().join("vm1/client-key.pem").exists());
    run_client(Printed { text, namespace: lab.network.hub.clone() }.qemu_io().args(["-c", "write -P 5 0 1M"]));
    assert_eq!(lab.size_and_fill("data").1, 5);
}

fn restart_with(lab: &mut VolumeLab, side: usize, option: &str) {
    lab.kill_until_lost(side);
    lab.nodes[side].daemon_arguments = vec![option.into()];
    lab.start(side, None);
    lab.wait_for_members();
}

#[test]
fn port_of_the_daemon_options_is_compared_printed_and_closed_beside_an_export() {
    const OPTION: &str = "--nbd-shared-listen=0.0.0.0:10809";
    const URI: &str = "nbd://10.77.0.100:10809/data";
    let mut lab = VolumeLab::new();
    (0..2).for_each(|side| restart_with(&mut lab, side, OPTION));
    assert!(lab.ok(0, CREATE).contains(URI) && lab.ok(2, "volume show data").contains(URI));
    lab.wait_for_output(2, "status", "Health: OK");

    let mut plain = inside(&lab.network.hub, "qemu-io");
    plain.args(["-f", "raw", URI]);
    let mut session = Session::start(&lab, "plain", plain);
    assert!(session.write(1));
    assert!(lab.refused(2, &export_line(&lab, "vm1", "data")).contains("by an NBD client (10.77.0.254)"));
    lab.wait_for_output(2, "volume show data", "10.77.0.254");
    assert!(lab.refused(2, &export_line(&lab, "vm1", "data --read-only")).contains("would close the general NBD"));
    drop(session);
    assert!(Printed::export(&lab, "vm1", "data --port 10809").text.contains("WARNING: alpha cannot serve exports"));
    lab.wait_for_output(2, "status", "bravo cannot serve exports");
    run_client(&mut Printed::export(&lab, "vm1", "data --port 10807").libnbd("h.pwrite(bytes(512), 0)"));
    assert_fails(
        inside(&lab.network.hub, "qemu-io").args(["-r", "-f", "raw", "-c", "read 0 512", URI]),
        "has an export",
    );
    assert!(!lab.ok(2, "volume show data").contains(URI));
    lab.ok(2, "volume set data allow-network-writes=yes");
    run_client(inside(&lab.network.hub, "qemu-io").args(["-r", "-f", "raw", "-c", "read 0 512", URI]));
    lab.wait_for_output(2, "volume show data", URI);
    lab.wait_for_output(2, "status", "Health: OK");

    let secondary = 1 - lab.primary("data");
    restart_with(&mut lab, secondary, "--nbd-shared-listen=0.0.0.0:10810");
    lab.wait_for_output(2, "status", "the NBD options for data differ between alpha and bravo");
}

#[test]
fn link_refuses_the_certificate_of_a_replaced_member() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    let [state, old, new] = ["state", "old", "new"].map(|name| lab.node(1).dir.join(name));
    lab.kill(1);
    fs::rename(&state, &old).unwrap();
    lab.fill("data", 1);
    lab.start(1, None);
    lab.join(1, &lab.ok(0, "cluster token bravo"));
    lab.wait_until_idle();

    // The old machine returns, and runs the volume from a `.res` file.
    lab.kill(1);
    fs::rename(&state, new).unwrap();
    fs::create_dir(&state).unwrap();
    fs::rename(old.join("pools"), state.join("pools")).unwrap();
    fs::copy(old.join("volumes/data.res"), lab.node(1).config()).unwrap();
    for (from, to) in
        [("member.pem", "server-cert.pem"), ("member.key", "server-key.pem"), ("authority.pem", "ca-cert.pem")]
    {
        fs::copy(old.join("cluster").join(from), old.join(to)).unwrap();
    }
    let log = |lab: &VolumeLab| fs::read_to_string(lab.node(0).log()).unwrap();
    let known = log(&lab).len();
    lab.nodes[1].daemon_arguments = vec![format!("--link-tls-certificates={}", old.display())];
    lab.start(1, None);
    lab.ok(1, "create-md --force data");
    lab.ok(1, "up data");
    until("alpha refuses the certificate", WAIT_TIMEOUT, || {
        let text = log(&lab).split_off(known);
        if text.contains("does not belong to a current member") { Ok(()) } else { Err(text) }
    });
}
