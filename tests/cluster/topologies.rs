//! The examples of `docs/guide/examples.md`: who takes over when machines are lost, by forecast and in earnest.

use crate::doc_cluster::{ADDRESSES, DocCluster};
use crate::harness::wait::{LONG, until};
use std::collections::BTreeSet;

const PAGE: &str = include_str!("../../docs/guide/examples.md");

const FARM: [&str; 5] = ["alpha", "bravo", "charlie", "delta", "echo"];
const SERVICES: [&str; 3] = ["mail", "shop", "wiki"];

/// Returns the node on which each of `SERVICES` runs.
fn placements(cluster: &DocCluster) -> Result<Vec<String>, String> {
    let status = cluster.output_of("shimai status");
    let placement = |service: &&str| {
        let line = status.lines().find(|line| line.trim_start_matches(['*', ' ']).starts_with(*service))?;
        line.split_once("Started ").map(|(_, node)| node.trim().to_owned())
    };
    SERVICES.iter().map(placement).collect::<Option<_>>().ok_or_else(|| status.clone())
}

/// Waits until each service runs on a different node, and returns the nodes.
fn wait_until_spread(cluster: &DocCluster) -> Vec<String> {
    until("each service has a machine of its own", LONG, || {
        let placements = placements(cluster)?;
        let is_spread = placements.iter().collect::<BTreeSet<_>>().len() == placements.len();
        if is_spread { Ok(placements) } else { Err(format!("{placements:?}")) }
    })
}

/// Returns where `shimai simulate` places each service if the nodes in `lost` fail.
fn forecast(cluster: &DocCluster, placements: &[String], lost: &[&str]) -> Vec<Option<String>> {
    let lost: Vec<String> = lost.iter().map(|name| format!("--fail {name}")).collect();
    let output = cluster.output_of(&format!("shimai simulate {}", lost.join(" ")));
    assert!(output.contains("Services:"), "{output}");
    let placement = |(service, placement): (&&str, &String)| {
        let line = output.lines().find_map(|line| line.trim().strip_prefix(&format!("* {service}: ")));
        match line {
            None => Some(placement.clone()),
            Some(line) => line.split_once("-> Started on ").map(|(_, node)| node.trim().to_owned()),
        }
    };
    SERVICES.iter().zip(placements).map(placement).collect()
}

/// Simulates every loss of one and of two nodes. At most `waiting[0]` and `waiting[1]` services, respectively, may stay
/// stopped.
fn forecast_all(cluster: &DocCluster, placements: &[String], waiting: [usize; 2]) {
    until("all members have their votes", LONG, || {
        let output = cluster.output_of("shimai cluster status --json");
        if output.matches("\"is_voter\": true").count() == FARM.len() { Ok(()) } else { Err(output) }
    });
    for (at, one) in FARM.iter().enumerate() {
        for other in &FARM[at..] {
            let lost = if one == other { vec![*one] } else { vec![*one, *other] };
            let after = forecast(cluster, placements, &lost);
            let placed: Vec<&String> = after.iter().flatten().collect();
            let machines: BTreeSet<&String> = placed.iter().copied().collect();
            assert_eq!(machines.len(), placed.len(), "without {lost:?} one machine has two services: {after:?}");
            assert!(machines.iter().all(|machine| !lost.contains(&machine.as_str())), "without {lost:?}: {after:?}");
            assert!(after.len() - placed.len() <= waiting[lost.len() - 1], "without {lost:?}: {after:?}");
        }
    }
}

#[test]
fn one_machine_stands_in_for_any_of_three() {
    let mut cluster = DocCluster::build(PAGE, "N+1", &FARM);
    let placements = wait_until_spread(&cluster);
    forecast_all(&cluster, &placements, [0, 1]);
    // Keep the first node, which runs the status queries.
    let lost = placements.iter().find(|placement| *placement != FARM[0]).expect("there are three");
    cluster.power_off(lost);
    let after = wait_until_spread(&cluster);
    assert!(!after.contains(lost), "{after:?}");
}

#[test]
fn two_machines_stand_in_for_any_two_of_three() {
    // The page describes N+M as these two changes.
    let page = PAGE.replace("join --arbiter", "join").replace("charlie delta;", "charlie delta echo;");
    let mut cluster = DocCluster::build(&page, "N+1", &FARM);
    let placements = wait_until_spread(&cluster);
    forecast_all(&cluster, &placements, [0, 0]);
    let lost: Vec<&str> =
        placements.iter().map(String::as_str).filter(|placement| *placement != FARM[0]).take(2).collect();
    let predicted = forecast(&cluster, &placements, &lost);
    lost.iter().for_each(|name| cluster.power_off(name));
    until("the placement matches the forecast", LONG, || {
        let after: Vec<Option<String>> = self::placements(&cluster)?.into_iter().map(Some).collect();
        if after == predicted { Ok(()) } else { Err(format!("{after:?} is not {predicted:?}")) }
    });
}

#[test]
fn of_two_machines_with_a_service_each_one_serves_both() {
    let mut cluster = DocCluster::build_example(PAGE, "Active/active");
    let wait_served = |cluster: &DocCluster, placements: [&str; 2]| {
        until(&format!("mail and files are served by {placements:?}"), LONG, || {
            let status = cluster.output_of("shimai status");
            let is_served = |(volume, placement): (&str, &str)| {
                status.contains(&format!("{volume}: granted to {placement}, up to date on"))
            };
            if ["mail", "files"].into_iter().zip(placements).all(is_served) { Ok(()) } else { Err(status) }
        });
        for (volume, place) in [("mail", "101:10809"), ("files", "102:10810")] {
            let url = format!("nbd://{}{place}/{volume}", ADDRESSES[1]);
            until(&format!("{volume} is reached by its address"), LONG, || {
                cluster.client("nbdinfo", &["--size", &url])
            });
        }
    };
    wait_served(&cluster, ["alpha", "bravo"]);
    until("both copies are current", LONG, || {
        let status = cluster.output_of("shimai status");
        if status.matches("up to date on [ alpha bravo ]").count() == 2 { Ok(()) } else { Err(status) }
    });
    cluster.power_off("bravo");
    wait_served(&cluster, ["alpha", "alpha"]);
}
