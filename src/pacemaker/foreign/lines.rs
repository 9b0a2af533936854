//! Splits a script or a terminal transcript into commands: removes prompts, joins continued lines, and collects
//! here-documents. `transcript` interprets the result.

use std::collections::BTreeSet;

use super::crm;
use super::paste::{after_crm_prompt, after_prompt, is_cluster_command};
use super::shell::{self, Operator, Statement};
use super::step::{ImportStep, ImportSteps};

/// The most lines that one quoted string may span.
const QUOTED_LINES_MAX: usize = 200;

/// Reserved words that may have a command after them on the same line.
const KEYWORDS: [&str; 8] = ["if", "elif", "then", "else", "while", "until", "do", "{"];

/// Words that continue a pcs or crm command whose backslash was lost.
const SECTIONS: [&str; 8] = ["op", "meta", "params", "rule", "attributes", "utilization", "operations", "promotable"];

pub(super) struct ScriptEntry {
    pub(super) line: usize,
    pub(super) kind: EntryKind,
    /// Whether the transcript shows an error message as the command's output.
    pub(super) has_failed: bool,
}

pub(super) enum EntryKind {
    Shell(Statement, Option<HereDocument>),
    /// A line after a crmsh prompt, with the prompt's level.
    CrmPrompt(String, String),
    /// A crmsh statement without a prompt.
    CrmListing(String),
    /// A line with a quote that is not closed.
    Unclosed(String, char),
}

/// A here-document (`<<WORD`) in an imported shell script.
pub(super) struct HereDocument {
    pub(super) first_line: usize,
    pub(super) text: String,
    /// Whether the delimiter is quoted, so that variables are not expanded.
    pub(super) is_literal: bool,
}

#[derive(Default)]
struct LineReader<'a> {
    lines: Vec<&'a str>,
    next: usize,
    is_script: bool,
    /// Whether `# ` before a command is root's prompt, and not the start of a comment.
    has_root_prompts: bool,
    has_crm: bool,
    /// The variables that the text uses.
    variables: BTreeSet<&'a str>,
    /// The words that may be IDs of resources.
    ids: BTreeSet<&'a str>,
}

/// Returns the commands, and warnings about how `#` was read.
pub(super) fn entries(text: &str, is_script: bool) -> (Vec<ScriptEntry>, ImportSteps) {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let commented = (1..).zip(&lines).filter_map(|(number, line)| Some((number, after_hash(line)?)));
    let commented: Vec<(usize, &str)> = commented.filter(|_| !is_script).collect();
    let creates = |line: &str| line.contains(" create ") || line.contains(" primitive ") || line.contains(" setup ");
    let has_root_prompts =
        commented.iter().any(|(_, line)| creates(line)) && !lines.iter().any(|line| is_cluster_command(line));
    let warning = commented.first().map(|(line, _)| {
        let warning = match has_root_prompts {
            true => {
                "`#` before a command is read as root's prompt, here and below; delete commands that are commented out"
            }
            false => "`#` before a command is read as a comment, here and below; remove it where it is root's prompt",
        };
        (*line, ImportStep::Warning(warning.into()))
    });
    let has_crm =
        lines.iter().any(|line| line.starts_with("crm(") || line.contains("crm configure") || crm::is_listing(line));
    let used = text.split('$').skip(1).map(|rest| rest.trim_start_matches('{'));
    let variables = used.map(|rest| &rest[..shell::name_length(rest)]).collect();
    let words: Vec<&str> = text.split_whitespace().collect();
    let defines = |keyword: &str| ["primitive", "create", "group", "clone", "ms"].contains(&keyword);
    let ids = words.windows(2).filter(|pair| defines(pair[0])).map(|pair| pair[1]).collect();
    let mut reader = LineReader { lines, next: 0, is_script, has_root_prompts, has_crm, variables, ids };
    let mut entries = Vec::new();
    while reader.next < reader.lines.len() {
        reader.read(&mut entries);
    }
    (entries, warning.into_iter().collect())
}

/// Joins the continued lines of crmsh's input. Returns each statement with its line, counted from 0.
pub(super) fn crm_statements(text: &str) -> Vec<(usize, String)> {
    let lines = text.lines().map(str::trim).collect();
    let mut reader = LineReader { lines, ..LineReader::default() };
    let mut found = Vec::new();
    while let Some(line) = reader.take() {
        if !line.starts_with('#') {
            found.push((reader.next - 1, reader.joined(line, true)));
        }
    }
    found
}

fn after_hash(line: &str) -> Option<&str> {
    line.strip_prefix('#').filter(|rest| is_cluster_command(rest)).map(str::trim_start)
}

impl<'a> LineReader<'a> {
    fn take(&mut self) -> Option<&'a str> {
        let line = self.lines.get(self.next)?;
        self.next += 1;
        Some(line)
    }

    fn read(&mut self, entries: &mut Vec<ScriptEntry>) {
        let whole = self.take().unwrap_or_default();
        let line = self.next;
        let prompted = after_prompt(whole).filter(|_| !self.is_script);
        let prompted = prompted.or(after_hash(whole).filter(|_| self.has_root_prompts));
        let text = prompted.unwrap_or(whole);
        let kinds = if let Some((level, typed)) = after_crm_prompt(whole) {
            vec![EntryKind::CrmPrompt(level.to_owned(), self.joined(typed, true))]
        } else if text.starts_with('#') || text.is_empty() {
            return;
        } else if prompted.is_none() && self.has_crm && crm::is_statement(text) && !self.is_prose(text) {
            vec![EntryKind::CrmListing(self.joined(text, true))]
        } else {
            self.shell(text)
        };
        let mut output = self.lines[self.next..].iter().take(4).skip_while(|it| it.starts_with("Warning:"));
        let is_error = |it: &&str| it.starts_with("Error: ") || it.starts_with("ERROR: ") && !is_advisory(it);
        let has_failed = !self.is_script && output.next().is_some_and(is_error);
        entries.extend(kinds.into_iter().map(|kind| ScriptEntry { line, kind, has_failed }));
    }

    /// Joins the lines of one command. With `is_wrapped`, also those that continue it without a backslash.
    fn joined(&mut self, first: &str, is_wrapped: bool) -> String {
        let mut whole = first.to_owned();
        loop {
            let is_continued = whole.ends_with('\\') && !whole.ends_with("\\\\");
            if is_continued {
                whole.pop();
                // Web pages put blank lines between the lines of a command.
                while !self.is_script && self.lines.get(self.next) == Some(&"") {
                    self.next += 1;
                }
            }
            let Some(next) = self.lines.get(self.next) else { return whole };
            let is_new = is_cluster_command(next) && is_cluster_command(&whole) || after_crm_prompt(next).is_some();
            let next = next.strip_prefix("> ").filter(|_| !self.is_script).unwrap_or(next);
            if is_new || !(is_continued || is_wrapped && self.continues(next)) {
                return whole;
            }
            self.next += 1;
            if !next.starts_with("# ") {
                // Within a word, as after `=` or `,`, the shell joins lines without a blank.
                whole.extend([if is_continued && whole.ends_with(['=', ',', ';', ' ']) { "" } else { " " }, next]);
            } else if next.ends_with('\\') {
                whole.push('\\');
            }
        }
    }

    /// A sentence such as "order the resources so that" has only plain words, and names no resource.
    fn is_prose(&self, line: &str) -> bool {
        let words: Vec<&str> = line.split_whitespace().collect();
        let is_plain = line.chars().all(|it| it.is_ascii_lowercase() || it == ' ');
        is_plain && words.len() > 3 && words[2..].iter().all(|word| !self.ids.contains(word))
    }

    fn continues(&self, line: &str) -> bool {
        let first = line.split_whitespace().next().unwrap_or_default();
        let name = first.split_once('=').map(|(name, _)| name).filter(|name| !self.variables.contains(name));
        let is_option = |name: &str| {
            name.starts_with(|first: char| first.is_ascii_lowercase())
                && name.chars().all(|it| it.is_ascii_alphanumeric() || "_-".contains(it))
        };
        SECTIONS.contains(&first) && (line.contains(['=', ':', '\\']) || line == first)
            || ["clone", "master", "INFINITY", "-INFINITY"].contains(&first)
                && line.split_whitespace().nth(1).is_some_and(|it| it.contains('='))
            || name.is_some_and(is_option)
            || first.strip_prefix("--").is_some_and(is_option)
    }

    fn shell(&mut self, first: &str) -> Vec<EntryKind> {
        let is_command = is_cluster_command(first);
        // These commands take parameters. After others, a line with `=` is output.
        let takes_pairs = [
            " create ",
            " primitive ",
            " update ",
            " master ",
            " ms ",
            " clone ",
            " promotable ",
            " colocation add ",
            " constraint order ",
            " property set ",
            "configure property ",
        ];
        let is_wrapped = is_command && !self.is_script && takes_pairs.iter().any(|verb| first.contains(verb));
        let mut whole = self.joined(first, is_wrapped);
        let first_word = first.split_whitespace().next().unwrap_or_default();
        // In prose, an apostrophe opens no string.
        let may_span = self.is_script || is_command || first_word == "echo" || shell::assignment(first_word).is_some();
        let start = self.next;
        let length = whole.len();
        let statements = loop {
            let result = shell::statements(&whole);
            let is_open = result.is_err() || ["&&", "||", "|"].iter().any(|operator| whole.ends_with(operator));
            let is_next =
                |next: &&str| self.is_script || !is_command || !is_cluster_command(after_prompt(next).unwrap_or(next));
            let can_continue = may_span && self.next - start < QUOTED_LINES_MAX;
            match (result, self.lines.get(self.next).copied().filter(is_next).filter(|_| is_open && can_continue)) {
                (_, Some(next)) => {
                    self.next += 1;
                    let next = self.joined(next, false);
                    whole.extend(["\n", &next]);
                }
                (Ok(statements), None) => break statements,
                (Err(quote), None) => {
                    self.next = start;
                    whole.truncate(length);
                    return vec![EntryKind::Unclosed(whole, quote)];
                }
            }
        };
        let mut kinds = Vec::new();
        for mut statement in statements {
            // The body of a function may start on the line of its header.
            let brace = statement.words.iter().take(4).position(|word| word == "{" || word.ends_with("(){"));
            if let Some(brace) = brace.filter(|at| function_name(&statement.words[..=*at]).is_some()) {
                let header = Statement { words: statement.words.drain(..=brace).collect(), ..Statement::default() };
                kinds.push(EntryKind::Shell(header, None));
            }
            let count = statement.words.iter().take_while(|word| KEYWORDS.contains(&word.as_str())).count();
            for keyword in statement.words.drain(..count) {
                let keyword = Statement { operator: statement.operator, words: vec![keyword], ..Statement::default() };
                kinds.push(EntryKind::Shell(keyword, None));
                statement.operator = Operator::Sequence;
            }
            if !statement.words.is_empty() {
                let here_document =
                    statement.redirection(&["<<", "<<-"]).and_then(|delimiter| self.here_document(delimiter));
                kinds.push(EntryKind::Shell(statement, here_document));
            }
        }
        kinds
    }

    fn here_document(&mut self, delimiter: &str) -> Option<HereDocument> {
        let end = shell::unquoted(delimiter);
        let is_script = self.is_script;
        let typed = |line: &'a str| if is_script { line } else { line.strip_prefix("> ").unwrap_or(line) };
        let rest = &self.lines[self.next..];
        let length = rest.iter().position(|line| typed(line) == end).filter(|_| !end.is_empty())?;
        let text = rest[..length].iter().flat_map(|line| [typed(line), "\n"]).collect();
        let here_document = HereDocument { first_line: self.next + 1, text, is_literal: end != delimiter };
        self.next += length + 1;
        Some(here_document)
    }
}

/// crmsh prints these findings of `crm_verify` and of agents as errors, and keeps the change.
fn is_advisory(line: &str) -> bool {
    ["unpack_resources", "Resource start-up disabled", "parameter", "Warnings found"].iter().any(|it| line.contains(it))
}

/// The name in the header of a function definition.
pub(super) fn function_name(words: &[String]) -> Option<&str> {
    let words: Vec<&str> = words.iter().take(5).map(String::as_str).collect();
    let name = match words[..] {
        ["function", name] | ["function", name, "{" | "()"] | ["function", name, "()", "{"] => name,
        [name, "()" | "(){"] | [name, "()", "{"] => name,
        [name] | [name, "{"] if name.ends_with("()") || name.ends_with("(){") => name,
        _ => return None,
    };
    Some(name.trim_end_matches(['(', ')', '{']))
}
