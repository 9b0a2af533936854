//! A cluster of release 0.5.0 at the catalog level 0, 2 or 5 is upgraded one member at a time, also while one member is down.
//!
//! The first upgraded member raises the level to 5. The absent member returns with the release's programs, and is upgraded last.
//! Without those programs (see `upgrade`), each test covers a rolling restart.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;

use shimai::control::{Response, encode};

use crate::client::{Client, assert_ledger};
use crate::cluster_store::member_numbers;
use crate::relocation::{read_records, relocate_store};
use crate::site::{COPY_NODES, MEMBERS, NODES, Site};
use crate::upgrade::{self, release_programs};
use crate::upgrade_volumes;
use crate::wait::{SHORT, until};

#[test]
#[cfg_attr(debug_assertions, ignore = "too slow without optimisation; `cargo xtask full compat` runs it")]
fn from_level_0_with_a_member_down() {
    let mut site = Site::empty();
    site.programs = release_programs(MEMBERS);
    upgrade::create_cluster(&mut site);
    site.stop("charlie");
    assert_released_level(&site, 0);
    upgrade_without(site, "data", "charlie");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "too slow without optimisation; `cargo xtask full compat` runs it")]
fn from_level_2() {
    let mut site = cluster_of_level_2();
    site.start("echo");
    site.wait_for_members();
    let client = Client::start(&site, "pair");
    for member in ["bravo", "echo", "alpha"] {
        upgrade_member(&mut site, member, &client);
        // The health can warn of a scheduled snapshot with one part, which a leader of the release does not complete.
        site.retry("alpha", "wait-sync pair");
        site.retry("alpha", "wait-sync triple");
        wait_for_level(&site, 5);
    }
    site.wait_for_members();
    wait_for_level(&site, 6);
    let ledger = client.stop();
    assert_ledger("pair", &site.read_volume("pair"), &ledger);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "too slow without optimisation; `cargo xtask ci upgrades` runs it")]
fn from_level_2_with_a_member_down() {
    upgrade_without(cluster_of_level_2(), "pair", "echo");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "too slow without optimisation; `cargo xtask full compat` runs it")]
fn from_level_5_with_a_member_down() {
    let mut site = Site::empty();
    site.programs = release_programs(COPY_NODES);
    upgrade_volumes::create_cluster(&mut site);
    site.stop("echo");
    assert_released_level(&site, 5);
    upgrade_without(site, "pair", "echo");
}

#[test]
fn daemon_before_release_0_5_0_is_not_replaced_and_the_refusal_says_how_to_upgrade() {
    assert_refused_with_older_daemon("replace-daemon");
}

#[test]
fn daemon_before_release_0_5_0_is_not_sent_a_dry_run() {
    assert_refused_with_older_daemon("resource delete web --if-exists --dry-run");
}

fn assert_refused_with_older_daemon(line: &str) {
    let site = Site::empty();
    fs::create_dir_all(site.path("run/alpha")).unwrap();
    let listener = UnixListener::bind(site.path("run/alpha/control.sock")).unwrap();
    let daemon = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        BufReader::new(&stream).read_line(&mut String::new()).unwrap();
        let replies = [Response::Text("shimaid 0.4.0".into()), Response::Done { sentence: None }];
        stream.write_all(&replies.map(|reply| encode(&reply)).concat()).unwrap();
    });
    let refusal = site.try_run("alpha", line, "").unwrap_err();
    assert!(refusal.contains("upgrade it to 0.5.0 first, or upgrade with all nodes stopped"), "{refusal}");
    daemon.join().unwrap();
}

/// The fixture `volumes` with the new volume `pair`. The member echo is down, so release 0.5.0 cannot raise the level.
fn cluster_of_level_2() -> Site {
    let mut site = Site::with_fixture("volumes");
    site.programs = release_programs(COPY_NODES);
    COPY_NODES.into_iter().for_each(|member| relocate_store(&site, member));
    NODES.into_iter().for_each(|node| site.start(node));
    site.retry("alpha", "volume create pair --size 16M --nodes alpha,bravo checksums=off");
    assert_released_level(&site, 2);
    site
}

/// Upgrades alpha and bravo while `absent` is down, and then that member.
fn upgrade_without(mut site: Site, volume: &'static str, absent: &'static str) {
    let numbers = member_numbers(&site.json("alpha", "cluster status --json"));
    let client = Client::start(&site, volume);
    for member in ["bravo", "alpha"] {
        upgrade_member(&mut site, member, &client);
        wait_for_level(&site, 5);
        for author in NODES {
            site.retry(author, &format!("node attribute alpha {author}=after-{member}"));
            site.retry(author, &format!("volume create {author}-{member} --size 2M --nodes alpha,bravo"));
        }
    }

    site.start(absent);
    site.wait_for_members();
    site.retry(absent, "volume delete bravo-alpha --yes");
    upgrade_member(&mut site, absent, &client);
    site.wait_for_members();
    wait_for_level(&site, 6);
    assert_eq!(member_numbers(&site.json(absent, "cluster status --json")), numbers, "a member had to join again");
    let ledger = client.stop();
    assert_ledger(volume, &site.read_volume(volume), &ledger);
}

fn upgrade_member(site: &mut Site, member: &'static str, client: &Client) {
    client.wait_for_progress();
    site.stop(member);
    site.programs.remove(member);
    site.start(member);
    client.wait_for_progress();
}

/// The highest catalog level in the store of alpha.
fn stored_level(site: &Site) -> u32 {
    let files = ["log", "snapshot"].map(|name| site.path(&format!("alpha/state/cluster/{name}")));
    let records = files.iter().filter(|path| path.exists()).flat_map(|path| read_records(path));
    let text = records.collect::<String>().replace('\\', "");
    (2..=6).rev().find(|level| text.contains(&format!(r#""level":{level}"#))).unwrap_or(0)
}

/// The current programs raise the level at once, so only a cluster of the release has a lower one.
pub(crate) fn assert_released_level(site: &Site, level: u32) {
    if !site.programs.is_empty() {
        assert_eq!(stored_level(site), level, "the catalog level before the upgrade");
    }
}

pub(crate) fn wait_for_level(site: &Site, level: u32) {
    until(&format!("the cluster has catalog level {level}"), SHORT, || {
        let stored = stored_level(site);
        (stored >= level).then_some(()).ok_or(stored.to_string())
    });
}
