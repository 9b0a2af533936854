//! What a node shows about its own copy and the others.

use shimai_model::state::Role;

use super::*;
use crate::Grant;
use crate::event::Event;

#[test]
fn map_has_the_regions_that_any_copy_lacks() {
    for mut lab in labs("ccc") {
        lab.command(1, Command::PauseSync { volume: 0 }).unwrap();
        lab.isolate(1);
        lab.drop_copy(1);
        lab.write(0, 1);
        lab.rejoin(1);
        lab.run_until("the paused resync has begun", |lab| lab.state_of(1) == CopyState::Resyncing);
        lab.isolate(2);
        lab.drop_copy(2);
        lab.write(10, 1);
        lab.call(0, |resource, now, _| {
            let mut status = resource.status(now);
            resource.add_details(&mut status, now);
            let map = &status.volumes[0].map;
            assert_eq!((map[0], map[5], map[10]), (100, 0, 100));
        });
    }
}

#[test]
fn lag_of_a_former_primary_begins_at_the_end_of_its_lease() {
    for mut lab in labs("ccr") {
        let tenure = lab.view.epoch;
        lab.call(0, |resource, now, actions| {
            let grant = Grant { tenure, lease_end: now + SECOND, counts_own: true, counted_peers: 0 };
            resource.handle(now, Event::Permitted(Some(grant)), actions);
        });
        lab.isolate(0);
        assert_eq!(lab.copy_status(0).copies[0].lag_ms, Some(0));
        lab.run_for(10 * SECOND);
        assert!(lab.copy_status(0).copies[0].lag_ms >= Some(9000), "another node may serve by now");
        lab.command(0, Command::RevokeTenure).unwrap();
        lab.run_until("it is demoted", |lab| lab.nodes[0].resource.role() == Role::Secondary);
        assert!(lab.copy_status(0).copies[0].lag_ms >= Some(9000));
    }
}
