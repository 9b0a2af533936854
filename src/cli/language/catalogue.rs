//! Translates a formatted English sentence by matching it against the catalogue messages that it was built from.
//!
//! `data: cannot write /etc/x: it is in use` consists of a name, a separator, the message `cannot write {path}: {why}`,
//! and another message in the placeholder ("hole") `why`. Of all possible parses, the one that matches the most text in
//! the catalogue wins.

use std::collections::BTreeMap;

use shimai_cluster::commands::COMMANDS;

use super::cut::{cells, edges};

/// The separators between messages on one line.
const SEPARATORS: [&str; 6] = [": ", "; ", ", ", ". ", " (", " - "];

/// Text longer than this is not a sentence, and stays untranslated.
const CELL_BYTES_MAX: usize = 1500;

/// The recursion limit for nested messages and separators.
const DEPTH_MAX: usize = 32;

/// The limit on parse attempts per cell. A long list has too many parses, so the best one found by then is used.
const TRIES_MAX: usize = 20_000;

pub(super) struct MessageCatalogue(Vec<Message>);

pub(super) struct Message {
    pub(super) english: Format,
    pub(super) translation: Format,
}

/// A parsed format string: the leading text, then each placeholder with the text that follows it.
pub(super) struct Format {
    start: String,
    pub(super) placeholders: Vec<(Placeholder, String)>,
}

pub(super) struct Placeholder {
    pub(super) name: String,
    kind: PlaceholderKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PlaceholderKind {
    /// `{name}` matches one word.
    Word,
    /// `{name:text}` matches any text, which is translated recursively.
    Text,
    /// `{name:text}` inside quotes or a command matches any text, which stays untranslated.
    Quotation,
}

impl Format {
    fn parse(text: &str) -> Self {
        let mut pieces = text.split('{');
        let mut format = Self { start: pieces.next().unwrap_or_default().into(), placeholders: Vec::new() };
        let is_name = |name: &str| name.chars().all(|it| it.is_ascii_alphanumeric() || "_:".contains(it));
        for piece in pieces {
            let Some((name, words)) = piece.split_once('}').filter(|(name, _)| !name.is_empty() && is_name(name))
            else {
                format.placeholders.last_mut().map_or(&mut format.start, |(_, words)| words).extend(["{", piece]);
                continue;
            };
            let before: String = format.words().collect();
            let (name, kind) = match name.strip_suffix(":text") {
                None => (name, PlaceholderKind::Word),
                Some(name) if ends_in_quotation(&before) || before.ends_with("shimai ") => {
                    (name, PlaceholderKind::Quotation)
                }
                Some(name) => (name, PlaceholderKind::Text),
            };
            format.placeholders.push((Placeholder { name: name.into(), kind }, words.into()));
        }
        format
    }

    fn words(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.start.as_str()).chain(self.placeholders.iter().map(|(_, words)| words.as_str()))
    }

    pub(super) fn substitute(&self, fill: impl Fn(&str) -> String) -> String {
        self.placeholders
            .iter()
            .fold(self.start.clone(), |text, (placeholder, words)| text + &fill(&placeholder.name) + words)
    }

    pub(super) fn open(&self) -> String {
        self.substitute(|name| format!("{{{name}}}"))
    }
}

/// True if `text` ends inside an open quotation.
fn ends_in_quotation(text: &str) -> bool {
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
fn is_machine_readable(line: &str) -> bool {
    let line = line.trim_start_matches([' ', '+', '-']).trim_start_matches("shimai ");
    let is_command = |path: &str| path.contains(' ') && line.strip_prefix(path).is_some_and(|it| !it.starts_with("  "));
    ["{", "[{", "[\"", "<"].iter().any(|it| line.starts_with(it)) || COMMANDS.iter().any(|verb| is_command(verb.path))
}

impl MessageCatalogue {
    /// Parses the contents of a PO file.
    pub(super) fn parse(file: &str) -> Self {
        let file =
            polib::po_file::parse_from_reader(file.as_bytes()).expect("the catalogue is built in, and tests parse it");
        let messages = file.messages().filter(|it| it.is_translated() && !it.is_fuzzy()).map(|it| {
            let [mut english, translation] = [it.msgid(), it.msgstr().unwrap_or_default()].map(Format::parse);
            for (placeholder, _) in &mut english.placeholders {
                let translated = translation.placeholders.iter().find(|(other, _)| other.name == placeholder.name);
                placeholder.kind = translated.map_or(PlaceholderKind::Word, |(other, _)| other.kind);
            }
            Message { english, translation }
        });
        Self(messages.collect())
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = &Message> {
        self.0.iter()
    }

    pub(super) fn translate_template(&self, message: &str) -> Option<String> {
        self.candidate_messages(message).find(|it| it.english.open() == message).map(|it| it.translation.open())
    }

    fn candidate_messages(&self, text: &str) -> impl Iterator<Item = &Message> {
        self.messages().filter(move |it| it.english.words().all(|words| text.contains(words)))
    }

    pub(super) fn translate(&self, text: &str) -> String {
        let mut translated = String::new();
        for line in text.split_inclusive('\n') {
            let is_verbatim = is_machine_readable(line);
            translated.extend(cells(line).map(|cell| match is_verbatim || cell.len() > CELL_BYTES_MAX {
                true => cell.to_owned(),
                false => {
                    let messages: Vec<_> = self.candidate_messages(cell).collect();
                    Search { messages: &messages, cache: BTreeMap::new(), tries: 0, depth: 0 }.best_parse(cell).text
                }
            }));
        }
        translated
    }
}

#[derive(Clone)]
struct Parse {
    text: String,
    /// The number of bytes of the English text that match literal text in messages.
    matched_bytes: usize,
}

impl Parse {
    fn untranslated(text: &str) -> Self {
        Self { text: text.into(), matched_bytes: 0 }
    }
}

struct Search<'a> {
    messages: &'a [&'a Message],
    cache: BTreeMap<&'a str, Parse>,
    tries: usize,
    depth: usize,
}

impl<'a> Search<'a> {
    fn may_try(&mut self) -> bool {
        self.tries += 1;
        self.tries <= TRIES_MAX
    }

    fn best_parse(&mut self, text: &'a str) -> Parse {
        let (before, core, after) = edges(text);
        // A single word is a name, and is not translated.
        if !core.contains(' ') || self.messages.is_empty() || self.depth == DEPTH_MAX {
            return Parse::untranslated(text);
        }
        if !self.cache.contains_key(core) {
            self.depth += 1;
            let best = self.all_parses(core).into_iter().rev().max_by_key(|it| it.matched_bytes);
            self.depth -= 1;
            self.cache.insert(core, best.unwrap_or_else(|| Parse::untranslated(core)));
        }
        let Parse { text, matched_bytes: found } = &self.cache[core];
        let ends_a_sentence = *found > 0 && after.trim_end() == "." && !text.ends_with(|it: char| it.is_ascii());
        let after = if ends_a_sentence { &after.replace('.', "。") } else { after };
        Parse { text: [before, text, after].concat(), matched_bytes: *found }
    }

    /// Returns all parses of `text`. Splits at separators come first and so win ties: in `data: {0} is lost`, the
    /// placeholder does not absorb `data:`.
    fn all_parses(&mut self, text: &'a str) -> Vec<Parse> {
        let mut all = Vec::new();
        for (at, separator) in SEPARATORS.iter().flat_map(|separator| text.match_indices(separator)) {
            let (left, right) = text.split_at(at + separator.trim_end_matches('(').len());
            if !ends_in_quotation(left) && self.may_try() {
                let [left, right] = [left, right].map(|part| self.best_parse(part));
                // These two separators lose ties, because they also occur inside a placeholder, as in a list.
                let found = (left.matched_bytes + right.matched_bytes)
                    .saturating_sub(if matches!(separator, ", " | " (") { 2 } else { 0 });
                all.push(Parse { text: left.text + &right.text, matched_bytes: found });
            }
        }
        if let Some(inner) = text.strip_prefix('(').and_then(|it| it.strip_suffix(')')) {
            let Parse { text, matched_bytes: found } = self.best_parse(inner);
            all.push(Parse { text: format!("({text})"), matched_bytes: found });
        }
        for message in self.messages {
            if let Some(rest) = text.strip_prefix(&message.english.start) {
                self.match_placeholders(message, rest, &mut Vec::new(), &mut all);
            }
        }
        all
    }

    /// Adds to `all` every way in which `rest` can fill the remaining placeholders of `message`.
    fn match_placeholders(
        &mut self,
        message: &Message,
        rest: &'a str,
        filled: &mut Vec<&'a str>,
        all: &mut Vec<Parse>,
    ) {
        let Some((placeholder, words)) = message.english.placeholders.get(filled.len()) else {
            return all.extend(rest.is_empty().then(|| self.translate_with(message, filled)).flatten());
        };
        let is_last = filled.len() + 1 == message.english.placeholders.len();
        let ends: Vec<usize> = match (is_last, words.is_empty()) {
            (true, _) => rest.strip_suffix(words).map(str::len).into_iter().collect(),
            // The next placeholder follows directly, and its text starts with the separator.
            (false, true) => rest.match_indices([' ', ',', ';', ':']).map(|it| it.0).chain([rest.len()]).collect(),
            (false, false) => rest.match_indices(words).map(|it| it.0).collect(),
        };
        for (kind, rest) in ends.into_iter().map(|end| (&rest[..end], &rest[end + words.len()..])) {
            let is_word = !kind.is_empty() && !kind.contains(' ') && !kind.ends_with([',', ';']);
            let is_whole = !ends_in_quotation(kind) && kind.matches('(').count() == kind.matches(')').count();
            if (placeholder.kind != PlaceholderKind::Word || is_word) && is_whole && self.may_try() {
                filled.push(kind);
                self.match_placeholders(message, rest, filled, all);
                filled.pop();
            }
        }
    }

    /// Translates `message` with the placeholder values `filled`. Returns `None` if a repeated placeholder has
    /// different values, or if the match is only part of another sentence.
    fn translate_with(&mut self, message: &Message, filled: &[&'a str]) -> Option<Parse> {
        let mut texts = BTreeMap::new();
        let mut found = message.english.words().map(str::len).sum::<usize>();
        for (((placeholder, after), before), text) in
            message.english.placeholders.iter().zip(message.english.words()).zip(filled)
        {
            let parsed = if placeholder.kind == PlaceholderKind::Text {
                self.best_parse(text)
            } else {
                Parse::untranslated(text)
            };
            found += parsed.matched_bytes;
            let is_letter = char::is_alphanumeric;
            let continues =
                (before == " " || before.trim_end().ends_with(is_letter)) && text.trim_start().starts_with(is_letter);
            if placeholder.kind != PlaceholderKind::Quotation
                && (continues || after.trim_start().starts_with(is_letter))
            {
                if has_prose(&parsed.text) {
                    return None;
                }
                // A separator is more likely between sentences than inside one.
                found -= usize::from(SEPARATORS.iter().any(|separator| text.contains(separator)));
            }
            if *texts.entry(placeholder.name.as_str()).or_insert_with(|| parsed.text.clone()) != parsed.text {
                return None;
            }
        }
        Some(Parse { text: message.translation.substitute(|name| texts[name].clone()), matched_bytes: found })
    }
}
