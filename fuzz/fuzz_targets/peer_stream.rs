//! Fuzzes a live resource with arbitrary peer bytes on both sockets, mixed with application I/O and admin commands.
//!
//! A first step of kind 7 chooses the settings: each bit of its two bytes is one of [`configured`]'s options.
#![no_main]

use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use shimai::metadata::flags::DeviceFlags;
use shimai::model::generation_id::GenerationId;
use shimai::model::member::{Incarnation, Introduction, MembershipEpoch};
use shimai::replica::digests::NamedHash;
use shimai::replica::event::{Command, Event};
use shimai::replica::settings::{Congestion, Fencing, OnCongestion};
use shimai::replica::{Expectation, Precedence};
use shimai::wire::auth::Hash;
use shimai::wire::packet::ReplicationProtocol;
use shimai_fuzz::disk::Disk;
use shimai_fuzz::host::{Host, settings};
use shimai_fuzz::script::{Step, steps};

/// Room for the metadata and some hundred blocks.
const DISK_BYTES: u64 = 1 << 20;
/// Blocks that a request may begin at.
const BLOCKS: u64 = DISK_BYTES / 4096;

fuzz_target!(|input: &[u8]| {
    let choice =
        steps(input).next().filter(|first| first.which == 7).and_then(|first| first.bytes.first_chunk().copied());
    let mut host = configured(choice.map_or(0, u16::from_le_bytes));
    let mut sockets = [host.accept(), host.accept()];
    for Step { which, bytes } in steps(input) {
        let argument = bytes.first().copied().unwrap_or(0);
        match which {
            0 | 1 => host.receive(sockets[usize::from(which)], bytes),
            2 => host.wait(Duration::from_millis(u64::from(argument) * 50)),
            3 => bytes.chunks(2).for_each(|pair| {
                host.request(u64::from(pair[0]) % BLOCKS, pair.last().copied().unwrap_or(0));
            }),
            4 => host.close(sockets[usize::from(argument & 1)]),
            5 => sockets = [host.accept(), host.accept()],
            6 => drop(host.command(command(argument))),
            _ => {}
        }
        host.sent.clear();
    }
});

fn configured(options: u16) -> Host {
    let has = |bit: u8| options >> bit & 1 == 1;
    let mut settings = settings(0, 1 + u16::from(has(0)));
    let peer = &mut settings.peers[0];
    peer.digests.authentication = Hash::from_name("sha256").filter(|_| has(1)).map(|it| (it, b"sesame".to_vec()));
    peer.digests.csums = NamedHash::from_name("crc32c").filter(|_| has(2));
    peer.digests.integrity = NamedHash::from_name("crc32c").filter(|_| has(3));
    if has(4) {
        peer.verify_alg = "crc32c".to_owned();
    }
    if has(5) {
        peer.protocol = ReplicationProtocol::A;
        peer.congestion = Congestion { policy: OnCongestion::PullAhead, fill_sectors: 16, extents: 67 };
    } else if has(6) {
        peer.protocol = ReplicationProtocol::B;
    } else {
        peer.allow_two_primaries = has(7);
    }
    if has(8) {
        peer.fencing = Fencing::ResourceAndStonith;
    }
    (settings.suspend_without_data, settings.is_managed) = (has(9), has(10));
    let disk = || {
        Disk::formatted(DISK_BYTES, |superblock, layout| {
            if has(11) {
                superblock.generations.current = GenerationId(0x1000);
                superblock.effective_size_sectors = layout.usable_sectors;
                superblock.flags = DeviceFlags::AL_CLEAN | DeviceFlags::CONSISTENT | DeviceFlags::WAS_UP_TO_DATE;
            }
        })
    };
    let disks = settings.volumes.iter().map(|_| disk()).collect();
    let mut host = Host::new(settings, disks);
    if has(10) {
        let membership_epoch = MembershipEpoch { number: 1, random: 5 };
        let incarnation = Incarnation { counter: 1, random: 7 };
        let resource = "data".into();
        let node = "alice".into();
        let own = Introduction { membership_epoch, resource, node, incarnation, epoch: None, floor: 1 };
        let precedence = Precedence::Generations;
        host.handle(Event::Expectations(vec![Expectation {
            own,
            peer: "bob".into(),
            latest: None,
            epoch: 1,
            precedence,
        }]));
    }
    host
}

fn command(number: u8) -> Command {
    match number {
        0 => Command::Primary { force: false },
        1 => Command::Primary { force: true },
        2 => Command::Secondary,
        3 => Command::Disconnect { force: false },
        4 => Command::Disconnect { force: true },
        5 => Command::Connect { discard_my_data: false, without_undo: false },
        6 => Command::Connect { discard_my_data: true, without_undo: false },
        7 => Command::Invalidate { volume: 0 },
        8 => Command::InvalidateRemote { volume: 0 },
        9 => Command::Outdate { volume: 0 },
        10 => Command::PauseSync { volume: 0 },
        11 => Command::ResumeSync { volume: 0 },
        12 => Command::SuspendIo,
        13 => Command::ResumeIo,
        14 => Command::NewCurrentUuid { volume: 0, clear_bitmap: false },
        15 => Command::NewCurrentUuid { volume: 0, clear_bitmap: true },
        16 => Command::Detach { volume: 0, force: false },
        17 => Command::WaitConnect,
        18 => Command::WaitSync { volume: 0 },
        19 => Command::Verify { volume: 0, start: None, stop: None },
        20 => Command::Resize {
            volume: 0,
            sectors: None,
            assume_peer_has_space: false,
            assume_clean: false,
            force: false,
        },
        21 => Command::Resize {
            volume: 0,
            sectors: Some(1024),
            assume_peer_has_space: false,
            assume_clean: false,
            force: false,
        },
        _ => Command::Down,
    }
}
