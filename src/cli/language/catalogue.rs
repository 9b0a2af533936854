//! Translates a formatted English sentence by matching it against the catalogue messages that it was built from.
//!
//! `data: cannot write /etc/x: it is in use` consists of a name, a separator, the message `cannot write {path}: {why}`,
//! and another message in the placeholder ("hole") `why`. Of all possible parses, the one that matches the most text in
//! the catalogue wins.

use std::collections::BTreeMap;

use super::cut::{cells, edges};
use crate::cluster::words::VERBS;

/// The separators between messages on one line.
const JOINTS: [&str; 6] = [": ", "; ", ", ", ". ", " (", " - "];

/// Text longer than this is not a sentence, and stays untranslated.
const CELL_BYTES_MAX: usize = 1500;

/// The recursion limit for nested messages and separators.
const DEPTH_MAX: usize = 32;

/// The limit on parse attempts per cell. A long list has too many parses, so the best one found by then is used.
const TRIES_MAX: usize = 20_000;

pub(super) struct Catalogue(Vec<Message>);

pub(super) struct Message {
    pub(super) english: Format,
    pub(super) translation: Format,
}

/// A parsed format string: the leading text, then each placeholder with the text that follows it.
pub(super) struct Format {
    start: String,
    pub(super) holes: Vec<(Hole, String)>,
}

pub(super) struct Hole {
    pub(super) name: String,
    filling: Filling,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Filling {
    /// `{name}` matches one word.
    Word,
    /// `{name:text}` matches any text, which is translated recursively.
    Text,
    /// `{name:text}` inside quotes or a command matches any text, which stays untranslated.
    Quotation,
}

impl Format {
    fn read(text: &str) -> Self {
        let mut pieces = text.split('{');
        let mut format = Self { start: pieces.next().unwrap_or_default().into(), holes: Vec::new() };
        let is_name = |name: &str| name.chars().all(|it| it.is_ascii_alphanumeric() || "_:".contains(it));
        for piece in pieces {
            let Some((name, words)) = piece.split_once('}').filter(|(name, _)| !name.is_empty() && is_name(name))
            else {
                format.holes.last_mut().map_or(&mut format.start, |(_, words)| words).extend(["{", piece]);
                continue;
            };
            let before: String = format.words().collect();
            let (name, filling) = match name.strip_suffix(":text") {
                None => (name, Filling::Word),
                Some(name) if is_quoting(&before) || before.ends_with("shimai ") => (name, Filling::Quotation),
                Some(name) => (name, Filling::Text),
            };
            format.holes.push((Hole { name: name.into(), filling }, words.into()));
        }
        format
    }

    fn words(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.start.as_str()).chain(self.holes.iter().map(|(_, words)| words.as_str()))
    }

    pub(super) fn filled(&self, fill: impl Fn(&str) -> String) -> String {
        self.holes.iter().fold(self.start.clone(), |text, (hole, words)| text + &fill(&hole.name) + words)
    }

    pub(super) fn open(&self) -> String {
        self.filled(|name| format!("{{{name}}}"))
    }
}

/// True if `text` ends inside an open quotation.
fn is_quoting(text: &str) -> bool {
    ['`', '"'].iter().any(|mark| text.matches(*mark).count() % 2 == 1)
}

/// True if `text` contains English prose that no message matched. Such prose can invert the meaning: `nginx not started
/// on a` must not match `{services} started on {node}`.
fn has_prose(text: &str) -> bool {
    let words: Vec<&str> = text.split(['`', '"']).step_by(2).flat_map(|it| it.split(' ')).collect();
    let is_plain = |word: &&str| word.bytes().all(|it| it.is_ascii_alphabetic()) && !["", "and", "or"].contains(word);
    words.iter().any(|word| ["no", "not", "never", "nothing", "there"].contains(word))
        || words.windows(2).any(|it| it.iter().all(is_plain))
}

/// True if `line` is cluster configuration, JSON or XML, which must not be translated.
fn is_for_programs(line: &str) -> bool {
    let line = line.trim_start_matches([' ', '+', '-']).trim_start_matches("shimai ");
    let is_command = |path: &str| path.contains(' ') && line.strip_prefix(path).is_some_and(|it| !it.starts_with("  "));
    ["{", "[{", "[\"", "<"].iter().any(|it| line.starts_with(it)) || VERBS.iter().any(|verb| is_command(verb.path))
}

impl Catalogue {
    /// Parses the contents of a PO file.
    pub(super) fn read(file: &str) -> Self {
        let file = polib::po_file::parse_from_reader(file.as_bytes()).expect("it is built in, and tests read it");
        let messages = file.messages().filter(|it| it.is_translated() && !it.is_fuzzy()).map(|it| {
            let [mut english, translation] = [it.msgid(), it.msgstr().unwrap_or_default()].map(Format::read);
            for (hole, _) in &mut english.holes {
                let said = translation.holes.iter().find(|(other, _)| other.name == hole.name);
                hole.filling = said.map_or(Filling::Word, |(other, _)| other.filling);
            }
            Message { english, translation }
        });
        Self(messages.collect())
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = &Message> {
        self.0.iter()
    }

    pub(super) fn wording(&self, message: &str) -> Option<String> {
        self.fitting(message).find(|it| it.english.open() == message).map(|it| it.translation.open())
    }

    fn fitting(&self, text: &str) -> impl Iterator<Item = &Message> {
        self.messages().filter(move |it| it.english.words().all(|words| text.contains(words)))
    }

    pub(super) fn translate(&self, text: &str) -> String {
        let mut said = String::new();
        for line in text.split_inclusive('\n') {
            let stays = is_for_programs(line);
            said.extend(cells(line).map(|cell| match stays || cell.len() > CELL_BYTES_MAX {
                true => cell.to_owned(),
                false => {
                    let messages: Vec<_> = self.fitting(cell).collect();
                    Search { messages: &messages, known: BTreeMap::new(), tries: 0, depth: 0 }.read(cell).text
                }
            }));
        }
        said
    }
}

#[derive(Clone)]
struct Reading {
    text: String,
    /// The number of bytes of the English text that match literal text in messages.
    found: usize,
}

impl Reading {
    fn as_it_is(text: &str) -> Self {
        Self { text: text.into(), found: 0 }
    }
}

struct Search<'a> {
    messages: &'a [&'a Message],
    known: BTreeMap<&'a str, Reading>,
    tries: usize,
    depth: usize,
}

impl<'a> Search<'a> {
    fn may_try(&mut self) -> bool {
        self.tries += 1;
        self.tries <= TRIES_MAX
    }

    fn read(&mut self, text: &'a str) -> Reading {
        let (before, core, after) = edges(text);
        // A single word is a name, and is not translated.
        if !core.contains(' ') || self.messages.is_empty() || self.depth == DEPTH_MAX {
            return Reading::as_it_is(text);
        }
        if !self.known.contains_key(core) {
            self.depth += 1;
            let best = self.readings(core).into_iter().rev().max_by_key(|it| it.found);
            self.depth -= 1;
            self.known.insert(core, best.unwrap_or_else(|| Reading::as_it_is(core)));
        }
        let Reading { text, found } = &self.known[core];
        let ends_a_sentence = *found > 0 && after.trim_end() == "." && !text.ends_with(|it: char| it.is_ascii());
        let after = if ends_a_sentence { &after.replace('.', "。") } else { after };
        Reading { text: [before, text, after].concat(), found: *found }
    }

    /// Returns all parses of `text`. Splits at separators come first and so win ties: in `data: {0} is lost`, the
    /// placeholder does not absorb `data:`.
    fn readings(&mut self, text: &'a str) -> Vec<Reading> {
        let mut all = Vec::new();
        for (at, joint) in JOINTS.iter().flat_map(|joint| text.match_indices(joint)) {
            let (left, right) = text.split_at(at + joint.trim_end_matches('(').len());
            if !is_quoting(left) && self.may_try() {
                let [left, right] = [left, right].map(|part| self.read(part));
                // These two separators lose ties, because they also occur inside a placeholder, as in a list.
                let found = (left.found + right.found).saturating_sub(if matches!(joint, ", " | " (") { 2 } else { 0 });
                all.push(Reading { text: left.text + &right.text, found });
            }
        }
        if let Some(inner) = text.strip_prefix('(').and_then(|it| it.strip_suffix(')')) {
            let Reading { text, found } = self.read(inner);
            all.push(Reading { text: format!("({text})"), found });
        }
        for message in self.messages {
            if let Some(rest) = text.strip_prefix(&message.english.start) {
                self.fill(message, rest, &mut Vec::new(), &mut all);
            }
        }
        all
    }

    /// Adds to `all` every way in which `rest` can fill the remaining placeholders of `message`.
    fn fill(&mut self, message: &Message, rest: &'a str, filled: &mut Vec<&'a str>, all: &mut Vec<Reading>) {
        let Some((hole, words)) = message.english.holes.get(filled.len()) else {
            return all.extend(rest.is_empty().then(|| self.said(message, filled)).flatten());
        };
        let is_last = filled.len() + 1 == message.english.holes.len();
        let ends: Vec<usize> = match (is_last, words.is_empty()) {
            (true, _) => rest.strip_suffix(words).map(str::len).into_iter().collect(),
            // The next placeholder follows directly, and its text starts with the separator.
            (false, true) => rest.match_indices([' ', ',', ';', ':']).map(|it| it.0).chain([rest.len()]).collect(),
            (false, false) => rest.match_indices(words).map(|it| it.0).collect(),
        };
        for (filling, rest) in ends.into_iter().map(|end| (&rest[..end], &rest[end + words.len()..])) {
            let is_word = !filling.is_empty() && !filling.contains(' ') && !filling.ends_with([',', ';']);
            let is_whole = !is_quoting(filling) && filling.matches('(').count() == filling.matches(')').count();
            if (hole.filling != Filling::Word || is_word) && is_whole && self.may_try() {
                filled.push(filling);
                self.fill(message, rest, filled, all);
                filled.pop();
            }
        }
    }

    /// Translates `message` with the placeholder values `filled`. Returns `None` if a repeated placeholder has
    /// different values, or if the match is only part of another sentence.
    fn said(&mut self, message: &Message, filled: &[&'a str]) -> Option<Reading> {
        let (mut texts, mut found) = (BTreeMap::new(), message.english.words().map(str::len).sum::<usize>());
        for (((hole, after), before), text) in message.english.holes.iter().zip(message.english.words()).zip(filled) {
            let reading = if hole.filling == Filling::Text { self.read(text) } else { Reading::as_it_is(text) };
            found += reading.found;
            let is_letter = char::is_alphanumeric;
            let goes_on =
                (before == " " || before.trim_end().ends_with(is_letter)) && text.trim_start().starts_with(is_letter);
            if hole.filling != Filling::Quotation && (goes_on || after.trim_start().starts_with(is_letter)) {
                if has_prose(&reading.text) {
                    return None;
                }
                // A separator is more likely between sentences than inside one.
                found -= usize::from(JOINTS.iter().any(|joint| text.contains(joint)));
            }
            if *texts.entry(hole.name.as_str()).or_insert_with(|| reading.text.clone()) != reading.text {
                return None;
            }
        }
        Some(Reading { text: message.translation.filled(|name| texts[name].clone()), found })
    }
}
