//! Runs real Corosync and Pacemaker on one node of the pair, in its own namespaces.
//!
//! These daemons use fixed paths, so each node gets a private view of the file system (`tests/tools/cluster-node`).
//! `shimaid` runs outside, like a system service, and is visible inside at its usual path.

use super::configuration::NODES;
use super::network::{address, inside};
use super::node::{Node, SHIMAI};
use super::tools::{find, kill, output, tool};
use super::wait::{LONG, until};
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Corosync's token timeout in milliseconds. A dead node is declared lost after eleven seconds, because a live one may
/// be silent for several on a busy machine.
const TOKEN: u32 = 5000;

const TOTEM: &str = "totem {
    version: 2
    cluster_name: shimai
    transport: knet
    crypto_cipher: none
    crypto_hash: none
    token: TOKEN
}
quorum {
    provider: corosync_votequorum
    two_node: 1
}
logging {
    to_stderr: no
    to_syslog: no
    to_logfile: yes
    logfile: /var/log/corosync/corosync.log
}
";

/// The initial CIB. By default Pacemaker would wait twenty seconds before electing a DC, and start nothing without a
/// fence device. Pacemaker accepts an older feature set. The schema is that of Debian 12.
pub(crate) const CIB: &str = r#"<cib crm_feature_set="3.0.0" validate-with="pacemaker-3.8" admin_epoch="0" epoch="1" num_updates="0">
  <configuration>
    <crm_config>
      <cluster_property_set id="options">
        <nvpair id="options-deadtime" name="dc-deadtime" value="2s"/>
        <nvpair id="options-stonith" name="stonith-enabled" value="false"/>
      </cluster_property_set>
    </crm_config>
    <nodes/>
    <resources/>
    <constraints/>
  </configuration>
  <status/>
</cib>
"#;

/// Returns the pair's corosync.conf, with a token timeout of `token` milliseconds.
pub(crate) fn corosync_configuration(token: u32) -> String {
    let member = |side: usize| {
        format!("node {{\nname: {}\nnodeid: {}\nring0_addr: {}\n}}\n", NODES[side], side + 1, address(side))
    };
    format!("{}nodelist {{\n{}{}}}\n", TOTEM.replace("TOKEN", &token.to_string()), member(0), member(1))
}

/// Corosync and Pacemaker on one node. Dropping it, or the death of the test, acts as a power loss.
pub(crate) struct Manager {
    /// The node's first process. Its standard input acts as the power switch.
    first_process: Child,
    process: String,
    name: &'static str,
    dir: PathBuf,
}

impl Manager {
    /// Starts Corosync and Pacemaker on the node, with shimai's agent installed.
    pub(crate) fn start(node: &Node) -> Self {
        Self::start_with(node, TOKEN)
    }

    /// Like `start`, with a token timeout of `token` milliseconds. It also restarts a node that was powered off.
    pub(crate) fn start_with(node: &Node, token: u32) -> Self {
        for program in ["corosync", "pacemakerd", "crm_resource", "pcs"] {
            find(program);
        }
        let dir = node.dir.clone();
        for below in ["etc/corosync", "ocf/shimai", "bin"] {
            fs::create_dir_all(dir.join(below)).expect("the directory is writable");
        }
        let write = |name: &str, text: &str| fs::write(dir.join(name), text).expect("the directory is writable");
        write("etc/hosts", &format!("127.0.0.1 localhost\n{} {}\n{} {}\n", address(0), NODES[0], address(1), NODES[1]));
        write("etc/corosync/corosync.conf", &corosync_configuration(token));
        write("cib.xml", CIB);
        let repository = Path::new(env!("CARGO_MANIFEST_DIR"));
        fs::copy(node.config(), dir.join("etc/drbd.conf")).expect("the harness wrote it");
        fs::copy(repository.join("ra/volume"), dir.join("ocf/shimai/volume")).expect("the agent is there");
        for former in ["bin/shimai", "process"] {
            let _ = fs::remove_file(dir.join(former));
        }
        symlink(SHIMAI, dir.join("bin/shimai")).expect("the directory is writable");

        let log = File::create(dir.join("manager.log")).expect("the directory is writable");
        let errors = log.try_clone().expect("a descriptor can be copied");
        let mut command = inside(&node.namespace, "unshare");
        command.args(["--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "sh"]);
        command.arg(repository.join("tests/tools/cluster-node")).arg(node.name).arg(&dir);
        command.stdin(Stdio::piped()).stdout(log).stderr(errors);
        let first_process = command.spawn().expect("unshare can be run");
        let mut manager = Self { first_process, process: String::new(), name: node.name, dir };
        manager.process = until(&format!("{} is set up", node.name), LONG, || {
            let ended = manager.first_process.try_wait().expect("it is our child");
            assert!(ended.is_none(), "{} ended:\n{}", manager.name, manager.log());
            fs::read_to_string(manager.dir.join("process")).map_err(|_| "it is not")
        });
        manager
    }

    /// Runs a command line from a guide, split at white space, and asserts success.
    ///
    /// `pcs` sends a diff, which is rejected as a whole if a joining node has changed the CIB meanwhile. It is then repeated.
    pub(crate) fn run_line(&self, line: &str) {
        until(line, LONG, || {
            let result = output(&mut self.command(&Vec::from_iter(line.split_whitespace())));
            let errors = String::from_utf8_lossy(&result.stderr);
            if errors.contains("Application of update diff failed") {
                return Err(errors.into_owned());
            }
            assert!(result.status.success(), "{line}: {result:?}");
            Ok(())
        });
    }

    /// Runs a program on the node and returns its output, ignoring the exit code.
    pub(crate) fn output_of(&self, args: &[&str]) -> String {
        String::from_utf8_lossy(&output(&mut self.command(args)).stdout).into_owned()
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = tool("nsenter");
        command.args(["--target", self.process.trim(), "--mount", "--uts", "--ipc", "--net", "--pid", "--"]);
        let path = format!("PATH={}:/usr/sbin:/usr/bin:/sbin:/bin", self.dir.join("bin").display());
        command.args(["env", "-i", "HOME=/", "LC_ALL=C.UTF-8", &path]);
        command.args(std::env::var("SHIMAI_IO_BACKEND").map(|backend| format!("SHIMAI_IO_BACKEND={backend}")));
        command.args(args);
        command
    }

    /// Waits until `crm_mon -1` prints all of `args`.
    pub(crate) fn wait_for(&self, args: &[&str]) {
        until(&format!("{} shows {args:?}", self.name), LONG, || {
            let status = self.output_of(&["crm_mon", "-1"]);
            if args.iter().all(|word| status.contains(word)) { Ok(()) } else { Err(status) }
        });
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.join("manager.log")).unwrap_or_default()
    }
}

impl Drop for Manager {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.output_of(&["tail", "-n", "60", "/var/log/pacemaker/pacemaker.log"]);
            eprintln!("--- {}'s cluster\n{}{log}---", self.name, self.log());
        }
        kill(&mut self.first_process);
    }
}
