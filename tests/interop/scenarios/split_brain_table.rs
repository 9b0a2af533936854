//! Runs every row of `tests/golden/data/after-split-brain.txt` on real nodes: two kernels, two shimai daemons, and one
//! of each. The steps and results are the same for all, except as [`Cell::expected`] explains.
//!
//! Each cell of the table is a separate resource with its row's policies. All of them disconnect and reconnect
//! together.

use crate::harness::wait::{LONG, until};
use crate::multi_resource::{BLOCK, CHECKED_BLOCKS, Member, State, blocks_of, both, bring_up_all};
use crate::pair::{KERNEL_ALPHA, KERNEL_BRAVO, Lab, SHIMAI_ALPHA, SHIMAI_BRAVO, Side};
use std::path::Path;

const TABLE: &str = include_str!("../../golden/data/after-split-brain.txt");
/// The blocks that each node writes while disconnected, per table column. The last column has no writes, so its
/// survivor cannot be observed.
const COLUMNS: [(u64, u64); 4] = [(0, 2), (1, 2), (1, 1), (2, 1)];
/// The offset at which the second node writes. The first writes at 0.
const PEER_OFFSET: u64 = 2 << 20;

/// The most times that connections are reset during the handshake.
const ATTEMPTS: usize = 8;

/// One cell of the table. The table's "ours" is the first node.
struct Cell {
    /// The row's fields: Primaries, after-sb-0pri, after-sb-1pri or -2pri, rr-conflict, and the initial Primary.
    row: [&'static str; 5],
    writes: (u64, u64),
    survivor: &'static str,
}

impl Cell {
    /// True if the table's `name` refers to `node` (0 or 1).
    fn refers_to(name: &str, node: usize) -> bool {
        name == "both" || name == ["ours", "theirs"][node]
    }

    fn starts_as_primary(&self, node: usize) -> bool {
        Self::refers_to(self.row[4], node)
    }

    fn ends_as_primary(&self, node: usize) -> bool {
        Self::refers_to(self.row[0], node)
    }

    /// The node whose changes are discarded. It is the first if the table names no survivor.
    fn loser(&self) -> usize {
        usize::from(self.survivor.starts_with("ours"))
    }

    fn blocks(&self, node: usize) -> u64 {
        [self.writes.0, self.writes.1][node]
    }

    /// Returns the `net` section of this cell for `node`. `ping_timeout` is in tenths of a second.
    fn sections(&self, node: usize, ping_timeout: u32) -> String {
        let [primaries, none, several, conflict, first] = self.row;
        // These policies are mirrored: one node's local is the other's remote.
        let none = match (node, none) {
            (1, "discard-local") => "discard-remote",
            (1, "discard-remote") => "discard-local",
            (_, other) => other,
        };
        let mut net = format!("ping-timeout {ping_timeout}; after-sb-0pri {none}; rr-conflict {conflict};");
        match (primaries, several) {
            (_, "-") => {}
            ("both", policy) => net += &format!(" after-sb-2pri {policy};"),
            (_, policy) => net += &format!(" after-sb-1pri {policy};"),
        }
        if primaries == "both" || first == "both" {
            net += " allow-two-primaries yes;";
        }
        format!("    net {{ {net} }}")
    }

    /// True if the outcome may depend on the number of changed blocks. That is also the fallback when the younger
    /// Primary is unknown.
    fn counts_changes(&self) -> bool {
        !["disconnect", "discard-local", "discard-remote"].contains(&self.row[1])
    }

    /// Returns the expected survivor. A kernel that loses as Primary is not demoted, because it cannot change role
    /// during a handshake. It calls its handler, as for a Primary in use, and stays StandAlone.
    fn expected(&self, members: &[Member; 2]) -> &'static str {
        match self.survivor {
            "theirs!" if members[0].is_kernel() => "nobody",
            "ours!" if members[1].is_kernel() => "nobody",
            name => name.trim_end_matches('!'),
        }
    }

    /// Returns the losing Primary that is not demoted if it is a kernel, and the handler that it calls instead.
    fn handler(&self) -> Option<(usize, &'static str)> {
        match (self.survivor, self.row[3]) {
            ("theirs!", _) => Some((0, "pri-lost-after-sb")),
            ("ours!", _) => Some((1, "pri-lost-after-sb")),
            // In these rows the node with fewer changes loses.
            ("nobody", "call-pri-lost") => Some((usize::from(self.writes.0 > self.writes.1), "pri-lost")),
            _ => None,
        }
    }
}

impl std::fmt::Display for Cell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} with {:?} blocks", self.row.join(" "), self.writes)
    }
}

/// Returns, for each row, the first column of each distinct result. Cells with two results depend on which node
/// connected, and are skipped.
fn cells() -> Vec<Cell> {
    let mut cells: Vec<Cell> = Vec::new();
    for line in TABLE.lines().filter(|line| !line.starts_with('#')) {
        let (left, right) = line.split_once('|').expect("a row has two parts");
        let row: Vec<&str> = left.split_whitespace().collect();
        let row: [&str; 5] = row.try_into().expect("a row begins with five words");
        let mut seen = Vec::new();
        for (survivor, writes) in right.split_whitespace().zip(COLUMNS) {
            if !survivor.contains('/') && !seen.contains(&survivor) {
                seen.push(survivor);
                cells.push(Cell { row, writes, survivor });
            }
        }
    }
    assert!(cells.len() > 30, "{} cells were read", cells.len());
    cells
}

/// Runs the table on two kernels or two shimai daemons, depending on `actor`.
pub(crate) fn same_implementation(lab: &mut Lab, actor: Side) {
    let dir = tempfile::tempdir_in(lab.dir()).expect("there is room");
    let members = match actor {
        Side::Shimai => [
            Member::shimai("alpha", SHIMAI_ALPHA, lab.namespace(), dir.path()),
            Member::shimai("bravo", SHIMAI_BRAVO, lab.namespace(), dir.path()),
        ],
        Side::Kernel => [Member::kernel(lab.second_vm(), KERNEL_ALPHA), Member::kernel(lab.kernel(), KERNEL_BRAVO)],
    };
    run_table(members, dir.path());
}

/// Runs the table on a mixed pair. The actor is the table's "ours".
pub(crate) fn mixed_implementations(lab: &mut Lab, actor: Side) {
    let dir = tempfile::tempdir_in(lab.dir()).expect("there is room");
    run_table(mixed_members(lab, actor, dir.path()), dir.path());
}

fn mixed_members<'a>(lab: &'a Lab, actor: Side, dir: &Path) -> [Member<'a>; 2] {
    let ours = Member::shimai("alpha", SHIMAI_ALPHA, lab.namespace(), dir);
    let theirs = Member::kernel(lab.kernel(), KERNEL_BRAVO);
    match actor {
        Side::Shimai => [ours, theirs],
        Side::Kernel => [theirs, ours],
    }
}

/// Resets the connections repeatedly during the handshake. The survivor must be the one that the policies name, or
/// none: a kernel that has set a resync UUID, or does not know shimai's, no longer resolves the split brain.
///
/// If the policy counts changes and the kernel should lose, it may have counted shimai's changes as its own in its
/// first attempt. Then the other node may win.
///
/// The policies must still resolve split brains, and `--discard-my-data` must resolve each one that they leave.
pub(crate) fn interrupted_handshake(lab: &mut Lab, actor: Side) {
    let dir = tempfile::tempdir_in(lab.dir()).expect("there is room");
    let mut members = mixed_members(lab, actor, dir.path());
    let cells = cells();
    // Use a short ping timeout, so that a node that missed the reset notices soon.
    prepare(&mut members, &cells, dir.path(), 20);
    members[0].run_admin("connect", &all_of(&cells));
    let ours = usize::from(members[0].is_kernel());
    let decides = |state: &State| state.connection.starts_with("WF") && state.connection != "WFConnection";
    let mut cuts = 0;
    for _ in 0..ATTEMPTS {
        let some = until("a node resolves the split brain, or it is already resolved", LONG, || {
            match members[ours].states() {
                states if states.iter().any(decides) => Ok(true),
                states if states.iter().all(|state| state.is_in_sync() || state.connection == "StandAlone") => {
                    Ok(false)
                }
                states => Err(format!("{states:?}")),
            }
        });
        if !some {
            break;
        }
        lab.reset_connections();
        cuts += 1;
    }
    assert!(cuts > 0, "no resolution was observed in progress");
    wait_until_decided(&mut members, &cells);
    let found = check_survivors(&members, &cells, |cell, found| {
        let is_miscounted = members[cell.loser()].is_kernel() && cell.counts_changes() && found != "a mixture";
        found == cell.expected(&members) || found == "nobody" || is_miscounted
    });
    let resolvable = (0..cells.len()).filter(|number| cells[*number].expected(&members) != "nobody");
    let (left, resolved): (Vec<usize>, Vec<usize>) = resolvable.partition(|number| found[*number] == "nobody");
    println!("after {cuts} resets, the policies resolved {} split brains and left {}", resolved.len(), left.len());
    assert!(resolved.len() > left.len(), "the policies resolved only {resolved:?}, and left {left:?}");

    let unresolved: Vec<usize> = (0..cells.len()).filter(|number| found[*number] == "nobody").collect();
    discard_losers(&mut members, &cells, &unresolved);
    let found = survivors(&members, &cells);
    for number in unresolved {
        assert_eq!(found[number], ["theirs", "ours"][cells[number].loser()], "r{number}, {}", cells[number]);
    }
}

/// Resolves the split brains of these cells as an operator would.
fn discard_losers(members: &mut [Member; 2], cells: &[Cell], numbers: &[usize]) {
    for member in &*members {
        // The kernel refuses to disconnect a resource that is StandAlone.
        let states = member.states();
        let waiting = numbers.iter().copied().filter(|number| states[*number].connection != "StandAlone");
        member.run_admin("disconnect --force", &Vec::from_iter(waiting));
    }
    both(members, |node, member| {
        let (lost, won): (Vec<usize>, Vec<usize>) = numbers.iter().partition(|number| cells[**number].loser() == node);
        member.run_admin("secondary", &lost);
        member.run_admin("connect --discard-my-data", &lost);
        member.run_admin("connect", &won);
    });
    wait_until_decided(members, cells);
}

fn run_table(mut members: [Member; 2], dir: &Path) {
    let cells = cells();
    // Use a long ping timeout, so that a busy machine with this many resources drops no connection.
    prepare(&mut members, &cells, dir, 50);
    members[0].run_admin("connect", &all_of(&cells));
    wait_until_decided(&mut members, &cells);
    check_survivors(&members, &cells, |cell, found| found == cell.expected(&members));
    check_handlers(&members, &cells);
}

fn all_of(cells: &[Cell]) -> Vec<usize> {
    (0..cells.len()).collect()
}

/// Creates a split brain in every resource, with the first node StandAlone.
fn prepare(members: &mut [Member; 2], cells: &[Cell], dir: &Path, ping_timeout: u32) {
    let all = all_of(cells);
    let chosen = |holds: &dyn Fn(&Cell) -> bool| -> Vec<usize> {
        all.iter().copied().filter(|number| holds(&cells[*number])).collect()
    };
    bring_up_all(members, dir, |node| cells.iter().map(|cell| cell.sections(node, ping_timeout)).collect());
    wait(members, cells, "in sync", |states| states.iter().all(State::is_in_sync));
    // Promote one node at a time: if two kernels request it at once, one is refused.
    for (node, member) in members.iter().enumerate() {
        member.run_admin("primary", &chosen(&|cell| cell.starts_as_primary(node)));
    }

    members[0].run_admin("disconnect --force", &all);
    wait(members, cells, "parted", |states| states.iter().all(|state| state.connection != "Connected"));
    // A node that is promoted only now is the younger Primary.
    for is_first in [true, false] {
        both(members, |node, member| {
            let numbers = chosen(&|cell| cell.starts_as_primary(node) == is_first);
            if !is_first {
                member.run_admin("primary", &numbers);
            }
            let writes: Vec<(usize, u64)> =
                numbers.iter().map(|number| (*number, cells[*number].blocks(node))).collect();
            member.write([0, PEER_OFFSET][node], &writes);
        });
    }
    both(members, |node, member| member.run_admin("secondary", &chosen(&|cell| !cell.ends_as_primary(node))));
}

fn wait_until_decided(members: &mut [Member; 2], cells: &[Cell]) {
    wait(members, cells, "decided", |states| {
        states.iter().any(|state| state.connection == "StandAlone") || states.iter().all(State::is_in_sync)
    });
}

/// Waits until `holds` is true for both nodes' states of every resource.
fn wait(members: &mut [Member; 2], cells: &[Cell], what: &str, holds: impl Fn(&[State; 2]) -> bool) {
    until(what, LONG, || {
        let [first, second] = both(members, |_, member| member.states());
        let undone: Vec<String> = first
            .into_iter()
            .zip(second)
            .map(|(first, second)| [first, second])
            .enumerate()
            .filter(|(_, states)| !holds(states))
            .map(|(number, states)| format!("r{number}, {}: {states:?}", cells[number]))
            .collect();
        if undone.is_empty() { Ok(()) } else { Err(undone.join("\n")) }
    });
}

/// Compares the disks with the table. `is_right` decides whether the observed survivor of a cell is acceptable.
/// Returns the survivors.
fn check_survivors(members: &[Member; 2], cells: &[Cell], is_right: impl Fn(&Cell, &str) -> bool) -> Vec<&'static str> {
    let survivors = survivors(members, cells);
    let mut wrong = Vec::new();
    for (number, (cell, found)) in cells.iter().zip(&survivors).enumerate() {
        if !is_right(cell, found) {
            wrong.push(format!("r{number}, {cell}: {found} survives instead of {}", cell.expected(members)));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    survivors
}

/// Reads from the disks whose changes have survived in each cell.
fn survivors(members: &[Member; 2], cells: &[Cell]) -> Vec<&'static str> {
    let offsets = [0, PEER_OFFSET].map(|offset| [members[0].stored(offset), members[1].stored(offset)]);
    let names = members.each_ref().map(|member| member.name);
    let mut survivors = Vec::new();
    for (number, cell) in cells.iter().enumerate() {
        // True if the disk of `node` has the blocks of `survivor`, and none of the other node's.
        let holds = |node: usize, survivor: usize| {
            [0, 1].into_iter().all(|writer| {
                let mut expected = vec![0; (CHECKED_BLOCKS * BLOCK) as usize];
                if writer == survivor {
                    let length = (cell.blocks(writer) * BLOCK) as usize;
                    expected[..length].copy_from_slice(&blocks_of(names[writer])[..length]);
                }
                offsets[writer][node][number] == expected
            })
        };
        survivors.push(match [holds(0, 0), holds(1, 0), holds(0, 1), holds(1, 1)] {
            [true, true, ..] => "ours",
            [.., true, true] => "theirs",
            [true, _, _, true] => "nobody",
            _ => "a mixture",
        });
    }
    survivors
}

/// Checks that each kernel that loses as Primary has called its handler. It does so only in a handshake that it completes.
fn check_handlers(members: &[Member; 2], cells: &[Cell]) {
    let calls = members.each_ref().map(Member::handlers_called);
    let mut wrong = Vec::new();
    for (number, cell) in cells.iter().enumerate() {
        if let Some((loser, handler)) = cell.handler()
            && members[loser].is_kernel()
            && !calls[loser].contains(&format!("{handler} minor-{number} "))
        {
            wrong.push(format!("r{number}, {cell}: the loser has not called {handler}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
