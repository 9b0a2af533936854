//! Tests on files in memory that lose unflushed writes.

mod format;
mod memory;
mod node;
mod random;
mod rules;

/// Each mutant runs in a process of its own, because the environment selects it.
#[cfg_attr(feature = "mutants", test)]
#[cfg_attr(not(feature = "mutants"), expect(dead_code, reason = "it needs the mutants"))]
fn suite_finds_every_mutant() {
    use shimai_model::mutants::Mutant;
    let survives = |mutant: &u32| {
        ["tests::rules", "tests::random"].iter().all(|tests| {
            let mut test = std::process::Command::new(std::env::current_exe().unwrap());
            test.arg(tests).env("MUTANT", mutant.to_string()).output().unwrap().status.success()
        })
    };
    let all = std::iter::once(0).chain(Mutant::LayerIsNotFlushed as u32..=Mutant::MergeHidesLostChecksums as u32);
    assert_eq!(all.filter(survives).collect::<Vec<_>>(), [0], "only the run without a mutant passes");
}
