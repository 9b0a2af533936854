//! A cluster with a two-copy and a three-copy volume is upgraded from release 0.5.0 at catalog level 5, one member at a time.
//!
//! Clients verify their writes throughout. While the versions are mixed, a member of each runs the storage commands.
//! Without the release's programs (see `upgrade`), the test restarts one member and runs the commands once.

use std::fs;

use crate::client::{Client, assert_ledger};
use crate::cluster_store::member_numbers;
use crate::nbd::Nbd;
use crate::site::{COPY_NODES, NEW_NODE, NODES, Site};
use crate::upgrade::release_programs;
use crate::volumes::{assert_image, image};
use crate::wait::{SHORT, until};

const VOLUMES: [&str; 2] = ["pair", "triple"];

#[test]
#[cfg_attr(debug_assertions, ignore = "too slow without optimisation; `cargo xtask ci upgrades` runs it")]
fn layers_imports_and_volume_commands_work_throughout_a_rolling_upgrade() {
    let run_commands = |site: &Site, author: &str, name: &str, copies: usize| {
        run_commands(site, author, name, copies);
        run_commands_of_level_3(site, author, name);
        run_commands_of_level_4(site, author, name);
        run_commands_of_level_5(site, author, name);
    };
    let mut site = Site::empty();
    site.programs = release_programs(COPY_NODES);
    create_cluster(&mut site);
    let numbers = member_numbers(&site.json("alpha", "cluster status --json"));
    let clients = VOLUMES.map(|volume| Client::start(&site, volume));
    if let Some(release) = site.programs.remove("alpha") {
        // The package is upgraded, and the daemon has not been restarted.
        run_commands(&site, "alpha", "new-client", 2);
        assert_eq!(site.json("alpha", "volume show pair --json")["size"], 16 << 20);
        site.programs.insert("alpha", release);
    }
    let wait_for_progress = || clients.iter().for_each(Client::wait_for_progress);

    for member in ["bravo", NEW_NODE, "alpha"] {
        wait_for_progress();
        site.run("alpha", &format!("node state {member} restarting"));
        site.stop(member);
        wait_for_progress();
        site.programs.remove(member);
        site.start(member);
        site.wait_for_members();
        wait_for_state(&site, member, "storing");
        if site.programs.is_empty() {
            break;
        }
        // alpha runs the release and bravo the current programs. Each is the Primary, for commands from either version.
        for (primary, other) in [("alpha", "bravo"), ("bravo", "alpha")] {
            VOLUMES.iter().for_each(|volume| move_primary(&site, volume, primary));
            wait_for_progress();
            let (author, copies) = if member == "bravo" { (other, 2) } else { (primary, 3) };
            run_commands(&site, author, &format!("{member}-{author}"), copies);
        }
    }
    wait_for_progress();
    let ledgers = clients.map(Client::stop);
    run_commands(&site, NEW_NODE, "upgraded", 3);

    site.run("alpha", "node state bravo attach-only");
    assert_eq!(site.json("alpha", "node list --json")["nodes"][1]["storage"], "attach-only");
    assert_eq!(member_numbers(&site.json("alpha", "cluster status --json")), numbers, "a member had to join again");
    for (volume, ledger) in VOLUMES.into_iter().zip(ledgers) {
        assert_ledger(volume, &site.read_volume(volume), &ledger);
        for copy in site.json("alpha", &format!("volume show {volume} --json"))["copies"].as_array().unwrap() {
            assert_ledger(&copy.to_string(), &fs::read(copy["path"].as_str().unwrap()).unwrap(), &ledger);
        }
        println!("verified {} acknowledged writes to {volume}", ledger.values().max().unwrap());
    }
}

pub(crate) fn create_cluster(site: &mut Site) {
    fs::write(site.path("shimai.conf"), "").unwrap();
    COPY_NODES.into_iter().for_each(|member| site.start(member));
    site.run("alpha", &format!("cluster init upgraded --address {}.1", site.net));
    for (member, host) in [("bravo", 2), (NEW_NODE, 4)] {
        let token = site.retry("alpha", "cluster token");
        site.try_run(member, &format!("cluster join --address {}.{host}", site.net), &token).unwrap();
    }
    site.wait_for_members();
    site.run("alpha", "volume create pair --size 16M --nodes alpha,bravo");
    site.run("alpha", "volume create triple --size 16M --copies 3");
    site.wait_for_members();
}

fn move_primary(site: &Site, volume: &str, node: &str) {
    if site.primary(volume) != node {
        let line = format!("resource move {volume}-clone {node} --promoted");
        // The writers use unix sockets. Any other refusal must pass by itself, and `--force` would hide it.
        until(&line, SHORT, || match site.try_run(node, &line, "") {
            Err(error) if error.contains("stop these users first") => {
                site.try_run(node, &format!("{line} --force"), "")
            }
            result => result,
        });
        site.retry(node, &format!("check primary {volume}"));
        site.retry(node, &format!("resource clear {volume}-clone"));
        site.wait_for_members();
    }
}

/// Uses an idempotency key, a snapshot of both volumes, an export and a scrub while the volumes are in use.
fn run_commands_of_level_3(site: &Site, author: &str, name: &str) {
    let create = format!("snapshot create pair {name}-both --with triple --key {name} --json");
    assert_eq!(site.json(author, &create)["changed"], true);
    for member in COPY_NODES {
        assert_eq!(site.json(member, &create)["changed"], false, "on {member}");
    }
    site.run(author, &format!("volume export triple --client {name} --read-only --credentials {name}-credentials"));
    site.run(author, &format!("volume unexport triple --client {name}"));
    for volume in VOLUMES {
        let export = format!("{volume}@{name}-both");
        assert_image(&site.read_export("alpha", &export), &site.read_export("bravo", &export));
        site.run(author, &format!("snapshot delete {volume} {name}-both"));
        site.run(author, &format!("verify --wait {volume}"));
        for copy in site.json(author, &format!("volume show {volume} --json"))["copies"].as_array().unwrap() {
            assert_eq!([&copy["checksums"]["healed-blocks"], &copy["checksums"]["bad-blocks"]], [0, 0], "{copy}");
        }
    }
}

/// Waits until every member lists a node with this state.
fn wait_for_state(site: &Site, node: &str, state: &str) {
    let index = COPY_NODES.iter().position(|it| *it == node).unwrap();
    for member in COPY_NODES {
        until(&format!("{node} is {state} on {member}"), SHORT, || {
            let listed = site.json(member, "node list --json")["nodes"][index].take();
            (listed["storage"] == state).then_some(()).ok_or(listed)
        });
    }
}

/// Changes a member's state, forgets the client of `run_commands_of_level_3`, and extends a chain of registered backups.
fn run_commands_of_level_4(site: &Site, author: &str, name: &str) {
    for state in ["attach-only", "storing"] {
        site.run(author, &format!("node state {NEW_NODE} {state}"));
        wait_for_state(site, NEW_NODE, state);
    }
    site.run(author, &format!("volume forget-client {name}"));

    fs::create_dir_all(site.path("backups")).unwrap();
    site.run(author, "backup triple backups");
    // alpha and bravo have different versions while those are mixed.
    for member in NODES {
        site.run(member, "backups --check backups");
        let listed = site.json(member, "backups backups --json");
        assert_eq!(listed.as_array().unwrap().last().unwrap()["description"]["is-registered"], true, "{listed}");
    }
}

/// Imports an image, renames the volume, stores a snapshot of it as a layer, and restores a backup of it.
fn run_commands_of_level_5(site: &Site, author: &str, name: &str) {
    let run = |line: String| drop(site.retry(author, &line));
    let imported = image(2 << 20, &[(1, 0, 4096)]);
    let volume = format!("{name}-renamed");
    fs::write(site.path("image.raw"), &imported).unwrap();
    run(format!("volume create {name}-imported --from image.raw --raw --nodes alpha,bravo"));
    run(format!("volume rename {name}-imported {volume} --dry-run"));
    run(format!("volume rename {name}-imported {volume}"));
    site.wait_for_members();
    run(format!("snapshot create {volume} base"));
    run(format!("backup {volume} backups"));
    let socket = site.nbd_socket(site.primary(&volume), &volume);
    until("the volume opens", SHORT, || Nbd::open(&socket, &volume)).write(4096, &[2; 4096]).unwrap();
    run(format!("snapshot create {volume} layer"));
    run(format!("snapshot delete {volume} base"));
    for node in NODES {
        let expected = image(2 << 20, &[(1, 0, 4096), (2, 4096, 4096)]);
        assert_image(&site.read_export(node, &format!("{volume}@layer")), &expected);
    }
    run(format!("restore --yes {volume} backups"));
    assert_image(&site.read_volume(&volume), &imported);
    run(format!("volume delete {volume} --yes"));
    site.wait_for_members();
}

/// Takes snapshots of the volumes in use, and takes the new volume `name` through the other commands.
fn run_commands(site: &Site, author: &str, name: &str, copies: usize) {
    println!("{author} runs the commands for {name}");
    let run = |line: String| drop(site.run(author, &line));
    for volume in VOLUMES {
        run(format!("snapshot create {volume} {name}"));
        let export = format!("{volume}@{name}");
        assert_image(&site.read_export("alpha", &export), &site.read_export("bravo", &export));
        run(format!("snapshot delete {volume} {name}"));
    }

    let write = |byte: u8| {
        let mut nbd = until("the volume opens", SHORT, || Nbd::open(&site.nbd_socket(site.primary(name), name), name));
        nbd.write(0, &[byte; 4096]).unwrap();
    };
    run(format!("volume create {name} --size 2M --nodes {}", COPY_NODES[..copies].join(",")));
    site.wait_for_members();
    write(1);
    run(format!("snapshot create {name} first"));
    write(2);
    run(format!("volume set {name} ping-int=7"));
    run(format!("schedule create {name} backup --every 1d --to {}", site.path("alpha").display()));
    run(format!("volume grow {name} --size 4M"));
    let grown = site.read_volume(name);
    assert_eq!(grown.len(), 4 << 20);
    assert_image(&grown, &image(4 << 20, &[(2, 0, 4096)]));
    run(format!("volume clone {name}@first {name}-copy"));
    site.wait_for_members();
    run(format!("snapshot rollback {name} first --yes"));
    for volume in [name, &format!("{name}-copy")] {
        assert_image(&site.read_volume(volume), &image(2 << 20, &[(1, 0, 4096)]));
        // The command is refused until the daemon has noticed the end of that connection.
        site.retry(author, &format!("volume delete {volume} --yes"));
    }
    site.wait_for_members();
}
