//! What the command line says, in the language of who reads it (`docs/install.md`).
//!
//! Most sentences are not made here: they come from the daemon, from other members, from the cluster's log, and are English there, as
//! in the journal. So a sentence is translated where it is printed, by finding the message of the catalogue that it was made from
//! (`catalogue`). What is not found stays English.
//!
//! Invariants: English is never touched; names, commands and what is printed for programs are the same in every language.

mod catalogue;
mod cut;
#[cfg(test)]
mod tests;

use std::sync::{LazyLock, OnceLock};

use clap::Command;
use clap::builder::{Resettable, StyledStr};

use self::catalogue::Catalogue;
use crate::cluster::timeline::Language;
use crate::model::text::printable;

static JAPANESE: LazyLock<Catalogue> = LazyLock::new(|| Catalogue::read(include_str!("../../../po/ja.po")));

/// Of this process, as a locale is.
static SPOKEN: OnceLock<Language> = OnceLock::new();

/// From now on messages are in the language of `LC_ALL`, `LC_MESSAGES` or `LANG`. Without this call they are English.
pub fn follow_environment() {
    SPOKEN.get_or_init(|| of_environment(|name| std::env::var(name).ok()));
}

fn of_environment(variable: impl Fn(&str) -> Option<String>) -> Language {
    let said = ["LC_ALL", "LC_MESSAGES", "LANG"].into_iter().filter_map(variable).find(|code| !code.is_empty());
    Language::of(&said.unwrap_or_default())
}

pub(super) fn spoken() -> Language {
    SPOKEN.get().copied().unwrap_or_default()
}

fn catalogue(language: Language) -> Option<&'static Catalogue> {
    (language == Language::Japanese).then(|| &*JAPANESE)
}

/// Lines of English messages in that language, line by line.
#[must_use]
pub fn translate(language: Language, text: &str) -> String {
    catalogue(language).map_or_else(|| text.to_owned(), |it| it.translate(text))
}

/// Prepares a message for printing: translates it into the user's language, and escapes control characters.
pub(super) fn translated(text: &str) -> String {
    translate(spoken(), &printable(text))
}

/// A message that is known, with its holes still open.
pub(super) fn wording(language: Language, message: &str) -> String {
    catalogue(language).and_then(|it| it.wording(message)).unwrap_or_else(|| message.to_owned())
}

/// With its help translated, which has to be done before that is folded into lines.
pub(super) fn explained_in(language: Language, command: Command) -> Command {
    let Some(catalogue) = catalogue(language) else { return command };
    let say = |help: Option<&StyledStr>| -> Resettable<StyledStr> {
        help.map(|it| catalogue.translate(&it.to_string()).into()).into()
    };
    let [short, long] = [command.get_about(), command.get_long_about()].map(say);
    let command = command.about(short).long_about(long).mut_args(|argument| {
        let [short, long] = [argument.get_help(), argument.get_long_help()].map(say);
        argument.help(short).long_help(long)
    });
    command.mut_subcommands(|inner| explained_in(language, inner))
}
