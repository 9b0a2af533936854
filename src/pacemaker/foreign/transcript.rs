//! Interprets scripts and terminal transcripts: variables, loops over fixed lists, functions and here-documents.
//!
//! No command is executed, so a condition has a result only if it compares known values. A change that depends on
//! another one is left out, unless the condition only selects the host or tests whether the change was already made.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::lines::{self, EntryKind, HereDocument, function_name};
use super::paste::{self, PROGRAMS, program};
use super::script::Script;
use super::shell::{self, Operator, Statement, UNKNOWN, Variables};
use super::step::{ImportStep, ImportSteps, SourceTool, Words, at, unknown_value};
use super::{crm, pcs, tools};

/// Limits for nested blocks and calls, and for the statements that loops and functions expand to.
const DEPTH_MAX: usize = 24;
const STATEMENTS_MAX: usize = 200_000;

/// Programs that run their arguments as a command.
const WRAPPERS: [&str; 13] =
    ["sudo", "env", "time", "exec", "nohup", "command", "timeout", "eval", "docker", "podman", "lxc", "RUN", "!"];

/// Programs that run a string or their standard input as a script.
const SHELLS: [&str; 6] = ["ssh", "sh", "bash", "su", "vagrant", "pdsh"];

pub(super) fn steps(text: &str) -> ImportSteps {
    let is_script = text.trim_start().starts_with("#!");
    let mut interpreter = Interpreter { is_script, ..Interpreter::default() };
    interpreter.text(&if is_script { text.to_owned() } else { paste::without_markup(text) }, 0, is_script);
    let Interpreter { mut steps, pcs, statements, .. } = interpreter;
    steps.extend(pcs.finish());
    if statements > STATEMENTS_MAX {
        steps = vec![(0, ImportStep::LeftOut(format!("the script runs more than {STATEMENTS_MAX} commands")))];
    }
    crm::definitions_first(steps)
}

#[derive(Default)]
struct Interpreter {
    steps: ImportSteps,
    variables: Variables,
    /// The text of files that the script writes, by name without directory.
    files: BTreeMap<String, String>,
    pcs: pcs::PcsSession,
    /// Whether the file starts with `#!`, and so has no prose.
    is_script: bool,
    depth: usize,
    statements: usize,
}

/// Nodes join by hand in any case, so unknown node names do not stop the import.
fn unknown_argument(part: &str, words: &[String]) -> ImportStep {
    match unknown_value(part) {
        ImportStep::LeftOut(why) if words.windows(2).any(|pair| pair == ["cluster", "setup"]) => {
            ImportStep::Warning(why)
        }
        step => step,
    }
}

fn unknown_condition() -> ImportStep {
    ImportStep::LeftOut(
        "this condition or loop cannot be evaluated, because no shell is run; keep only the commands that apply".into(),
    )
}

impl Interpreter {
    fn text(&mut self, text: &str, offset: usize, is_script: bool) {
        let (entries, warnings) = lines::entries(text, is_script);
        self.steps.extend(warnings);
        let script = Script::new(entries, offset, is_script);
        self.run(&script, 0..script.entries.len());
        let used: BTreeSet<&String> = (0..script.entries.len())
            .filter(|index| function_name(script.words(*index)).is_none())
            .flat_map(|index| script.words(index))
            .collect();
        for (name, body) in script.functions.iter().filter(|(name, _)| !used.contains(name)) {
            if !self.branch(&script, body.clone()).is_empty() {
                let why = format!("the function {name} is never called; add the call, or delete the function");
                self.steps.push((script.line(body.start - 1), ImportStep::LeftOut(why)));
            }
        }
    }

    fn run(&mut self, script: &Script, range: Range<usize>) {
        if self.depth >= DEPTH_MAX {
            return self.steps.push((script.offset, unknown_condition()));
        }
        self.depth += 1;
        let mut index = range.start;
        let mut chain = range.start;
        while index < range.end && self.statements <= STATEMENTS_MAX {
            self.statements += 1;
            let end = script.ends.get(&index).copied().unwrap_or(index);
            let operator = match &script.entries[index].kind {
                EntryKind::Shell(statement, _) => statement.operator,
                _ => Operator::Sequence,
            };
            chain = if operator == Operator::Sequence { index } else { chain };
            let is_test =
                ["[", "[[", "test", "grep"].iter().any(|it| script.words(chain).first().is_some_and(|word| word == it));
            if operator == Operator::Or || operator == Operator::And && is_test {
                let variables = self.variables.clone();
                let steps = self.collect(|this| this.entry(script, index, end));
                self.invalidate_changed_variables(&variables);
                self.conditional(
                    script.line(index),
                    vec![steps],
                    script.is_guard(chain.max(index.saturating_sub(8))..index),
                );
            } else if script.is_script
                && self.depth == 1
                && operator == Operator::Sequence
                && script.words(index).first().is_some_and(|it| it == "exit")
            {
                if !self.branch(script, index + 1..range.end).is_empty() {
                    let warning = "the script exits here, so the commands below are not imported";
                    self.steps.push((script.line(index), ImportStep::Warning(warning.into())));
                }
                break;
            } else {
                self.entry(script, index, end);
            }
            index = end + 1;
        }
        self.depth -= 1;
    }

    fn collect(&mut self, run: impl FnOnce(&mut Self)) -> ImportSteps {
        let start = self.steps.len();
        run(self);
        self.steps.split_off(start)
    }

    /// Returns the steps of commands that may or may not run. The variables that they change become unknown.
    fn branch(&mut self, script: &Script, range: Range<usize>) -> ImportSteps {
        let variables = self.variables.clone();
        let steps = self.collect(|this| this.run(script, range));
        self.invalidate_changed_variables(&variables);
        steps
    }

    fn invalidate_changed_variables(&mut self, before: &Variables) {
        let changed = self.variables.iter_mut().filter(|(name, value)| before.get(*name) != Some(&**value));
        changed.for_each(|(_, value)| UNKNOWN.clone_into(value));
    }

    /// The result of a condition that only compares known values.
    fn evaluate(&self, script: &Script, condition: Range<usize>) -> Option<bool> {
        let words = self.expand(script.words(condition.start)).ok().filter(|_| condition.len() == 1)?;
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let (["[" | "[[", test @ .., "]" | "]]"] | ["test", test @ ..]) = &words[..] else { return None };
        let number = |text: &str| text.parse::<i64>().ok();
        match *test {
            [left, operator @ ("=" | "==" | "!="), right] if !right.contains(['*', '?', '[']) => {
                Some((left == right) == (operator != "!="))
            }
            [left, operator @ ("-eq" | "-ne"), right] => Some((number(left)? == number(right)?) == (operator == "-eq")),
            [operator @ ("-z" | "-n"), text] => Some(text.is_empty() == (operator == "-z")),
            _ => None,
        }
    }

    /// The branch of an `if` that runs, if all conditions up to it are known. `marks` are its keywords and its end.
    fn known_branch(&self, script: &Script, mut start: usize, mut marks: &[usize]) -> Option<Range<usize>> {
        while let [then, next, rest @ ..] = marks {
            if self.evaluate(script, start + 1..*then)? {
                return Some(then + 1..*next);
            }
            match rest {
                [] => return Some(0..0),
                [end] => return Some(next + 1..*end),
                _ => (start, marks) = (*next, rest),
            }
        }
        None
    }

    /// Keeps the first branch that has steps, so that `--partial` drops only the condition.
    fn conditional(&mut self, line: usize, mut branches: Vec<ImportSteps>, is_guard: bool) {
        branches.retain(|steps| !steps.is_empty());
        let Some(first) = branches.first() else { return };
        let removes = first.iter().any(|(_, step)| matches!(step, ImportStep::Remove(_)));
        if is_guard && branches.len() == 1 && !removes {
            let warning = "this condition is not evaluated; the commands that depend on it are imported";
            self.steps.push((line, ImportStep::Warning(warning.into())));
        } else {
            self.steps.push((line, unknown_condition()));
        }
        self.steps
            .extend(branches.swap_remove(0).into_iter().filter(|(_, step)| !matches!(step, ImportStep::Remove(_))));
    }

    fn entry(&mut self, script: &Script, index: usize, end: usize) {
        if end > index {
            return self.block(script, index, end);
        }
        let entry = &script.entries[index];
        let line = script.line(index);
        let steps = self.collect(|this| match &entry.kind {
            EntryKind::Shell(statement, _) => this.statement(script, index, statement),
            EntryKind::CrmPrompt(level, text) => {
                this.steps.extend(at(line, crm::CrmSession::at(level, SourceTool::Crm).line(text)))
            }
            EntryKind::CrmListing(text) => {
                this.steps.extend(at(line, crm::CrmSession::at("", SourceTool::Listing).line(text)))
            }
            EntryKind::Unclosed(text, quote) if paste::is_cluster_command(text) => {
                this.steps.push((line, ImportStep::LeftOut(format!("the quote {quote} is not closed"))));
            }
            EntryKind::Unclosed(text, _) => this.report_embedded_command(line, text),
        });
        if entry.has_failed && steps.iter().any(|(_, step)| !step.is_warning()) {
            let warning = "the next line shows that this command failed, so it is not imported";
            return self.steps.push((line, ImportStep::Warning(warning.into())));
        }
        self.steps.extend(steps);
    }

    fn block(&mut self, script: &Script, start: usize, end: usize) {
        let words = script.words(start);
        let line = script.line(start);
        let marks = script.keywords(start + 1..end, &["then", "do", "elif", "else"]);
        let body = marks.first().map_or(start, |mark| *mark);
        let list =
            words.get(2).filter(|word| words[0] == "for" && *word == "in").and_then(|_| self.expand(&words[3..]).ok());
        if let Some(branch) =
            self.known_branch(script, start, &[&marks[..], &[end]].concat()).filter(|_| words[0] == "if")
        {
            return self.run(script, branch);
        }
        match (words[0].as_str(), list) {
            ("{", _) => self.run(script, start + 1..end),
            (_, Some(list))
                if !list.iter().any(|word| word.contains(['*', '?'])) && !script.may_skip_commands(body..end) =>
            {
                for value in list {
                    self.statements += 1;
                    self.variables.insert(words[1].clone(), value);
                    self.run(script, body + 1..end);
                }
            }
            ("if" | "for" | "while" | "until" | "case", _) => {
                self.variables
                    .extend(words.get(1).filter(|_| words[0] == "for").map(|name| (name.clone(), UNKNOWN.into())));
                self.run(script, start + 1..body);
                let ends = marks.iter().skip(1).copied().chain([end]);
                let starts = [body].into_iter().chain(marks.iter().skip(1).copied());
                let branches = starts.zip(ends).map(|(from, to)| self.branch(script, from + 1..to)).collect();
                // `$?` is the result of the pipeline before the condition.
                let tests_status = script.words(start + 1).iter().any(|word| word.contains("$?"));
                let condition = start.saturating_sub(if tests_status { 2 } else { 0 })..body;
                self.conditional(line, branches, script.is_guard(condition));
            }
            // A function runs where it is called.
            _ => {}
        }
    }

    fn expand(&self, words: &[String]) -> Result<Words, shell::UnknownValue> {
        Ok(words.iter().map(|word| shell::expand(word, &self.variables)).collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// Applies assignments. Returns false if the words are something else.
    fn assign(&mut self, words: &[String]) -> bool {
        let first = words[0].as_str();
        if ["read", "unset"].contains(&first) {
            self.variables.extend(words[1..].iter().map(|name| (name.clone(), UNKNOWN.into())));
            return true;
        }
        if let ("set", Some(Ok(arguments))) =
            (first, words.get(1).filter(|it| *it == "--").map(|_| self.expand(&words[1..])))
        {
            self.set_arguments(&arguments);
            return true;
        }
        let declares = ["export", "readonly", "local", "declare", "typeset"].contains(&first);
        if let Some((name, _)) = first.split_once("+=") {
            self.variables.insert(name.to_owned(), UNKNOWN.into());
        }
        if !declares && !words.iter().all(|word| shell::assignment(word).is_some()) {
            return false;
        }
        for (name, value) in words.iter().filter_map(|word| shell::assignment(word)) {
            let value = shell::value(value, &self.variables).unwrap_or_else(|| UNKNOWN.into());
            self.variables.insert(name.to_owned(), value);
        }
        true
    }

    fn statement(&mut self, script: &Script, index: usize, statement: &Statement) {
        let line = script.line(index);
        let mut raw = statement.words.clone();
        // Parentheses of a subshell, or the pattern of a `case` branch.
        if raw.len() > 1 && raw[0].ends_with(')') && !raw[0].contains('(') {
            raw.remove(0);
        }
        raw[0] = raw[0].trim_start_matches('(').to_owned();
        let text = raw.join(" ");
        if let Some(last) = raw.last_mut().filter(|_| text.ends_with(')') && !text.contains('(')) {
            last.pop();
        }
        if self.assign(&raw) {
            return self.report_embedded_command(line, text.split_once("$(").map_or("", |(_, inner)| inner));
        }
        // A word with an unknown value stays as it is written. That matters only in a command that changes something.
        let mut unknown = None;
        let mut expand = |word: &String| {
            shell::expand(word, &self.variables).unwrap_or_else(|part| {
                unknown.get_or_insert(part.to_string());
                vec![shell::unquoted(word)]
            })
        };
        let first = raw.iter().position(|word| shell::assignment(word).is_none()).unwrap_or_default();
        let words: Words = raw[first..].iter().flat_map(&mut expand).collect();
        let Some(name) = words.first().map(|word| program(word)) else { return };
        if let Some(body) = script.functions.get(name) {
            return self.call(script, body.clone(), &words, unknown.is_none());
        }
        let is_wrapper = WRAPPERS.contains(&name) || SHELLS.contains(&name);
        let start = words.iter().position(|word| PROGRAMS.contains(&program(word))).filter(|at| *at == 0 || is_wrapper);
        let input = self.input(script, index);
        let steps = self.collect(|this| match start {
            Some(start) => this.cluster_command(line, &words[start..], statement, input),
            None => this.other_command(script, index, &words, input),
        });
        match unknown.filter(|_| start.is_some() && steps.iter().any(|(_, step)| !step.is_warning())) {
            Some(part) => self.steps.push((line, unknown_argument(&part, &words))),
            None => self.steps.extend(steps),
        }
    }

    /// Sets `$1` and the others. The first word is `$0`.
    fn set_arguments(&mut self, words: &[String]) {
        self.variables.extend(words.iter().enumerate().map(|(place, word)| (place.to_string(), word.clone())));
        self.variables.extend(["@", "*"].map(|name| (name.to_owned(), words[1..].join(" "))));
    }

    fn call(&mut self, script: &Script, body: Range<usize>, words: &[String], are_known: bool) {
        let is_argument =
            |name: &String| name.starts_with(|first: char| first.is_ascii_digit() || "@*".contains(first));
        let outer: Variables =
            self.variables.iter().filter(|it| is_argument(it.0)).map(|(a, b)| (a.clone(), b.clone())).collect();
        self.variables.retain(|name, _| !is_argument(name));
        if are_known {
            self.set_arguments(words);
        } else if words.iter().any(|word| PROGRAMS.contains(&program(word))) {
            self.report_embedded_command(script.line(body.start), &words.join(" "));
        }
        self.run(script, body);
        self.variables.retain(|name, _| !is_argument(name));
        self.variables.extend(outer);
    }

    /// The standard input of a statement, with the number of its first line.
    fn input(&self, script: &Script, index: usize) -> Option<(usize, String)> {
        let EntryKind::Shell(statement, document) = &script.entries[index].kind else { return None };
        if let Some(document) = document {
            return Some(self.document(script, document));
        }
        let line = script.line(index);
        if let Some(word) = statement.redirection(&["<<<"]) {
            return shell::value(word, &self.variables).map(|text| (line, text));
        }
        match &script.entries[index.checked_sub(1).filter(|_| statement.operator == Operator::Pipe)?].kind {
            EntryKind::Shell(_, Some(document)) => Some(self.document(script, document)),
            EntryKind::Shell(before, None) => self.printed(&before.words).map(|text| (line, text)),
            _ => None,
        }
    }

    fn document(
        &self,
        script: &Script,
        HereDocument { first_line, text, is_literal }: &HereDocument,
    ) -> (usize, String) {
        (first_line + script.offset, if *is_literal { text.clone() } else { shell::expand_text(text, &self.variables) })
    }

    /// What `echo` or `printf` prints.
    fn printed(&self, words: &[String]) -> Option<String> {
        let arguments = words.split_first().filter(|(name, _)| ["echo", "printf"].contains(&name.as_str()))?.1;
        let arguments = self.expand(arguments).ok()?;
        let options = arguments.iter().take_while(|word| ["-e", "-n"].contains(&word.as_str())).count();
        Some(arguments[options..].join(" ").replace("\\n", "\n"))
    }

    fn cluster_command(
        &mut self,
        line: usize,
        words: &[String],
        statement: &Statement,
        input: Option<(usize, String)>,
    ) {
        let arguments: Vec<&str> = words[1..].iter().map(String::as_str).collect();
        let file = |operator| statement.redirection(&[operator]).and_then(|word| shell::value(word, &self.variables));
        let steps = match program(&words[0]) {
            "shimai" => vec![ImportStep::Command(words[1..].to_vec())],
            "pcs" => self.pcs.command(line, &arguments, file(">")),
            "crm" => {
                let mut session = crm::CrmSession::at("", SourceTool::Crm);
                let steps = session.invocation(&arguments);
                let is_piped = statement.operator == Operator::Pipe && input.is_none();
                let source = file("<").or(is_piped.then(|| "-".to_owned())).filter(|_| session.reads_input());
                if let Some((first_line, text)) = input.filter(|_| session.reads_input()) {
                    return self.steps.extend(session.text(&text, first_line));
                }
                steps.into_iter().chain(source.map(ImportStep::Include)).collect()
            }
            name => tools::steps(name, &arguments, input.map(|(_, text)| text), &self.files),
        };
        // The statements of a file that the script writes were imported there.
        let is_written =
            |step: &ImportStep| matches!(step, ImportStep::Include(file) if self.files.contains_key(program(file)));
        let steps: Vec<ImportStep> = steps.into_iter().filter(|step| !is_written(step)).collect();
        match shell::placeholder(words)
            .filter(|_| steps.iter().any(|step| !step.is_warning()) && !words[0].ends_with("cibadmin"))
        {
            Some(word) => self.steps.push((line, unknown_argument(word, words))),
            None => self.steps.extend(at(line, steps)),
        }
    }

    fn other_command(&mut self, script: &Script, index: usize, words: &[String], input: Option<(usize, String)>) {
        let (line, EntryKind::Shell(statement, _)) = (script.line(index), &script.entries[index].kind) else { return };
        let name = words.iter().map(|word| program(word)).find(|word| *word != "sudo" && !word.starts_with('-'));
        let name = name.unwrap_or_default();
        let is_wrapped =
            WRAPPERS.contains(&program(&words[0])) && words.iter().any(|word| SHELLS.contains(&program(word)));
        if SHELLS.contains(&name) || is_wrapped || name == "eval" {
            let strings = words.iter().filter(|word| word.contains(' ')).map(|word| (line, word.clone()));
            for (first_line, text) in strings.chain(input) {
                self.text(&text, first_line - 1, true);
            }
            return;
        }
        let target = statement.redirection(&[">", ">>"]).and_then(|word| shell::value(word, &self.variables));
        let target = target.or(words.last().filter(|_| name == "tee").cloned());
        let content = input.or_else(|| self.printed(&statement.words).map(|text| (line, text)));
        match (target, content) {
            (Some(target), Some((first_line, text))) => {
                if text.lines().any(crm::is_listing) {
                    self.steps.extend(crm::CrmSession::at("", SourceTool::Listing).text(&text, first_line));
                } else {
                    (first_line..).zip(text.lines()).for_each(|(line, text)| self.report_embedded_command(line, text));
                }
                if text.lines().any(crm::is_listing) || text.trim_start().starts_with('<') {
                    self.files.insert(program(&target).to_owned(), text);
                }
            }
            _ if ["echo", "printf", "logger", "man", "Usage:", "usage:"].contains(&name) => {}
            _ if ["op", "meta", "params"].contains(&name) && words.iter().any(|word| word.contains('=')) => {
                let why = "this line seems to continue a command; join it to that command with a backslash";
                self.steps.push((line, ImportStep::LeftOut(why.into())));
            }
            _ if words[0].starts_with('$')
                && script.is_script
                && words.get(1).is_some_and(|it| pcs::is_subcommand(it) || it == "configure") =>
            {
                self.steps.push((line, unknown_value(&words[0])));
            }
            _ => self.report_embedded_command(line, &words.join(" ")),
        }
    }

    /// Reports a command that stands inside other text, where it may or may not have run.
    fn report_embedded_command(&mut self, line: usize, text: &str) {
        let found = text
            .split('`')
            .filter(|_| !text.trim_start().starts_with('#'))
            .find_map(|part| self.embedded_command(part));
        let Some((name, is_certain)) = found else { return };
        let why = format!("a {name} command stands inside other text; put it on a line of its own, or delete it");
        self.steps.push((line, if is_certain { ImportStep::LeftOut(why) } else { ImportStep::Warning(why) }));
    }

    /// The program that the text calls to change something, and whether the text can be anything but prose.
    fn embedded_command(&self, text: &str) -> Option<(&'static str, bool)> {
        if crm::is_listing(text) {
            return Some(("crm", true));
        }
        let words: Vec<&str> = text.split_whitespace().map(|word| word.trim_matches(['"', '\'', '(', ')'])).collect();
        let tool = |word: &str| {
            let last = word.rsplit(|it: char| !it.is_ascii_alphabetic() && it != '_').next();
            PROGRAMS.into_iter().find(|name| last.is_some_and(|last| last.eq_ignore_ascii_case(name)))
        };
        let (start, name) = words.iter().enumerate().find_map(|(at, word)| Some((at, tool(word)?)))?;
        let arguments = &words[start + 1..];
        let steps = match name {
            "pcs" => pcs::PcsSession::default().command(0, arguments, None),
            "crm" => crm::CrmSession::at("", SourceTool::Crm).invocation(arguments),
            "shimai" => Vec::new(),
            name => tools::steps(name, arguments, None, &self.files),
        };
        let has_syntax =
            arguments.iter().any(|word| word.contains(['=', ':']) || ["then", "with", "prefers"].contains(word));
        let is_certain = self.is_script || has_syntax;
        let matters = |step: &ImportStep| {
            step.is_change() || is_certain && name == "pcs" && matches!(step, ImportStep::LeftOut(_))
        };
        (arguments.len() > 2 && steps.iter().any(matters)).then_some((name, is_certain))
    }
}
