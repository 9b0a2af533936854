//! Keeps the message catalogue in sync with the source, like `xgettext` and `msgmerge` (`CONTRIBUTING.md`).
//!
//! Messages are not marked in the source, so none can be forgotten. Every string of several words is a message, unless
//! it is for the log, a panic or a test, or is in one of [`EXCLUDED_MODULES`].

// A link to the file that the product uses, so that `cargo package` can build this crate.
#[path = "cut.rs"]
mod cut;

use std::fmt::Write;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use polib::catalog::Catalog;
use proc_macro2::{Delimiter, TokenStream, TokenTree};

const CATALOGUE: &str = "po/ja.po";

/// The PO flag for strings that need no translation, such as commands and parts of formats.
const VERBATIM: &str = "verbatim";

/// Modules whose strings are not user-facing messages of `shimai`.
const EXCLUDED_MODULES: &[&str] = &[
    "cli/language",
    // These reproduce the output of other programs.
    "cli/tools",
    "control/status",
    "metadata/dump/write",
    "pacemaker/agent_tools",
    // These hold command lines.
    "cli/foreign_commands/equivalents",
    "cli/foreign_commands/spellings",
    // These generate files and documents.
    "cli/demo/cluster/page",
    "cli/demo/cluster/scripts",
    "cluster/commands/render",
    "cluster/configuration/option_value",
    "config/dump",
    "config/sample",
    "watch/runbook",
    // These write to the log or the network.
    "api/http",
    "cluster/report/notification/message",
    "daemon/host/arguments",
    "daemon/host/otlp",
    "daemon/transport/http",
    "daemon/monitoring/alerts/mail",
    "daemon/monitoring/telemetry",
    "io/ring",
    "nbd/negotiation",
    "nbd/numbers",
    "nbd/session",
    "nbd/validate",
    "watch/metrics",
    "watch/snmp",
];

const LOG_AND_PANIC_MACROS: [&str; 7] = ["trace", "debug", "info", "warn", "error", "panic", "unreachable"];

/// The clap derives, whose doc comments become help text.
const CLAP_DERIVES: [&str; 4] = ["Parser", "Args", "Subcommand", "ValueEnum"];

/// Adds new messages to the catalogue untranslated, and removes obsolete ones.
pub(crate) fn update() -> Result<()> {
    fs::write(CATALOGUE, merged(&read()?)?)?;
    check()
}

/// Fails if the catalogue is out of date or has untranslated messages.
pub(crate) fn check() -> Result<()> {
    let catalogue = read()?;
    let is_current = merged(&catalogue)? == fs::read_to_string(CATALOGUE)?;
    ensure!(is_current, "{CATALOGUE} is out of date; next: cargo xtask messages");
    let open = catalogue.messages().filter(|it| !it.is_translated() && !it.flags().contains(VERBATIM));
    let open: Vec<&str> = open.map(|it| it.msgid()).collect();
    ensure!(open.is_empty(), "translate these in {CATALOGUE}, or flag them `#, {VERBATIM}`:\n{}", open.join("\n"));
    println!("{} messages are translated", catalogue.messages().filter(|it| it.is_translated()).count());
    Ok(())
}

fn read() -> Result<Catalog> {
    polib::po_file::parse(Path::new(CATALOGUE)).context(CATALOGUE)
}

/// Returns the catalogue's text, updated from the source. Lines are not wrapped, so that `grep` finds a message.
fn merged(known: &Catalog) -> Result<String> {
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let mut text = "msgid \"\"\nmsgstr \"\"\n".to_owned();
    text.extend(known.metadata.export_for_po().split_inclusive('\n').map(|line| quoted(line) + "\n"));
    let mut seen = std::collections::BTreeSet::new();
    for (file, message) in product_messages()?.into_iter().filter(|it| seen.insert(it.1.clone())) {
        let old = known.find_message(None, &message, None);
        writeln!(text, "\n#: {file}")?;
        if let Some(old) = old.filter(|it| !it.flags().is_empty()) {
            writeln!(text, "#, {}", old.flags())?;
        }
        let translation = old.and_then(|it| it.msgstr().ok()).unwrap_or_default();
        writeln!(text, "msgid {}\nmsgstr {}", quoted(&message), quoted(translation))?;
    }
    Ok(text)
}

/// All messages with their files, by the name of their package.
fn product_messages() -> Result<Vec<(String, String)>> {
    for module in EXCLUDED_MODULES {
        file_of(module).context("EXCLUDED_MODULES is out of date")?;
    }
    let modules = crate::run::product_packages()?.into_keys().collect::<Vec<_>>();
    Ok(modules.iter().map(|module| module_messages(module)).collect::<Result<Vec<_>>>()?.concat())
}

/// The source file of a module such as `cli/help` or `cluster/commands`.
fn file_of(module: &str) -> Result<String> {
    let mut files = [format!("src/{module}.rs"), format!("src/{module}/mod.rs")].into_iter();
    files.find(|file| Path::new(file).exists()).with_context(|| format!("module {module} has no file"))
}

/// The messages of a module and of the modules in it, each with its file.
fn module_messages(module: &str) -> Result<Vec<(String, String)>> {
    let file = file_of(module)?;
    let found = Extracted::of(&fs::read_to_string(&file).with_context(|| file.clone())?)?;
    let mut all: Vec<_> = found.messages.into_iter().map(|it| (file.clone(), it)).collect();
    for inner in found.modules.iter().map(|name| format!("{module}/{name}")) {
        if !EXCLUDED_MODULES.contains(&inner.as_str()) {
            all.extend(module_messages(&inner)?);
        }
    }
    Ok(all)
}

#[derive(Default)]
struct Extracted {
    messages: Vec<String>,
    modules: Vec<String>,
}

impl Extracted {
    fn of(source: &str) -> Result<Self> {
        let mut found = Self::default();
        found.walk(source.parse().map_err(|error| anyhow!("{error}"))?, false);
        Ok(found)
    }

    fn walk(&mut self, tokens: TokenStream, is_help: bool) {
        let mut tokens = tokens.into_iter();
        let mut last = [String::new(), String::new()];
        let mut comment = String::new();
        let mut is_clap_derive = false;
        while let Some(token) = tokens.next() {
            match (last.each_ref().map(String::as_str), &token) {
                ([_, "#"] | ["#", "!"], TokenTree::Group(attribute)) => {
                    let text = attribute.stream().to_string();
                    let words: Vec<&str> = text.split([' ', '(', ')', ',']).filter(|it| !it.is_empty()).collect();
                    match words.as_slice() {
                        ["cfg", "test"] | ["cfg", "all", "test", ..] => drop(tokens.find(ends_an_item)),
                        ["derive", traits @ ..] => is_clap_derive |= traits.iter().any(|it| CLAP_DERIVES.contains(it)),
                        ["doc", ..] => comment.extend(attribute.stream().into_iter().filter_map(|it| string(&it))),
                        ["command", "flatten"] | ["arg", "skip"] => comment.clear(),
                        ["error" | "command" | "arg", ..] => self.walk(attribute.stream(), false),
                        _ => {}
                    }
                }
                (_, TokenTree::Ident(_)) if is_help || is_clap_derive => self.add(&std::mem::take(&mut comment)),
                (_, TokenTree::Ident(_)) => comment.clear(),
                (["mod", name], TokenTree::Punct(_)) => self.modules.push(name.to_owned()),
                ([".", "expect"], _) => {}
                ([name, "!"], _) if LOG_AND_PANIC_MACROS.contains(&name) || name.contains("assert") => {}
                (_, TokenTree::Group(group)) => self.walk(group.stream(), is_help || is_clap_derive),
                _ => string(&token).into_iter().for_each(|text| self.add(&text)),
            }
            is_clap_derive &= !ends_an_item(&token);
            let word = if matches!(token, TokenTree::Group(_)) { String::new() } else { token.to_string() };
            last = [std::mem::take(&mut last[1]), word];
        }
    }

    fn add(&mut self, format: &str) {
        let text = normalize_placeholders(format);
        let messages = cut::cells(&text).filter(|cell| has_words(cell)).map(|cell| cut::edges(cell).1);
        self.messages.extend(messages.filter(|it| it.contains(' ')).map(str::to_owned));
    }
}

fn ends_an_item(token: &TokenTree) -> bool {
    match token {
        TokenTree::Group(group) => group.delimiter() == Delimiter::Brace,
        other => other.to_string() == ";",
    }
}

/// Returns the value of a string literal. An empty one becomes a newline, since it separates paragraphs in a doc
/// comment.
fn string(token: &TokenTree) -> Option<String> {
    let TokenTree::Literal(literal) = token else { return None };
    let value = litrs::StringLit::parse(literal.to_string()).ok()?.value().to_owned();
    Some(if value.is_empty() { "\n".into() } else { value })
}

/// Numbers the placeholders and strips their format specs: `{} of {all:>5}` becomes `{0} of {all}`.
fn normalize_placeholders(format: &str) -> String {
    let mut text = String::new();
    let mut rest = format;
    let mut numbers = (0..).map(|it: u32| it.to_string()).filter(|it| !format.contains(&format!("{{{it}}}")));
    while let Some((before, after)) = rest.split_once('{') {
        text += &before.replace("}}", "}");
        text.push('{');
        rest = after.strip_prefix('{').unwrap_or(after);
        if let Some((placeholder, after)) =
            after.split_once('}').filter(|(placeholder, _)| !placeholder.contains(['{', ' ']))
        {
            text.extend(
                placeholder.split(':').next().filter(|it| !it.is_empty()).map(Into::into).or_else(|| numbers.next()),
            );
            text.push('}');
            rest = after;
        }
    }
    text + &rest.replace("}}", "}")
}

/// True if `cell` has words outside its placeholders, and does not start like a command or markup.
fn has_words(cell: &str) -> bool {
    let mut outside = cell.split('}').filter_map(|it| it.split('{').next());
    !cell.starts_with(['[', '|', '#', '<'])
        && !cell.contains('\x1b')
        && outside.any(|it| it.as_bytes().windows(2).any(|pair| pair.iter().all(u8::is_ascii_lowercase)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_errors_help_and_strings_but_not_logs_panics_or_tests() {
        let source = r#"
            mod inner;
            #[cfg(test)] mod tests;
            /// Not help
            enum Error { #[error("{0} has {{ {} }} at {place:?}", 1)] Bad }
            #[derive(Args)] pub(crate) struct On {
                /// What it is
                /// done to.
                target: u8 }
            fn say() {
                warn!("a line of the log");
                assert_eq!(it.expect("it is there"), "a panic");
                it.expect("it is there").tell("  * first line:\nsecond line    its note", "word", "{a} {b}");
            }"#;
        let found = Extracted::of(source).unwrap();
        assert_eq!(found.modules, ["inner"]);
        let expected = ["{0} has { {1} } at {place}", "What it is done to", "first line", "second line", "its note"];
        assert_eq!(found.messages, expected);
    }
}
