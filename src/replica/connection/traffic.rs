//! What a link knows of the progress in both directions, and the messages that exchange it.

use std::time::Duration;

use shimai_model::ids::VolumeNumber;
use shimai_model::time::Instant;
use shimai_wire::extension::Extension;
use shimai_wire::framing::{Features, Stream};
use shimai_wire::progress::{DiskTimes, ProgressMessage, Report};

use super::link::Link;
use crate::output::Output;
use crate::progress::monitor::{LinkSample, Sample};
use crate::progress::probation::Probes;

/// The receive counters of a link, and the peer's last report.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    data_bytes: u64,
    data_receives: u64,
    meta_receives: u64,
    report: Option<Report>,
    /// The probes that this node sends.
    probes: Probes,
    /// True while the peer waits for a probe of the local disks.
    is_probe_requested: bool,
}

impl Traffic {
    /// `data_bytes` have arrived before the link was opened.
    pub(super) fn new(data_bytes: u64) -> Self {
        Self { data_bytes, ..Self::default() }
    }

    #[inline]
    pub(super) fn on_received(&mut self, stream: Stream, bytes: usize) {
        if stream == Stream::Meta {
            return self.meta_receives += 1;
        }
        self.data_receives += 1;
        self.data_bytes += bytes as u64;
    }
}

impl Link {
    /// True if both nodes exchange reports and probes.
    pub(crate) fn has_progress(&self) -> bool {
        self.has_extension() && self.has_feature(Features::PROGRESS)
    }

    pub(crate) fn send_progress(&mut self, out: &mut Output, message: ProgressMessage) {
        self.send_extension(out, VolumeNumber(0), &Extension::Progress(message));
    }

    pub(crate) fn send_report(&mut self, out: &mut Output, disk: DiskTimes) {
        let Traffic { data_bytes: delivered_bytes, data_receives: receives, .. } = self.traffic;
        let report = Report { delivered_bytes, receives, is_throttled: self.is_throttled, disk };
        self.send_progress(out, ProgressMessage::Report(report));
    }

    pub(crate) fn on_progress(&mut self, now: Instant, message: ProgressMessage) {
        match message {
            ProgressMessage::Report(report) => self.traffic.report = Some(report),
            ProgressMessage::Probe => self.traffic.is_probe_requested = true,
            ProgressMessage::Probed(time) => self.traffic.probes.end(now, time),
            ProgressMessage::Park(_) => {}
        }
    }

    pub(crate) fn probes(&self) -> Probes {
        self.traffic.probes
    }

    /// Sends a probe, and returns true, if one is due.
    pub(crate) fn probe(&mut self, out: &mut Output) -> bool {
        let is_due = self.has_progress() && self.traffic.probes.is_due(out.now);
        if is_due {
            self.traffic.probes.begin(out.now);
            self.send_progress(out, ProgressMessage::Probe);
        }
        is_due
    }

    /// Sends the result of a probe of the local disks, if the peer has asked for one.
    pub(crate) fn reply_to_probe(&mut self, out: &mut Output, time: Option<Duration>) {
        if std::mem::take(&mut self.traffic.is_probe_requested) {
            self.send_progress(out, ProgressMessage::Probed(time));
        }
    }

    /// The peer's copy as this link shows it. While anything is outstanding, this also sends a ping, which the peer answers
    /// on the meta stream, and with a report on the data stream.
    pub(crate) fn sample(&mut self, out: &mut Output, is_in_sync: bool, has_writes: bool) -> Sample {
        let Traffic { data_receives, meta_receives, report, probes, .. } = self.traffic;
        let theirs = report.unwrap_or_default();
        let is_awaited = has_writes || !self.open_reads.is_empty();
        let is_undelivered = theirs.delivered_bytes < self.queue.data_queued;
        let is_outstanding = is_awaited || is_undelivered;
        if is_outstanding {
            self.measure_round_trip(out);
        }
        // A node that does not read the data stream receives no reports.
        let receives = [
            is_outstanding.then_some(data_receives + meta_receives),
            (is_outstanding && !self.is_throttled).then_some(data_receives),
            (is_undelivered && !self.is_throttled && !theirs.is_throttled).then_some(theirs.receives),
        ];
        Sample {
            is_reading: false,
            connection: self.data.0,
            is_in_sync,
            is_awaited,
            probe: probes.result(out.now),
            disk: report.map(|report| report.disk),
            link: Some(LinkSample { receives, round_trip: self.keepalive.round_trip.at(out.now) }),
        }
    }
}
