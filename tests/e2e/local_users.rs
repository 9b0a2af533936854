//! The user nobody takes every lock that it can in a node's directories.

use std::fs::{self, File, Permissions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use nix::fcntl::{Flock, FlockArg};

use crate::harness::configuration::{MetaDisk, RESOURCE};
use crate::harness::node::Node;
use crate::harness::tools::{kill, output};
use crate::harness::{Cluster, Options};

const NOBODY: u32 = 65534;

/// Locks each file and directory below `$0` that is readable, prints their paths in one line, and waits.
const LOCK_ALL: &str = r#"for path in $(find "$0" -readable -type f,d 2>/dev/null); do
    exec {lock}<"$path" && flock --nonblock $lock && echo -n "$path "; done; echo; read -r"#;

/// A process of the user nobody, which holds its locks until it is dropped.
struct OtherUser {
    process: Child,
    locked: String,
}

impl OtherUser {
    fn lock_all(directory: &Path) -> Self {
        let mut command = Command::new("/bin/bash");
        command.args(["-c", LOCK_ALL]).arg(directory).uid(NOBODY).gid(NOBODY).current_dir("/");
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("bash is installed");
        let mut locked = String::new();
        BufReader::new(process.stdout.take().expect("it is piped")).read_line(&mut locked).expect("it prints text");
        Self { process, locked }
    }

    fn holds(&self, path: &Path) -> bool {
        self.locked.split_whitespace().any(|it| Path::new(it) == path)
    }
}

impl Drop for OtherUser {
    fn drop(&mut self) {
        kill(&mut self.process);
    }
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("the file is ours");
}

fn stop(node: &mut Node) {
    assert_eq!(node.stop(), Some(0));
    node.wait_for_disk_release();
}

#[test]
fn locks_of_another_user_prevent_no_start_attach_or_backup() {
    for meta_disk in [MetaDisk::Internal, MetaDisk::Flexible] {
        let cluster = Cluster::new(Options { meta_disk, disk_mib: 17, ..Options::default() });
        [&cluster.a.disks[0], &cluster.a.metadata[0].file].into_iter().for_each(|file| set_mode(file, 0o644));
        let mut cluster = cluster.into_ready();
        let backups = cluster.a.dir.join("backups");
        fs::create_dir_all(backups.join(RESOURCE)).unwrap();
        let back_up = |node: &Node| {
            node.ok(&["primary", RESOURCE]);
            node.ok(&["backup", RESOURCE, backups.to_str().unwrap()]);
        };
        back_up(&cluster.a);
        stop(&mut cluster.a);

        let user = OtherUser::lock_all(&cluster.a.dir);
        assert!(user.holds(&cluster.a.run_dir()) && user.holds(&backups.join(RESOURCE)), "{}", user.locked);
        cluster.a.start();
        cluster.a.ok(&["up", RESOURCE]);
        cluster.wait_in_sync();
        back_up(&cluster.a);
    }
}

#[test]
fn lock_file_of_an_earlier_release_excludes_only_its_daemon() {
    let mut cluster = Cluster::new(Options::default());
    let node = &mut cluster.a;
    let path = node.run_dir().join("shimaid.lock");
    fs::write(&path, format!("{}\n", std::process::id())).unwrap();
    set_mode(&path, 0o644);

    // That daemon has the file open for writing.
    let daemon = Flock::lock(File::options().write(true).open(&path).unwrap(), FlockArg::LockExclusive).unwrap();
    let refusal = String::from_utf8(output(&mut node.daemon_command()).stderr).unwrap();
    assert!(refusal.contains(&format!("another shimaid (process {})", std::process::id())), "{refusal}");
    drop(daemon);

    let user = OtherUser::lock_all(&node.run_dir());
    assert!(user.holds(&path), "{}", user.locked);
    node.start();
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    assert_eq!(fs::read_to_string(&path).unwrap().trim(), node.process().to_string());
    let refusal = String::from_utf8(output(&mut node.daemon_command()).stderr).unwrap();
    assert!(refusal.contains("another shimaid"), "{refusal}");
}

#[test]
fn file_that_is_refused_as_a_disk_keeps_its_mode() {
    let mut cluster = Cluster::new(Options::default());
    set_mode(&cluster.a.disks[0], 0o644);
    cluster.a.start();
    assert_ne!(cluster.a.shimai(&["up", RESOURCE]).exit, Some(0), "it has no metadata");
    stop(&mut cluster.a);
    assert_eq!(fs::metadata(&cluster.a.disks[0]).unwrap().mode() & 0o777, 0o644);
}
