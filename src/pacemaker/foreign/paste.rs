//! Undoes what terminals, editors and web pages do to text: colour codes, line ends, typography and prompts.

/// Programs that read or change a cluster's configuration.
pub(super) const PROGRAMS: [&str; 10] = [
    "pcs",
    "crm",
    "shimai",
    "crm_attribute",
    "crm_resource",
    "crm_standby",
    "cibadmin",
    "stonith_admin",
    "ccs",
    "crm_ticket",
];

/// A longer start of a line is not a prompt.
const PROMPT_BYTES_MAX: usize = 120;

/// Markup that stays in commands copied from the source of a web page, and its replacement.
const MARKUP: [(&str, &str); 20] = [
    ("<pre>", ""),
    ("</pre>", ""),
    ("<code>", ""),
    ("</code>", ""),
    ("<b>", ""),
    ("</b>", ""),
    ("<strong>", ""),
    ("</strong>", ""),
    ("<p>", ""),
    ("</p>", ""),
    ("<br>\n", "\n"),
    ("<br/>\n", "\n"),
    ("<br>", "\n"),
    ("<br/>", "\n"),
    ("&nbsp;", " "),
    ("&quot;", "\""),
    ("&#39;", "'"),
    ("&lt;", "<"),
    ("&gt;", ">"),
    ("&amp;", "&"),
];

/// Returns the text as it was typed. Every line keeps its number.
pub(super) fn clean(text: &str) -> String {
    let text = text.replace("\r\r\n", "\n").replace("\r\n", "\n").replace("^[[", "\u{1b}[");
    let separator = if text.trim_end().contains('\n') { '\n' } else { '\r' };
    let mut cleaned = String::with_capacity(text.len());
    for line in text.split(separator) {
        // A terminal prints what follows a carriage return over what precedes it.
        let visible = line.split('\r').map(without_controls).rfind(|part| !part.is_empty()).unwrap_or_default();
        normalize_typography(&visible, &mut cleaned);
        cleaned.push('\n');
    }
    cleaned
}

/// Removes HTML tags and entities from text that is not XML.
pub(super) fn without_markup(text: &str) -> String {
    MARKUP.iter().fold(text.to_owned(), |text, (markup, plain)| text.replace(markup, plain))
}

fn without_controls(line: &str) -> Vec<char> {
    let mut visible = Vec::new();
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            '\u{1b}' => {
                let _ = match characters.next() {
                    Some('[') => characters.find(|end| ('@'..='~').contains(end)),
                    Some(']') => characters.find(|end| matches!(end, '\u{7}' | '\\')),
                    Some('(' | ')') => characters.next(),
                    _ => None,
                };
            }
            '\u{8}' => drop(visible.pop()),
            '\u{feff}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{ad}' => {}
            // Printed guides mark a wrapped line with an arrow.
            '\u{21aa}' => {}
            _ if character.is_control() && character != '\t' => {}
            _ => visible.push(character),
        }
    }
    visible
}

/// Replaces typographic spaces, quotes and dashes. Between plain quotes they are data, and stay.
fn normalize_typography(line: &[char], into: &mut String) {
    let mut at = 0;
    while let Some(&character) = line.get(at) {
        let rest = &line[at + 1..];
        let opens = matches!(character, '"' | '\'') && (at == 0 || !line[at - 1].is_alphanumeric());
        if let Some(length) = rest.iter().position(|end| !opens || *end == character).filter(|_| opens) {
            into.extend(&line[at..at + length + 2]);
            at += length + 2;
            continue;
        }
        match character {
            '\u{201c}'..='\u{201f}' | '\u{2033}' | '\u{ff02}' => into.push('"'),
            '\u{2018}'..='\u{201b}' | '\u{2032}' => into.push('\''),
            '\u{2013}' | '\u{2014}' if (at == 0 || line[at - 1].is_whitespace()) && is_long_option(rest) => {
                into.push_str("--");
            }
            '\u{2010}'..='\u{2015}' | '\u{2212}' => into.push('-'),
            _ if character.is_whitespace() && character != '\t' => into.push(' '),
            _ => into.push(character),
        }
        at += 1;
    }
}

/// Publishing software turns `--group` into one dash. `-f` and `-inf:` had only one.
fn is_long_option(rest: &[char]) -> bool {
    let name: String = rest.iter().take_while(|it| it.is_ascii_alphabetic()).map(char::to_ascii_lowercase).collect();
    name.len() > 1 && name != "inf" && name != "infinity"
}

/// The name of a program without its directory.
pub(super) fn program(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word)
}

/// Whether the text starts with one of [`PROGRAMS`] and an argument, possibly after `sudo`.
pub(super) fn is_cluster_command(text: &str) -> bool {
    let has_sudo = text.trim_start().starts_with("sudo");
    let mut words = text.split_whitespace().skip_while(|word| has_sudo && (*word == "sudo" || word.starts_with('-')));
    words.next().is_some_and(|word| PROGRAMS.contains(&program(word))) && words.next().is_some()
}

/// Splits `crm(live)configure# COMMAND` into the level and the command.
pub(super) fn after_crm_prompt(line: &str) -> Option<(&str, &str)> {
    let (_, rest) = line.trim_start().strip_prefix("crm(")?.split_once(')')?;
    let (level, command) = rest.split_once('#')?;
    Some((level.trim(), command.trim_start()))
}

/// Returns what follows a shell prompt, a list marker or a key such as Ansible's `command:`. A lone `#` is none of
/// these.
pub(super) fn after_prompt(line: &str) -> Option<&str> {
    let line = line.trim_start();
    if line.starts_with('#') || is_cluster_command(line) {
        return None;
    }
    let marks = line.char_indices().take_while(|(at, _)| *at < PROMPT_BYTES_MAX);
    for (at, mark) in marks.filter(|(_, mark)| "#$>%]:*+-.)`\u{279c}\u{276f}\u{2022}".contains(*mark)) {
        let before = &line[..at];
        let after = &line[at + mark.len_utf8()..];
        let is_bracketed = before.starts_with(['[', '(', '~']) && before.trim_end().ends_with(']');
        let words = before.split_whitespace().count();
        let is_host = words <= 2 && before.contains(['@', '~']) && !before.contains(['=', '"', '\'', '#']);
        let is_prompt = match mark {
            '#' | '$' if is_bracketed || is_host || before.is_empty() => {
                after.is_empty() || after.starts_with(' ') || is_cluster_command(after)
            }
            _ if !is_cluster_command(after) => false,
            '#' | '$' | '>' | '%' => (words <= 1 || is_host || is_bracketed) && !before.contains('='),
            ']' => before.starts_with(['[', '~']),
            ':' => ["command", "shell", "cmd"].iter().any(|key| before.ends_with(key)) && words <= 2,
            '.' | ')' => !before.is_empty() && before.bytes().all(|byte| byte.is_ascii_digit()),
            '`' => before.chars().all(|it| "`*- ".contains(it)) && after.trim_end().ends_with('`'),
            _ => before.is_empty(),
        };
        if is_prompt {
            return Some(if mark == '`' { after.trim_end().trim_end_matches('`') } else { after.trim_start() });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_and_web_artefacts_are_removed() {
        for (pasted, typed) in [
            ("\u{feff}a\r\nb", "a\nb\n"),
            ("a\rb", "a\nb\n"),
            ("\u{1b}]0;title\u{7}\u{1b}[1;32mpcs\u{1b}[0m x\u{8}y", "pcs y\n"),
            ("a\u{a0}b=\u{201c}c d\u{2033} \u{2013}group \u{2013}f \u{2013}inf:", "a b=\"c d\" --group -f -inf:\n"),
            ("a=\"it\u{2019}s \u{2013}so\"", "a=\"it\u{2019}s \u{2013}so\"\n"),
        ] {
            assert_eq!(clean(pasted), typed);
        }
    }

    #[test]
    fn prompts_are_recognized_and_comments_are_not() {
        for prompt in
            ["[root@a ~]# ", "[root@a ~]#", "me@a:~$ ", "a:~ # ", "a# ", "root # ", "$ ", "> ", "~] ", "- ", "2. "]
        {
            assert_eq!(after_prompt(&format!("{prompt}pcs status")), Some("pcs status"), "{prompt}");
        }
        for line in
            ["# pcs status", "#root@a# pcs status", "a=1 # pcs status", "pcs status # pcs config", "$PCS status"]
        {
            assert_eq!(after_prompt(line), None, "{line}");
        }
    }
}
