//! The bodies of a ping and its reply.

use std::time::Duration;

/// The body of a ping that also asks for the distance. Releases up to 0.2.0 send an empty body, and ignore this one.
pub(super) const REQUEST: &[u8] = &[1];

/// What a member reports about itself in reply to a ping.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PingReply {
    /// Whether the member is, or follows, a healthy leader.
    pub(super) has_leader: bool,
    /// The round-trip time from the member to a majority of the votes.
    pub(super) distance: Option<Duration>,
}

impl PingReply {
    /// Encodes one byte for `has_leader`, and the distance in milliseconds as a big-endian `u16` if `request` asks for it.
    pub(super) fn encode(self, request: &[u8]) -> Vec<u8> {
        let mut body = vec![u8::from(self.has_leader)];
        if let Some(distance) = self.distance.filter(|_| request == REQUEST) {
            body.extend(u16::try_from(distance.as_millis()).unwrap_or(u16::MAX).to_be_bytes());
        }
        body
    }

    pub(super) fn decode(body: &[u8]) -> Self {
        let distance = match *body {
            [_, high, low, ..] => Some(Duration::from_millis(u16::from_be_bytes([high, low]).into())),
            _ => None,
        };
        Self { has_leader: body.first() == Some(&1), distance }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_is_sent_only_to_a_member_that_asks_for_it() {
        let reply = PingReply { has_leader: true, distance: Some(Duration::from_millis(258)) };
        assert_eq!((reply.encode(REQUEST), reply.encode(&[])), (vec![1, 1, 2], vec![1]));
        assert_eq!(PingReply::decode(&[1, 1, 2]), reply);
        assert_eq!(PingReply::decode(&[1]), PingReply { distance: None, ..reply });
    }
}
