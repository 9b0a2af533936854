//! Records when this node started each generation without its peer, in one small text file per volume. This is only
//! informational.
//!
//! Each line has a generation in hexadecimal, a space, and the time in seconds since 1970. The newest line is last.

use std::io;
use std::path::PathBuf;

use shimai_io::files;
use shimai_model::generation_id::GenerationId;

/// The number of most recent entries that are kept.
const ENTRIES_MAX: usize = 16;

/// The recorded generation start times of one volume.
#[derive(Clone, Debug)]
pub(super) struct GenerationTimes {
    path: PathBuf,
    start_times: Vec<(GenerationId, u64)>,
}

fn parse(line: &str) -> Option<(GenerationId, u64)> {
    let (generation, seconds) = line.split_once(' ')?;
    Some((GenerationId(u64::from_str_radix(generation, 16).ok()?), seconds.parse().ok()?))
}

impl GenerationTimes {
    /// Loads the entries from `path`. An unreadable file counts as empty.
    pub(super) fn load(path: PathBuf) -> Self {
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        Self { path, start_times: text.lines().filter_map(parse).collect() }
    }

    pub(super) fn add(&mut self, generation: GenerationId, seconds: u64) {
        self.start_times.push((generation, seconds));
        let surplus = self.start_times.len().saturating_sub(ENTRIES_MAX);
        self.start_times.drain(..surplus);
    }

    /// Returns the generations with their start times, newest last.
    pub(super) fn start_times(&self) -> &[(GenerationId, u64)] {
        &self.start_times
    }

    /// Writes the entries to their file, and logs any error.
    pub(super) fn store(&self) {
        if let Err(error) = self.write() {
            tracing::warn!(%error, path = %self.path.display(), "cannot record when this node started to run alone");
        }
    }

    fn write(&self) -> io::Result<()> {
        if let Some(directory) = self.path.parent() {
            std::fs::create_dir_all(directory)?;
        }
        let lines = self.start_times.iter().map(|(generation, seconds)| format!("{generation} {seconds}\n"));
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
        let mut times = GenerationTimes::load(path.clone());
        (0..20).for_each(|number| times.add(GenerationId(number), 100 + number));
        times.store();
        let expected: Vec<_> = (4..20).map(|number| (GenerationId(number), 100 + number)).collect();
        assert_eq!(GenerationTimes::load(path.clone()).start_times(), expected);
        std::fs::write(&path, "nonsense\n10 x\n000000000000000A 7\n").unwrap();
        assert_eq!(GenerationTimes::load(path).start_times(), [(GenerationId(10), 7)]);
    }
}
