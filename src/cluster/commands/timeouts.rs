//! The command `cluster timeouts`, and the option `--timeouts` of `cluster init`.
//!
//! The released [`AdminOperation`] can express neither, so the manager and the daemon read them with the functions here.

use super::HandlerOutcome;
use super::admin_operation::AdminOperation;
use super::arguments::{Argument, ArgumentCursor};
use super::draft::Draft;
use super::error::CommandError;
use super::table::find_command;
use crate::state::timeouts::Timeouts;

/// What a valid `cluster timeouts` asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutsCommand {
    Show,
    Set(Timeouts),
}

impl TimeoutsCommand {
    /// Returns `None` for any other command.
    #[must_use]
    pub fn parse(arguments: &[String]) -> Option<Self> {
        let mut cursor = cursor_of("cluster timeouts", arguments)?;
        cursor.hold_flag("--force");
        let command = Self::read(&mut cursor);
        cursor.expect_end().and(command).ok()
    }

    fn read(cursor: &mut ArgumentCursor<'_>) -> Result<Self, CommandError> {
        match cursor.peek() {
            Some(_) => read_value(cursor.next("short, default or long")?).map(Self::Set),
            None => Ok(Self::Show),
        }
    }
}

/// Checks the arguments of `cluster timeouts`.
pub(super) fn handle(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    TimeoutsCommand::read(cursor)?;
    Ok(HandlerOutcome::Admin(AdminOperation::Votes { is_explained: false }))
}

/// The timeouts that a valid `cluster init` asks for.
#[must_use]
pub fn initial_timeouts(arguments: &[String]) -> Option<Timeouts> {
    read_option(&mut cursor_of("cluster init", arguments)?).ok()
}

/// Reads `--timeouts`, or `--short-timeouts`, which means `--timeouts short`. If both are given, the flag is left over.
pub(super) fn read_option(cursor: &mut ArgumentCursor<'_>) -> Result<Timeouts, CommandError> {
    if let Some(argument) = cursor.option("--timeouts", "short, default or long")? {
        return read_value(argument);
    }
    Ok(if cursor.flag("--short-timeouts") { Timeouts::Short } else { Timeouts::Default })
}

fn read_value(argument: Argument<'_>) -> Result<Timeouts, CommandError> {
    let value = Timeouts::ALL.into_iter().find(|it| it.name() == argument.text);
    argument.value("timeouts", value, "short, default or long")
}

fn cursor_of<'a>(path: &str, arguments: &'a [String]) -> Option<ArgumentCursor<'a>> {
    let (spec, count) = find_command(arguments).ok()?;
    (spec.path == path).then(|| ArgumentCursor::new(arguments, count, String::new()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn only_the_three_values_are_accepted() {
        let parse = |line| TimeoutsCommand::parse(&words(line));
        assert_eq!(parse("cluster timeouts"), Some(TimeoutsCommand::Show));
        assert_eq!(parse("cluster timeouts long"), Some(TimeoutsCommand::Set(Timeouts::Long)));
        assert_eq!(["cluster timeouts 10s", "cluster timeouts long short", "cluster status"].map(parse), [None; 3]);
    }

    #[test]
    fn options_of_cluster_init_choose_the_timeouts() {
        for (option, expected) in [
            ("--address 192.0.2.1", Timeouts::Default),
            ("--short-timeouts", Timeouts::Short),
            ("--timeouts short", Timeouts::Short),
            ("--timeouts long", Timeouts::Long),
        ] {
            assert_eq!(initial_timeouts(&words(&format!("cluster init lab {option}"))), Some(expected), "{option}");
        }
    }
}
