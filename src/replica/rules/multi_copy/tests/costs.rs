//! The work and the memory that a request must not cost.

use bytes::Bytes;
use shimai_model::units::Sector;

use super::*;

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
