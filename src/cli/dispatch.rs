//! Parses the command line and dispatches it to the module that implements the command.

use std::ffi::OsString;
use std::io::BufRead;
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use clap::error::ErrorKind;
use shimai_cluster::commands::DRY_RUN;
use shimai_model::encoding::decode;

use super::arguments::{Arguments, Command};
use super::backup::{self, BackupCommand};
use super::client::ClientError;
use super::usage::{self, Typed};
use super::{
    administer, bench, config_file, configuration, confirmation, demo, device, drill, help, help_layout, import, json,
    language, lint, map, metadata, monitoring, simulate, status_watch, target_forms, timeline,
};
use shimai_model::Error;

/// Exit code: the command could not be executed.
const EXIT_EXECUTION: u8 = 20;

/// Exit code: wrong usage. clap's default would collide with the code for an unreadable configuration.
pub(super) const EXIT_USAGE: u8 = 1;

/// Parses the command line. On a help request or a usage error, prints the text and returns the exit code.
///
/// # Errors
/// The exit code, which is zero for help and the version.
pub fn parse_arguments<A: Parser>(command_line: impl IntoIterator<Item = OsString>) -> Result<A, ExitCode> {
    try_parse_arguments(command_line).map_err(ExitCode::from)
}

/// As [`parse_arguments`], with the exit code as a number.
pub(super) fn try_parse_arguments<A: Parser>(command_line: impl IntoIterator<Item = OsString>) -> Result<A, u8> {
    let command_line: Vec<OsString> = command_line.into_iter().collect();
    let parsed = A::try_parse_from(&command_line).and_then(|arguments| {
        if command_line.iter().any(|word| word.to_string_lossy().starts_with("--node")) {
            Typed::of(&A::command(), &command_line).check_node_option()?;
        }
        Ok(arguments)
    });
    parsed.map_err(|error| print_help_or_error(A::command(), &command_line, error))
}

fn print_help_or_error(program: clap::Command, command_line: &[OsString], error: clap::Error) -> u8 {
    // Translate the help only when it may be printed.
    let mut program = help_layout::with_help(language::output_language(), program);
    let error = program.try_get_matches_from_mut(command_line).err().unwrap_or(error);
    let typed = Typed::of(&program, command_line);
    // The output may be closed; the exit code still reports the result.
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let _ = error.print();
        }
        ErrorKind::MissingSubcommand => remark!("{}", typed.command.clone().render_help().to_string().trim_end()),
        _ => remark!("{}", typed.explain(&error)),
    }
    if error.use_stderr() && command_line.iter().any(|word| word == json::OPTION) {
        json::print_error(shimai_api::ErrorKind::Invalid, usage::message(&error), EXIT_USAGE);
    }
    usage_exit(&error)
}

fn usage_exit(error: &clap::Error) -> u8 {
    if error.use_stderr() { EXIT_USAGE } else { 0 }
}

/// Runs the parsed command and returns its exit code.
#[must_use]
pub fn run(arguments: &Arguments) -> ExitCode {
    ExitCode::from(run_with_exit_code(arguments))
}

/// As [`run`], with the exit code as a number.
pub(super) fn run_with_exit_code(arguments: &Arguments) -> u8 {
    exit_code(execute(arguments), json::is_requested(arguments))
}

/// Prints the error that has ended a command, if any, and returns the exit code.
pub(super) fn exit_code(outcome: anyhow::Result<u8>, is_json: bool) -> u8 {
    match outcome {
        Ok(exit) => exit,
        Err(error) if is_broken_pipe(&error) => 0,
        Err(error) => {
            if let Some(unknown) = error.downcast_ref::<Error>().filter(|it| it.kind == shimai_api::ErrorKind::NotFound)
            {
                return report(unknown, is_json);
            }
            remark!("shimai: {}", format_error(&error));
            if let Some(shimai_api::ApiError { next: Some(next), .. }) = error.downcast_ref::<shimai_api::ApiError>() {
                remark!("next: shimai {next}");
            }
            if is_json {
                json::print_error(json::kind_of(&error), format_error(&error), EXIT_EXECUTION);
            }
            EXIT_EXECUTION
        }
    }
}

/// Prints an error with its advice, and returns its exit code.
pub(super) fn report(error: &Error, is_json: bool) -> u8 {
    remark!("shimai: {error}");
    error.advice.iter().for_each(|advice| remark!("next: {advice}"));
    if is_json {
        json::print_error(error.kind, error, error.exit_code());
    }
    error.exit_code()
}

/// Prints an error and ends the process. Another thread calls it when the main thread cannot return.
pub(super) fn exit_with_error(error: &anyhow::Error) -> ! {
    remark!("shimai: {}", format_error(error));
    std::process::exit(i32::from(EXIT_EXECUTION))
}

/// Formats an error with its causes, omitting those that the message already contains.
fn format_error(error: &anyhow::Error) -> String {
    let mut message = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if message.is_empty() {
            message = cause;
        } else if !message.contains(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message
}

fn execute(arguments: &Arguments) -> anyhow::Result<u8> {
    arguments.common.io.apply();
    match &arguments.command {
        Command::Help(help_arguments) => return Ok(help::help(&help_arguments.words)),
        Command::Manager(group) => {
            if let Some(help_arguments) = help::requested_command(&group.words) {
                return Ok(help::print_manager_help(&help_arguments));
            }
            if group.words[0] == "config"
                && let Some(exit) = config_file::perform(arguments, &group.words)?
            {
                return Ok(exit);
            }
            if let Some(exit) = super::storage::perform_group_command(arguments, &group.words) {
                return Ok(exit);
            }
            if group.words[0] == "timeline" {
                return timeline::timeline(&arguments.common, &group.words);
            }
        }
        _ => {}
    }
    if let Command::RestoreMd(restore) = &arguments.command
        && let Err(exit) = metadata::refuse_double_stdin(&arguments.common, restore)
    {
        return Ok(exit);
    }
    let mut arguments = arguments.clone();
    if let Command::Status(status) = &mut arguments.command {
        status.verbose |= status.full;
    }
    let is_for_daemon = arguments.command.request().is_some();
    if let Some(target) = arguments.command.target_mut() {
        match target_forms::resolve_target(&arguments.common, target.clone(), is_for_daemon)? {
            Ok(named) => *target = named,
            Err(exit) => return Ok(exit),
        }
    }
    execute_resolved(&arguments)
}

fn execute_resolved(arguments: &Arguments) -> anyhow::Result<u8> {
    let common = &arguments.common;
    let confirmation = match &arguments.command {
        Command::InvalidateRemote(options) if !options.yes => {
            confirmation::confirm_invalidate_remote(common, &options.target)?
        }
        Command::Primary(options) if options.force && !options.yes => {
            confirmation::confirm_force_primary(common, &options.target)?
        }
        _ => Ok(()),
    };
    if let Err(exit) = confirmation {
        return Ok(exit);
    }
    if let Some(mut request) = arguments.command.request() {
        if matches!(&arguments.command, Command::Status(status) if status.watch) {
            return status_watch::watch(arguments, &request);
        }
        if let Some(summary) = super::status_summary::fetch(arguments, common.deadline(false))? {
            emit!("{summary}");
            return Ok(0);
        }
        if let Err(exit) = super::stop_warning::confirm(common, &request) {
            return Ok(exit);
        }
        let is_dry_run = request.options.words.iter().any(|word| word == DRY_RUN);
        if is_dry_run {
            // An older daemon can take the option for a name, and make the change.
            super::daemon_release::check(common)?;
        }
        if let [cluster, join, ..] = request.options.words.as_slice()
            && (cluster.as_str(), join.as_str()) == ("cluster", "join")
            && !is_dry_run
        {
            // Read the token from standard input, because arguments are visible in the process list.
            let token = read_line().context("cannot read the token from standard input")?;
            request.options.words.insert(2, token.trim().to_owned());
        }
        super::interrupt::explain_if_waiting(&request);
        let result = administer::run_admin_command(arguments, request);
        let is_alone = match &result {
            Ok(exit) => exit.is_none(),
            Err(error) => is_unreachable(error),
        };
        return match &arguments.command {
            Command::ShowGi(on) if is_alone => metadata::show_gi(common, &on.target),
            Command::GetGi(on) if is_alone => metadata::get_gi(common, &on.target),
            Command::Outdate(on) if is_alone => metadata::outdate(common, &on.target),
            Command::Why(on) if is_alone && !on.json => configuration::why_no_daemon(common, &on.target),
            _ => result.map(|exit| exit.unwrap_or(EXIT_EXECUTION)),
        };
    }
    match &arguments.command {
        Command::Dump(on) => configuration::dump(common, &on.target),
        Command::DumpXml(on) => configuration::dump_xml(common, &on.target),
        Command::Lint(on) => lint::perform(common, &on.target, &on.files, on.json),
        Command::SampleConfig => configuration::sample(),
        Command::CreateMd(create) => metadata::create_md(common, create),
        Command::DumpMd(dump) => metadata::dump_md(common, dump),
        Command::RestoreMd(restore) => metadata::restore_md(common, restore),
        Command::SetGi(set) => metadata::set_gi(common, set),
        Command::WipeMd(forced) => metadata::wipe_md(common, forced),
        Command::CheckResize(check) => metadata::check_resize(common, check),
        Command::ApplyAl(on) => metadata::apply_al(common, &on.target),
        Command::Backups(BackupCommand::Backup(options)) => backup::backup(common, options),
        Command::Backups(BackupCommand::Restore(options)) => backup::restore(common, options),
        Command::Devices(command) => device::perform(common, command),
        Command::Map(options) => map::map(options),
        Command::Watching(monitoring::MonitoringCommand::Storage(command)) => {
            Ok(super::storage::perform(arguments, command))
        }
        Command::Watching(command) => monitoring::perform(common, command),
        Command::Import(options) => import::import(common, options),
        Command::Demo(options) => demo::demo(options),
        Command::DemoPage => demo::serve_page(common),
        Command::Drill(options) => drill::drill(common, options),
        Command::Bench(options) => bench::bench(common, options),
        Command::Simulate(options) => simulate::simulate(options),
        _ => anyhow::bail!("this command is not supported here"),
    }
}

fn is_unreachable(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ClientError::Unreachable { .. }))
}

/// True if the reader of the output has closed the pipe. Only commands that do nothing but print end this way.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let io = error.downcast_ref::<std::io::Error>();
    io.is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}

/// Reads one line of standard input, without waiting for the end of the input.
fn read_line() -> anyhow::Result<String> {
    let line = std::io::stdin().lock().split(b'\n').next().transpose()?.unwrap_or_default();
    Ok(decode(&line).into_text()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_errors_exit_with_one_and_help_with_zero() {
        let exit = |line: &str| usage_exit(&Arguments::try_parse_from(line.split(' ')).unwrap_err());
        for line in ["shimai nosuch", "shimai down", "shimai down data/x", "shimai status --nosuch", "shimai"] {
            assert_eq!(exit(line), 1, "{line}");
        }
        for line in ["shimai --help", "shimai --version", "shimai status --help"] {
            assert_eq!(exit(line), 0, "{line}");
        }
    }

    #[test]
    fn evacuate_without_exactly_one_node_is_a_usage_error_without_a_daemon() {
        for rest in ["", "a b", "--all", "a --wait --no-wait", "a --soon"] {
            let line = format!("shimai --run-dir /nonexistent node evacuate {rest}");
            assert_eq!(run_with_exit_code(&Arguments::try_parse_from(line.split_whitespace()).unwrap()), 1, "{line}");
        }
    }

    #[test]
    fn error_message_includes_each_cause_once() {
        let source = std::io::Error::other("no room");
        let unreachable = ClientError::Unreachable { path: "/x".into(), source };
        let error = Err::<(), _>(unreachable).context("cannot start").unwrap_err();
        let text =
            "cannot start: shimaid does not answer at /x: no room; is it running, and with the same run directory?";
        assert_eq!(format_error(&error), text);
    }
}
