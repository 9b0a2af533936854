//! A three-member cluster without a catalog is upgraded from release 0.5.0, one member at a time, while a client verifies its writes.
//!
//! `cargo xtask full compat` sets `SHIMAI_RELEASE_PROGRAMS` to a directory with the release's programs. Without that
//! variable the cluster starts with the current programs, and the test covers a rolling restart.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;

use crate::client::{Client, Ledger, assert_ledger};
use crate::cluster_store::member_numbers;
use crate::site::{MEMBERS, NEW_NODE, NODES, Site};
use crate::upgrade_levels::{assert_released_level, wait_for_level};
use crate::wait::{SHORT, until};

/// The value of `Site::programs` with which these members run release 0.5.0. Empty if its programs are not given.
pub(crate) fn release_programs(members: [&'static str; 3]) -> BTreeMap<&'static str, PathBuf> {
    let Some(releases) = std::env::var_os("SHIMAI_RELEASE_PROGRAMS") else { return BTreeMap::new() };
    let programs = PathBuf::from(releases).join("0.5.0");
    println!("upgrading from the programs in {}", programs.display());
    members.map(|member| (member, programs.clone())).into()
}

#[test]
#[cfg_attr(debug_assertions, ignore = "too slow without optimisation; `cargo xtask ci upgrades` runs it")]
fn rolling_upgrade_keeps_every_acknowledged_write() {
    let mut site = Site::empty();
    site.programs = release_programs(MEMBERS);
    create_cluster(&mut site);
    assert_released_level(&site, 0);
    let numbers = member_numbers(&site.json("alpha", "cluster status --json"));
    let client = Client::start(&site, "data");

    // The two nodes run different versions for two steps, and the arbiter changes sides between them.
    for member in ["bravo", "charlie", "alpha"] {
        client.wait_for_progress();
        site.stop(member);
        client.wait_for_progress();
        site.programs.remove(member);
        site.start(member);
        site.wait_for_health();
        wait_for_level(&site, 5);
        change_configuration_from_each_member(&site, member);
        move_primary(&site);
    }
    client.wait_for_progress();
    let ledger = client.stop();

    assert_eq!(member_numbers(&site.json("alpha", "cluster status --json")), numbers, "a member had to join again");
    site.run("charlie", "volume create new --size 2M");
    assert_ledger("the export", &site.read_export(site.wait_for_health(), "data"), &ledger);
    for node in NODES {
        assert_ledger(node, &fs::read(site.path(&format!("{node}/disk"))).unwrap(), &ledger);
    }
    add_third_copy(&mut site, &ledger);
    println!("verified {} acknowledged writes", ledger.values().max().unwrap());
}

/// The upgraded pair gains a copy on a new node, which then serves the data.
fn add_third_copy(site: &mut Site, ledger: &Ledger) {
    site.start(NEW_NODE);
    let token = site.retry("alpha", "cluster token");
    site.try_run(NEW_NODE, &format!("cluster join --address {}.4", site.net), &token).unwrap();
    site.retry("alpha", "volume adopt data");
    site.retry("alpha", &format!("volume add-copy data {NEW_NODE}"));
    site.retry("alpha", &format!("resource move data-clone {NEW_NODE} --promoted"));
    site.retry(NEW_NODE, "check primary data");
    assert_ledger("the third copy", &site.read_export(NEW_NODE, "data"), ledger);
}

pub(crate) fn create_cluster(site: &mut Site) {
    for node in NODES {
        fs::create_dir(site.path(node)).unwrap();
        File::create(site.path(&format!("{node}/disk"))).unwrap().set_len(16 << 20).unwrap();
        site.run(node, "create-md data");
    }
    MEMBERS.into_iter().for_each(|member| site.start(member));
    site.run("alpha", &format!("cluster init upgraded --address {}.1", site.net));
    for (member, options) in [("bravo", ".2"), ("charlie", ".3 --arbiter")] {
        let token = site.retry("alpha", "cluster token");
        site.try_run(member, &format!("cluster join --address {}{options}", site.net), &token).unwrap();
    }
    site.retry("alpha", "resource create data volume promotable");
    site.retry("alpha", "primary --force --yes data");
    site.wait_for_health();
}

/// Sends proposals, surveys and a rollout between the versions, in both directions.
fn change_configuration_from_each_member(site: &Site, step: &str) {
    for member in MEMBERS {
        site.retry(member, &format!("node attribute alpha {member}=after-{step}"));
        assert!(site.retry(member, "resource agents").contains("volume"));
    }
    for member in MEMBERS {
        until("every member has every change", SHORT, || {
            let configuration = site.try_run(member, "config save", "")?;
            let has_all = MEMBERS.iter().all(|author| configuration.contains(&format!("{author}=after-{step}")));
            has_all.then_some(()).ok_or(configuration)
        });
    }
    NODES.iter().for_each(|node| drop(site.retry(node, "adjust --dry-run --all-nodes data")));
}

fn move_primary(site: &Site) {
    let from = site.wait_for_health();
    let to = NODES.into_iter().find(|node| *node != from).unwrap();
    site.retry("charlie", &format!("resource move data-clone {to} --promoted"));
    site.retry(to, "check primary data");
    site.retry("charlie", "resource clear data-clone");
    site.wait_for_health();
}
