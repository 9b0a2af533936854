//! The table of interoperability scenarios. Most run once with each implementation as the actor.

mod congestion;
mod events;
mod fencing;
mod handshake;
mod migration;
mod replacement;
mod resize;
mod resync;
mod soak;
mod split_brain;
mod split_brain_table;
mod torture;
mod two_primaries;
mod verify;
mod writes;

use crate::pair::{Lab, Side};

/// One test: a scenario and its actor.
pub(crate) struct Row {
    pub(crate) scenario: &'static str,
    /// The node that is Primary, is the resync source, or issues the command.
    pub(crate) actor: Side,
    pub(crate) run: fn(&mut Lab, Side),
    /// True if the scenario needs a second VM.
    pub(crate) needs_second_vm: bool,
}

impl Row {
    pub(crate) fn name(&self) -> String {
        format!("{}::{}", self.scenario.replace(' ', "_"), self.actor)
    }
}

/// Builds the table from three lists: scenarios for both actors, scenarios that start with two kernels, and scenarios
/// with only shimai as the actor. In the first list, `=> two_machines` makes the kernel's row use two kernels.
macro_rules! both_ways {
    ($($scenario:literal $play:path $(=> $machines:ident)?,)+; $($only:literal $part:path,)+; $($own:literal $act:path,)+) => {
        &[$(
            Row { scenario: $scenario, actor: Side::Shimai, run: $play, needs_second_vm: false },
            Row {
                scenario: $scenario,
                actor: Side::Kernel,
                run: $play,
                needs_second_vm: !stringify!($($machines)?).is_empty(),
            },
        )+ $(
            Row { scenario: $only, actor: Side::Kernel, run: $part, needs_second_vm: true },
        )+ $(
            Row { scenario: $own, actor: Side::Shimai, run: $act, needs_second_vm: false },
        )+]
    };
}

/// All interoperability tests.
pub(crate) const TABLE: &[Row] = both_ways![
    "skip the initial sync" handshake::skip_the_initial_sync,
    "initial sync" handshake::initial_sync,
    "handshake with a secret" handshake::with_a_secret,
    "handshake with another secret" handshake::with_another_secret,
    "roles and partings" handshake::roles_and_disconnects,
    "a second Primary" handshake::second_primary,
    "failover" handshake::failover,
    "events" events::same_events,
    "partings with fencing" fencing::disconnects,
    "frozen until the peer is back" fencing::suspend_and_resume,
    "two Primaries, the same blocks" two_primaries::same_blocks,
    "two Primaries, any blocks" two_primaries::any_blocks,
    "protocol A" writes::protocol_a,
    "protocol B" writes::protocol_b,
    "protocol C" writes::protocol_c,
    "flush and FUA" writes::flush_and_fua,
    "random load" writes::random_load,
    "data-integrity-alg" writes::integrity,
    "options that change while connected" writes::changed_options,
    "discards" writes::discards,
    "zeroes" writes::zeroes,
    "zeroes with data-integrity-alg" writes::zeroes_with_integrity,
    "without a disk" writes::without_a_disk,
    "without the peer's disk" writes::without_the_peers_disk,
    "resync by bitmap after a cut" resync::bitmap,
    "resync by plain bitmap" resync::plain_bitmap,
    "resync by checksums" resync::checksums,
    "resync of zeroes, thin" resync::thin,
    "reads at the peer" writes::reads_at_the_peer,
    "invalidate" resync::invalidate,
    "invalidate-remote" resync::invalidate_remote,
    "kill -9 of our daemon" resync::killed_daemon,
    "power loss of the kernel" resync::power_loss,
    "split brain by every policy, two of a kind" split_brain_table::same_implementation => two_machines,
    "split brain by every policy, one of each" split_brain_table::mixed_implementations,
    "split brain by every policy, cut off" split_brain_table::interrupted_handshake,
    "split brain, discard-my-data" split_brain::discard_my_data,
    "equal disks change hands" migration::equal_disks,
    "an old disk changes hands" migration::old_disk,
    "a crashed Primary's disk changes hands" migration::crashed_disk,
    "a disk with checksums changes hands" migration::disk_with_checksums,
    "resize, grown" resize::grown,
    "resize, grown and assumed clean" resize::assumed_clean,
    "resize, shrunk" resize::shrunk,
    "resize, disks that grew while they were down" resize::grown_while_down,
    "everything at random" soak::soak,
    "torture" torture::torture,
    "congestion, pull-ahead" congestion::pull_ahead,
    "congestion, pull-ahead again and again" congestion::repeated_pull_ahead,
    "online verify with planted differences" verify::injected_differences,
    "online verify of a part under load" verify::a_part_under_load,
    "online verify without an algorithm" verify::without_an_algorithm,
    ;
    "both nodes are replaced under a mounted file system" replacement::under_a_mount,
    ;
    "congestion, disconnect" congestion::disconnect,
    "the manager only watches" fencing::under_the_manager,
];
