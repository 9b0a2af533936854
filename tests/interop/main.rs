//! Interoperability tests that pair shimai with Linux's in-kernel DRBD 8.4.
//!
//! The kernel runs in a VM, and shimaid in the network namespace at the other end of its link. Run as root: `cargo test
//! --release --test interop [WORD...]`. The words select rows of [`scenarios::TABLE`] by scenario or direction. Each
//! row is a scenario with one of the two implementations as its actor.

mod architecture;
mod bench;
#[path = "../crash_rig/mod.rs"]
#[allow(dead_code, reason = "the cluster torture test uses the rest")]
mod crash_rig;
#[path = "../harness/mod.rs"]
#[allow(dead_code, unused_imports, reason = "the other tests with real daemons use the rest")]
mod harness;
mod image;
mod machine;
mod multi_resource;
mod pair;
mod scenarios;

use image::Image;
use pair::{Lab, PREFIX};
use scenarios::{Row, TABLE};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Instant;

/// The fewest rows that justify booting a VM for a second lab.
const ROWS_FOR_TWO_LABS: usize = 8;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    let is_exact = std::env::args().any(|arg| arg == "--exact");
    let matches = |name: String, arg: &String| if is_exact { name == *arg } else { name.contains(arg.as_str()) };
    let is_chosen = |row: &&Row| args.is_empty() || args.iter().any(|arg| matches(row.name(), arg));
    let rows: Vec<&Row> = TABLE.iter().filter(is_chosen).collect();
    if std::env::args().any(|arg| arg == "--list") {
        rows.iter().for_each(|row| println!("{}: test", row.name()));
        return ExitCode::SUCCESS;
    }
    if std::env::args().any(|arg| arg == "--kernel-bench") {
        bench::run(&args);
        return ExitCode::SUCCESS;
    }
    println!("\nrunning {} tests", rows.len());
    let begin = Instant::now();
    let results = run_rows(&rows);
    println!("\n{:48} {:8} {:>7}  result", "scenario", "actor", "seconds");
    for (row, passed, seconds) in &results {
        println!(
            "{:48} {:8} {seconds:7.1}  {}",
            row.scenario,
            row.actor.to_string(),
            if *passed { "ok" } else { "FAILED" }
        );
    }
    let failed = results.iter().filter(|(_, passed, _)| !passed).count();
    let arg = if failed == 0 { "ok" } else { "FAILED" };
    println!(
        "\ntest result: {arg}. {} passed; {failed} failed; 0 ignored; 0 measured; {} filtered out; finished in {:.2}s\n",
        results.len() - failed,
        TABLE.len() - results.len(),
        begin.elapsed().as_secs_f32()
    );
    // Use libtest's exit code.
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::from(101) }
}

/// Runs the rows in up to two parallel labs, since a VM mostly waits. Returns the results in row order.
fn run_rows<'a>(rows: &[&'a Row]) -> Vec<(&'a Row, bool, f32)> {
    let queue = Mutex::new(VecDeque::from_iter(rows.iter().copied().enumerate()));
    let results = Mutex::new(Vec::new());
    let labs = if rows.len() < ROWS_FOR_TWO_LABS { 1 } else { 2 };
    let image = LazyLock::new(|| Arc::new(Image::build()));
    std::thread::scope(|scope| {
        for number in 0..labs {
            let queue = &queue;
            let results = &results;
            let image = &image;
            scope.spawn(move || {
                // Only the first lab has a second VM, for the rows that need one.
                let has_second_vm = number == 0;
                let mut lab = None;
                while let Some((place, row)) = next(queue, has_second_vm) {
                    let since = Instant::now();
                    let passed = catch_unwind(AssertUnwindSafe(|| {
                        let lab = lab.get_or_insert_with(|| Lab::new(image, row.needs_second_vm));
                        (row.run)(lab, row.actor);
                    }));
                    if passed.is_err() {
                        // Discard the lab, so that the next row does not inherit its state.
                        lab = None;
                    }
                    if !queue
                        .lock()
                        .expect("no thread panics while holding the lock")
                        .iter()
                        .any(|(_, row)| row.needs_second_vm)
                    {
                        lab.iter_mut().for_each(Lab::power_off_second_vm);
                    }
                    println!("test {} ... {}", row.name(), if passed.is_ok() { "ok" } else { "FAILED" });
                    let result = (place, (row, passed.is_ok(), since.elapsed().as_secs_f32()));
                    results.lock().expect("no thread panics while holding the lock").push(result);
                }
            });
        }
    });
    let mut results = results.into_inner().expect("no thread panicked while holding the lock");
    results.sort_by_key(|(place, _)| *place);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Takes the next row for a lab. A lab with two VMs first takes the rows that need both.
fn next<'a>(queue: &Mutex<VecDeque<(usize, &'a Row)>>, has_second_vm: bool) -> Option<(usize, &'a Row)> {
    let mut queue = queue.lock().expect("no thread panics while holding the lock");
    let index = queue.iter().position(|(_, row)| row.needs_second_vm && has_second_vm);
    let index = index.or_else(|| queue.iter().position(|(_, row)| !row.needs_second_vm))?;
    queue.remove(index)
}
