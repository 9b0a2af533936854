//! The examples of `docs/guide/examples.md`: who takes over when machines are lost, by forecast and in earnest.

use crate::harness::wait::{LONG, until};
use crate::site::{ADDRESSES, Site};
use std::collections::BTreeSet;

const PAGE: &str = include_str!("../../docs/guide/examples.md");

const FARM: [&str; 5] = ["alpha", "bravo", "charlie", "delta", "echo"];
const SERVICES: [&str; 3] = ["mail", "shop", "wiki"];

/// Returns the node on which each of `SERVICES` runs.
fn homes(site: &Site) -> Result<Vec<String>, String> {
    let status = site.says("shimai status");
    let home = |service: &&str| {
        let line = status.lines().find(|line| line.trim_start_matches(['*', ' ']).starts_with(*service))?;
        line.split_once("Started ").map(|(_, node)| node.trim().to_owned())
    };
    SERVICES.iter().map(home).collect::<Option<_>>().ok_or_else(|| status.clone())
}

/// Waits until each service runs on a different node, and returns the nodes.
fn wait_apart(site: &Site) -> Vec<String> {
    until("each service has a machine of its own", LONG, || {
        let homes = homes(site)?;
        let is_apart = homes.iter().collect::<BTreeSet<_>>().len() == homes.len();
        if is_apart { Ok(homes) } else { Err(format!("{homes:?}")) }
    })
}

/// Returns where `shimai simulate` places each service if the nodes in `lost` fail.
fn forecast(site: &Site, homes: &[String], lost: &[&str]) -> Vec<Option<String>> {
    let lost: Vec<String> = lost.iter().map(|name| format!("--fail {name}")).collect();
    let told = site.says(&format!("shimai simulate {}", lost.join(" ")));
    assert!(told.contains("Services:"), "{told}");
    let home = |(service, home): (&&str, &String)| {
        let line = told.lines().find_map(|line| line.trim().strip_prefix(&format!("* {service}: ")));
        match line {
            None => Some(home.clone()),
            Some(line) => line.split_once("-> Started on ").map(|(_, node)| node.trim().to_owned()),
        }
    };
    SERVICES.iter().zip(homes).map(home).collect()
}

/// Simulates every loss of one and of two nodes. At most `waiting[0]` and `waiting[1]` services, respectively, may stay
/// stopped.
fn forecast_all(site: &Site, homes: &[String], waiting: [usize; 2]) {
    until("all members have their votes", LONG, || {
        let told = site.says("shimai cluster status --json");
        if told.matches("\"is_voter\": true").count() == FARM.len() { Ok(()) } else { Err(told) }
    });
    for (at, one) in FARM.iter().enumerate() {
        for other in &FARM[at..] {
            let lost = if one == other { vec![*one] } else { vec![*one, *other] };
            let after = forecast(site, homes, &lost);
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
    let mut site = Site::build(PAGE, "N+1", &FARM);
    let homes = wait_apart(&site);
    forecast_all(&site, &homes, [0, 1]);
    // Keep the first node, which runs the status queries.
    let lost = homes.iter().find(|home| *home != FARM[0]).expect("there are three");
    site.lose(lost);
    let after = wait_apart(&site);
    assert!(!after.contains(lost), "{after:?}");
}

#[test]
fn two_machines_stand_in_for_any_two_of_three() {
    let mut site = Site::build(PAGE, "N+M", &FARM);
    let homes = wait_apart(&site);
    forecast_all(&site, &homes, [0, 0]);
    let lost: Vec<&str> = homes.iter().map(String::as_str).filter(|home| *home != FARM[0]).take(2).collect();
    let foretold = forecast(&site, &homes, &lost);
    lost.iter().for_each(|name| site.lose(name));
    until("it is as foretold", LONG, || {
        let after: Vec<Option<String>> = self::homes(&site)?.into_iter().map(Some).collect();
        if after == foretold { Ok(()) } else { Err(format!("{after:?} is not {foretold:?}")) }
    });
}

#[test]
fn of_two_machines_with_a_service_each_one_serves_both() {
    let mut site = Site::build(PAGE, "Active/active", &["alpha", "bravo", "charlie"]);
    let wait_served = |site: &Site, homes: [&str; 2]| {
        until(&format!("mail and files are served by {homes:?}"), LONG, || {
            let status = site.says("shimai status");
            let is_served =
                |(volume, home): (&str, &str)| status.contains(&format!("{volume}: granted to {home}, up to date on"));
            if ["mail", "files"].into_iter().zip(homes).all(is_served) { Ok(()) } else { Err(status) }
        });
        for (volume, place) in [("mail", "101:10809"), ("files", "102:10810")] {
            let url = format!("nbd://{}{place}/{volume}", ADDRESSES[1]);
            until(&format!("{volume} is reached by its address"), LONG, || site.client("nbdinfo", &["--size", &url]));
        }
    };
    wait_served(&site, ["alpha", "bravo"]);
    until("both copies are current", LONG, || {
        let status = site.says("shimai status");
        if status.matches("up to date on [ alpha bravo ]").count() == 2 { Ok(()) } else { Err(status) }
    });
    site.lose("bravo");
    wait_served(&site, ["alpha", "alpha"]);
}
