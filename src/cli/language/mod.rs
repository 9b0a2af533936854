//! Translates command-line output into the user's language (`docs/install.md`).
//!
//! Most sentences come from the daemon, other members or the cluster log, where they are in English, as in the journal.
//! A sentence is therefore translated when it is printed, by finding the catalogue message that it was built from
//! (`catalogue`). Unmatched text stays in English.
//!
//! Invariants: English output is never changed. Names, commands and machine-readable output are the same in every
//! language.

mod catalogue;
mod cut;
#[cfg(test)]
mod tests;

use std::sync::{LazyLock, OnceLock};

use clap::Command;
use clap::builder::{Resettable, StyledStr};
use shimai_cluster::state::timeline::Language;
use shimai_model::text::printable;

use self::catalogue::MessageCatalogue;

static JAPANESE: LazyLock<MessageCatalogue> = LazyLock::new(|| MessageCatalogue::parse(include_str!("ja.po")));

/// The output language, which is process-wide like a locale.
static OUTPUT_LANGUAGE: OnceLock<Language> = OnceLock::new();

/// Sets the output language from `LC_ALL`, `LC_MESSAGES` or `LANG`. Without this call, messages are in English.
pub fn set_from_environment() {
    OUTPUT_LANGUAGE.get_or_init(|| from_environment(|name| std::env::var(name).ok()));
}

fn from_environment(variable: impl Fn(&str) -> Option<String>) -> Language {
    let locale = ["LC_ALL", "LC_MESSAGES", "LANG"].into_iter().filter_map(variable).find(|code| !code.is_empty());
    Language::of(&locale.unwrap_or_default())
}

pub(super) fn output_language() -> Language {
    OUTPUT_LANGUAGE.get().copied().unwrap_or_default()
}

fn catalogue(language: Language) -> Option<&'static MessageCatalogue> {
    (language == Language::Japanese).then(|| &*JAPANESE)
}

/// Translates English messages into `language`, line by line.
#[must_use]
pub fn translate(language: Language, text: &str) -> String {
    catalogue(language).map_or_else(|| text.to_owned(), |it| it.translate(text))
}

/// Prepares a message for printing: translates it into the user's language, and escapes control characters.
pub(super) fn translated(text: &str) -> String {
    translate(output_language(), &printable(text))
}

/// Translates a message template, keeping its placeholders. Returns an unknown message unchanged.
pub(super) fn translate_template(language: Language, message: &str) -> String {
    catalogue(language).and_then(|it| it.translate_template(message)).unwrap_or_else(|| message.to_owned())
}

/// Returns `command` with its help translated. This must happen before the help is wrapped into lines.
pub(super) fn translate_help(language: Language, command: Command) -> Command {
    let Some(catalogue) = catalogue(language) else { return command };
    let translate_text = |help: Option<&StyledStr>| -> Resettable<StyledStr> {
        help.map(|it| catalogue.translate(&it.to_string()).into()).into()
    };
    let [short, long] = [command.get_about(), command.get_long_about()].map(translate_text);
    let command = command.about(short).long_about(long).mut_args(|argument| {
        let [short, long] = [argument.get_help(), argument.get_long_help()].map(translate_text);
        argument.help(short).long_help(long)
    });
    command.mut_subcommands(|inner| translate_help(language, inner))
}
