//! Fuzzes cluster commands, message translation, the import of other managers' files, and placement policy output. An
//! accepted configuration must be valid and printable.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shimai::cluster::commands;
use shimai::cluster::commands::policy::Preferences;
use shimai::cluster::configuration::Configuration;
use shimai::cluster::status::Status;
use shimai::pacemaker::foreign;

fuzz_target!(|input: &[u8]| {
    let text = String::from_utf8_lossy(input);
    let _ = shimai::cli::language::translate(shimai::cluster::state::timeline::Language::Japanese, &text);
    let nodes = commands::load(&Configuration::default(), "node add a\nnode add b")
        .expect("the node commands are valid")
        .configuration;
    let _ = commands::read(&nodes, &text.split(' ').map(str::to_owned).collect::<Vec<_>>());
    let served =
        commands::load(&nodes, "resource create web Dummy").expect("the resource command is valid").configuration;
    if let Some(change) = Preferences::read(&served, input).ok().and_then(|it| it.follow(&served, &Status::default())) {
        assert_eq!(commands::check(&change.configuration), Ok(()), "a change made by a policy must be valid");
    }
    let mut importer = foreign::Importer::default();
    importer.read("file", &text);
    let _ = importer.finish();
    if let Ok(mut change) = foreign::import_typed(&nodes, &text, false) {
        let mut setup = foreign::DrbdSetup::default();
        setup.devices.insert("/dev/drbd0".into(), "data/0".into());
        let _ = foreign::adapt(&nodes, &mut change, &setup, false);
        assert_eq!(commands::check(&change.configuration), Ok(()), "an adapted change must be valid");
    }
    if let Ok(change) = commands::import(&nodes, &text, false) {
        assert_eq!(commands::check(&change.configuration), Ok(()), "an accepted change must be valid");
        assert!(!commands::render(&change.configuration).is_empty() || change.configuration.nodes.is_empty());
    }
});
