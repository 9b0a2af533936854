//! A diskless Primary whose links all move to another network path.

use super::lab::Lab;
use super::{SECOND, labs};
use crate::event::{Command, RequestKind};

fn expect_path_changes(lab: &mut Lab) {
    for peer in 0..lab.nodes.len() - 1 {
        lab.call(0, |resource, now, _| resource.expect_path_change(now, peer));
    }
}

#[test]
fn requests_in_flight_complete_after_all_links_have_moved() {
    for mut lab in labs("dc").chain(labs("dccc")) {
        for round in 1..12 {
            lab.write(4, round);
            let writes = [lab.begin_write(5, 99), lab.begin_write(5, round), lab.request(RequestKind::Flush)];
            let read = lab.begin_read(4);
            (0..3 * (round - 1)).for_each(|_| lab.step());
            expect_path_changes(&mut lab);
            lab.cut_sockets(0);
            writes.into_iter().for_each(|id| drop(lab.await_reply(id).unwrap()));
            assert_eq!((lab.await_reply(read).unwrap()[0], lab.read(5)), (round, round));
            lab.await_synchronized();
        }
    }
}

#[test]
fn source_that_stays_away_or_may_have_lost_its_cache_is_given_up() {
    let faults: [fn(&mut Lab); 3] = [
        |_| {},
        |lab| {
            lab.view.handshake.incarnation.counter += 1;
            lab.restart(1);
            lab.rejoin(1);
        },
        |lab| {
            lab.command(1, Command::Detach { volume: 0, force: true }).unwrap();
            lab.run_for(SECOND / 5);
            lab.attach(1);
            lab.rejoin(1);
        },
    ];
    for fault in faults {
        let mut lab = Lab::new("dc", 0);
        lab.write(5, 1);
        expect_path_changes(&mut lab);
        lab.isolate(1);
        lab.run_until("the link has ended", |lab| !lab.nodes[0].report.has_source);
        assert!(!lab.nodes[0].report.has_lost_source);
        fault(&mut lab);
        lab.run_until("the Primary gives up", |lab| lab.nodes[0].report.has_lost_source);
    }
}
