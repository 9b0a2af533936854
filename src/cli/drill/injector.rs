//! Fault injectors, for the faults that no cluster command can cause: power, network and process failures.
//!
//! On real machines, the operator provides a program with this interface:
//!
//! ```text
//! PROGRAM offers                    prints `revert` and the faults that it can cause, one per line
//! PROGRAM cause FAULT NODE PART     PART is the affected volume or service
//! PROGRAM revert                    reverts all its faults; succeeds if there are none
//! ```

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use shimai_io::process;

use super::plan::Fault;

/// The timeout for the injector program. It is long because the program may power-cycle a machine.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(300);

const REVERT: &str = "revert";

/// A fault injector, which causes the faults that cluster commands cannot.
pub(crate) trait FaultInjector {
    /// Returns the reason why the injector cannot cause `fault`, or `None` if it can.
    fn unsupported_reason(&self, fault: Fault) -> Option<String>;

    /// Causes `fault` on `node`. `part` is the affected volume or service.
    fn inject(&mut self, fault: Fault, node: &str, part: &str) -> anyhow::Result<()>;

    /// Reverts all faults, including the effects of the cluster's fence devices.
    fn revert_all(&mut self) -> anyhow::Result<()>;
}

/// An injector that causes no faults, so that only scenarios based on cluster commands run.
pub(super) struct NoInjector;

impl FaultInjector for NoInjector {
    fn unsupported_reason(&self, _: Fault) -> Option<String> {
        Some("no shimai command causes this fault; see --fault-injector".into())
    }

    fn inject(&mut self, fault: Fault, _: &str, _: &str) -> anyhow::Result<()> {
        bail!("the fault injector cannot {}", fault.name())
    }

    fn revert_all(&mut self) -> anyhow::Result<()> {
        Ok(())
    }
}

/// A fault injector that runs the operator's program (`--fault-injector`).
pub(super) struct ProgramInjector {
    path: PathBuf,
    /// Each fault with the name under which the program has offered it.
    supported: Vec<(Fault, String)>,
    /// A program for a release before 0.3.0 does not offer `revert`, and knows it as `mend`.
    revert_command: &'static str,
}

impl ProgramInjector {
    /// Runs the program with `offers` to learn which faults it supports.
    pub(super) fn new(path: &Path) -> anyhow::Result<Self> {
        let text = run_program(path, &["offers"])?;
        let mut injector = Self { path: path.to_owned(), supported: Vec::new(), revert_command: "mend" };
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
            if line == REVERT {
                injector.revert_command = REVERT;
                continue;
            }
            let fault = Fault::from_name(line)
                .with_context(|| format!("{} offers {line:?}, which is not a known fault", path.display()))?;
            injector.supported.push((fault, line.to_owned()));
        }
        Ok(injector)
    }

    fn offered_name(&self, fault: Fault) -> Option<&str> {
        self.supported.iter().find(|(other, _)| *other == fault).map(|(_, name)| name.as_str())
    }
}

impl FaultInjector for ProgramInjector {
    fn unsupported_reason(&self, fault: Fault) -> Option<String> {
        let why = || format!("{} does not offer {}", self.path.display(), fault.name());
        self.offered_name(fault).is_none().then(why)
    }

    fn inject(&mut self, fault: Fault, node: &str, part: &str) -> anyhow::Result<()> {
        let name = self.offered_name(fault).unwrap_or(fault.name());
        run_program(&self.path, &["cause", name, node, part]).map(drop)
    }

    fn revert_all(&mut self) -> anyhow::Result<()> {
        run_program(&self.path, &[self.revert_command]).map(drop)
    }
}

fn run_program(path: &Path, argument_list: &[&str]) -> anyhow::Result<String> {
    let arguments = std::iter::once(path.as_os_str().to_owned()).chain(argument_list.iter().map(Into::into));
    let report = process::run(&process::Command::new(arguments, PROGRAM_TIMEOUT))?;
    if !report.is_success() {
        let errors = String::from_utf8_lossy(&report.errors);
        bail!("{} {}: {:?}: {}", path.display(), argument_list.join(" "), report.exit, errors.trim());
    }
    Ok(String::from_utf8_lossy(&report.output).into_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Writes an executable script through a child process. If this process had the file open for writing while another
    /// test forked, running it could fail.
    fn write_script(dir: &Path, text: &str) -> PathBuf {
        let path = dir.join("hands");
        let write = process::Command::shell("cat >\"$HANDS\"", PROGRAM_TIMEOUT).variable("HANDS", &path);
        assert!(process::run(&process::Command { input: text.into(), ..write }).unwrap().is_success());
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        path
    }

    #[test]
    fn injector_program_gets_the_fault_and_its_stderr_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let text = "#!/bin/sh\n[ $1 = offers ] && echo unplug && exit 0\n\
                    [ $1 = mend ] && exit 0\necho \"cannot: $*\" >&2; exit 1\n";
        let mut injector = ProgramInjector::new(&write_script(dir.path(), text)).unwrap();
        assert_eq!(injector.unsupported_reason(Fault::Unplug), None);
        assert!(injector.unsupported_reason(Fault::LoseNode).unwrap().ends_with("does not offer lose-node"));
        let error = injector.inject(Fault::Unplug, "alpha", "data").unwrap_err().to_string();
        assert!(error.ends_with("cannot: cause unplug alpha data"), "{error}");
        injector.revert_all().unwrap();
    }

    #[test]
    fn injector_program_is_called_with_the_names_of_its_release() {
        for (offers, fault, revert) in
            [("deafen", "deafen", "mend"), ("revert drop-incoming", "drop-incoming", "revert")]
        {
            let dir = tempfile::tempdir().unwrap();
            let text = format!(
                "#!/bin/sh\ncase $1$2 in offers) printf '%s\\n' {offers} ;; cause{fault} | {revert}) ;; *) exit 1 ;; esac\n"
            );
            let mut injector = ProgramInjector::new(&write_script(dir.path(), &text)).unwrap();
            injector.inject(Fault::DropIncoming, "alpha", "data").unwrap();
            injector.revert_all().unwrap();
        }
    }

    #[test]
    fn injector_program_that_offers_an_unknown_fault_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = write_script(dir.path(), "#!/bin/sh\necho explode\n");
        assert!(
            ProgramInjector::new(&path).err().unwrap().to_string().contains("\"explode\", which is not a known fault")
        );
    }
}
