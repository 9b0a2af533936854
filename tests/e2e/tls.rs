//! Tests NBD over TLS and its access control. The libnbd and QEMU clients run in the server's namespace.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use nix::sys::signal::Signal;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa, KeyIdMethod,
    KeyPair, RevokedCertParams, date_time_ymd,
};

use crate::harness::configuration::RESOURCE;
use crate::harness::disks::first_difference;
use crate::harness::network::inside;
use crate::harness::tools::{nbd_script, output, run};
use crate::harness::wait::until;
use crate::harness::{Cluster, Options, SHORT};
use crate::nbd_clients::sample_file;

const HOST: &str = "127.0.0.1";
/// The expiry year of valid certificates.
pub(crate) const VALID_UNTIL_YEAR: i32 = 2200;

pub(crate) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(crate) fn new() -> Self {
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap())
    }

    /// Writes a certificate, its key and the CA certificate to `dir`. `side` is `server` or `client`, and `name` is
    /// also the serial number.
    pub(crate) fn issue(&self, dir: &Path, side: &str, name: &str, expiry_year: i32) {
        let mut parameters = CertificateParams::new([name.to_owned()]).unwrap();
        let key = KeyPair::generate().unwrap();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.serial_number = Some(name.as_bytes().to_vec().into());
        parameters.not_after = date_time_ymd(expiry_year, 1, 1);
        fs::create_dir_all(dir).unwrap();
        fs::write(dir.join(format!("{side}-cert.pem")), parameters.signed_by(&key, &self.0).unwrap().pem()).unwrap();
        fs::write(dir.join(format!("{side}-key.pem")), key.serialize_pem()).unwrap();
        fs::write(dir.join("ca-cert.pem"), self.0.pem()).unwrap();
    }

    pub(crate) fn revocation_of(&self, name: &str) -> String {
        let serial_number = name.as_bytes().to_vec().into();
        let revocation_time = date_time_ymd(2020, 1, 1);
        let list = CertificateRevocationListParams {
            this_update: revocation_time,
            next_update: date_time_ymd(VALID_UNTIL_YEAR, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number,
                revocation_time,
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.0).unwrap().pem().unwrap()
    }
}

/// A Primary with two volumes and a TLS port. The clients `db` and `web` have valid certificates, and `nobody` has
/// none.
struct TlsServer {
    cluster: Cluster,
    authority: Authority,
}

impl TlsServer {
    fn prepared(options: &[&str]) -> Self {
        let cluster = Cluster::new(Options { volumes: 2, ..Options::default() });
        let mut server = Self { cluster, authority: Authority::new() };
        for (dir, side, name) in
            [("server", "server", HOST), ("nobody", "unused", "x"), ("db", "client", "db"), ("web", "client", "web")]
        {
            server.authority.issue(&server.dir(dir), side, name, VALID_UNTIL_YEAR);
        }
        let own = [
            format!("--nbd-listen={HOST}:10809"),
            format!("--nbd-tls-certificates={}", server.dir("server").display()),
        ];
        server.cluster.a.daemon_arguments = options.iter().map(ToString::to_string).chain(own).collect();
        server
    }

    fn serving(options: &[&str]) -> Self {
        let Self { cluster, authority } = Self::prepared(options);
        let cluster = cluster.into_ready();
        cluster.a.ok(&["primary", RESOURCE]);
        Self { cluster, authority }
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.cluster.scratch().join(name)
    }

    fn uri(&self, client: &str, export: &str) -> String {
        format!("nbds://{HOST}/{export}?tls-certificates={}", self.dir(client).display())
    }

    fn opens(&self, uri: &str) -> bool {
        output(inside(&self.cluster.a.namespace, "nbdinfo").args(["--map", uri])).status.success()
    }

    fn wait_for_log(&self, text: &str) {
        until(text, SHORT, || {
            let log = fs::read_to_string(self.cluster.a.log()).unwrap();
            if log.contains(text) { Ok(()) } else { Err(log) }
        });
    }
}

#[test]
fn libnbd_and_qemu_copy_through_tls() {
    let server = TlsServer::serving(&[]);
    let cluster = &server.cluster;
    let uri = server.uri("db", RESOURCE);
    assert!(cluster.a.status().volumes[0].nbd.contains(&format!("nbds://{HOST}:10809/data")));
    let sample = sample_file(cluster, 32);
    let copy = server.dir("copy.img");
    run(inside(&cluster.a.namespace, "nbdcopy").arg("--flush").arg(&sample).arg(&uri));
    let credentials = format!("tls-creds-x509,id=tls,endpoint=client,dir={}", server.dir("web").display());
    let image = format!("driver=nbd,host={HOST},export={RESOURCE},tls-creds=tls");
    let source = ["--object", &credentials, "--image-opts", &image];
    run(inside(&cluster.a.namespace, "qemu-img").arg("convert").args(source).arg(&copy));
    assert_eq!(first_difference(&sample, &copy, 32 << 20), None);
    assert_eq!(first_difference(&sample, &cluster.b.disks[0], 32 << 20), None);
    let longest = ["-c", "write -P 7 0 32M", "-c", "read -P 7 0 32M"];
    run(inside(&cluster.a.namespace, "qemu-io").args(longest).args(source));
}

#[test]
fn idle_resource_has_no_helper_threads_and_starts_one_for_the_next_handshake() {
    let server = TlsServer::serving(&[]);
    let counts = || {
        let tasks = fs::read_dir(format!("/proc/{}/task", server.cluster.a.process())).expect("the daemon runs");
        let names: Vec<_> = tasks.flatten().filter_map(|it| fs::read_to_string(it.path().join("comm")).ok()).collect();
        ["handshakes", "undo-", "ring-helper", "store-read", "store-watch"]
            .map(|kind| names.iter().filter(|it| it.starts_with(kind)).count())
    };
    for _ in 0..2 {
        assert!(server.opens(&server.uri("db", "")));
        until("only the thread that both volumes share is left", SHORT, || match counts() {
            [0, 0, 0, 0, 1] => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
}

#[test]
fn tls_client_with_unread_replies_does_not_block_shutdown() {
    let mut server = TlsServer::serving(&[]);
    let script = nbd_script("leave_unread.py");
    let mut command = inside(&server.cluster.a.namespace, script.get_program().to_str().unwrap());
    command.args(script.get_args()).arg(server.uri("db", ""));
    let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    client.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("it has asked");
    server.cluster.a.wait("the data is read", SHORT, |status| status.volumes[0].read_kib >= 32 << 10);
    // Time out before the kernel would drop the connection, after a minute.
    server.cluster.a.ok(&["--timeout=50", "shutdown"]);
    assert_eq!(server.cluster.a.wait_for_exit(), Some(0));
    assert!(client.wait().unwrap().success());
}

#[test]
fn each_tls_mode_admits_the_expected_clients() {
    for (mode, expected) in [("on", [true; 3]), ("require", [false, true, true]), ("verify-peer", [false, false, true])]
    {
        let server = TlsServer::serving(&["--nbd-tls", mode]);
        let uris = [format!("nbd://{HOST}/"), server.uri("nobody", ""), server.uri("db", "")];
        assert_eq!(uris.map(|uri| server.opens(&uri)), expected, "{mode}");
    }
}

#[test]
fn a_missing_expired_or_forged_certificate_is_refused() {
    let server = TlsServer::serving(&[]);
    server.authority.issue(&server.dir("old"), "client", "db", 2020);
    Authority::new().issue(&server.dir("forged"), "client", "db", VALID_UNTIL_YEAR);
    fs::write(server.dir("forged/ca-cert.pem"), server.authority.0.pem()).unwrap();
    for (client, reason) in [("nobody", "no certificates"), ("old", "expired"), ("forged", "BadSignature")] {
        assert!(!server.opens(&server.uri(client, "")), "{client}");
        server.wait_for_log(reason);
    }
}

#[test]
fn a_client_opens_what_its_name_is_allowed() {
    let server = TlsServer::serving(&["--nbd-allow=data=db", "--nbd-allow=data/1=web", "--nbd-allow=other=web"]);
    let opened = |client| ["", "data", "data/0", "data/1"].map(|export| server.opens(&server.uri(client, export)));
    assert_eq!([opened("db"), opened("web")], [[true; 4], [false, false, false, true]]);
    assert!(server.opens(&server.cluster.a.nbd_uri(0)), "the unix socket is guarded by its mode");
}

#[test]
fn shared_port_applies_tls_and_the_allow_list() {
    let shared = format!("{HOST}:10900");
    let server = TlsServer::serving(&[
        &format!("--nbd-shared-listen={shared}"),
        "--nbd-allow=data=db",
        "--nbd-allow=data/1=web",
    ]);
    let uri = |client, export| server.uri(client, export).replace(HOST, &shared);
    let opened = |client| ["", "data", "data/1"].map(|export| server.opens(&uri(client, export)));
    assert_eq!(["db", "web", "nobody"].map(opened), [[false, true, true], [false, false, true], [false; 3]]);
    assert!(!server.opens(&format!("nbd://{shared}/data")), "plain text is refused");
    let sample = sample_file(&server.cluster, 8);
    run(inside(&server.cluster.a.namespace, "nbdcopy").arg("--flush").arg(&sample).arg(uri("db", RESOURCE)));
    assert_eq!(first_difference(&sample, &server.cluster.b.disks[0], 8 << 20), None);
}

#[test]
fn sighup_reloads_certificates_and_revocations_unless_invalid() {
    let server = TlsServer::serving(&[]);
    let uris = [server.uri("db", ""), server.uri("db", "").replace(HOST, "localhost"), server.uri("web", "")];
    server.authority.issue(&server.dir("server/localhost"), "server", "localhost", VALID_UNTIL_YEAR);
    for (list, text, expected) in [
        (String::new(), "the old ones stay in use", [true, false, true]),
        (server.authority.revocation_of("web"), "reloaded the certificates", [true, true, false]),
    ] {
        fs::write(server.dir("server/ca-crl.pem"), list).unwrap();
        server.cluster.a.signal(Signal::SIGHUP);
        server.wait_for_log(text);
        assert_eq!(uris.each_ref().map(|uri| server.opens(uri)), expected, "{text}");
    }
}

#[test]
fn sighup_closes_only_the_connection_of_a_revoked_client() {
    let server = TlsServer::serving(&[]);
    let clients = ["db", "web"].map(|name| {
        let connect = format!("h.set_uri_allow_local_file(True); h.connect_uri('{}')", server.uri(name, RESOURCE));
        let mut command = inside(&server.cluster.a.namespace, "/usr/bin/python3");
        command.args([
            "-m",
            "nbd",
            "-c",
            &connect,
            "-c",
            "import sys; print(flush=True); sys.stdin.read(); h.pread(512, 0)",
        ]);
        let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        client.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("it has opened the volume");
        client
    });
    fs::write(server.dir("server/ca-crl.pem"), server.authority.revocation_of("web")).unwrap();
    server.cluster.a.signal(Signal::SIGHUP);
    server.wait_for_log("its certificate has been revoked");
    // Waiting closes the client's input, after which it reads.
    assert_eq!(clients.map(|mut client| client.wait().unwrap().success()), [true, false]);
}

#[test]
fn unusable_key_closes_only_the_tcp_port_until_it_is_replaced() {
    let server = TlsServer::prepared(&[]);
    let key = server.dir("server/server-key.pem");
    let saved = server.dir("saved.pem");
    fs::rename(&key, &saved).unwrap();
    fs::copy(server.dir("db/client-key.pem"), &key).unwrap();
    let server = TlsServer { cluster: server.cluster.into_ready(), ..server };
    let node = &server.cluster.a;
    let uri = server.uri("db", RESOURCE);
    node.ok(&["primary", RESOURCE]);
    assert!(node.ok(&["why"]).contains("--nbd-tls-certificates does not work"));
    assert!(server.opens(&node.nbd_uri(0)) && !server.opens(&uri) && !server.opens(&format!("nbd://{HOST}/data")));
    fs::rename(saved, key).unwrap();
    server.wait_for_log("--nbd-tls-certificates works now");
    assert!(server.opens(&uri) && !server.opens(&server.uri("nobody", RESOURCE)));
}

#[test]
fn daemon_refuses_to_start_with_unusable_tls_settings() {
    let server = TlsServer::prepared(&[]);
    fs::copy(server.dir("db/client-key.pem"), server.dir("server/server-key.pem")).unwrap();
    let link = format!("--link-tls-certificates={}", server.dir("server").display());
    for (options, text) in
        [(&[&*link][..], "server-cert.pem"), (&["--nbd-tls=on", "--nbd-allow=data=db"], "verify-peer")]
    {
        let ended = output(server.cluster.a.daemon_command().args(options));
        assert!(!ended.status.success() && String::from_utf8_lossy(&ended.stderr).contains(text), "{ended:?}");
    }
}
