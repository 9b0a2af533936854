//! The volumes, disks and constraints that typed commands get.

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::*;
use crate::foreign::{import_typed, interpret_typed, split_statement};
use shimai_cluster::cib;
use shimai_cluster::commands::ClusterCommand;
use shimai_cluster::commands::catalogue::AgentCatalogue;
use shimai_cluster::commands::{ParsedCommand, difference, load, render, review};

const DRBD: &str =
    "resource create Data ocf:linbit:drbd drbd_resource=data op monitor interval=30s promotable notify=true";
const FILE_SYSTEM: &str = "resource create FS Filesystem device=/dev/drbd0 directory=/srv fstype=ext4";
const GROUP: &str = "resource create Web systemd:nginx\nresource group add Site FS Web";
const CONSTRAINTS: &str = "constraint colocation add Site with Data-clone INFINITY with-rsc-role=Master\n\
                           constraint order promote Data-clone then start Site";

fn setup() -> DrbdSetup {
    DrbdSetup { devices: [("/dev/drbd0".into(), "data/0".into())].into(), ..DrbdSetup::default() }
}

fn empty() -> Configuration {
    load(&Configuration::default(), "node add a\nnode add b\nproperty set stonith-enabled=false").unwrap().configuration
}

/// Adapts and reviews a change as the manager does.
fn accept(before: &Configuration, mut change: ConfigurationChange, setup: &DrbdSetup) -> Result<Configuration, String> {
    let asked = if DrbdSetup::is_needed(before, &change.configuration) { setup.clone() } else { DrbdSetup::default() };
    adapt(before, &mut change, &asked, false).map_err(|error| error.to_string())?;
    review(before, &mut change)?;
    Ok(change.configuration)
}

/// Types the lines one after the other.
fn type_in(mut configuration: Configuration, setup: &DrbdSetup, lines: &[&str]) -> Result<Configuration, String> {
    for line in lines.iter().flat_map(|it| it.lines()) {
        let command = ClusterCommand::parse(split_statement(line).unwrap());
        let read = interpret_typed(&configuration, &AgentCatalogue::new(), &command);
        let (ParsedCommand::Edit(change), _) = read.map_err(|error| error.to_string())? else { panic!("{line}") };
        configuration = accept(&configuration, *change, setup)?;
    }
    Ok(configuration)
}

fn typed(lines: &[&str]) -> Configuration {
    type_in(empty(), &setup(), lines).unwrap()
}

fn ids(configuration: &Configuration) -> BTreeSet<&str> {
    primitives(configuration).map(|(id, _)| id.as_str()).collect()
}

/// The volume is built in, and only `user` runs with its disk and after it.
#[track_caller]
fn assert_served(configuration: &Configuration, volume: &str, user: &str) {
    let text = render(configuration).join("\n");
    let disk = format!("{volume}-disk");
    assert_eq!(
        effective::volumes_with_automatic_primary(configuration),
        [(volume.into(), "data".into())].into(),
        "{text}"
    );
    let expected =
        Disk { id: disk.clone(), volume: "data/0".into(), device: "/dev/drbd0".into(), owner: Some(volume.into()) };
    assert_eq!(drbd_disks(configuration), [expected], "{text}");
    let with = configuration.colocations.iter().filter(|it| it.primary == disk).map(|it| &it.dependent);
    let after = configuration.orders.iter().filter(|it| it.first == disk).map(|it| &it.then);
    assert_eq!(Vec::from_iter(with.chain(after)), [user, user], "{text}");
}

#[test]
fn file_system_gets_its_device_in_any_order_of_the_commands() {
    assert_served(&typed(&[DRBD, FILE_SYSTEM]), "Data", "FS");
    assert_served(&typed(&[DRBD, FILE_SYSTEM, GROUP, CONSTRAINTS]), "Data", "Site");
    assert_served(&typed(&[FILE_SYSTEM, GROUP, DRBD, CONSTRAINTS]), "Data", "Site");
    assert_served(&typed(&[FILE_SYSTEM]), "data-volume", "FS");
    assert_served(&typed(&[DRBD, FILE_SYSTEM, GROUP, "resource ungroup Site"]), "Data", "FS");
}

#[test]
fn statements_of_crm_get_the_same_device() {
    let statements = "config primitive Data ocf:linbit:drbd params drbd_resource=data op monitor interval=29s role=Master\n\
                      config ms Data-ms Data meta master-max=1 clone-max=2 notify=true\n\
                      config primitive FS Filesystem params device=/dev/drbd0 directory=/srv fstype=ext4\n\
                      config colocation c inf: FS Data-ms:Master\nconfig order o inf: Data-ms:promote FS:start";
    assert_served(&typed(&[statements]), "Data", "FS");
    let change = import_typed(&empty(), &statements.replace("config ", ""), false).unwrap();
    assert_served(&accept(&empty(), change, &setup()).unwrap(), "Data", "FS");
}

#[test]
fn saved_configuration_loads_unchanged() {
    let saved = typed(&[DRBD, FILE_SYSTEM, GROUP, CONSTRAINTS]);
    for text in [render(&saved).join("\n"), cib::write(&saved)] {
        for before in [&empty(), &saved] {
            let loaded = accept(before, import_typed(before, &text, true).unwrap(), &setup()).unwrap();
            assert_eq!(difference(&saved, &loaded), [""; 0]);
        }
    }
}

#[test]
fn disk_goes_with_its_volume_and_not_before_its_users() {
    assert_eq!(ids(&typed(&[DRBD, FILE_SYSTEM, "resource delete FS", "resource delete Data"])), [].into());
    for removed in ["resource delete Data", "resource delete Data-disk"] {
        let error = type_in(empty(), &setup(), &[DRBD, FILE_SYSTEM, removed]).unwrap_err();
        assert!(error.contains("FS") || error.contains("Data-disk"), "{removed}: {error}");
    }
}

#[test]
fn disk_of_the_operator_is_left_alone() {
    let own = "resource create data volume promotable\nresource create dev disk volume=data device=/dev/drbd0";
    let configuration = typed(&[own, FILE_SYSTEM]);
    assert_eq!(ids(&configuration), ["FS", "data", "dev"].into());
    assert!(effective::volumes_with_automatic_primary(&configuration).is_empty());
}

#[test]
fn volume_that_has_a_device_gets_no_second_one() {
    for agent in ["disk", "mount directory=/data fstype=ext4"] {
        let own = format!("resource create data volume promotable\nresource create own {agent} volume=data");
        assert_eq!(ids(&typed(&[&own, FILE_SYSTEM])), ["FS", "data", "own"].into());
    }
}

#[test]
fn agent_stays_only_for_a_resource_that_shimai_does_not_run() {
    let kernel = DrbdSetup { has_kernel_module: true, ..setup() };
    let forced = format!("{DRBD} --force");
    for configuration in [type_in(empty(), &kernel, &[DRBD, FILE_SYSTEM]).unwrap(), typed(&[&forced, FILE_SYSTEM])] {
        assert_eq!(ids(&configuration), ["Data", "FS"].into());
        assert!(effective::volumes(&configuration).is_empty());
    }
    let running = DrbdSetup { running: ["data".into()].into(), ..kernel };
    // Guides add --force where DRBD's agent is not installed.
    assert_served(&type_in(empty(), &running, &[&forced, &format!("{FILE_SYSTEM} --force")]).unwrap(), "Data", "FS");
}

#[test]
fn operator_chooses_the_first_primary_of_three_hosts() {
    let three = DrbdSetup { multi_copy: ["data".into()].into(), ..setup() };
    for lines in [&[DRBD, FILE_SYSTEM][..], &[FILE_SYSTEM]] {
        let configuration = type_in(empty(), &three, lines).unwrap();
        assert_eq!((effective::volumes(&configuration).len(), drbd_disks(&configuration).len()), (1, 1));
        assert!(effective::volumes_with_automatic_primary(&configuration).is_empty());
    }
}

#[test]
fn what_can_never_run_is_refused() {
    let cloned = type_in(empty(), &setup(), &[DRBD, &format!("{FILE_SYSTEM} clone")]).unwrap_err();
    assert!(cloned.contains("only one node serves a volume"), "{cloned}");
    let blocked = DrbdSetup { obstacles: [("data".into(), ("b".into(), "why".into()))].into(), ..setup() };
    assert_eq!(type_in(empty(), &blocked, &[DRBD]).unwrap_err(), "the cluster cannot take over data on b: why");
}

const COMMANDS: [&str; 16] = [
    DRBD,
    FILE_SYSTEM,
    "config primitive Data ocf:linbit:drbd params drbd_resource=data",
    "config ms Data-clone Data meta master-max=1",
    "config primitive FS Filesystem params device=/dev/drbd/by-res/data/0 directory=/srv fstype=ext4",
    "config primitive Web systemd:nginx op monitor interval=5s",
    "config group Site FS Web",
    "config colocation with inf: Site Data-clone:Master",
    "config order after inf: Data-clone:promote Site:start",
    "config rename FS Files",
    "config delete FS",
    "resource ungroup Site",
    "resource clone Web",
    "resource delete Data",
    "resource update FS device=/dev/drbd0",
    "resource create dev disk volume=data device=/dev/drbd0",
];

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(43), cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn any_accepted_commands_give_a_configuration_that_loads_unchanged(
        commands in prop::collection::vec((select(&COMMANDS[..]), prop::option::weighted(0.2, any::<Index>())), 1..12),
    ) {
        let mut configuration = empty();
        let mut lines = Vec::new();
        for (command, omitted) in commands {
            let mut words: Vec<&str> = command.split(' ').collect();
            // The first two words make it a change.
            if let Some(index) = omitted {
                words.remove(2 + index.index(words.len() - 2));
            }
            lines.push(words.join(" "));
            configuration = type_in(configuration.clone(), &setup(), &[&words.join(" ")]).unwrap_or(configuration);
        }
        let saved = import_typed(&configuration, &render(&configuration).join("\n"), true).unwrap();
        prop_assert_eq!(difference(&configuration, &accept(&configuration, saved, &setup()).unwrap()), [""; 0]);
        if let Ok(change) = import_typed(&empty(), &lines.join("\n"), false) {
            prop_assert_eq!(check(&change.configuration), Ok(()));
        }
    }
}
