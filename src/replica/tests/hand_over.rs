//! Tests of a running Primary that comes under a cluster manager.

use super::*;
use crate::Grant;
use crate::refusal::Code;
use shimai_control::refusal::StateRefusal;

const FIRST: GenerationId = GenerationId(0x7770 << 40);

fn primary() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture
}

fn hand_over(fixture: &mut Fixture) -> Result<(), Code> {
    let mut actions = Vec::new();
    let outcome = fixture.resource.hand_over(fixture.now, &mut actions);
    fixture.resource.check();
    assert!(actions.into_iter().all(|action| fixture.perform(action).is_none()));
    outcome.map_err(|refusal| refusal.code)
}

#[test]
fn requests_wait_from_the_hand_over_to_the_first_grant() {
    let mut fixture = primary();
    let unconfirmed = fixture.write(3, 1);
    fixture.acknowledge();
    fixture.run_command(Command::SuspendIo);
    let waiting = fixture.write(4, 1);
    fixture.force_disconnect();
    assert_eq!(hand_over(&mut fixture), Ok(()));
    fixture.run_command(Command::ResumeIo);
    let read = fixture.read(3, 1);
    let replies = |fixture: &Fixture| [unconfirmed, waiting, read].map(|id| fixture.replies.get(&id).copied());
    assert_eq!(replies(&fixture), [Some(true), None, None]);

    fixture.event(Event::Advance(vec![FIRST]));
    let lease_end = fixture.now + Duration::from_secs(2);
    fixture.event(Event::Permitted(Some(Grant { tenure: 1, lease_end, counts_own: true, counted_peers: 0 })));
    assert_eq!(replies(&fixture), [Some(true); 3]);
    assert_eq!(fixture.generations().current.masked(), FIRST.masked());
    assert_eq!(fixture.generations().bitmap[0].masked(), COMMON.masked(), "the peer is resynced by the bitmap");
    assert_eq!(fixture.bits(), [3, 4]);

    fixture.now = lease_end;
    let late = fixture.write(5, 1);
    assert_eq!(fixture.replies.get(&late), None, "the lease applies");
}

#[test]
fn hand_over_waits_for_requests_in_flight_and_for_the_disconnect() {
    let transient = Err(Code::State(StateRefusal::InTransientState));
    let mut fixture = primary();
    fixture.hold_filter = is_data_write;
    let write = fixture.write(3, 1);
    fixture.run_command(Command::SuspendIo);
    assert_eq!(hand_over(&mut fixture), transient);
    fixture.force_disconnect();
    assert_eq!(hand_over(&mut fixture), transient);
    fixture.release_disk_operations();
    assert_eq!(fixture.replies.get(&write), Some(&true));
    assert_eq!(hand_over(&mut fixture), Ok(()));
}

#[test]
fn secondary_is_not_handed_over() {
    let mut fixture = Fixture::new();
    fixture.run_command(Command::SuspendIo);
    assert_eq!(hand_over(&mut fixture), Err(Code::State(StateRefusal::PrimaryNop)));
}
