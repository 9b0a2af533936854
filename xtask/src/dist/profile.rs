//! Records the profile that guides the compiler: which branches and functions of the program run most.
//!
//! An instrumented program runs the workload of `bench::training`. The profile stays in the build directory, because it
//! fits only one source and one compiler.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};

use super::{NO_TRAINING, compile, link_programs, rustc};
use crate::bench::training;
use crate::fuzz::TRIPLE;
use crate::run::{Scope, build_directory};
use crate::steps::{output, run};

/// Returns the compiler's flags for a profile-guided build. Without a profile it says why, and returns no flag.
pub(super) fn compiler_flags(scope: &Scope) -> Result<Vec<String>> {
    let merger = if scope.is_trained { find_merger()? } else { Err(format!("{NO_TRAINING} was given")) };
    match merger {
        Ok(merger) => {
            let profile = record(&merger)
                .with_context(|| format!("cannot record a profile; `cargo xtask dist {NO_TRAINING}` needs none"))?;
            println!("This build is profile-guided.");
            Ok(vec![format!("-Cprofile-use={}", profile.display())])
        }
        Err(reason) => {
            println!("This build is not profile-guided, so its small requests take more CPU time: {reason}.");
            Ok(Vec::new())
        }
    }
}

/// Returns the file with the profile. It trains again only if the program or the workload has changed.
fn record(merger: &Path) -> Result<PathBuf> {
    let directory = build_directory("training");
    let counts = directory.join("counts");
    let profile = directory.join("shimai.profdata");
    let program = compile(&[format!("-Cprofile-generate={}", counts.display())])?;
    let changed = modified(&program)?.max(modified(training::SOURCE.as_ref())?);
    if modified(&profile).is_ok_and(|recorded| recorded > changed) {
        return Ok(profile);
    }
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    link_programs(&program, &directory)?;
    println!("Training the program for about two minutes, on a cluster on the loopback interface.");
    // With `%m`, all processes add their counts to one file.
    output(training::command(&directory).env("LLVM_PROFILE_FILE", counts.join("%m.profraw")))?;
    ensure!(counts.exists(), "the instrumented program wrote nothing to {}", counts.display());
    // An interrupted merge must not leave a profile that counts as current.
    let merged = profile.with_extension("new");
    run(Command::new(merger).args(["merge", "--output"]).arg(&merged).arg(&counts))?;
    fs::rename(merged, &profile)?;
    Ok(profile)
}

fn modified(file: &Path) -> Result<SystemTime> {
    file.metadata().and_then(|it| it.modified()).with_context(|| format!("cannot read the time of {}", file.display()))
}

/// Finds `llvm-profdata`, or returns what this machine lacks.
fn find_merger() -> Result<Result<PathBuf, String>> {
    let libraries = PathBuf::from(output(rustc().args(["--print", "target-libdir", "--target", TRIPLE]))?.trim());
    let is_runtime = |entry: fs::DirEntry| entry.file_name().to_string_lossy().starts_with("libprofiler_builtins-");
    if !fs::read_dir(&libraries)?.flatten().any(is_runtime) {
        return Ok(Err("this Rust cannot instrument a program; install one with rustup".into()));
    }
    let compiler = output(rustc().arg("-vV"))?;
    let version = llvm_major_version(&compiler).with_context(|| format!("rustc names no LLVM version: {compiler}"))?;
    let candidates = [
        libraries.with_file_name("bin").join("llvm-profdata"),
        format!("llvm-profdata-{version}").into(),
        "llvm-profdata".into(),
    ];
    // The format of the counts changes with the major version.
    let fits = |program: &PathBuf| {
        output(Command::new(program).arg("--version")).is_ok_and(|it| llvm_major_version(&it) == Some(version))
    };
    Ok(candidates.into_iter().find(fits).ok_or_else(|| {
        format!(
            "llvm-profdata {version} is missing; run `rustup component add llvm-tools`, or install the package llvm-{version}"
        )
    }))
}

/// Reads the output of `rustc -vV` or `llvm-profdata --version`.
fn llvm_major_version(text: &str) -> Option<u32> {
    let (_, version) = text.split_once("LLVM version")?;
    version.trim_start_matches([':', ' ']).split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_is_read_from_the_compiler_and_from_both_builds_of_the_tool() {
        assert_eq!(llvm_major_version("release: 1.95.0\nLLVM version: 22.1.2\n"), Some(22));
        assert_eq!(llvm_major_version("Debian LLVM version 22.1.8\n  Optimized build.\n"), Some(22));
        assert_eq!(
            llvm_major_version("LLVM (http://llvm.org/):\n  LLVM version 22.1.2-rust-1.95.0-stable\n"),
            Some(22)
        );
        assert_eq!(llvm_major_version("llvm-profdata: Unknown command!\n"), None);
    }
}
