//! The work and the memory that a request must not cost.

use bytes::Bytes;
use shimai_model::ids::SocketId;
use shimai_model::units::Sector;

use super::*;
use crate::index::PeerIndex;

#[test]
fn primary_frees_a_payload_before_the_write_is_retired() {
    for mut lab in labs("ccc") {
        let payload = Bytes::from(vec![1; 4096]);
        let id = lab.request(RequestKind::Write { start: Sector(0), payload: payload.clone(), fua: false });
        lab.await_reply(id).unwrap();
        assert_eq!(lab.nodes[0].resource.requests.writes.iter().count(), 1);
        assert!(payload.is_unique());
    }
}

#[test]
fn retire_may_wait_only_until_another_packet_follows() {
    for mut lab in labs("ccc") {
        let data = lab.nodes[0].resource.peers[PeerIndex(0)].link().unwrap().data_socket();
        let may_delay = |lab: &Lab, socket| lab.nodes[0].resource.may_delay_sends(0, socket);
        lab.write(5, 1);
        let flush = lab.request(RequestKind::Flush);
        lab.run_until("only `Retire` is queued", |lab| may_delay(lab, data));
        assert!(lab.replies.contains_key(&flush) && !may_delay(&lab, SocketId(data.0 + 1)));
        lab.begin_write(6, 1);
        assert!(!may_delay(&lab, data));
    }
}

#[test]
fn requests_cause_no_reports_but_a_lost_link_does() {
    let take_changes = |lab: &mut Lab| [0, 1, 2].map(|node| lab.nodes[node].resource.take_possible_change());
    let mut lab = Lab::with_checksums("ccc", 0, true);
    lab.run_for(SECOND);
    lab.write(5, 1);
    lab.run_until_idle();
    take_changes(&mut lab);
    assert_eq!(take_changes(&mut lab), [true; 3], "nothing is skipped without a tick");
    (0..3).for_each(|node| lab.call(node, |resource, now, _| resource.connection.progress.wake(now)));
    lab.write(5, 2);
    assert_eq!(lab.read(5), 2);
    assert_eq!(take_changes(&mut lab), [false; 3]);
    lab.cut_sockets(2);
    lab.run_until_idle();
    assert_eq!(take_changes(&mut lab), [true; 3]);
}
