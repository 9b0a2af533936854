//! Runs `tests/tools/s3/server.py` on the loopback interface of one node. `SHIMAI_S3_SERVER` replaces moto with `ceph`,
//! `minio` or `seaweedfs`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::harness::Node;
use crate::harness::network::inside;
use crate::harness::node::SHIMAI;
use crate::harness::tools::run;
use crate::harness::wait::{LONG, until};

/// The access key and the secret key.
pub(crate) const SECRETS: [&str; 2] = ["KEYOFTHETESTS0123456", "secret/of+the-tests"];

pub(crate) struct S3Server {
    child: Child,
    pub(crate) dir: PathBuf,
    pub(crate) kind: String,
}

impl S3Server {
    pub(crate) fn start(node: &Node) -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let dir = node.dir.with_file_name("s3");
        let kind = std::env::var("SHIMAI_S3_SERVER").unwrap_or_else(|_| "moto".into());
        run(Command::new(root.join("tests/tools/s3/install")).arg(&kind));
        fs::create_dir(&dir).unwrap();
        let pair = rcgen::KeyPair::generate().unwrap();
        let [key, secret] = SECRETS;
        // Like a certificate from `openssl req -x509`.
        let mut parameters = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let profile = format!(
            "[default]\naws_access_key_id = {key}\naws_secret_access_key = {secret}\nendpoint_url = http://127.0.0.1:9000\n"
        );
        for (name, text) in [
            ("cert.pem", parameters.self_signed(&pair).unwrap().pem()),
            ("key.pem", pair.serialize_pem()),
            ("credentials", profile),
        ] {
            fs::write(dir.join(name), text).unwrap();
            fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o600)).unwrap();
        }
        let mut command = inside(&node.namespace, "/usr/bin/python3");
        // `-S` leaves out the Python packages of the system.
        command.arg("-S").arg(root.join("tests/tools/s3/server.py")).arg(&kind).arg(&dir).env_clear().env("HOME", &dir);
        command.env("PYTHONPATH", root.join("target/s3/python")).env("AWS_EC2_METADATA_DISABLED", "true");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(dir.join("log")).unwrap());
        let mut server = Self { child: command.spawn().unwrap(), dir, kind };
        assert_eq!(server.ask("keys"), "");
        server
    }

    /// Sends one command, and returns the reply.
    pub(crate) fn ask(&mut self, command: &str) -> String {
        writeln!(self.child.stdin.as_mut().unwrap(), "{command}").unwrap();
        let reply = BufReader::new(self.child.stdout.as_mut().unwrap()).lines().next();
        reply
            .unwrap_or_else(|| panic!("the server has ended: {}", fs::read_to_string(self.dir.join("log")).unwrap()))
            .unwrap()
    }

    /// Adds faults, each as `FAULT PATTERN` for one request.
    pub(crate) fn inject(&mut self, faults: &[&str]) {
        for fault in faults {
            self.ask(&format!("fault {fault}"));
        }
    }

    pub(crate) fn wait_for_faults(&mut self) {
        until("each fault has hit a request", LONG, || {
            Some(self.ask("faults")).filter(|it| !it.is_empty()).map_or(Ok(()), Err)
        });
    }

    /// A `shimai` command that knows only this server, and runs in its directory.
    pub(crate) fn shimai(&self, node: &Node, line: &str) -> Command {
        let mut command = inside(&node.namespace, SHIMAI);
        command.arg("--run-dir").arg(node.run_dir()).args(line.split(' ')).current_dir(&self.dir);
        command.env_clear().env("AWS_SHARED_CREDENTIALS_FILE", "credentials");
        command
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.child.wait();
    }
}
