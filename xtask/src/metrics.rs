//! Measures what the build costs: the compiler's CPU time for each package, the dependencies, and the production lines.
//!
//! Every cargo that xtask starts calls xtask as its `RUSTC_WRAPPER`, which appends the time of each compilation to a file.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;

use crate::run::{OWN_PROGRAM, product_packages};
use crate::steps::{cargo_with, output};

/// Names the file of times. It is set only for cargo, so it also shows that this program runs as the wrapper.
const TIMES_VARIABLE: &str = "SHIMAI_COMPILE_TIMES";

/// Each line has a package, a column of [`COLUMNS`], and CPU milliseconds.
const TIMES: &str = "target/compile-times.txt";

const COLUMNS: [&str; 4] = ["development", "release", "tests", "lints"];

/// Dependencies that took less CPU time than this are only counted in the sum.
const LISTED_MILLISECONDS_MIN: u64 = 20_000;

/// Makes `cargo` record its compile times, unless the user has a wrapper such as sccache.
pub(crate) fn record_compile_times(cargo: &mut Command) {
    let Ok(times) = std::path::absolute(TIMES) else { return };
    // A unit test of xtask cannot act as the wrapper.
    if !has_own_wrapper() && !cfg!(test) {
        cargo.env("RUSTC_WRAPPER", &*OWN_PROGRAM).env(TIMES_VARIABLE, times);
    }
}

/// Whether a variable or one of Cargo's configuration files names a wrapper, which `RUSTC_WRAPPER` would replace.
fn has_own_wrapper() -> bool {
    let workspace = std::env::current_dir().unwrap_or_default();
    let directories = workspace.ancestors().map(|directory| directory.join(".cargo"));
    let directories = directories.chain(std::env::var_os("CARGO_HOME").map(PathBuf::from));
    let mut files = directories.flat_map(|directory| ["config.toml", "config"].map(|name| directory.join(name)));
    ["RUSTC_WRAPPER", "CARGO_BUILD_RUSTC_WRAPPER"].iter().any(|variable| std::env::var_os(variable).is_some())
        || files.any(|file| fs::read_to_string(file).is_ok_and(|text| names_wrapper(&text)))
}

fn names_wrapper(configuration: &str) -> bool {
    configuration.lines().any(|line| line.split('#').next().is_some_and(|setting| setting.contains("rustc-wrapper")))
}

/// Runs the compiler and records its time. `None` if cargo has not started this program as its wrapper.
pub(crate) fn run_as_compiler() -> Option<Result<ExitCode>> {
    let times = std::env::var_os(TIMES_VARIABLE)?;
    let command_line: Vec<OsString> = std::env::args_os().skip(1).collect();
    let (compiler, arguments) = command_line.split_first()?;
    Some(compile(compiler.as_ref(), arguments, times.as_ref()))
}

fn compile(compiler: &Path, arguments: &[OsString], times: &Path) -> Result<ExitCode> {
    let status = Command::new(compiler).args(arguments).status();
    let status = status.with_context(|| format!("cannot run {}", compiler.display()))?;
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let milliseconds = (usage.user_time() + usage.system_time()).num_milliseconds();
    let arguments: Vec<&str> = arguments.iter().filter_map(|it| it.to_str()).collect();
    // With another target directory there is no place for the file, which must not fail the build.
    if let (Ok(package), Some(column)) = (std::env::var("CARGO_PKG_NAME"), column_of(&arguments))
        && let Ok(mut file) = File::options().create(true).append(true).open(times)
    {
        file.write_all(format!("{package} {column} {milliseconds}\n").as_bytes())?;
    }
    let code = status.code().with_context(|| format!("{} ended with {status}", compiler.display()))?;
    Ok(ExitCode::from(u8::try_from(code).unwrap_or(1)))
}

/// The column for a compiler's arguments. `None` if cargo only asks the compiler a question.
fn column_of(arguments: &[&str]) -> Option<&'static str> {
    let directory = arguments.windows(2).find(|pair| pair[0] == "--out-dir")?[1];
    let [development, release, tests, lints] = COLUMNS;
    Some(if !arguments.iter().any(|it| it.starts_with("--emit=") && it.contains("link")) {
        lints
    } else if arguments.contains(&"--test") || arguments.windows(2).any(|pair| pair == ["--cfg", "test"]) {
        tests
    } else if directory.contains("/debug/") {
        development
    } else {
        release
    })
}

/// Prints the table. The times are sums over all builds that xtask has run in this checkout.
pub(crate) fn print() -> Result<()> {
    let times = sum_times(&fs::read_to_string(TIMES).unwrap_or_default());
    let mut lines = BTreeMap::new();
    for (module, directory) in product_packages()? {
        lines.insert(format!("shimai-{}", module.replace('_', "-")), production_lines(&directory)?);
    }
    let row = |name: &str, times: [u64; 4], lines: Option<usize>| {
        let seconds: String = times.iter().map(|milliseconds| format!("{:12}", milliseconds / 1000)).collect();
        println!("   {name:24}{seconds}{:>12}", lines.map(|it| it.to_string()).unwrap_or_default());
    };
    println!("CPU seconds of the compiler since {TIMES} was removed, and production lines");
    println!("   {:24}{}{:>12}", "package", COLUMNS.map(|it| format!("{it:>12}")).concat(), "lines");
    let costly = times.iter().filter(|(_, times)| times.iter().sum::<u64>() >= LISTED_MILLISECONDS_MIN);
    for name in costly.map(|(name, _)| name).chain(lines.keys()).collect::<BTreeSet<_>>() {
        row(name, times.get(name).copied().unwrap_or_default(), lines.get(name).copied());
    }
    let total = std::array::from_fn(|column| times.values().map(|times| times[column]).sum());
    row("all, with dependencies", total, Some(lines.values().sum()));
    println!("dependencies: {}; of the demo: {}", dependencies(&[])?, dependencies(&["--no-default-features"])?);
    Ok(())
}

fn sum_times(text: &str) -> BTreeMap<String, [u64; 4]> {
    let mut times = BTreeMap::<String, [u64; 4]>::new();
    for line in text.lines() {
        if let [package, column, milliseconds] = line.split(' ').collect::<Vec<_>>()[..]
            && let Some(column) = COLUMNS.iter().position(|it| *it == column)
        {
            times.entry(package.into()).or_default()[column] += milliseconds.parse().unwrap_or(0);
        }
    }
    times
}

/// Counts the packages from outside the workspace that the programs need.
fn dependencies(features: &[&str]) -> Result<usize> {
    let tree = ["tree", "--locked", "--package=shimai", "--edges=normal,build", "--prefix=none"];
    let tree = output(&mut cargo_with(&[&tree, features].concat()))?;
    let others = tree.lines().filter(|line| !line.starts_with("shimai"));
    Ok(others.map(|line| line.trim_end_matches(" (*)")).collect::<BTreeSet<_>>().len())
}

/// Counts the lines of Rust at or below `path`, without the modules named `tests`.
fn production_lines(path: &Path) -> Result<usize> {
    if path.file_stem().is_some_and(|name| name == "tests") {
        Ok(0)
    } else if path.is_dir() {
        fs::read_dir(path)?.map(|entry| production_lines(&entry?.path())).sum()
    } else if path.extension().is_some_and(|it| it == "rs") {
        Ok(fs::read_to_string(path)?.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().lines().count())
    } else {
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compilation_is_counted_by_what_it_produces() {
        for (arguments, column) in [
            ("--emit=dep-info,metadata,link --out-dir /a/target/debug/deps", Some("development")),
            ("--emit=dep-info,metadata,link --out-dir /a/target/release/deps", Some("release")),
            ("--emit=dep-info,link --test --out-dir /a/target/release/deps", Some("tests")),
            ("--emit=dep-info,link --cfg test --out-dir /a/target/debug/deps", Some("tests")),
            ("--emit=dep-info,metadata --test --out-dir /a/target/debug/deps", Some("lints")),
            ("-vV", None),
        ] {
            assert_eq!(column_of(&arguments.split(' ').collect::<Vec<_>>()), column, "{arguments}");
        }
    }

    #[test]
    fn wrapper_in_a_configuration_file_is_found_unless_it_is_a_comment() {
        assert!(names_wrapper("[build]\nrustc-wrapper = \"sccache\"\n"));
        assert!(names_wrapper("build.rustc-wrapper = 'sccache' # a cache\r\n"));
        assert!(!names_wrapper("[build]\n# rustc-wrapper = \"sccache\"\njobs = 2\n"));
    }

    #[test]
    fn times_are_summed_and_a_cut_line_is_ignored() {
        let times = sum_times("a release 5\nb lints 1\na release 7\na tests 2\na rel");
        assert_eq!(times, BTreeMap::from([("a".into(), [0, 12, 2, 0]), ("b".into(), [0, 0, 0, 1])]));
    }
}
