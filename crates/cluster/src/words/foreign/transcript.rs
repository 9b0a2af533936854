//! Scripts, and what people have copied from their terminals: lines of `pcs` and `crm` among prompts, output and other programs.

use super::super::text::commands;
use super::{Step, Steps, crm, membership};

/// What `pcs` does that says nothing about the configuration.
const ERRANDS: [&str; 6] = ["cluster", "host", "config", "status", "pcsd", "client"];

const PROGRAMS: [&str; 3] = ["pcs", "crm", "shimai"];
/// After these, what a script does depends on where it runs.
const BRANCHES: [&str; 6] = ["if", "case", "for", "while", "until", "function"];
const NO_SHELL: &str = "no shell is run here: write plain commands, one in a line, with their values";

pub(super) fn steps(text: &str) -> Steps {
    // Then what has no program in front of it is what `crm configure show` prints.
    let is_crm = text.lines().any(|line| line.starts_with("crm(") || line.trim_start().starts_with("primitive "));
    let (mut steps, mut lines) = (Vec::new(), (1..).zip(text.lines()));
    while let Some((number, line)) = lines.next() {
        let mut whole = without_prompt(line).to_owned();
        while whole.ends_with('\\') {
            whole.pop();
            whole.push_str(lines.next().map_or("", |(_, more)| more.trim_end()));
        }
        steps.extend(of_line(number, &whole, is_crm).unwrap_or_else(|why| vec![(number, Step::LeftOut(why))]));
    }
    steps
}

fn of_line(number: usize, line: &str, is_crm: bool) -> Result<Steps, String> {
    let typed = || line.split_whitespace().take_while(|it| !it.starts_with('#'));
    let names = || typed().filter(|it| *it != "sudo" && !it.starts_with('-')).filter_map(|it| it.rsplit('/').next());
    let program = names().next().unwrap_or_default();
    if PROGRAMS.contains(&program) {
        let is_shells = |part: &str| part.contains(['$', '`']) || part.contains("; ") || part.contains("&&");
        if typed().collect::<Vec<_>>().join(" ").split('\'').step_by(2).any(is_shells) {
            return Err(NO_SHELL.into());
        }
    } else if !is_crm {
        let hides_one =
            (program == "ssh" || line.contains([';', '&', '|', '='])) && names().any(|it| PROGRAMS.contains(&it));
        let branches = BRANCHES.contains(&program) || program.ends_with("()");
        return if hides_one || branches { Err(NO_SHELL.into()) } else { Ok(Vec::new()) };
    }
    let line = line.split_once(program).filter(|_| PROGRAMS.contains(&program)).map_or(line, |(_, rest)| rest);
    // In a rule these are no comments.
    let line = ["uname", "id", "kind", "site-name", "cluster-name", "is_dc"]
        .iter()
        .fold(line.replace("\t#", " #"), |line, name| line.replace(&format!(" #{name} "), &format!(" \\#{name} ")));
    let found = commands(&line).map_err(|error| error.source.to_string())?;
    let words = found.iter().flat_map(|(_, words)| words).map(String::as_str);
    let words: Vec<&str> = words.take_while(|it| !it.starts_with(['|', '>'])).collect();
    let steps = match (program, &words[..]) {
        ("pcs" | "shimai", ["-f", _, rest @ ..] | rest) => return Ok(of_pcs(number, rest)),
        ("crm", all) => crm::typed(all),
        (_, all) => crm::configure(all),
    };
    Ok(steps.into_iter().map(|step| (number, step)).collect())
}

/// A `#` alone begins a comment: what a script has put aside must not come back.
fn without_prompt(line: &str) -> &str {
    let line = line.trim();
    let is_prompt =
        |it: &str| it.starts_with('[') && it.ends_with(']') || it.contains(['@', '(']) && !it.contains([' ', '#']);
    let after = ["# ", "$ "].iter().find_map(|end| line.split_once(end).filter(|(prompt, _)| is_prompt(prompt)));
    line.strip_prefix("$ ").or(after.map(|(_, rest)| rest)).unwrap_or(line)
}

fn of_pcs(line: usize, words: &[&str]) -> Steps {
    match words {
        ["cluster", "setup", rest @ ..] => {
            let (mut names, mut members) =
                (rest.iter().filter(|it| !it.starts_with("--")), Vec::<(&str, Vec<&str>, &str)>::new());
            let cluster = names.next().unwrap_or(&"NAME");
            for word in names.take_while(|it| !["transport", "totem", "quorum"].contains(it)) {
                match (word.strip_prefix("addr="), members.last_mut()) {
                    (Some(address), Some((_, addresses, _))) => addresses.push(address),
                    _ => members.push((word.split(',').next().unwrap_or(word), word.split(',').collect(), "1")),
                }
            }
            membership(line, cluster, &members)
        }
        ["cluster", "standby" | "unstandby", ..] => vec![(line, super::command("node", words[1..].iter().copied()))],
        ["cluster", "node", ..] => vec![(line, Step::LeftOut("members come by `shimai cluster join`".into()))],
        [first, rest @ ..] if !ERRANDS.contains(first) => vec![(line, super::command(first, rest.iter().copied()))],
        _ => Vec::new(),
    }
}
