//! Runs the recipes of `examples.md` and `drbd-examples.md` on three fresh machines, and cuts the power of the serving machine while
//! a client uses the service.

use crate::doc_cluster::{ADDRESSES, DocCluster, commands, section};
use crate::harness::wait::{LONG, until};
use std::collections::BTreeSet;

const PAGE: &str = include_str!("../../docs/guide/examples.md");
const DRBD_PAGE: &str = include_str!("../../docs/reference/drbd-examples.md");

fn query(cluster: &DocCluster, query: &str) -> Result<String, String> {
    let address = format!("host={}100 user=postgres dbname=postgres connect_timeout=3", ADDRESSES[1]);
    // A host that has lost the address cannot close the connection, so use keepalives.
    let timeouts = " keepalives_idle=1 keepalives_interval=1 keepalives_count=3 tcp_user_timeout=4000";
    cluster.client("psql", &["-X", "-A", "-t", "-q", "-c", query, &(address + timeouts)])
}

/// Inserts rows before and after the server is lost, and asserts that every committed row survives.
fn assert_no_row_lost(mut cluster: DocCluster, fail_server: impl FnOnce(&mut DocCluster)) {
    until("the database answers", LONG, || query(&cluster, "CREATE TABLE IF NOT EXISTS book (number int PRIMARY KEY)"));
    let mut next = 0;
    let mut committed = BTreeSet::new();
    let mut write = |cluster: &DocCluster, more: usize| {
        let goal = committed.len() + more;
        until(&format!("{more} more rows are committed"), LONG, || {
            // A failed insert may still have been committed, so never reuse a number.
            next += 1;
            let number = next;
            query(cluster, &format!("INSERT INTO book VALUES ({number})"))?;
            committed.insert(number.to_string());
            if committed.len() >= goal { Ok(()) } else { Err("not yet".to_owned()) }
        });
    };
    write(&cluster, 20);
    fail_server(&mut cluster);
    write(&cluster, 20);
    let found = query(&cluster, "SELECT number FROM book").expect("the database answers");
    let found: BTreeSet<String> = found.lines().map(str::to_owned).collect();
    let lost: Vec<&String> = committed.difference(&found).collect();
    assert!(lost.is_empty(), "these rows were committed, and are lost: {lost:?}");
}

#[test]
fn postgresql_in_ten_commands_survives_its_machine() {
    // Three more create the cluster.
    assert!(commands(section(PAGE, "PostgreSQL")).len() <= 7);
    assert_no_row_lost(DocCluster::build_example(PAGE, "PostgreSQL"), DocCluster::power_off_primary);
}

#[test]
fn web_server_on_a_volume_survives_its_machine() {
    assert_web_server_survives(PAGE);
}

#[test]
fn the_web_cluster_of_guides_survives_its_machine() {
    assert_web_server_survives(DRBD_PAGE);
}

fn assert_web_server_survives(page: &str) {
    let mut cluster = DocCluster::build_example(page, "Web server");
    let url = format!("http://{}100/", ADDRESSES[1]);
    let get = |cluster: &DocCluster| {
        until("the web page is served", LONG, || {
            cluster.client("curl", &["--silent", "--show-error", "--fail", "--max-time", "3", &url])
        })
    };
    assert_eq!(get(&cluster), "It works.");
    cluster.power_off_primary();
    assert_eq!(get(&cluster), "It works.");
}

#[test]
fn the_postgresql_cluster_of_guides_survives_its_machine() {
    assert_no_row_lost(
        DocCluster::build_example(DRBD_PAGE, "PostgreSQL with OCF agents"),
        DocCluster::power_off_primary,
    );
}

#[test]
fn the_pgsql_agent_promotes_the_synchronous_standby_and_loses_no_row() {
    let cluster = DocCluster::build_example(DRBD_PAGE, "PostgreSQL with streaming replication");
    let primary = until("one node is a synchronous standby", LONG, || {
        let attribute =
            |node| cluster.output_of(&format!("/run/shimai/tools/crm_attribute -N {node} -n server-data-status -Gq"));
        match ["alpha", "bravo"].map(attribute).each_ref().map(|value| value.trim()) {
            ["LATEST", "STREAMING|SYNC"] => Ok("alpha"),
            ["STREAMING|SYNC", "LATEST"] => Ok("bravo"),
            other => Err(format!("{other:?}")),
        }
    });
    assert_no_row_lost(cluster, |cluster| cluster.power_off(primary));
}
