//! Runs the repository's `tests/tools/s3/server.py` with the bucket `vault`, in a network namespace of a test.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

pub(crate) struct S3Server {
    child: Child,
    log: PathBuf,
    /// The text of a credentials file for this server.
    pub(crate) credentials: String,
}

impl S3Server {
    /// Starts the server in the namespace of `process`. The bucket has the objects that `download` has left in `directory`.
    pub(crate) fn start(process: u32, address: &str, directory: &Path) -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let log = directory.join("log");
        let installed = Command::new(root.join("tests/tools/s3/install")).status().unwrap();
        assert!(installed.success(), "cannot install moto, which needs the package python3-pip");
        let mut command = Command::new("nsenter");
        command.args(["--target", &process.to_string(), "--net", "/usr/bin/python3", "-S"]);
        command.arg(root.join("tests/tools/s3/server.py")).arg("moto").arg(directory).arg(address);
        command.env_clear().env("HOME", directory).env("AWS_EC2_METADATA_DISABLED", "true");
        command.env("PYTHONPATH", root.join("target/s3/python"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log).unwrap());
        let credentials = format!(
            "endpoint_url = http://{address}:9000\naws_access_key_id = TESTKEY\naws_secret_access_key = TESTSECRET\n"
        );
        let mut server = Self { child: command.spawn().unwrap(), log, credentials };
        server.ask("upload");
        server
    }

    /// Sends one command, and returns the reply.
    pub(crate) fn ask(&mut self, command: &str) -> String {
        writeln!(self.child.stdin.as_mut().unwrap(), "{command}").unwrap();
        let reply = BufReader::new(self.child.stdout.as_mut().unwrap()).lines().next();
        reply.unwrap_or_else(|| panic!("the server has ended: {}", fs::read_to_string(&self.log).unwrap())).unwrap()
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.child.wait();
    }
}
