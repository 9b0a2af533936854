//! The messages with which a Primary finds hung and slow copies. They need `Features::PROGRESS`.
//!
//! The first byte selects the message. Durations are in microseconds.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use shimai_model::copies::CopyFault;

/// The zeroes that end a probe and its reply. They exceed a jumbo frame, so they need packets of the full size.
const PADDING_BYTES: usize = 10 << 10;

/// One message about the progress of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressMessage {
    Report(Report),
    /// Asks for a test write and a flush on each disk.
    Probe,
    /// The time that the probe took on the disks. `None` if a disk is not attached.
    Probed(Option<Duration>),
    /// Replaces the rest of the handshake: the connection carries only probes, because of this fault.
    Park(CopyFault),
}

/// What a Secondary sends its Primary while it has work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The bytes that have arrived on the data stream, without an incomplete payload.
    pub delivered_bytes: u64,
    /// The number of receives on the data stream. It also grows while a long payload arrives.
    pub receives: u64,
    /// True while the sender does not read the data stream.
    pub is_throttled: bool,
    pub disk: DiskTimes,
}

/// The timings of one node's disks, as that node has measured them. The first three only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskTimes {
    /// The completed operations, with a long transfer counted as several.
    pub work: u64,
    /// The time with any operation in flight.
    pub busy: Duration,
    /// The time with a slow write or flush of an application in flight.
    pub slow: Duration,
    /// The longest recent operation.
    pub peak: Duration,
    /// For how long operations are in flight without any completion.
    pub stall: Duration,
}

impl ProgressMessage {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let micros = |time: Duration| time.as_micros() as u64;
        match *self {
            Self::Report(Report { delivered_bytes, receives, is_throttled, disk }) => {
                out.put_slice(&[0, u8::from(is_throttled)]);
                let times = [disk.busy, disk.slow, disk.peak, disk.stall].map(micros);
                [delivered_bytes, receives, disk.work].into_iter().chain(times).for_each(|number| out.put_u64(number));
            }
            Self::Probe => {
                out.put_u8(1);
                out.put_bytes(0, PADDING_BYTES);
            }
            Self::Probed(time) => {
                out.put_u8(2);
                out.put_u64(time.map_or(u64::MAX, micros));
                out.put_bytes(0, PADDING_BYTES);
            }
            Self::Park(fault) => out.put_slice(&[3, fault as u8]),
        }
    }

    /// `None` if the message is truncated or of an unknown kind.
    pub(crate) fn decode(body: &mut Bytes) -> Option<Self> {
        let time = |body: &mut Bytes| body.try_get_u64().ok().map(Duration::from_micros);
        let message = match body.try_get_u8().ok()? {
            0 => Self::Report(Report {
                is_throttled: body.try_get_u8().ok()? != 0,
                delivered_bytes: body.try_get_u64().ok()?,
                receives: body.try_get_u64().ok()?,
                disk: DiskTimes {
                    work: body.try_get_u64().ok()?,
                    busy: time(body)?,
                    slow: time(body)?,
                    peak: time(body)?,
                    stall: time(body)?,
                },
            }),
            1 => Self::Probe,
            2 => Self::Probed(Some(time(body)?).filter(|time| *time != Duration::from_micros(u64::MAX))),
            3 => {
                let number = body.try_get_u8().ok()?;
                Self::Park(CopyFault::all().find(|fault| *fault as u8 == number)?)
            }
            _ => return None,
        };
        if matches!(message, Self::Probe | Self::Probed(_)) {
            body.clear();
        }
        Some(message)
    }
}

#[cfg(test)]
mod tests {
    use super::ProgressMessage as M;
    use super::*;

    #[test]
    fn messages_round_trip_and_a_truncated_report_is_refused() {
        let [busy, slow, peak, stall] = [4, 5, 6, 7].map(Duration::from_micros);
        let disk = DiskTimes { work: 3, busy, slow, peak, stall };
        let report = M::Report(Report { delivered_bytes: 1, receives: 2, is_throttled: true, disk });
        let encoded = |message: M| {
            let mut bytes = BytesMut::new();
            message.encode(&mut bytes);
            bytes.freeze()
        };
        for message in [report, M::Probe, M::Probed(None), M::Probed(Some(busy)), M::Park(CopyFault::LinkStalled)] {
            let mut bytes = encoded(message);
            assert_eq!((M::decode(&mut bytes), bytes.len()), (Some(message), 0));
        }
        let bytes = encoded(report);
        assert!((0..bytes.len()).all(|length| M::decode(&mut bytes.slice(..length)).is_none()));
    }
}
