//! Volumes whose cluster resources an operator has changed.

use super::copies::assert_refused;
use super::*;

#[test]
fn frozen_volume_refuses_a_change_that_stops_it() {
    let mut cluster = Cluster::with_copies(2);
    cluster.configure("service update data-clone frozen=a");
    assert_refused(cluster.edit(|edit, _| plan_delete(edit, "data", false)), "service unfreeze data-clone");
}

#[test]
fn clone_max_stays_at_least_at_the_number_of_hosts() {
    let cluster = Cluster::with_copies(3);
    for (limit, expected, hints) in [(1, 3, 1), (3, 3, 0), (4, 4, 0)] {
        let command = format!("resource meta data-clone clone-max={limit}");
        let mut change = crate::commands::load(cluster.state.configuration().unwrap(), &command).unwrap();
        keep_hosts_running(cluster.state.catalog(), &mut change);
        assert_eq!((change.configuration.services[0].meta.clone_max, change.hints.len()), (Some(expected), hints));
    }
}
