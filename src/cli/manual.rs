//! `shimai manuals DIR`: writes the man pages and shell completions for packaging, from the programs' own definitions.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::{Command, CommandFactory};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use shimai_cluster::state::timeline::Language;

use super::arguments::Arguments;
use super::language::translate_help;
use super::{examples, groups, help_layout};

/// The addition to the generated bash completion that completes the names of volumes, snapshots and pools.
const BASH_NAMES: &str = include_str!("complete_names.bash");

/// Writes the man pages and completions of `shimai` and of the daemon. The Japanese pages of `shimai` go into `ja`.
#[must_use]
pub fn write_manuals(dir: &Path, daemon: Command) -> ExitCode {
    let program = |language| groups::with_commands(language, translate_help(language, Arguments::command()));
    let mut japanese = program(Language::Japanese);
    let ja = dir.join("ja");
    japanese.build();
    let written = [program(Language::English), daemon].into_iter().try_for_each(|mut program| {
        let name = program.get_name().to_owned();
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            clap_complete::generate_to(shell, &mut program, &name, dir)?;
        }
        write_pages(Language::English, &program, dir)
    });
    written
        .and_then(|()| File::options().append(true).open(dir.join("shimai.bash"))?.write_all(BASH_NAMES.as_bytes()))
        .and_then(|()| std::fs::create_dir_all(&ja))
        .and_then(|()| write_pages(Language::Japanese, &japanese, &ja))
        .inspect_err(|error| remark!("{}: {error}", dir.display()))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Writes the page of a command and those of its subcommands.
fn write_pages(language: Language, command: &Command, dir: &Path) -> io::Result<()> {
    std::fs::write(dir.join(man(command).get_filename()), page(language, command)?)?;
    command.get_subcommands().filter(|it| !it.is_hide_set()).try_for_each(|it| write_pages(language, it, dir))
}

fn man(command: &Command) -> Man {
    // The options of a cluster command are explained in its description.
    let command = command.clone().mut_args(|it| if it.get_help().is_none() { it.hide(true) } else { it });
    Man::new(command).section("8").source(concat!("shimai ", env!("CARGO_PKG_VERSION")))
}

fn page(language: Language, command: &Command) -> io::Result<Vec<u8>> {
    let page = man(command);
    let mut text = Vec::new();
    if command.get_name() != "shimai" {
        page.render(&mut text)?;
        let name = command.get_display_name().and_then(|name| name.strip_prefix("shimai-"));
        write_examples(language, name.unwrap_or_default(), &mut text)?;
        return Ok(text);
    }
    page.render_title(&mut text)?;
    page.render_name_section(&mut text)?;
    page.render_synopsis_section(&mut text)?;
    page.render_description_section(&mut text)?;
    page.render_options_section(&mut text)?;
    for (title, group) in help_layout::groups(language, command) {
        let mut roff = Roff::new();
        roff.control("SH", [title.to_uppercase().as_str()]);
        for command in group.get_subcommands() {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            roff.control("TP", []).text([bold(format!("shimai-{command}")), roman("(8)")]).text([roman(about)]);
        }
        roff.to_writer(&mut text)?;
    }
    page.render_version_section(&mut text)?;
    Ok(text)
}

fn write_examples(language: Language, command: &str, text: &mut Vec<u8>) -> io::Result<()> {
    let examples: Vec<_> = examples::for_command(language, command).collect();
    if examples.is_empty() {
        return Ok(());
    }
    let mut roff = Roff::new();
    roff.control("SH", ["EXAMPLES"]);
    for (purpose, line) in examples {
        roff.control("TP", []).text([bold(line)]).text([roman(purpose)]);
    }
    roff.to_writer(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn man_pages_have_the_groups_and_the_examples() {
        let mut program = Arguments::command();
        program.build();
        let text = |command| String::from_utf8(page(Language::English, command).unwrap()).unwrap();
        let main = text(&program);
        assert!(main.contains(".SH \"GETTING STARTED\"\n.TP\n\\fBshimai\\-status\\fR(8)\n"), "{main}");
        let up = text(program.find_subcommand("up").unwrap());
        assert!(up.contains(".SH EXAMPLES\n.TP\n\\fBshimai up data\\fR\n"), "{up}");
        assert!(!text(program.find_subcommand("role").unwrap()).contains("EXAMPLES"));
    }

    #[test]
    fn man_pages_and_completion_have_the_cluster_commands() {
        let mut program = groups::with_commands(Language::English, Arguments::command());
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut program, "shimai", &mut script);
            let script = String::from_utf8(script).unwrap();
            assert!(script.contains("unstandby") && script.contains("short-timeouts"), "{shell}");
        }
        let text = |command| String::from_utf8(page(Language::English, command).unwrap()).unwrap();
        let node = program.find_subcommand("node").unwrap();
        assert!(text(node).contains("unstandby"));
        assert!(text(node.find_subcommand("standby").unwrap()).contains("The node keeps its vote."));
    }
}
