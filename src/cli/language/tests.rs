//! Tests of sentence parsing, and of the invariants of every translation.

use std::collections::BTreeSet;

use clap::CommandFactory;
use proptest::prelude::*;
use shimai_cluster::commands::COMMANDS;
use shimai_cluster::state::timeline::{EventKind, TimelineEvent, format_events};
use shimai_cluster::status::Timestamp;

use super::catalogue::Format;
use super::*;
use crate::arguments::Arguments;

#[test]
fn first_non_empty_locale_variable_selects_the_language() {
    let found = |all: &[(&str, &str)]| {
        from_environment(|name| Some(all.iter().find(|(known, _)| *known == name)?.1.to_owned()))
    };
    assert_eq!(found(&[("LANG", "ja_JP.UTF-8")]), Language::Japanese);
    assert_eq!(found(&[("LANG", "ja_JP.UTF-8"), ("LC_ALL", "C")]), Language::English);
    assert_eq!(found(&[("LANG", "ja"), ("LC_ALL", "")]), Language::Japanese);
    assert_eq!(found(&[]), Language::English);
}

#[test]
fn a_sentence_is_taken_apart_into_its_messages() {
    let messages = [
        ("cannot write {path}: {why}", "{path} に書けません: {why:text}"),
        ("it is in use", "使用中です"),
        ("{nodes} are lost", "失われました: {nodes:text}"),
        ("{a} is like {a}", "{a} と同じ"),
        ("type `{command}`", "`{command:text}` を実行"),
    ];
    let head = include_str!("ja.po").split_inclusive("\n\n").next().unwrap().to_owned();
    let catalogue =
        MessageCatalogue::parse(&(head + &messages.map(|(a, b)| format!("msgid {a:?}\nmsgstr {b:?}\n\n")).concat()));
    for (english, expected) in [
        ("data: cannot write /x: it is in use\n", "data: /x に書けません: 使用中です\n"),
        ("cannot write /x: nobody knows this", "/x に書けません: nobody knows this"),
        ("  * it is in use.  up data (it is in use)", "  * 使用中です。  up data (使用中です)"),
        ("data: a, b are lost", "data: 失われました: a, b"),
        ("x is like x; x is like y", "x と同じ; x is like y"),
        ("type `it is in use`", "`it is in use` を実行"),
    ] {
        assert_eq!(catalogue.translate(english), expected);
    }
    for verbatim in
        ["it is in use no more", "cannot write a b: c", "x=\"a: it is in use; b\"", "node add a: it is in use"]
    {
        assert_eq!(catalogue.translate(verbatim), verbatim);
    }
}

#[test]
fn foreign_text_that_resembles_a_message_is_not_translated() {
    for foreign in [
        "nginx not started on a",
        "not started on a",
        "no password is set",
        "there is no lease yet",
        "database is not there",
        "Network is unreachable (os error 101)",
    ] {
        assert_eq!(JAPANESE.translate(foreign), foreign);
    }
}

#[test]
fn trailing_clause_is_not_absorbed_by_the_last_placeholder() {
    let translated = JAPANESE.translate("a changed 4 KiB without b since 2026-01-01 10:00:00 UTC, generation A1");
    assert_eq!(translated, "a は b と切断されている間に 4 KiB を変更しました (2026-01-01 10:00:00 UTC 以降)。世代 A1");
}

#[test]
fn translation_keeps_placeholders_commands_and_options() {
    let placeholders = |format: &Format| {
        format.placeholders.iter().map(|(placeholder, _)| placeholder.name.clone()).collect::<BTreeSet<_>>()
    };
    for message in JAPANESE.messages() {
        let english = message.english.open();
        let translation = message.translation.open();
        assert_eq!(placeholders(&message.english), placeholders(&message.translation), "{english}");
        let options = english.split(|it: char| !it.is_ascii_lowercase() && it != '-').filter(|it| it.starts_with("--"));
        for kept in english.split('`').skip(1).step_by(2).chain(options) {
            assert!(translation.contains(kept), "{translation} lacks {kept}");
        }
    }
}

/// Two messages that can produce the same text must have the same translation.
#[test]
fn no_message_is_taken_for_another_one() {
    let mistaken = JAPANESE.messages().filter(|it| !it.english.placeholders.is_empty()).filter_map(|message| {
        let follows_placeholder = |name: &str| message.english.open().contains(&["}{", name, "}"].concat());
        let fill = |name: &str| format!("{}_{name}_", if follows_placeholder(name) { " " } else { "" });
        let [english, translation] = [&message.english, &message.translation].map(|it| it.substitute(fill));
        let translated = JAPANESE.translate(&english);
        (translated != translation)
            .then(|| format!("{}\n    {translation}\n    {translated}\n", message.english.open()))
    });
    let mistaken: String = mistaken.collect();
    assert!(mistaken.is_empty(), "{mistaken}");
}

#[test]
fn suggested_commands_are_never_translated() {
    let mut commands: Vec<_> = COMMANDS.iter().map(|verb| format!("shimai {} {}", verb.path, verb.example)).collect();
    commands.extend(Arguments::command().get_subcommands().map(|it| format!("shimai {it} data")));
    for command in commands {
        assert_eq!(JAPANESE.translate(&command), command);
        assert_eq!(JAPANESE.translate(&format!("next: {command}")), format!("次の操作: {command}"));
    }
}

#[test]
fn all_help_is_translated() {
    fn help_texts(command: &Command) -> Vec<String> {
        let own =
            command.get_arguments().map(clap::Arg::get_help).chain([command.get_about(), command.get_long_about()]);
        own.flatten().map(ToString::to_string).chain(command.get_subcommands().flat_map(help_texts)).collect()
    }
    let mut all = help_texts(&translate_help(Language::Japanese, Arguments::command()));
    all.extend(COMMANDS.iter().map(|verb| JAPANESE.translate(verb.sentence)));
    all.retain(|help| help.is_ascii() && help.contains(' '));
    assert_eq!(all, [""; 0]);
}

/// Users' monitoring matches these phrases too.
#[test]
fn the_japanese_phrases_of_the_timeline_stay_as_they_are() {
    let all = EventKind::NON_STORAGE.map(|kind| {
        let services = vec!["S".into(), "T".into()];
        TimelineEvent {
            number: 1,
            cause: None,
            at: Timestamp(7),
            kind,
            node: "N".into(),
            services,
            detail: "{node}".into(),
        }
    });
    let texts: Vec<_> =
        format_events(&all, &|it| translate_template(Language::Japanese, it)).into_iter().map(|it| it.1).collect();
    let expected = "\
ノード N が参加しました
ノード N が応答しなくなりました
ノード N が離脱しました
ノード N のフェンシングを開始しました (実行: {node})
ノード N のフェンシングに成功しました (確認: {node})
ノード N のフェンシングに失敗しました: {node}
N からのフェイルオーバーを開始しました: S, T
N からのフェイルオーバーに成功しました: S, T
S, T が N で起動しました
S, T が N で停止しました
S, T が N で昇格しました
S, T が N で降格しました
S, T が {node} から N に移動しました
S, T が N で失敗しました: {node}
N が設定を変更しました: {node}";
    assert_eq!(texts.join("\n"), expected);
}

#[test]
fn translation_gives_up_on_text_with_too_many_parses() {
    for piece in ["a, ", "next: ", "( ", "a of b: "] {
        assert!(JAPANESE.translate(&(piece.repeat(1400 / piece.len()) + "all is well: end")).contains("end"));
    }
}

proptest! {
    #[test]
    fn no_name_is_lost_from_messages_within_messages(outer: prop::sample::Index, inner: prop::sample::Index) {
        let all: Vec<_> = JAPANESE.messages().map(|it| &it.english).filter(|it| !it.placeholders.is_empty()).collect();
        let english = outer.get(&all).substitute(|a| inner.get(&all).substitute(|b| format!("«{a}/{b}»")));
        let translated = JAPANESE.translate(&english);
        prop_assert!(english.split(['«', '»']).skip(1).step_by(2).all(|name| translated.contains(name)), "{english}\n{translated}");
    }
}
