//! `shimai run-as-root`: makes the packaged daemon run as root, by masking the drop-in that restricts it.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use anyhow::{Context, bail, ensure};

use super::arguments::Common;
use super::client::run_manager_command;

const UNIT: &str = "shimaid.service";

/// The path that overrides the package's drop-in of the same name.
const MASK: &str = "/etc/systemd/system/shimaid.service.d/unprivileged.conf";

/// Runs the command. It can be repeated, and restarts the daemon only if that is needed.
pub(super) fn run_as_root(common: &Common) -> anyhow::Result<u8> {
    ensure!(nix::unistd::geteuid().is_root(), "only root can change the service; run `sudo shimai run-as-root`");
    ensure!(
        Path::new("/run/systemd/system").try_exists()? && property("LoadState")? == "loaded",
        "systemd does not run shimaid on this machine; stop the daemon, and start it again as root"
    );
    let has_changed = mask(Path::new(MASK))?;
    systemctl(&["daemon-reload"])?;
    let user = property("User")?;
    ensure!(
        ["", "root", "0"].contains(&user.as_str()),
        "another file sets User={user} for shimaid; find it with `systemctl cat shimaid`, and remove that line"
    );
    if !has_changed && is_running_as_root()? {
        tell!("shimaid already runs as root");
        return Ok(0);
    }
    let is_member =
        matches!(run_manager_command(&common.socket(), ["quorum", "status"], common.deadline(false)), Ok(Ok(_)));
    tell!("restarting shimaid");
    // The unit's type is `notify`, so this returns when the daemon is ready.
    systemctl(&["restart", UNIT])?;
    tell!("shimaid now runs as root");
    if is_member {
        tell!("before you restart another member, wait until `shimai top -1` shows no warnings");
    }
    Ok(0)
}

/// Creates the link to `/dev/null` that masks a drop-in. Returns false if it exists.
fn mask(path: &Path) -> anyhow::Result<bool> {
    let null = Path::new("/dev/null");
    let file = path.display();
    if fs::read_link(path).is_ok_and(|target| target == null) {
        return Ok(false);
    }
    let parent = path.parent().map_or(Ok(()), fs::create_dir_all);
    match parent.and_then(|()| std::os::unix::fs::symlink(null, path)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            bail!("{file} has your own settings for shimaid; move that file away, and run the command again")
        }
        result => result.map(|()| true).with_context(|| format!("cannot write {file}")),
    }
}

fn is_running_as_root() -> anyhow::Result<bool> {
    let status = fs::read_to_string(format!("/proc/{}/status", property("MainPID")?)).unwrap_or_default();
    Ok(status.lines().any(|line| line.starts_with("Uid:\t0\t")))
}

fn property(name: &str) -> anyhow::Result<String> {
    systemctl(&["show", "--value", "--property", name, UNIT])
}

/// Runs `systemctl` and returns its output.
fn systemctl(arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new("systemctl").args(arguments).output().context("cannot run systemctl")?;
    let command = arguments.join(" ");
    let error = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    ensure!(output.status.success(), "`systemctl {command}` failed: {error}");
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mask_is_created_once_and_never_replaces_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let [link, file] = ["unit.d/link.conf", "unit.d/file.conf"].map(|name| dir.path().join(name));
        assert_eq!([mask(&link).unwrap(), mask(&link).unwrap()], [true, false]);
        fs::write(&file, "own").unwrap();
        assert!(mask(&file).unwrap_err().to_string().contains("your own settings"));
        assert_eq!(fs::read_to_string(&file).unwrap(), "own");
    }
}
