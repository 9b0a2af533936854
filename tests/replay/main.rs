//! Replays randomly mutated captures of kernel DRBD against a live resource.
//!
//! `tests/golden/data/wire` holds the traffic between two kernels. One side is sent to the real state machine, with
//! packets dropped, duplicated, delayed, injected from other captures, corrupted or truncated, mixed with application
//! I/O and admin commands. Nothing may panic or hang, every sector must hold legitimately written data, and every
//! disconnect must log a reason. With a correct peer afterwards, the resource must recover by itself, except where an
//! operator must decide (`recovery`).
//!
//! The kernel has no multi-copy rules, so `multi_copy` mutates the traffic between live replicas instead.
//!
//! `SHIMAI_REPLAY_RUNS` sets the number of mutated replays, and `SHIMAI_REPLAY_SEED` runs a single one.
//!
//! `fuzz/` covers arbitrary bytes, and `tests/sim` covers two nodes under injected faults.

#[path = "../golden/capture.rs"]
mod capture;
#[allow(unreachable_pub, reason = "the fuzz targets have it in a library")]
mod disk;
#[allow(unreachable_pub, dead_code, reason = "the fuzz targets have it in a library")]
mod host;
#[allow(unreachable_pub, reason = "the fuzz targets have it in a library")]
mod multi_copy;
mod multi_copy_scripts;
mod mutation;
mod oracle;
mod recording;
mod recovery;
#[path = "../sim/rng.rs"]
#[allow(dead_code, reason = "the simulator uses the other methods")]
mod rng;
#[path = "../../fuzz/src/script.rs"]
#[allow(unreachable_pub, reason = "the fuzz targets have it in a library")]
mod script;
mod scripted_peer;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;
use std::time::Duration;

use shimai::replica::event::Command;
use shimai::wire::framing::Stream;

use host::Host;
use mutation::Mutation;
use recording::{CapturedPacket, Recording};
use rng::Rng;
use scripted_peer::Fixture;

/// An unoptimised build is too slow for all cases, so it runs one in this many. `cargo xtask test` runs all of them.
const SAMPLING: usize = if cfg!(debug_assertions) { 37 } else { 1 };

/// The default number of mutated replays.
const RUNS: u64 = 4_000 / SAMPLING as u64;

/// Returns both sides of every capture.
fn recordings() -> &'static [Recording] {
    static ALL: OnceLock<Vec<Recording>> = OnceLock::new();
    ALL.get_or_init(|| {
        let files = capture::FILES.iter().flat_map(|file| [0, 1].map(|node| Recording::load(file, node)));
        files.filter(|recording| !recording.packets.is_empty()).collect()
    })
}

/// Returns one sample packet per command and stream, in the header format of `version`.
fn sample_packets(version: u32) -> Vec<&'static CapturedPacket> {
    let kind = |version: u32| (version >= 100, version >= 95);
    let mut found = BTreeMap::new();
    for recording in recordings().iter().filter(|other| kind(other.version) == kind(version)) {
        for captured in &recording.packets {
            found.entry((captured.command, captured.stream as usize)).or_insert(captured);
        }
    }
    found.into_values().collect()
}

/// Returns a fresh resource that matches the start of `recording`.
fn fixture_for(recording: &Recording) -> Fixture {
    Fixture::new(Host::new(recording.settings(), recording.disks()))
}

/// Sends a captured packet on its stream, opening a new socket if it belongs to a new connection.
fn send(fixture: &mut Fixture, links: &mut [Option<usize>; 2], captured: &CapturedPacket) {
    let link = &mut links[captured.stream as usize];
    if *link != Some(captured.link) {
        *link = Some(captured.link);
        fixture.open(captured.stream);
    }
    fixture.send(captured.stream, captured.bytes.clone());
}

/// Applies one random event between packets: I/O, passing time, an admin command, a restart, or toggling replies.
fn random_event(rng: &mut Rng, fixture: &mut Fixture) {
    match rng.below(12) {
        0..=5 => fixture.request(rng.below(64), rng.next() as u8),
        6 | 7 => fixture.advance_clock(Duration::from_millis(rng.spread(1, 400))),
        8 => fixture.advance_clock(Duration::from_millis(rng.spread(1, 20_000))),
        9 => drop(fixture.host.command(random_command(rng))),
        10 => fixture.sends_replies = !fixture.sends_replies,
        _ if rng.below(20) == 0 => {
            fixture.restart();
        }
        _ => {}
    }
    fixture.process_output();
}

fn random_command(rng: &mut Rng) -> Command {
    match rng.below(16) {
        0..=2 => Command::Primary { force: false },
        3 => Command::Primary { force: true },
        4 | 5 => Command::Secondary,
        6 => Command::Disconnect { force: rng.below(2) == 0 },
        7 | 8 => Command::Connect { discard_my_data: rng.below(4) == 0, without_undo: false },
        9 => Command::Invalidate { volume: 0 },
        10 => Command::InvalidateRemote { volume: 0 },
        11 => Command::Verify { volume: 0, start: None, stop: None },
        12 => Command::PauseSync { volume: 0 },
        13 => Command::ResumeSync { volume: 0 },
        14 => Command::Detach { volume: 0, force: rng.below(2) == 0 },
        _ => Command::Outdate { volume: 0 },
    }
}

/// Replays one mutated capture, and checks that the resource recovers.
fn replay(seed: u64) {
    let mut rng = Rng::new(seed);
    let all = recordings();
    let recording = &all[rng.below(all.len() as u64) as usize];
    let others = sample_packets(recording.version);
    let mut fixture = fixture_for(recording);
    fixture.sends_replies = rng.below(2) == 0;
    let mutation_count = [300, 60, 15][rng.below(3) as usize];
    let events = [200, 20, 5][rng.below(3) as usize];
    if rng.below(2) == 0 {
        fixture.host.command(Command::Primary { force: false });
    }
    let mut links = [None; 2];
    let mut late: Vec<(u64, CapturedPacket)> = Vec::new();
    let mut at = 0;
    let mut repeats = 0;
    while at < recording.packets.len() {
        let captured = &recording.packets[at];
        at += 1;
        late.iter_mut().for_each(|(wait, _)| *wait = wait.saturating_sub(1));
        while let Some(position) = late.iter().position(|(wait, _)| *wait == 0) {
            let (_, captured) = late.remove(position);
            send(&mut fixture, &mut links, &captured);
        }
        if rng.below(events) == 0 {
            random_event(&mut rng, &mut fixture);
        }
        if rng.below(mutation_count) != 0 {
            send(&mut fixture, &mut links, captured);
            continue;
        }
        for mutation in mutation::mutate(&mut rng, captured, &others) {
            match mutation {
                Mutation::Bytes(stream, bytes) => fixture.send(stream, bytes),
                Mutation::Later(lines) => late.push((lines, captured.clone())),
                Mutation::Cut(bytes) => {
                    fixture.send(captured.stream, bytes);
                    fixture.close(captured.stream);
                }
                Mutation::Close => fixture.close(captured.stream),
                Mutation::Restart if repeats < 3 => {
                    [Stream::Data, Stream::Meta].into_iter().for_each(|stream| fixture.close(stream));
                    (at, repeats, links) = (0, repeats + 1, [None; 2]);
                }
                Mutation::Restart => {}
            }
        }
    }
    recovery::check_recovery(fixture);
}

fn run(seed: u64) -> Result<(), u64> {
    catch_unwind(AssertUnwindSafe(|| replay(seed))).map_err(|_| {
        eprintln!("to replay: SHIMAI_REPLAY_SEED={seed}");
        seed
    })
}

#[test]
fn resource_recovers_from_mutated_captures() {
    let number = |name| std::env::var(name).ok().map(|text: String| text.parse::<u64>().expect("a number"));
    if let Some(seed) = number("SHIMAI_REPLAY_SEED") {
        return replay(seed);
    }
    let runs = number("SHIMAI_REPLAY_RUNS").unwrap_or(RUNS);
    let half = |first: u64| (first..=runs).step_by(2).filter_map(|seed| run(seed).err()).collect::<Vec<_>>();
    let failed = std::thread::scope(|scope| {
        let threads = [1, 2].map(|first| scope.spawn(move || half(first)));
        threads.map(|thread| thread.join().expect("failures are caught")).concat()
    });
    println!("{runs} mutated captures");
    assert!(failed.is_empty(), "seeds {failed:?}");
}

/// Unmodified captures must get replies from the resource, and take it through the connected and resync states.
#[test]
fn unmodified_captures_reach_connected_and_resync_states() {
    let mut states = BTreeSet::new();
    for recording in recordings() {
        let mut fixture = fixture_for(recording);
        let mut links = [None; 2];
        for captured in &recording.packets {
            send(&mut fixture, &mut links, captured);
            let facts = fixture.host.resource.volume_facts(0);
            states.insert(format!("{} {}", facts.connection, facts.disk));
        }
        assert!(
            fixture.received_packets > 5,
            "{}: only {} packets were received",
            recording.name,
            fixture.received_packets
        );
    }
    for state in ["Connected UpToDate", "SyncSource UpToDate", "SyncTarget Inconsistent", "WFSyncUUID Inconsistent"] {
        assert!(states.contains(state), "{state} is not among {states:?}");
    }
}

/// Injects every kind of packet once in each distinct state that the captures reach, and checks recovery each time.
#[test]
fn resource_recovers_from_every_packet_in_every_state() {
    let mut seen = BTreeSet::new();
    let mut cases: Vec<(usize, usize)> = Vec::new();
    for (number, recording) in recordings().iter().enumerate() {
        let mut fixture = fixture_for(recording);
        let mut links = [None; 2];
        for (at, captured) in recording.packets.iter().enumerate() {
            send(&mut fixture, &mut links, captured);
            let facts = fixture.host.resource.volume_facts(0);
            let open = [Stream::Data, Stream::Meta].map(|stream| fixture.is_open(stream));
            let state =
                (facts.connection.number(), facts.disk.number(), facts.peer_disk.number(), captured.command, open);
            let dialect = (recording.version >= 100, recording.version >= 95);
            if open[0] && seen.insert((state, dialect)) {
                cases.push((number, at));
            }
        }
    }
    let runs = cases.iter().flat_map(|&(number, at)| {
        sample_packets(recordings()[number].version).into_iter().map(move |captured| (number, at, captured))
    });
    let runs: Vec<_> = runs.step_by(SAMPLING).collect();
    let half = |first: usize| {
        let failed = |&&(number, at, captured): &&(usize, usize, &CapturedPacket)| {
            catch_unwind(AssertUnwindSafe(|| interrupt(&recordings()[number], at, captured))).is_err()
        };
        runs.iter().skip(first).step_by(2).filter(failed).collect::<Vec<_>>()
    };
    let failed = std::thread::scope(|scope| {
        let threads = [0, 1].map(|first| scope.spawn(move || half(first)));
        threads.map(|thread| thread.join().expect("failures are caught"))
    });
    println!("{} times, {} runs", cases.len(), runs.len());
    let failed: Vec<String> = failed
        .into_iter()
        .flatten()
        .map(|(number, at, captured)| {
            format!("{}, command {:#x} after line {at}", recordings()[*number].name, captured.command)
        })
        .collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

fn interrupt(recording: &Recording, at: usize, injected: &CapturedPacket) {
    let mut fixture = fixture_for(recording);
    let mut links = [None; 2];
    for captured in &recording.packets[..=at] {
        send(&mut fixture, &mut links, captured);
    }
    fixture.send(injected.stream, injected.bytes.clone());
    for captured in recording.packets[at + 1..].iter().take(6) {
        send(&mut fixture, &mut links, captured);
    }
    recovery::check_recovery(fixture);
}

/// An unknown optional packet is skipped. An unknown mandatory one closes the connection with a logged reason.
#[test]
fn unknown_packets_are_skipped_or_refused_with_a_reason() {
    for recording in recordings() {
        let captured = recording
            .packets
            .iter()
            .rfind(|captured| captured.command == shimai::wire::command::Command::State.number());
        let Some(captured) = captured else { continue };
        let of_drbd_9 = (0x2e..=0x30).chain([0x35]).chain(0x40..=0x48).map(|command| (command, false));
        for (command, is_optional) in [(0x1f3, true), (0x7e, false)].into_iter().chain(of_drbd_9) {
            let mut fixture = fixture_for(recording);
            let mut links = [None; 2];
            let before = |other: &&CapturedPacket| other.link == 0 && !std::ptr::eq(*other, captured);
            let first = recording.packets.iter().take_while(before).take(12);
            first.for_each(|captured| send(&mut fixture, &mut links, captured));
            if !fixture.is_open(Stream::Data) || !fixture.is_open(Stream::Meta) {
                continue;
            }
            let log = fixture.log.len();
            fixture.send(Stream::Data, mutation::with_command(captured, command));
            let messages = fixture.log[log..].join("\n");
            assert_eq!(fixture.is_open(Stream::Data), is_optional, "{}: {messages}", recording.name);
            assert!(is_optional || messages.contains(&format!("{command:#06x}")), "{}: {messages}", recording.name);
        }
    }
}
