//! Replays randomly mutated captures of kernel DRBD against a live resource.
//!
//! `tests/golden/data/wire` holds the traffic between two kernels. One side is sent to the real state machine, with
//! packets dropped, duplicated, delayed, injected from other captures, corrupted or truncated, mixed with application
//! I/O and admin commands. Nothing may panic or hang, every sector must hold legitimately written data, and every
//! disconnect must log a reason. With a correct peer afterwards, the resource must recover by itself, except where an
//! operator must decide (`heal`).
//!
//! `SHIMAI_REPLAY_RUNS` sets the number of mutated replays, and `SHIMAI_REPLAY_SEED` runs a single one.
//!
//! `fuzz/` covers arbitrary bytes, and `tests/sim` covers two nodes under injected faults.

#[path = "../golden/capture.rs"]
mod capture;
mod conversation;
#[allow(unreachable_pub, reason = "the fuzz targets have it in a library")]
mod disk;
mod harm;
mod heal;
#[allow(unreachable_pub, dead_code, reason = "the fuzz targets have it in a library")]
mod host;
mod puppet;
#[path = "../sim/rng.rs"]
#[allow(dead_code, reason = "the simulator draws in more ways")]
mod rng;
mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;
use std::time::Duration;

use shimai::replica::event::Command;
use shimai::wire::framing::Stream;

use conversation::{Conversation, Line};
use harm::Saying;
use host::Host;
use puppet::Scene;
use rng::Rng;

/// An unoptimised build is too slow for all cases, so it runs one in this many. `cargo xtask test` runs all of them.
const SAMPLING: usize = if cfg!(debug_assertions) { 37 } else { 1 };

/// The default number of mutated replays.
const RUNS: u64 = 4_000 / SAMPLING as u64;

/// Returns both sides of every capture.
fn conversations() -> &'static [Conversation] {
    static ALL: OnceLock<Vec<Conversation>> = OnceLock::new();
    ALL.get_or_init(|| {
        let files = capture::FILES.iter().flat_map(|file| [0, 1].map(|node| Conversation::of(file, node)));
        files.filter(|conversation| !conversation.lines.is_empty()).collect()
    })
}

/// Returns one sample packet per command and stream, in the header format of `version`.
fn exemplars(version: u32) -> Vec<&'static Line> {
    let kind = |version: u32| (version >= 100, version >= 95);
    let mut found = BTreeMap::new();
    for conversation in conversations().iter().filter(|other| kind(other.version) == kind(version)) {
        for line in &conversation.lines {
            found.entry((line.command, line.stream as usize)).or_insert(line);
        }
    }
    found.into_values().collect()
}

/// Returns a fresh resource that matches the start of `conversation`.
fn scene(conversation: &Conversation) -> Scene {
    Scene::new(Host::new(conversation.settings(), conversation.disks()))
}

/// Sends a captured packet on its stream, opening a new socket if it belongs to a new connection.
fn say(scene: &mut Scene, links: &mut [Option<usize>; 2], line: &Line) {
    let link = &mut links[line.stream as usize];
    if *link != Some(line.link) {
        *link = Some(line.link);
        scene.open(line.stream);
    }
    scene.say(line.stream, line.bytes.clone());
}

/// Applies one random event between packets: I/O, passing time, an admin command, a restart, or toggling replies.
fn meanwhile(rng: &mut Rng, scene: &mut Scene) {
    match rng.below(12) {
        0..=5 => scene.request(rng.below(64), rng.next() as u8),
        6 | 7 => scene.pass(Duration::from_millis(rng.spread(1, 400))),
        8 => scene.pass(Duration::from_millis(rng.spread(1, 20_000))),
        9 => drop(scene.host.command(order(rng))),
        10 => scene.is_polite = !scene.is_polite,
        _ if rng.below(20) == 0 => {
            scene.restart();
        }
        _ => {}
    }
    scene.look();
}

fn order(rng: &mut Rng) -> Command {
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
fn play(seed: u64) {
    let mut rng = Rng::new(seed);
    let all = conversations();
    let conversation = &all[rng.below(all.len() as u64) as usize];
    let others = exemplars(conversation.version);
    let mut scene = scene(conversation);
    scene.is_polite = rng.below(2) == 0;
    let harms = [300, 60, 15][rng.below(3) as usize];
    let events = [200, 20, 5][rng.below(3) as usize];
    if rng.below(2) == 0 {
        scene.host.command(Command::Primary { force: false });
    }
    let mut links = [None; 2];
    let mut late: Vec<(u64, Line)> = Vec::new();
    let (mut at, mut repeats) = (0, 0);
    while at < conversation.lines.len() {
        let line = &conversation.lines[at];
        at += 1;
        late.iter_mut().for_each(|(wait, _)| *wait = wait.saturating_sub(1));
        while let Some(place) = late.iter().position(|(wait, _)| *wait == 0) {
            let (_, line) = late.remove(place);
            say(&mut scene, &mut links, &line);
        }
        if rng.below(events) == 0 {
            meanwhile(&mut rng, &mut scene);
        }
        if rng.below(harms) != 0 {
            say(&mut scene, &mut links, line);
            continue;
        }
        for saying in harm::harm(&mut rng, line, &others) {
            match saying {
                Saying::Bytes(stream, bytes) => scene.say(stream, bytes),
                Saying::Later(lines) => late.push((lines, line.clone())),
                Saying::Cut(bytes) => {
                    scene.say(line.stream, bytes);
                    scene.close(line.stream);
                }
                Saying::Close => scene.close(line.stream),
                Saying::Again if repeats < 3 => {
                    [Stream::Data, Stream::Meta].into_iter().for_each(|stream| scene.close(stream));
                    (at, repeats, links) = (0, repeats + 1, [None; 2]);
                }
                Saying::Again => {}
            }
        }
    }
    heal::heal(scene);
}

fn run(seed: u64) -> Result<(), u64> {
    catch_unwind(AssertUnwindSafe(|| play(seed))).map_err(|_| {
        eprintln!("SHIMAI_REPLAY_SEED={seed} plays it again");
        seed
    })
}

#[test]
fn resource_recovers_from_mutated_captures() {
    let number = |name| std::env::var(name).ok().map(|text: String| text.parse::<u64>().expect("a number"));
    if let Some(seed) = number("SHIMAI_REPLAY_SEED") {
        return play(seed);
    }
    let runs = number("SHIMAI_REPLAY_RUNS").unwrap_or(RUNS);
    let half = |first: u64| (first..=runs).step_by(2).filter_map(|seed| run(seed).err()).collect::<Vec<_>>();
    let failed = std::thread::scope(|scope| {
        let threads = [1, 2].map(|first| scope.spawn(move || half(first)));
        threads.map(|thread| thread.join().expect("failures are caught")).concat()
    });
    println!("{runs} changed conversations");
    assert!(failed.is_empty(), "seeds {failed:?}");
}

/// Unmodified captures must get replies from the resource, and take it through the connected and resync states.
#[test]
fn unmodified_captures_reach_connected_and_resync_states() {
    let mut states = BTreeSet::new();
    for conversation in conversations() {
        let mut scene = scene(conversation);
        let mut links = [None; 2];
        for line in &conversation.lines {
            say(&mut scene, &mut links, line);
            let facts = scene.host.resource.volume_facts(0);
            states.insert(format!("{} {}", facts.connection, facts.disk));
        }
        assert!(scene.heard > 5, "{}: {} packets were heard", conversation.name, scene.heard);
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
    for (number, conversation) in conversations().iter().enumerate() {
        let mut scene = scene(conversation);
        let mut links = [None; 2];
        for (at, line) in conversation.lines.iter().enumerate() {
            say(&mut scene, &mut links, line);
            let facts = scene.host.resource.volume_facts(0);
            let open = [Stream::Data, Stream::Meta].map(|stream| scene.is_open(stream));
            let state = (facts.connection.number(), facts.disk.number(), facts.peer_disk.number(), line.command, open);
            let dialect = (conversation.version >= 100, conversation.version >= 95);
            if open[0] && seen.insert((state, dialect)) {
                cases.push((number, at));
            }
        }
    }
    let runs = cases.iter().flat_map(|&(number, at)| {
        exemplars(conversations()[number].version).into_iter().map(move |line| (number, at, line))
    });
    let runs: Vec<_> = runs.step_by(SAMPLING).collect();
    let half = |first: usize| {
        let failed = |&&(number, at, line): &&(usize, usize, &Line)| {
            catch_unwind(AssertUnwindSafe(|| interrupt(&conversations()[number], at, line))).is_err()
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
        .map(|(number, at, line)| {
            format!("{}, command {:#x} after line {at}", conversations()[*number].name, line.command)
        })
        .collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

fn interrupt(conversation: &Conversation, at: usize, word: &Line) {
    let mut scene = scene(conversation);
    let mut links = [None; 2];
    for line in &conversation.lines[..=at] {
        say(&mut scene, &mut links, line);
    }
    scene.say(word.stream, word.bytes.clone());
    for line in conversation.lines[at + 1..].iter().take(6) {
        say(&mut scene, &mut links, line);
    }
    heal::heal(scene);
}

/// An unknown optional packet is skipped. An unknown mandatory one closes the connection with a logged reason.
#[test]
fn unknown_packets_are_skipped_or_refused_with_a_reason() {
    for conversation in conversations() {
        let line =
            conversation.lines.iter().rfind(|line| line.command == shimai::wire::command::Command::State.number());
        let Some(line) = line else { continue };
        let of_drbd_9 = (0x2e..=0x30).chain([0x35]).chain(0x40..=0x48).map(|command| (command, false));
        for (command, is_optional) in [(0x1f3, true), (0x7e, false)].into_iter().chain(of_drbd_9) {
            let mut scene = scene(conversation);
            let mut links = [None; 2];
            let before = |other: &&Line| other.link == 0 && !std::ptr::eq(*other, line);
            let first = conversation.lines.iter().take_while(before).take(12);
            first.for_each(|line| say(&mut scene, &mut links, line));
            if !scene.is_open(Stream::Data) || !scene.is_open(Stream::Meta) {
                continue;
            }
            let log = scene.log.len();
            scene.say(Stream::Data, harm::with_command(line, command));
            let said = scene.log[log..].join("\n");
            assert_eq!(scene.is_open(Stream::Data), is_optional, "{}: {said}", conversation.name);
            assert!(is_optional || said.contains(&format!("{command:#06x}")), "{}: {said}", conversation.name);
        }
    }
}
