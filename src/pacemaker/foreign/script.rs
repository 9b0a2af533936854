//! The block structure of a shell script: conditions, loops and functions.

use std::collections::BTreeMap;
use std::ops::Range;

use super::lines::{EntryKind, ScriptEntry, function_name};

/// The commands of one text, and its block structure.
pub(super) struct Script {
    pub(super) entries: Vec<ScriptEntry>,
    /// For the first entry of each block, the entry that closes it.
    pub(super) ends: BTreeMap<usize, usize>,
    pub(super) functions: BTreeMap<String, Range<usize>>,
    /// Added to line numbers in a text that is part of another.
    pub(super) offset: usize,
    pub(super) is_script: bool,
}

impl Script {
    pub(super) fn new(entries: Vec<ScriptEntry>, offset: usize, is_script: bool) -> Self {
        let mut script = Self { entries, ends: BTreeMap::new(), functions: BTreeMap::new(), offset, is_script };
        // `if` or `for` opens a block only once `then` or `do` follows; prose has these words too.
        let mut open = Vec::<(usize, &str)>::new();
        let mut pending = None;
        for index in 0..script.entries.len() {
            let words = script.words(index);
            match words.first().map_or("", String::as_str) {
                "if" => pending = Some((index, "fi")),
                "for" | "while" | "until" => pending = Some((index, "done")),
                "then" | "do" => open.extend(pending.take()),
                "case" if words.get(2).is_some_and(|word| word == "in") => open.push((index, "esac")),
                "{" if index > 0 && function_name(script.words(index - 1)).is_some() => {}
                _ if function_name(words).is_some() => open.push((index, "}")),
                "{" => open.push((index, "}")),
                word => {
                    if let Some((start, _)) = open.pop_if(|(_, closer)| *closer == word) {
                        let name = function_name(script.words(start)).map(str::to_owned);
                        script.functions.extend(name.map(|name| (name, start + 1..index)));
                        script.ends.insert(start, index);
                    }
                }
            }
        }
        script
    }

    pub(super) fn words(&self, index: usize) -> &[String] {
        match &self.entries[index].kind {
            EntryKind::Shell(statement, _) => &statement.words,
            _ => &[],
        }
    }

    pub(super) fn line(&self, index: usize) -> usize {
        self.entries[index].line + self.offset
    }

    /// The entries in the range that are one of these keywords, and are not inside a nested block.
    pub(super) fn keywords(&self, range: Range<usize>, wanted: &[&str]) -> Vec<usize> {
        let mut found = Vec::new();
        let mut index = range.start;
        while index < range.end {
            found
                .extend(self.words(index).first().is_some_and(|word| wanted.contains(&word.as_str())).then_some(index));
            index = self.ends.get(&index).unwrap_or(&index) + 1;
        }
        found
    }

    /// Whether a loop with this body may skip some of its commands.
    pub(super) fn may_skip_commands(&self, mut body: Range<usize>) -> bool {
        body.any(|index| self.words(index).first().is_some_and(|word| word == "continue" || word == "break"))
    }

    /// Whether a condition only selects the host, or queries the cluster.
    pub(super) fn is_guard(&self, condition: Range<usize>) -> bool {
        let marks = ["hostname", "HOSTNAME", "uname", "pcs", "crm", "cibadmin"];
        condition.flat_map(|index| self.words(index)).any(|word| marks.iter().any(|mark| word.contains(mark)))
    }
}
