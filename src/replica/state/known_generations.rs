//! The generations that a node has last seen on both disks of a volume, in a form that outlives the process.
//!
//! ```text
//! own CURRENT BITMAP HISTORY HISTORY
//! peer CURRENT BITMAP HISTORY HISTORY
//! ```
//!
//! Each identifier is 16 hexadecimal digits, and either line may be missing. The text may be older than the disks, so it is used
//! only to show that a disk is stale, never that it is current.
//!
//! Not here: what follows from it (`last_disks`), the file (`engine`).

use std::fmt;

use shimai_generation::{LastDisk, Tuple};
use shimai_model::generation_id::GenerationId;
use shimai_model::state::Role;

use crate::Resource;
use crate::index::VolumeIndex;

/// The generations that a node has last seen on its own disk and on the peer's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KnownGenerations {
    own: Option<Tuple>,
    peer: Option<Tuple>,
}

impl KnownGenerations {
    /// Reads the text that `Display` writes.
    ///
    /// # Errors
    /// The number of the first line that is not understood, counted from 1.
    pub fn parse(text: &str) -> Result<Self, usize> {
        let mut known = Self::default();
        for (number, line) in (1..).zip(text.lines()) {
            let (place, identifiers) = match line.split_once(' ') {
                Some(("own", rest)) => (&mut known.own, rest),
                Some(("peer", rest)) => (&mut known.peer, rest),
                _ => return Err(number),
            };
            *place = Some(parse_tuple(identifiers).ok_or(number)?);
        }
        Ok(known)
    }

    /// The same without this node's own disk, which is what a node must have stored before it is promoted.
    #[must_use]
    pub fn without_own(self) -> Self {
        Self { own: None, ..self }
    }
}

fn parse_tuple(text: &str) -> Option<Tuple> {
    let parse = |word: &str| u64::from_str_radix(word, 16).ok().filter(|_| word.len() == 16).map(GenerationId);
    let identifiers: Vec<_> = text.split(' ').map(parse).collect::<Option<_>>()?;
    let [current, bitmap, first, second] = identifiers[..] else { return None };
    Some(Tuple { current, bitmap, history: [first, second], ..Tuple::default() })
}

impl fmt::Display for KnownGenerations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, tuple) in [("own", self.own), ("peer", self.peer)] {
            if let Some(Tuple { current, bitmap, history: [first, second], .. }) = tuple {
                writeln!(f, "{name} {current} {bitmap} {first} {second}")?;
            }
        }
        Ok(())
    }
}

impl Resource {
    /// What the next process should be given through [`Self::restore_known_generations`]. It changes only with a generation,
    /// the role or the disk.
    #[must_use]
    pub fn known_generations(&self, volume: usize) -> KnownGenerations {
        let volume = VolumeIndex(volume);
        let records = &self.volumes[volume].generations.last_disks;
        // A Primary can begin a generation at any moment, and may crash before that is recorded. A record of the generation
        // that it shares with its peer would then let the peer's stale disk stay UpToDate.
        let may_begin_generation = self.role == Role::Primary && self.volumes[volume].has_disk();
        let own = records.own.tuple().filter(|own| !(may_begin_generation && own.bitmap.is_none()));
        KnownGenerations { own, peer: records.peer }
    }

    /// Takes over what an earlier process knew. Call it before the first event.
    pub fn restore_known_generations(&mut self, volume: usize, known: KnownGenerations) {
        let volume = VolumeIndex(volume);
        if self.tracks_last_disks() {
            let records = &mut self.volumes[volume].generations.last_disks;
            records.own = known.own.map_or(LastDisk::Unknown, LastDisk::Recorded);
            records.peer = known.peer;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn text_round_trips_and_a_truncated_identifier_is_rejected() {
        let mut random = Random::new([3; 32]);
        for round in 0..200 {
            let [own, peer] = [1, 2].map(|bit| {
                let [current, bitmap, first, second] = [0; 4].map(|_| GenerationId(random.next_u64()));
                (round & bit != 0).then(|| Tuple { current, bitmap, history: [first, second], ..Tuple::default() })
            });
            let known = KnownGenerations { own, peer };
            let text = known.to_string();
            assert_eq!(KnownGenerations::parse(&text), Ok(known));
            for cut in (0..text.len()).filter_map(|end| KnownGenerations::parse(&text[..end]).ok()) {
                assert!(cut.own.is_none_or(|it| Some(it) == own) && cut.peer.is_none_or(|it| Some(it) == peer));
            }
        }
        assert_eq!(KnownGenerations::parse("own 1 2 3 4\n"), Err(1));
    }
}
