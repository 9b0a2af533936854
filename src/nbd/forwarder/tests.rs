//! Errors, limits and timers of the forwarder. `tests/sim/forwarding` checks it under faults.

use super::*;

fn write(offset: u64, data: impl Into<Bytes>, fua: bool) -> CommandKind {
    CommandKind::Write { offset, payload: data.into(), fua }
}

impl Forwarder {
    fn writing() -> Self {
        let mut forwarder = Self::new(None);
        assert_eq!(forwarder.reconnect(), [CommandKind::Flush]);
        forwarder
    }

    /// Lets commands succeed until none is left, and returns them.
    fn settle(&mut self) -> Vec<CommandKind> {
        let mut commands = Vec::new();
        while let Some((&cookie, sent)) = self.sent.first_key_value() {
            commands.push(sent.command.clone());
            self.on_reply(cookie, Ok(Bytes::new()), &mut Vec::new()).unwrap();
        }
        commands
    }

    fn run(&mut self, command: CommandKind) -> Vec<CommandKind> {
        self.submit(0, command, &mut Vec::new());
        self.settle()
    }

    fn reconnect(&mut self) -> Vec<CommandKind> {
        self.on_disconnected();
        self.on_connected(true, true, &mut Vec::new()).unwrap();
        self.settle()
    }

    fn fail_last(&mut self, errno: NbdErrno) -> Result<Vec<Action>, ForwardError> {
        let mut actions = Vec::new();
        self.on_reply(self.next_cookie, Err((errno.0, String::new())), &mut actions).map(|()| actions)
    }
}

#[test]
fn failed_flush_is_repeated_after_a_replay_that_spares_durable_writes() {
    let mut forwarder = Forwarder::writing();
    forwarder.run(write(0, "abcdef", false));
    forwarder.run(write(2, "XY", true));
    forwarder.submit(0, CommandKind::Flush, &mut Vec::new());
    assert!(matches!(forwarder.fail_last(NbdErrno::EIO), Err(ForwardError::Unavailable(_))));
    assert_eq!(
        forwarder.reconnect(),
        [write(0, "ab", false), write(4, "ef", false), CommandKind::Flush, CommandKind::Flush]
    );
}

#[test]
fn device_gets_the_error_of_a_damaged_block_but_not_that_of_a_demotion() {
    let mut forwarder = Forwarder::writing();
    forwarder.submit(7, CommandKind::Read { offset: 0, bytes: 512 }, &mut Vec::new());
    assert!(forwarder.fail_last(NbdErrno::EPERM).is_err());
    assert_eq!(
        forwarder.fail_last(NbdErrno::EIO),
        Ok(vec![Action::Reply(7, Reply::Error(NbdErrno::EIO, String::new()))])
    );
}

#[test]
fn successor_fails_if_the_flush_of_its_inherited_writes_does() {
    let mut forwarder = Forwarder::new(Some(0));
    forwarder.on_connected(true, true, &mut Vec::new()).unwrap();
    assert_eq!(forwarder.fail_last(NbdErrno::EIO), Err(ForwardError::WritesMayBeLost));
}

#[test]
fn writes_wait_at_the_memory_limit_until_a_flush_ends() {
    let mut forwarder = Forwarder::writing();
    let mut actions = Vec::new();
    forwarder.submit(0, write(0, vec![0; UNFLUSHED_BYTES_MAX as usize], false), &mut Vec::new());
    forwarder.on_reply(forwarder.next_cookie, Ok(Bytes::new()), &mut Vec::new()).unwrap();
    forwarder.submit(0, write(0, "a", false), &mut actions);
    assert_eq!(actions, []);
    assert_eq!(forwarder.settle(), [CommandKind::Flush, write(0, "a", false)]);
}

#[test]
fn no_unflushed_write_is_left_after_two_ticks_or_with_write_through() {
    let mut forwarder = Forwarder::writing();
    forwarder.run(write(0, "a", false));
    for expected in [Some(0), None] {
        forwarder.on_tick(&mut Vec::new());
        forwarder.settle();
        assert_eq!(forwarder.unflushed_stamp(), expected);
    }
    forwarder.run(write(0, "a", false));
    forwarder.begin_write_through(&mut Vec::new());
    assert_eq!(forwarder.run(write(1, "b", false)), [CommandKind::Flush, write(1, "b", true)]);
    assert_eq!(forwarder.unflushed_stamp(), None);
}

#[test]
fn trim_that_the_server_does_not_offer_succeeds_only_if_the_device_expects_no_zeroes() {
    for (may_ignore_trims, expected) in [(false, refusal(NbdErrno::ENOTSUP)), (true, Reply::Done)] {
        let mut forwarder = Forwarder::new(None);
        let mut actions = Vec::new();
        forwarder.set_may_ignore_trims(may_ignore_trims);
        forwarder.on_connected(true, false, &mut Vec::new()).unwrap();
        forwarder.settle();
        forwarder.submit(7, CommandKind::Trim { offset: 0, bytes: 4096, fua: false }, &mut actions);
        assert_eq!(actions, [Action::Reply(7, expected)]);
    }
}
