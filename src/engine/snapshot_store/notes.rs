//! When a node went on alone: a few lines of text for each volume. For people; nothing is decided by it.
//!
//! A line is a generation in hexadecimal digits, a blank, and seconds since 1970; the youngest comes last.

use std::io;
use std::path::PathBuf;

use crate::io::files;
use crate::model::generation_id::GenerationId;

/// Lines that are kept.
const NOTES_MAX: usize = 16;

/// What is noted of a volume.
#[derive(Clone, Debug)]
pub(super) struct Notes {
    path: PathBuf,
    began: Vec<(GenerationId, u64)>,
}

fn parse(line: &str) -> Option<(GenerationId, u64)> {
    let (generation, seconds) = line.split_once(' ')?;
    Some((GenerationId(u64::from_str_radix(generation, 16).ok()?), seconds.parse().ok()?))
}

impl Notes {
    /// What is there; nothing, if that cannot be read.
    pub(super) fn load(path: PathBuf) -> Self {
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        Self { path, began: text.lines().filter_map(parse).collect() }
    }

    pub(super) fn add(&mut self, generation: GenerationId, seconds: u64) {
        self.began.push((generation, seconds));
        let surplus = self.began.len().saturating_sub(NOTES_MAX);
        self.began.drain(..surplus);
    }

    /// Generations and when each began, the youngest last.
    pub(super) fn began(&self) -> &[(GenerationId, u64)] {
        &self.began
    }

    /// Writes them down.
    pub(super) fn store(&self) {
        if let Err(error) = self.write() {
            tracing::warn!(%error, path = %self.path.display(), "cannot record when this node started to run alone");
        }
    }

    fn write(&self) -> io::Result<()> {
        if let Some(directory) = self.path.parent() {
            std::fs::create_dir_all(directory)?;
        }
        let lines = self.began.iter().map(|(generation, seconds)| format!("{generation} {seconds}\n"));
        files::replace(&self.path, lines.collect::<String>().as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_youngest_notes_are_found_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("generations/data.0");
        let mut notes = Notes::load(path.clone());
        (0..20).for_each(|number| notes.add(GenerationId(number), 100 + number));
        notes.store();
        let expected: Vec<_> = (4..20).map(|number| (GenerationId(number), 100 + number)).collect();
        assert_eq!(Notes::load(path.clone()).began(), expected);
        std::fs::write(&path, "nonsense\n10 x\n000000000000000A 7\n").unwrap();
        assert_eq!(Notes::load(path).began(), [(GenerationId(10), 7)]);
    }
}
