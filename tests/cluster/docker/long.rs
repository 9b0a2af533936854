//! The tests of `cargo xtask full docker`.

use std::fs;
use std::os::unix::net::UnixDatagram;

use super::engines::{Engines, GUIDE, SOCKET, call};
use crate::doc_cluster::{block, section};
use crate::harness::tools::find;
use crate::harness::wait::{LONG, until};

const POWER_CUTS: usize = 10;

/// Commits rows with consecutive numbers, and appends each number to a file outside the volume after its commit.
const WRITER: &str = r#"set -e
sqlite3 /data/db 'PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS book (number INTEGER PRIMARY KEY, filler BLOB)'
while :; do
    number=$(sqlite3 /data/db 'PRAGMA synchronous = FULL; INSERT INTO book (filler) VALUES (randomblob(3000)) RETURNING number')
    echo "$number" >>/shared/committed
    usleep 50000
done"#;

#[test]
fn database_keeps_every_committed_row_through_ten_power_cuts() {
    let mut engines = Engines::new();
    let committed = engines.shared.join("committed");
    let numbers = || -> Vec<u64> {
        fs::read_to_string(&committed).unwrap_or_default().lines().map(|line| line.parse().unwrap()).collect()
    };
    fs::write(engines.shared.join("writer"), WRITER).unwrap();
    let volumes = format!("-v book:/data -v {}:/shared", engines.shared.display());
    (0..3).for_each(|side| engines.start_docker(side));
    // Every third container runs on the node without a copy.
    engines.sh(0, "docker volume create -d shimai -o size=64M -o nodes=alpha,bravo book");
    engines.sh(0, &format!("docker run -d {volumes} busybox sh /shared/writer"));

    for cut in 0..POWER_CUTS {
        let side = cut % 3;
        engines.wait(side, "shimai volume show book | grep '^state *ready'");
        let goal = numbers().len() + 20;
        until("rows are committed", LONG, || if numbers().len() >= goal { Ok(()) } else { Err("too few") });
        engines.cluster.power_off(side);

        // The machines after the lost one have moved up in the list.
        let next = side % 2;
        let last = *numbers().last().unwrap();
        let query = format!("PRAGMA integrity_check; SELECT count(*) FROM book WHERE number <= {last}");
        let found = engines.sh(next, &format!("docker run --rm {volumes} busybox sqlite3 /data/db '{query}'"));
        assert_eq!(found, format!("ok\n{last}\n"), "after power cut {cut}");
        engines.sh(next, &format!("docker run -d {volumes} busybox sh /shared/writer"));

        engines.cluster.power_on(side);
        engines.set_up(side);
        engines.start_docker(side);
    }
    let numbers = numbers();
    assert!(numbers.is_sorted_by(|first, second| first < second), "a number was committed twice: {numbers:?}");
    println!("{} rows were committed", numbers.len());
}

#[test]
fn containers_keep_their_volume_through_restarts_of_the_plugin_the_engine_and_the_daemon() {
    let engines = Engines::new();
    let append = |text: &str| format!("docker exec first sh -c 'echo {text} >>/data/file && sync /data/file'");
    engines.start_docker(0);
    engines.sh(0, "docker volume create -d shimai -o size=32M data");
    engines.sh(0, "docker run -d --name first -v data:/data busybox sleep 600");

    // The new plugin has seen no `Mount` of the first container.
    engines.kill(0, "plugin");
    engines.sh(0, &format!("rm {SOCKET}"));
    engines.start_plugin(0, &format!("systemd-socket-activate -l {SOCKET}"));
    engines.sh(0, "docker run --rm -v data:/data busybox sh -c 'echo plugin >/data/file'");
    engines.sh(0, "docker cp first:/data/file /run/copied; findmnt /run/shimai-docker/data");

    engines.kill(0, "dockerd");
    engines.start_docker(0);
    engines.sh(0, &append("engine"));
    // This takes twice the time after which an unused volume is released.
    engines.assert_refused(1, &call("Mount", r#"{"Name":"data","ID":"1"}"#), "stop the containers that use it there");
    engines.assert_refused(1, &call("Remove", r#"{"Name":"data"}"#), "other nodes may need it");
    engines.assert_refused(0, &call("Remove", r#"{"Name":"data"}"#), "a container on this node uses");
    engines.sh(0, "findmnt /run/shimai-docker/data; docker kill first");
    engines.wait_until_detached(0, "data");

    // These machines have FUSE devices, which end with the daemon.
    engines.sh(0, "docker start first; kill -KILL $(pgrep -o -r R,S,D -x shimaid)");
    assert_eq!(engines.sh(0, "docker volume inspect -f '{{.Driver}}' data"), "shimai\n");
    engines.cluster.start_daemon(0);
    engines.wait_until_detached(0, "data");
    engines.assert_refused(0, &append("stale"), "/data/file");
    engines.assert_refused(0, "docker run --rm -v data:/data busybox true", "has failed on this node");
    engines.sh(0, "docker restart -t 0 first");
    engines.sh(0, &append("daemon"));
    assert_eq!(engines.sh(0, "docker exec first cat /data/file"), "plugin\nengine\ndaemon\n");
}

#[test]
fn docker_keeps_its_volume_if_the_plugin_starts_while_the_daemon_is_down() {
    let engines = Engines::new();
    let read = "docker run --rm -v data:/data busybox cat /data/file";
    engines.start_docker(0);
    engines.sh(0, "docker volume create -d shimai -o size=32M data");
    engines.sh(0, "docker run --rm -v data:/data busybox sh -c 'echo kept >/data/file'");
    engines.wait_until_detached(0, "data");
    engines.sh(0, "shimai shutdown");
    // A daemon that is still exiting would send its volumes to the new plugin.
    engines.wait(0, "! pgrep -r R,S,D -x shimaid");
    engines.kill(0, "plugin");
    engines.start_plugin(0, "");
    engines.assert_refused(0, read, "error while checking if volume");

    engines.cluster.start_daemon(0);
    engines.wait(0, r#"shimai quorum status --json | grep '"has-quorum": *true'"#);
    assert_eq!(engines.sh(0, read), "kept\n");
}

#[test]
fn container_on_a_node_that_was_cut_off_never_writes_again() {
    let engines = Engines::new();
    let write = |text: &str| format!("sh -c 'echo {text} >/data/file && sync /data/file'");
    (0..2).for_each(|side| engines.start_docker(side));
    engines.sh(0, "docker volume create -d shimai -o size=32M -o copies=3 data");
    engines.sh(0, "docker run -d --name old -v data:/data busybox sleep 600");
    engines.sh(0, &format!("docker exec old {}", write("first")));

    engines.cluster.network.unplug(0);
    assert_eq!(engines.sh(1, "docker run --rm -v data:/data busybox cat /data/file"), "first\n");
    engines.sh(1, &format!("docker run --rm -v data:/data busybox {}", write("second")));
    engines.cluster.network.heal();
    engines.wait(0, "shimai volume move data alpha");
    engines.assert_refused(0, &format!("docker exec old {}", write("stale")), "/data/file");
    assert_eq!(engines.sh(0, "docker restart -t 0 old >/dev/null; docker exec old cat /data/file"), "second\n");
}

#[test]
fn volume_is_released_after_a_missing_unmount_and_after_a_timeout_of_podman() {
    let engines = Engines::new();
    (0..2).for_each(|side| engines.set_up_podman(side));
    let with_rootfs = format!("podman run --rm -v data:/data --rootfs {}/root", engines.shared.display());
    engines.sh(0, "podman volume create --driver shimai -o size=32M data");
    engines.sh(0, &format!("{with_rootfs} sh -c 'echo kept >/data/file'"));

    // Bravo has Podman's default timeout. Its plugin goes on after that, and gets the volume when alpha's has released it.
    engines.sh(1, "sed -i /volume_plugin_timeout/d /etc/containers/containers.conf");
    engines.sh(1, "podman volume create --driver shimai data");
    engines.sh(0, "podman run -d --name holder -v data:/data busybox sleep 600");
    let read = "podman run --rm -v data:/data busybox cat /data/file";
    engines.assert_refused(1, read, "Timeout exceeded");
    engines.sh(0, "podman rm -f -t 0 holder");
    engines.wait(1, &format!("{read} | grep -x kept"));
    engines.wait_until_detached(1, "data");

    // Podman on alpha still counts a mount, and sends no `Mount`. Its container must not get an empty directory.
    engines.assert_refused(0, read, "o such file or directory");
    engines.sh(0, "podman volume unmount data");
    assert_eq!(engines.sh(0, read), "kept\n");
}

#[test]
fn volume_is_created_and_used_on_two_members_and_on_three_with_one_down() {
    for members in [2, 3] {
        let mut engines = Engines::with_count(members);
        if members == 3 {
            // The first volume of a cluster needs all members.
            engines.sh(0, "shimai volume create first --size 1M");
            engines.cluster.power_off(2);
        }
        let mount = call("Mount", r#"{"Name":"data","ID":"1"}"#);
        let unmount = call("Unmount", r#"{"Name":"data","ID":"1"}"#);
        engines.sh(0, &call("Create", r#"{"Name":"data","Opts":{"size":"16M"}}"#));
        engines.sh(0, &format!("{mount}; echo kept >/run/shimai-docker/data/_data/file; {unmount}"));
        engines.sh(1, &format!("{mount}; grep kept /run/shimai-docker/data/_data/file; {unmount}"));
    }
}

#[test]
fn file_system_is_created_once_also_if_the_plugin_is_killed_after_mkfs() {
    let engines = Engines::new();
    let mount = call("Mount", r#"{"Name":"data","ID":"1"}"#);
    let unmount = call("Unmount", r#"{"Name":"data","ID":"1"}"#);
    engines.sh(0, &call("Create", r#"{"Name":"data","Opts":{"size":"32M"}}"#));
    engines.sh(0, "mkdir /run/bin");
    engines.write(
        0,
        "/run/bin/mkfs.ext4",
        "#!/bin/sh\n/usr/sbin/mkfs.ext4 \"$@\"\nkill -KILL $(cat /run/plugin.process)",
    );
    engines.sh(0, "chmod +x /run/bin/mkfs.ext4");
    engines.kill(0, "plugin");
    engines.start_plugin(0, "PATH=/run/bin:$PATH");
    engines.assert_refused(0, &mount, "Empty reply");
    engines.sh(0, "shimai volume show data --json | grep awaits-format");

    // The next plugin of alpha releases the attachment by itself.
    engines.start_plugin(0, "");
    engines.wait_until_detached(0, "data");
    engines.sh(1, &format!("{mount}; echo kept >/run/shimai-docker/data/_data/file; {unmount}"));
    engines.sh(2, &format!("{mount}; grep kept /run/shimai-docker/data/_data/file; {unmount}"));
    engines.wait_until_detached(0, "data");

    engines.sh(0, "dd if=/dev/zero of=$(shimai volume attach data) bs=4096 count=1; shimai volume detach data");
    engines.assert_refused(0, &mount, "is not formatted because it may have data");
    engines.sh(0, "grep -c kept $(shimai volume attach data)");
}

#[test]
fn existing_files_are_not_hidden_from_a_container() {
    let engines = Engines::new();
    let mount = call("Mount", r#"{"Name":"old","ID":"1"}"#);
    engines.sh(0, "mkdir /srv/files; echo kept >/srv/files/file");
    engines.sh(0, "shimai volume create old --size 32M --label docker.shimai/name=old");
    engines.sh(0, "mkfs.ext4 -q -d /srv/files $(shimai volume attach old); shimai volume detach old");
    engines.assert_refused(0, &mount, "move its files into a new directory");
    engines.sh(0, "mount $(shimai volume attach old) /mnt; mkdir /mnt/_data; mv /mnt/file /mnt/_data; umount /mnt");
    engines.sh(0, &format!("shimai volume detach old; {mount}; grep kept /run/shimai-docker/old/_data/file"));
}

#[test]
fn engines_are_started_when_the_node_has_quorum_or_has_waited_long_enough() {
    let engines = Engines::new();
    let notifications = engines.shared.join("notifications");
    let receiver = UnixDatagram::bind(&notifications).unwrap();
    receiver.set_read_timeout(Some(LONG)).unwrap();
    let receive = || {
        let mut message = [0; 256];
        let bytes = receiver.recv(&mut message).unwrap();
        String::from_utf8_lossy(&message[..bytes]).into_owned()
    };
    let restart = |seconds: u32| {
        engines.kill(0, "plugin");
        engines
            .start_plugin(0, &format!("NOTIFY_SOCKET={} SHIMAI_DOCKER_QUORUM_WAIT={seconds}", notifications.display()));
        assert!(receive().contains("waiting for the cluster's quorum"));
    };
    engines.cluster.network.unplug(0);
    engines.wait(0, r#"shimai quorum status --json | grep '"has-quorum": *false'"#);
    restart(1);
    assert!(receive().contains("READY=1"));
    engines.sh(0, "grep 'will not start' /run/plugin.log; : >/run/plugin.log");

    restart(600);
    engines.cluster.network.heal();
    assert!(receive().contains("READY=1"));
    engines.sh(0, "! grep 'will not start' /run/plugin.log");
}

#[test]
fn compose_files_names_and_options_work_and_only_root_is_served() {
    find("docker-compose");
    let engines = Engines::new();
    (0..2).for_each(|side| engines.start_docker(side));
    let compose = block(section(GUIDE, "Create a volume"), "yaml").unwrap();
    let compose = compose.replace("postgres:17", "busybox\n    network_mode: none").replace("10G", "32M");
    engines.write(0, "/run/compose.yaml", &compose);
    let services = compose.split("\nvolumes:").next().unwrap();
    let external = block(section(GUIDE, "Restart on another node"), "yaml").unwrap();
    engines.write(1, "/run/compose.yaml", &format!("{services}\n{external}"));
    let compose = "docker-compose -p shop -f /run/compose.yaml";
    engines.sh(
        0,
        &format!(
            "{compose} run --rm -T db sh -c 'cd /var/lib/postgresql/data && [ -z \"$(ls -A)\" ] && echo row >file'"
        ),
    );
    assert_eq!(engines.sh(1, &format!("{compose} run --rm -T db cat /var/lib/postgresql/data/file")), "row\n");
    engines.wait_until_detached(1, "shop_db");
    // Bravo has used the volume, so no engine knows all its containers.
    engines.assert_refused(0, "docker volume rm shop_db", "other nodes may need it");
    engines.sh(0, &format!("shimai volume delete shop_db --yes; {compose} run --rm -T db true"));
    engines.sh(0, &format!("{compose} down -v; ! shimai volume show shop_db"));

    // Docker copies the files of the image into a new volume.
    engines.sh(0, "docker volume create -d shimai -o size=300M -o fs=xfs 1.example.org");
    let on_volume = "docker run --rm -v 1.example.org:/seeded busybox";
    assert_eq!(
        engines.sh(0, &format!("{on_volume} sh -c 'cat /seeded/file; grep -c \"seeded xfs\" /proc/mounts'")),
        "seed\n1\n"
    );
    let name = engines.sh(0, "docker volume inspect -f '{{.Status.volume}}' 1.example.org");
    engines.wait_until_detached(0, name.trim());
    engines.sh(0, &format!("shimai volume rename {} site; shimai volume grow site --size 400M", name.trim()));
    let blocks = engines.sh(1, &format!("{on_volume} stat -f -c %b /seeded"));
    assert!(blocks.trim().parse::<u64>().unwrap() * 4096 > 300 << 20, "{blocks}");
    engines.sh(
        0,
        "shimai snapshot create site first; shimai volume clone site@first twin --label docker.shimai/name=twin",
    );
    assert_eq!(engines.sh(0, "docker run --rm -v twin:/data busybox cat /data/file"), "seed\n");

    engines.sh(0, "shimai volume create other --size 16M");
    for (arguments, expected) in [
        ("-o size=10 new", "needs a unit"),
        ("-o colour=red new", "there is no option \"colour\""),
        ("-o size=16M -o copies=9 new", "copies"),
        ("-o size=16M -o pool=absent new", "absent"),
        ("-o size=16M -o checksums=perhaps new", "perhaps"),
        ("../new", "invalid volume name"),
        ("-o size=16M other", "another volume with the name other"),
    ] {
        engines.assert_refused(0, &format!("docker volume create -d shimai {arguments}"), expected);
    }
    assert_eq!(engines.sh(1, "docker volume ls -q"), "1.example.org\ntwin\n");
    engines.sh(0, &format!("{}; shimai volume show other", call("Remove", r#"{"Name":"other"}"#)));
    engines.wait_until_detached(0, "site");
    engines.assert_refused(0, "docker volume rm 1.example.org", "shimai volume delete site");

    // The plugin checks the user also if the modes of the socket and its directories admit everyone.
    assert_eq!(engines.sh(0, &format!("stat -c %U:%a {SOCKET}")), "root:600\n");
    engines.sh(0, &format!("chmod 755 /run/docker /run/docker/plugins; chmod 666 {SOCKET}"));
    engines.assert_refused(0, &format!("setpriv --reuid nobody {}", call("List", "{}")), "curl:");
    engines.wait(0, "grep 'only root may use the plugin' /run/plugin.log");
}
