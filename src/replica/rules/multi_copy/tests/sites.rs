//! Copies that change between synchronous and asynchronous replication.

use super::*;

#[test]
fn copy_of_another_site_shows_its_lag_when_it_is_no_longer_required() {
    for mut lab in labs("ccr") {
        lab.count_copy(2);
        lab.cut_sockets(2);
        lab.run_for(2 * SECOND);
        lab.await_synchronized();
        assert_eq!(disk_state(&lab, 2), DiskState::UpToDate);

        lab.drop_copy(2);
        lab.stalled.insert(2);
        lab.write(5, 1);
        lab.run_for(3 * SECOND);
        assert!(lab.copy_status(2).copies[2].lag_ms >= Some(3000));
        assert_eq!(disk_state(&lab, 2), DiskState::Outdated);
    }
}

#[test]
fn link_is_asynchronous_only_while_no_write_waits_for_it() {
    for mut lab in labs("ccr") {
        let links =
            |lab: &Lab| [0, 1, 2].map(|node| [0, 1].map(|peer| lab.nodes[node].resource.is_asynchronous_link(peer)));
        lab.await_synchronized();
        assert_eq!(links(&lab), [[false, true], [false, false], [true, false]]);
        lab.count_copy(2);
        assert_eq!(links(&lab), [[false; 2]; 3]);
    }
}

#[test]
fn hosts_connect_again_when_the_last_one_has_changed_its_protocol() {
    for mut lab in labs("ccr") {
        lab.view.set.hosts.get_mut(&name(2)).unwrap().site = 0;
        lab.publish();
        (0..2).for_each(|node| lab.apply_peer_settings(node));
        lab.cut_sockets(2);
        lab.run_for(5 * SECOND);
        assert_eq!(lab.state_of(2), CopyState::Disconnected);
        lab.apply_peer_settings(2);
        lab.count_copy(2);
        lab.write(5, 1);
        assert_eq!(*lab.stored(2, 5), 1);
    }
}
