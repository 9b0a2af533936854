//! Runs every fuzz target for a fixed time, one per CPU in parallel.
//!
//! ```text
//!   seeds ─────────────────────┐
//!   fuzz/corpora/TARGET.tar.gz ┴─► fuzz/corpus/TARGET ─► libFuzzer ─► minimal inputs with the same coverage ─► fuzz/corpora
//! ```
//!
//! No sanitizer is used: it would halve the speed, and the fuzzed code is safe Rust. The `asan` step checks the rest.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, bail, ensure};

use crate::steps::{ensure_cargo_command, run};
use crate::{packages, seeds};

/// The host's target triple. Passing it as `--target` keeps custom compiler flags away from build scripts.
pub(crate) const TRIPLE: &str =
    if cfg!(target_arch = "aarch64") { "aarch64-unknown-linux-gnu" } else { "x86_64-unknown-linux-gnu" };
/// The size limit of one target's saved corpus before compression. The shortest inputs are kept.
const CORPUS_BYTES_MAX: u64 = 128 << 10;
const INPUT_LIMIT: &str = "-max_len=32768";

pub(crate) fn fuzz() -> Result<()> {
    let mut targets = targets(Path::new("fuzz/fuzz_targets"))?;
    if let Ok(names) = std::env::var("SHIMAI_FUZZ_TARGETS") {
        let names: Vec<String> = names.split_whitespace().map(str::to_owned).collect();
        if let Some(unknown) = names.iter().find(|name| !targets.contains(name)) {
            bail!("SHIMAI_FUZZ_TARGETS: there is no target `{unknown}`; there are: {}", targets.join(", "));
        }
        targets = names;
    }
    let seconds = std::env::var("SHIMAI_FUZZ_SECONDS").map_or(Ok(1800), |text| text.parse());
    let seconds = seconds.ok().filter(|seconds| *seconds > 0).context("SHIMAI_FUZZ_SECONDS must be 1 or more")?;
    packages::install_compiler()?;
    ensure_cargo_command("fuzz")?;
    seeds::write()?;
    let build = ["fuzz", "build", "--sanitizer", "none", "--codegen-units", "16", "--target", TRIPLE];
    run(crate::run::cargo().args(build).arg("--target-dir=fuzz/target").env("RUSTC_BOOTSTRAP", "1"))?;
    println!("| target | seconds | executions | a second | edges reached |\n|---|---|---|---|---|");
    let waiting = Mutex::new(targets.iter());
    let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || std::iter::from_fn(next).filter_map(|target| fuzz_target(target, seconds).err()).collect::<Vec<_>>();
    let failures: Vec<String> = std::thread::scope(|scope| {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let workers: Vec<_> = (0..processors).map(|_| scope.spawn(work)).collect();
        let failures = workers.into_iter().flat_map(|worker| worker.join().expect("it does not panic"));
        failures.map(|error| format!("{error:#}")).collect()
    });
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn targets(dir: &Path) -> Result<Vec<String>> {
    let files = seeds::files(dir, "rs").with_context(|| format!("there are no fuzz targets in {dir:?}"))?;
    ensure!(!files.is_empty(), "there are no fuzz targets in {dir:?}");
    Ok(files.iter().filter_map(|path| Some(path.file_stem()?.to_string_lossy().into_owned())).collect())
}

/// Fuzzes one target from its saved corpus, prints its table row, and saves the new corpus.
fn fuzz_target(target: &str, seconds: u64) -> Result<()> {
    let corpus = format!("{}/{target}", seeds::CORPUS);
    let saved = format!("fuzz/corpora/{target}.tar.gz");
    fs::create_dir_all(&corpus)?;
    if Path::new(&saved).exists() {
        run(Command::new("tar").args(["-xzf", &saved, "-C", &corpus]))?;
    }
    let arguments =
        [corpus.clone(), format!("-max_total_time={seconds}"), format!("-dict=fuzz/dictionaries/{target}.dict")];
    let stderr = libfuzzer(target, &arguments)?;
    let (executions, edges) = parse_statistics(&stderr).with_context(|| format!("{target} printed no statistics"))?;
    println!("| `{target}` | {seconds} | {executions} | {} | {edges} |", executions / seconds);
    save_corpus(target, &corpus, &saved)
}

/// Runs a fuzz target and returns its standard error. Fails if the fuzzer found a problem.
fn libfuzzer(target: &str, arguments: &[String]) -> Result<String> {
    let artifacts = format!("fuzz/artifacts/{target}/");
    fs::create_dir_all(&artifacts)?;
    let mut command = Command::new(format!("fuzz/target/{TRIPLE}/release/{target}"));
    command.args(arguments).args([INPUT_LIMIT, "-timeout=60", &format!("-artifact_prefix={artifacts}")]);
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    if !output.status.success() {
        let log = format!("{artifacts}log");
        fs::write(&log, stderr)?;
        bail!("{target} has ended with {}; {log} says why, and names the input", output.status);
    }
    Ok(stderr)
}

/// Parses the executions and edges from the line `#1234 DONE cov: 56 ...`.
fn parse_statistics(stderr: &str) -> Option<(u64, u64)> {
    stderr.lines().rev().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [count, "DONE", "cov:", edges, ..] => Some((count.strip_prefix('#')?.parse().ok()?, edges.parse().ok()?)),
        _ => None,
    })
}

fn save_corpus(target: &str, corpus: &str, saved: &str) -> Result<()> {
    let fewest = format!("{corpus}.fewest");
    let _ = fs::remove_dir_all(&fewest);
    fs::create_dir_all(&fewest)?;
    libfuzzer(target, &["-set_cover_merge=1", "-use_counters=0", &fewest, corpus].map(str::to_owned))?;
    let mut inputs: Vec<(u64, PathBuf)> = Vec::new();
    for entry in fs::read_dir(&fewest)? {
        let entry = entry?;
        inputs.push((entry.metadata()?.len(), entry.path()));
    }
    inputs.sort();
    let mut bytes = 0;
    for (length, path) in inputs {
        bytes += length;
        if bytes > CORPUS_BYTES_MAX {
            fs::remove_file(path)?;
        }
    }
    fs::create_dir_all("fuzz/corpora")?;
    let anonymous = ["--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner"];
    run(Command::new("tar").args(anonymous).args(["-czf", saved, "-C", &fewest, "."]))?;
    Ok(fs::remove_dir_all(&fewest)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzzing_without_targets_is_a_failure() {
        assert!(targets(Path::new("no/such/folder")).is_err());
    }

    #[test]
    fn only_a_run_that_has_come_to_its_end_has_figures() {
        let started_at = "#2\tINITED cov: 5 ft: 6 corp: 1/1b exec/s: 0 rss: 30Mb\n";
        assert_eq!(parse_statistics(started_at), None);
        let ended = format!("{started_at}#900\tDONE   cov: 71 ft: 80 corp: 9/40b\nDone 900 runs in 2 second(s)\n");
        assert_eq!(parse_statistics(&ended), Some((900, 71)));
    }
}
