//! The bodies of a ping and its reply.

use std::time::Duration;

/// The body of a ping that also asks for the distance.
pub(super) const REQUEST: &[u8] = &[1];

/// What a member reports about itself in reply to a ping.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PingReply {
    /// Whether the member is, or follows, a healthy leader.
    pub(super) has_leader: bool,
    /// The round-trip time from the member to a majority of the votes.
    pub(super) distance: Option<Duration>,
    /// Whether the member's daemon is shutting down.
    pub(super) is_exiting: bool,
}

impl PingReply {
    /// Encodes one byte for `has_leader`. If `request` asks for more, the distance in milliseconds follows as a big-endian `u16`, and
    /// `is_exiting` as one more byte, which makes the length even.
    pub(super) fn encode(self, request: &[u8]) -> Vec<u8> {
        let mut body = vec![u8::from(self.has_leader)];
        if request == REQUEST {
            let milliseconds = self.distance.map(|it| u16::try_from(it.as_millis()).unwrap_or(u16::MAX));
            body.extend(milliseconds.into_iter().flat_map(u16::to_be_bytes).chain(self.is_exiting.then_some(1)));
        }
        body
    }

    pub(super) fn decode(body: &[u8]) -> Self {
        let distance = match *body {
            [_, high, low, ..] => Some(Duration::from_millis(u16::from_be_bytes([high, low]).into())),
            _ => None,
        };
        Self { has_leader: body.first() == Some(&1), distance, is_exiting: matches!(body, [_, 1] | [_, _, _, 1]) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_is_sent_only_to_a_member_that_asks_for_it() {
        let reply = PingReply { has_leader: true, distance: Some(Duration::from_millis(258)), is_exiting: false };
        assert_eq!((reply.encode(REQUEST), reply.encode(&[])), (vec![1, 1, 2], vec![1]));
        assert_eq!(PingReply::decode(&[1, 1, 2]), reply);
        assert_eq!(PingReply::decode(&[1]), PingReply { distance: None, ..reply });
    }

    #[test]
    fn exit_is_reported_with_and_without_a_distance() {
        for distance in [None, Some(Duration::from_millis(1))] {
            for is_exiting in [false, true] {
                let reply = PingReply { has_leader: false, distance, is_exiting };
                assert_eq!(PingReply::decode(&reply.encode(REQUEST)), reply);
                assert_eq!(reply.encode(&[]), [0]);
            }
        }
    }
}
