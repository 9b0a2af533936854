//! The options that the operator has left unset, and whose behaviour the replica therefore chooses by itself.
//!
//! The settings still hold DRBD's default for each of them. That is what applies by default, and what peers are sent.

use std::time::Duration;

use super::Resource;

/// Which options are automatic, for all volumes and peers of a resource. By default, none is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AutomaticOptions {
    /// `disk-timeout`: a hung or slow local disk is detached while other copies can serve.
    pub disk_timeout: bool,
    /// `timeout` and `ko-count`.
    pub request_timeout: bool,
    /// `ping-int` and `ping-timeout`.
    pub ping: bool,
    /// `resync-rate` and the `c-*` options except `c-max-rate`: a resync paces itself.
    pub resync_rate: bool,
    /// `c-max-rate`: a resync that paces itself has no upper limit.
    pub resync_max_rate: bool,
    /// `csums-alg`: the resync after a crash compares by digest.
    pub resync_digests: bool,
    /// `size`: the catalog sets it. A pair then grows only by a resize command, which zeroes the added space.
    pub size: bool,
    /// `al-extents`.
    pub al_extents: bool,
}

impl AutomaticOptions {
    /// The value for a created volume without options.
    pub const ALL: Self = Self {
        disk_timeout: true,
        request_timeout: true,
        ping: true,
        resync_rate: true,
        resync_max_rate: true,
        resync_digests: true,
        size: true,
        al_extents: true,
    };
}

impl Resource {
    /// Sets the automatic options. They apply from the next event.
    pub fn set_automatic_options(&mut self, automatic: AutomaticOptions) {
        self.out.automatic = automatic;
    }

    /// Lengthens the automatic timeouts for a silent link and a stalled disk, so that a node may pause.
    pub fn set_timeout_extension(&mut self, extension: Duration) {
        self.out.timeout_extension = extension;
    }
}
