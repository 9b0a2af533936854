//! The command `cluster timeouts`, and the option `--timeouts` of `cluster init`.

use super::HandlerOutcome;
use super::admin_operation::AdminOperation;
use super::arguments::{Argument, ArgumentCursor};
use super::draft::Draft;
use super::error::CommandError;
use crate::state::timeouts::Timeouts;

/// Handles `cluster timeouts`.
pub(super) fn handle(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    Ok(HandlerOutcome::Admin(match cursor.peek() {
        Some(_) => AdminOperation::SetTimeouts(read_value(cursor.next("short, default or long")?)?),
        None => AdminOperation::ShowTimeouts,
    }))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{ClusterCommand, MembershipCommand};

    #[test]
    fn options_of_cluster_init_choose_the_timeouts() {
        for (option, expected) in [
            ("--address 192.0.2.1", Timeouts::Default),
            ("--short-timeouts", Timeouts::Short),
            ("--timeouts short", Timeouts::Short),
            ("--timeouts long", Timeouts::Long),
        ] {
            let command = ClusterCommand::parse(format!("cluster init lab {option}").split(' ')).membership();
            assert!(
                matches!(command, Ok(Some(MembershipCommand::Init { timeouts, .. })) if timeouts == expected),
                "{option}"
            );
        }
    }
}
