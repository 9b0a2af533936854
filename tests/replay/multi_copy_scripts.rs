//! Runs the body of the fuzz target `multi_copy_stream` with seeded scripts.

use std::panic::catch_unwind;

use crate::multi_copy::{Trio, play};
use crate::rng::Rng;

/// The default number of random scripts.
const RUNS: u64 = if cfg!(debug_assertions) { 40 } else { 3000 };

fn step(which: u8, bytes: &[u8]) -> Vec<u8> {
    [&[which][..], &(bytes.len() as u16).to_le_bytes(), bytes].concat()
}

/// The steps that let so many times 100 ms pass, with everything delivered.
fn calm(rounds: usize) -> Vec<u8> {
    [step(1, &[2]), step(0, &[255])].concat().repeat(rounds)
}

fn count_log_lines(trio: &Trio, text: &str) -> u64 {
    trio.hosts.iter().flat_map(|host| &host.log).filter(|(_, line)| line.contains(text)).count() as u64
}

/// A number near a limit of some field.
fn number(rng: &mut Rng) -> [u8; 8] {
    let limit = *rng.pick(&[0, 1, 1, 8, 64, 512, 952, 1 << 31, 1 << 32, 1 << 55, 1 << 63]);
    rng.below(3).wrapping_add(limit).wrapping_sub(1).to_be_bytes()
}

/// A multi-copy message that has the right length and extreme values.
fn message(rng: &mut Rng) -> Vec<u8> {
    /// The widths of each message's fields.
    const FIELDS: [&[usize]; 12] = [
        &[1, 1, 2, 8, 8, 8, 8, 8],
        &[1, 1, 4, 8, 8, 8, 8],
        &[],
        &[],
        &[4, 4],
        &[1, 8, 8],
        &[8, 4],
        &[1, 8],
        &[8],
        &[8, 8],
        &[8, 8, 8],
        &[8, 8, 8],
    ];
    let kind = rng.below(FIELDS.len() as u64) as usize;
    let fields = FIELDS[kind].iter().flat_map(|width| number(rng).into_iter().skip(8 - *width));
    [kind as u8].into_iter().chain(fields).collect()
}

fn random_step(rng: &mut Rng) -> Vec<u8> {
    let [link, age, offset, any, other] = [12, 60, 64, 256, 256].map(|end| rng.below(end) as u8);
    let part = if rng.coin() { vec![any % 16] } else { number(rng)[*rng.pick(&[0_usize, 4, 6, 7])..].to_vec() };
    match rng.below(40) {
        0..10 => step(0, &[age / 4]),
        10..13 => step(1, &[link]),
        13..17 => calm(link.into()),
        17..21 => step(2, &[any, other, age, offset]),
        21 | 22 => step(3, &[link, any % 6]),
        23 => step(*rng.pick(&[3, 4, 4, 5, 6, 8, 11]), &[link, any]),
        24..30 => step(7, &[&[offset][..], &part].concat()),
        30..35 => step(9, &[vec![link % 6], message(rng)].concat()),
        _ => step(10, &[&[link, age, offset][..], &part].concat()),
    }
}

/// Without this, the fuzz target could test replicas that never begin a session.
#[test]
fn multi_copy_script_without_tampering_replicates_through_a_failover() {
    for options in 0..8 {
        let input =
            [vec![options], calm(30), step(2, &[1, 4]), calm(1), step(4, &[1]), calm(30), step(2, &[2, 4]), calm(5)];
        let trio = play(&input.concat());
        let replies = trio.hosts.iter().flat_map(|host| &host.replies);
        assert_eq!(replies.filter(|(_, result)| result.is_ok()).count(), 2, "options {options}");
        for disk in trio.hosts.iter().flat_map(|host| &host.disks) {
            assert_eq!(disk.first_difference(&trio.hosts[1].disks[0], 3 * 4096), None, "options {options}");
        }
    }
}

#[test]
fn multi_copy_replicas_survive_tampered_streams() {
    let variable = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("the variable is a number"));
    let seeds = variable("SHIMAI_REPLAY_SEED").map_or(1..=variable("SHIMAI_REPLAY_RUNS").unwrap_or(RUNS), |it| it..=it);
    let mut refusals = 0;
    let mut failed = Vec::new();
    for seed in seeds.clone() {
        let mut rng = Rng::new(seed);
        let script = (0..120).flat_map(|_| random_step(&mut rng));
        let input: Vec<u8> = [seed as u8].into_iter().chain(script).collect();
        match catch_unwind(|| play(&input)) {
            Ok(trio) => refusals += count_log_lines(&trio, "unexpected or invalid"),
            Err(_) => failed.push(seed),
        }
    }
    assert!(failed.is_empty(), "repeat one of these with SHIMAI_REPLAY_SEED: {failed:?}");
    assert!(refusals >= seeds.end() - seeds.start(), "the multi-copy rules have refused only {refusals} packets");
}

/// A step that damages or reads one of the first blocks, or forges a healing message about them.
fn healing_step(rng: &mut Rng) -> Vec<u8> {
    /// The widths of each message's fields after its id.
    const FIELDS: [&[usize]; 9] = [&[8, 8], &[1, 1, 4, 4, 1], &[8, 1, 4, 4, 1], &[], &[8, 8], &[8], &[], &[8, 4], &[]];
    let [link, block, any, kind, id] = [6, 4, 256, 9, 40].map(|end| rng.below(end) as u8);
    match rng.below(8) {
        0 | 1 => step(13, &[link, block, any]),
        2 | 3 => step(2, &[block, any]),
        4 => {
            let fields = FIELDS[usize::from(kind)].iter().flat_map(|width| {
                let value = if rng.below(4) == 0 { number(rng) } else { rng.below(4).to_be_bytes() };
                value.into_iter().skip(8 - *width)
            });
            let head = [link, kind, any % 2].into_iter().chain(u64::from(id).to_be_bytes());
            step(14, &head.chain(fields).collect::<Vec<_>>())
        }
        5 => step(0, &[id]),
        _ => random_step(rng),
    }
}

#[test]
fn healing_replicas_survive_damage_and_forged_messages() {
    let mut healed = 0;
    for seed in 0..RUNS.min(300) {
        let mut rng = Rng::new(seed);
        let start = [vec![seed as u8], step(12, &[0]), step(12, &[1]), step(12, &[2]), calm(60)];
        let input: Vec<u8> = start.into_iter().chain((0..200).map(|_| healing_step(&mut rng))).flatten().collect();
        let trio = catch_unwind(|| play(&input)).unwrap_or_else(|_| panic!("seed {seed} has failed"));
        healed += count_log_lines(&trio, "were rewritten");
    }
    assert!(healed > 0, "no script has reached healing");
}
