//! Who causes what no command of the cluster can: hands that reach power, cables and processes.
//!
//! A cluster of real machines has a program for it, which the operator writes:
//!
//! ```text
//! PROGRAM offers                    the faults that it can cause, one a line
//! PROGRAM cause FAULT NODE PART     PART: the volume, or the service that is meant
//! PROGRAM mend                      takes everything back that it has caused; nothing to take back is no failure
//! ```

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};

use super::plan::Fault;
use crate::io::process;

/// How long a program may take: a machine that is switched off and on answers late.
const PATIENCE: Duration = Duration::from_secs(300);

/// Reaches what commands do not.
pub(in crate::cli) trait Hands {
    /// Why it cannot cause a fault; `None` if it can.
    fn lacks(&self, fault: Fault) -> Option<String>;

    /// Causes it. `part` is the volume, or the service that is meant.
    fn cause(&mut self, fault: Fault, node: &str, part: &str) -> anyhow::Result<()>;

    /// Takes back all that was caused, by it or by the cluster's fencing devices.
    fn mend(&mut self) -> anyhow::Result<()>;
}

/// Nobody: what commands can do is tried.
pub(super) struct NoHands;

impl Hands for NoHands {
    fn lacks(&self, _: Fault) -> Option<String> {
        Some("no shimai command causes this fault; see --hands".into())
    }

    fn cause(&mut self, fault: Fault, _: &str, _: &str) -> anyhow::Result<()> {
        bail!("the fault injector cannot {}", fault.word())
    }

    fn mend(&mut self) -> anyhow::Result<()> {
        Ok(())
    }
}

/// A program of the operator.
pub(super) struct Program {
    path: PathBuf,
    offers: Vec<Fault>,
}

impl Program {
    /// Asks it what it can do.
    pub(super) fn new(path: &Path) -> anyhow::Result<Self> {
        let text = called(path, &["offers"])?;
        let fault = |line: &str| {
            Fault::named(line.trim())
                .with_context(|| format!("{} offers {line:?}, which is not a known fault", path.display()))
        };
        let offers = text.lines().filter(|line| !line.trim().is_empty()).map(fault).collect::<anyhow::Result<_>>()?;
        Ok(Self { path: path.to_owned(), offers })
    }
}

impl Hands for Program {
    fn lacks(&self, fault: Fault) -> Option<String> {
        let why = || format!("{} does not offer {}", self.path.display(), fault.word());
        (!self.offers.contains(&fault)).then(why)
    }

    fn cause(&mut self, fault: Fault, node: &str, part: &str) -> anyhow::Result<()> {
        called(&self.path, &["cause", fault.word(), node, part]).map(drop)
    }

    fn mend(&mut self) -> anyhow::Result<()> {
        called(&self.path, &["mend"]).map(drop)
    }
}

fn called(path: &Path, words: &[&str]) -> anyhow::Result<String> {
    let arguments = std::iter::once(path.as_os_str().to_owned()).chain(words.iter().map(Into::into));
    let report = process::run(&process::Command::new(arguments, PATIENCE))?;
    if !report.is_success() {
        let errors = String::from_utf8_lossy(&report.errors);
        bail!("{} {}: {:?}: {}", path.display(), words.join(" "), report.exit, errors.trim());
    }
    Ok(String::from_utf8_lossy(&report.output).into_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Written by a program of its own: a file that we have had open for writing could not be run while another test starts one.
    fn script(folder: &Path, text: &str) -> PathBuf {
        let path = folder.join("hands");
        let write = process::Command::shell("cat >\"$HANDS\"", PATIENCE).variable("HANDS", &path);
        assert!(process::run(&process::Command { input: text.into(), ..write }).unwrap().is_success());
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        path
    }

    #[test]
    fn a_program_is_told_what_to_cause_and_its_words_are_heard() {
        let folder = tempfile::tempdir().unwrap();
        let text = "#!/bin/sh\n[ $1 = offers ] && echo unplug && exit 0\n\
                    [ $1 = mend ] && exit 0\necho \"cannot: $*\" >&2; exit 1\n";
        let mut hands = Program::new(&script(folder.path(), text)).unwrap();
        assert_eq!(hands.lacks(Fault::Unplug), None);
        assert!(hands.lacks(Fault::LoseNode).unwrap().ends_with("does not offer lose-node"));
        let error = hands.cause(Fault::Unplug, "alpha", "data").unwrap_err().to_string();
        assert!(error.ends_with("cannot: cause unplug alpha data"), "{error}");
        hands.mend().unwrap();
    }

    #[test]
    fn a_program_that_offers_nonsense_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = script(folder.path(), "#!/bin/sh\necho explode\n");
        assert!(Program::new(&path).err().unwrap().to_string().contains("\"explode\", which is not a known fault"));
    }
}
