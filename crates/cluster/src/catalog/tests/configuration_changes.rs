//! Volumes whose cluster resources an operator has changed.

use super::copies::assert_refused;
use super::*;

#[test]
fn frozen_volume_refuses_a_change_that_stops_it() {
    let mut cluster = Cluster::with_copies(2);
    cluster.configure("service update data-clone frozen=a");
    assert_refused(cluster.edit(|edit, _| plan_delete(edit, "data", false)), "service unfreeze data-clone");
}
