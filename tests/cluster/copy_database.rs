//! Runs the commands of `docs/guide/copies.md` while PostgreSQL commits rows on the volume, and damages its disks.

use crate::doc_cluster::{commands, section};
use crate::harness::disks::{read_at, write_at};
use crate::harness::tools::find;
use crate::harness::wait::{LONG, until};
use crate::pause;
use crate::volume_file_systems::Machines;
use crate::volume_lab::{Rules, items, under_both_rules};
use serde_json::Value;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const GUIDE: &str = include_str!("../../docs/guide/copies.md");
const PROGRAMS: &str = "/usr/lib/postgresql/15/bin";
const MACHINES: usize = 5;

/// Runs a query on the machine that has the server.
fn query(cluster: &Machines, query: &str) -> Result<String, &'static str> {
    let command = format!("cd /; test -e /srv/data/main; runuser -u postgres -- psql -XAtq -c '{query}'");
    (0..MACHINES).find_map(|side| cluster.try_sh(side, &command).ok()).ok_or("no server replies")
}

/// Stops the client thread, also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn postgresql_keeps_every_row_through_add_replace_remove_and_a_change_of_site() {
    find("psql");
    let cluster = Machines::with_count(MACHINES);
    for line in commands(section(GUIDE, "Create a volume")) {
        cluster.sh(0, &line.replace("10G", "64M --nodes alpha,bravo,charlie c-min-rate=0 resync-rate=100M"));
    }
    let initdb = format!("runuser -u postgres -- {PROGRAMS}/initdb --no-sync --wal-segsize 1 -D /srv/data/main");
    cluster
        .sh(cluster.mounted(), &format!("install -d -o postgres -m 700 /srv/data/main; {initdb}; sync -f /srv/data"));
    let server = format!("pgsql pgdata=/srv/data/main pgctl={PROGRAMS}/pg_ctl op start timeout=5min --with data-mount");
    cluster.sh(0, &format!("shimai resource create server {server}"));
    until("the table is created", LONG, || query(&cluster, "CREATE TABLE IF NOT EXISTS t (n int)"));

    let is_stopping = AtomicBool::new(false);
    let committed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_stopping);
        scope.spawn(|| {
            for number in (1_u32..).take_while(|_| !is_stopping.load(Ordering::Relaxed)) {
                if query(&cluster, &format!("INSERT INTO t VALUES ({number})")).is_ok() {
                    committed.lock().unwrap().push(number.to_string());
                }
                pause(Duration::from_millis(200));
            }
        });
        let titles = ["Add, replace", "Lost nodes", "Asynchronous copies", "Change the site", "Diskless nodes"];
        for line in titles.into_iter().flat_map(|title| commands(section(GUIDE, title))) {
            println!("{line}\n{}", cluster.sh(0, &line));
            if line.contains("move-site data echo") {
                assert_eq!(cluster.mounted(), 4);
            }
            let goal = committed.lock().unwrap().len() + 2;
            until("rows are committed", LONG, || (committed.lock().unwrap().len() >= goal).then_some(()).ok_or(&line));
        }
    });
    let rows = until("the database replies", LONG, || query(&cluster, "SELECT n FROM t"));
    let mut lost = committed.into_inner().unwrap();
    lost.retain(|number| !rows.lines().any(|row| row == number));
    assert!(lost.is_empty(), "these rows were committed, and are lost: {lost:?}");
}

fn postgresql_passes_amcheck_after_1000_blocks_were_damaged(rules: Rules) {
    find("psql");
    let cluster = Machines::new();
    let copies = if rules == Rules::Pair { 2 } else { 3 };
    cluster.sh(0, &format!("shimai volume create data --size 96M --copies {copies} --mount /srv/data --fs ext4"));
    let as_postgres =
        |line: &str| cluster.sh(cluster.mounted(), &format!("cd /; runuser -u postgres -- {PROGRAMS}/{line}"));
    let control = |verb: &str| {
        as_postgres(&format!("pg_ctl {verb} -t 600 -D /srv/data/main -l /srv/data/main/log -o '-c listen_addresses='"))
    };
    cluster.sh(cluster.mounted(), "install -d -o postgres -m 700 /srv/data/main");
    as_postgres("initdb --no-sync --data-checksums --wal-segsize 1 -D /srv/data/main");
    control("start");
    as_postgres(
        "psql -Xc 'CREATE TABLE t AS SELECT n, md5(n::text) FROM generate_series(1, 50000) n; CREATE INDEX ON t (md5)'",
    );
    control("stop");
    // The unmount drops the page cache.
    cluster.sh(0, "shimai resource disable data-mount --wait");

    let show = || serde_json::from_str::<Value>(&cluster.sh(0, "shimai volume show data --json")).unwrap();
    let view = show();
    let disks: Vec<&Path> = items(&view["copies"]).map(|copy| Path::new(copy["path"].as_str().unwrap())).collect();
    let used: Vec<u64> = (0..96 << 20).step_by(4096).filter(|at| read_at(disks[0], *at, 4096) != [0; 4096]).collect();
    for (index, offset) in used.iter().step_by(used.len() / 1000).take(1000).enumerate() {
        // Of three copies, the two damaged ones are equal, and have the majority.
        (1..copies).for_each(|other| write_at(disks[(index + other) % copies], *offset, &[0xab; 512]));
    }
    cluster.sh(0, "shimai resource enable data-mount --wait");
    control("start");
    as_postgres("pg_amcheck --all --install-missing --heapallindexed");
    assert_eq!(as_postgres("psql -XAtc 'SELECT count(*) FROM t WHERE md5 = md5(n::text)'").trim(), "50000");
    control("stop");
    as_postgres("pg_checksums --check -D /srv/data/main");
    cluster.sh(0, "shimai verify --wait data");
    let view = show();
    let total = |key: &str| items(&view["copies"]).map(|copy| copy["checksums"][key].as_u64().unwrap()).sum::<u64>();
    let timeline = cluster.sh(0, "shimai timeline -1");
    assert!(!timeline.contains("cannot be healed"), "{timeline}");
    // Some damaged blocks were overwritten before anything read them.
    assert!(total("healed-blocks") > 500 && total("bad-blocks") == 0, "{view}");
}

under_both_rules!(postgresql_passes_amcheck_after_1000_blocks_were_damaged);
