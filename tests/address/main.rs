//! Tests of virtual IPs on real interfaces. Three hosts and a switch are network namespaces, and each node is a
//! process.
//!
//! Run as root: `cargo test --test address [WORD...]`. The words select scenarios by name. Everything created is
//! removed by name at the end.

mod network;
mod node;
mod scenarios;
#[path = "../harness/tools.rs"]
#[allow(dead_code, reason = "the tests with real daemons use the rest")]
mod tools;
#[path = "../harness/wait.rs"]
#[allow(dead_code, reason = "the tests with real daemons use the rest")]
mod wait;
#[path = "../harness/network.rs"]
#[allow(dead_code, reason = "the tests with real daemons use the rest")]
mod wire;

use std::panic::catch_unwind;
use std::process::ExitCode;
use std::time::Instant;

fn main() -> ExitCode {
    if let Some(name) = std::env::var_os(node::NODE_VAR) {
        node::run_node(&name.to_string_lossy());
        return ExitCode::SUCCESS;
    }
    let filters: Vec<String> = std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).collect();
    let is_chosen = |name: &str| filters.is_empty() || filters.iter().any(|argument| name.contains(argument.as_str()));
    let chosen: Vec<_> = scenarios::SCENARIOS.iter().filter(|(name, _)| is_chosen(name)).collect();
    if std::env::args().any(|argument| argument == "--list") {
        chosen.iter().for_each(|(name, _)| println!("{name}: test"));
        return ExitCode::SUCCESS;
    }
    let mut failed = 0;
    for (name, scenario) in &chosen {
        let begin = Instant::now();
        let is_good = catch_unwind(scenario).is_ok();
        failed += usize::from(!is_good);
        println!("{name} ... {} ({:.1} s)", if is_good { "ok" } else { "FAILED" }, begin.elapsed().as_secs_f32());
    }
    println!("\ntest result: {} passed; {failed} failed", chosen.len() - failed);
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
