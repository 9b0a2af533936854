//! Tests of the layer on a disk with a volatile cache.

mod comparison;
mod format;
mod opening;
mod random;
mod rig;
mod rules;

#[cfg_attr(feature = "mutants", test)]
#[cfg_attr(not(feature = "mutants"), expect(dead_code, reason = "it needs the mutants"))]
fn suite_finds_every_mutant() {
    use shimai_model::mutants::Mutant;
    let survives = |mutant: &u32| {
        ["tests::comparison", "tests::opening", "tests::rules", "tests::random"].iter().all(|tests| {
            let mut test = std::process::Command::new(std::env::current_exe().unwrap());
            test.arg(tests).env("MUTANT", mutant.to_string()).output().unwrap().status.success()
        })
    };
    let all = std::iter::once(0).chain(Mutant::OpenNotDurable as u32..=Mutant::SureAfterFailedFlush as u32);
    let all = all.chain(Mutant::RegionsOpenAlone as u32..=Mutant::ComparisonConfirmsAdopted as u32);
    assert_eq!(all.filter(survives).collect::<Vec<_>>(), [0], "only the run without a mutant passes");
}
