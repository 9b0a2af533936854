//! The command `alert test`. The released [`AdminOperation`] cannot express it, so the daemon reads it with [`alerts_to_test`].

use super::HandlerOutcome;
use super::admin_operation::AdminOperation;
use super::arguments::ArgumentCursor;
use super::draft::Draft;
use super::error::CommandError;
use super::table::find_command;
use crate::configuration::{Alert, Configuration};

/// Whether the words are the command `alert test`, with any arguments.
#[must_use]
pub fn is_alert_test(arguments: &[String]) -> bool {
    find_command(arguments).is_ok_and(|(spec, _)| spec.path == "alert test")
}

/// The alerts that the command names, or without a name all enabled ones.
///
/// # Errors
/// An argument is no alert.
pub fn alerts_to_test(configuration: &Configuration, arguments: &[String]) -> Result<Vec<Alert>, CommandError> {
    let (spec, count) = find_command(arguments)?;
    let mut cursor = ArgumentCursor::new(arguments, count, spec.usage());
    let alerts = read(configuration, &mut cursor)?;
    cursor.expect_end().map(|()| alerts)
}

/// Checks the arguments of `alert test`.
pub(super) fn handle(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    read(&draft.configuration, cursor)?;
    Ok(HandlerOutcome::Admin(AdminOperation::Votes { is_explained: false }))
}

fn read(
    Configuration { alerts, .. }: &Configuration,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<Vec<Alert>, CommandError> {
    let mut names = Vec::new();
    while cursor.peek().is_some_and(|argument| !argument.text.starts_with('-')) {
        let name = cursor.next("an alert")?;
        if alerts.iter().all(|alert| alert.id != name.text) {
            return Err(name.unknown("alert", alerts.iter().map(|alert| alert.id.clone())));
        }
        names.push(name.text);
    }
    let is_chosen =
        |alert: &&Alert| if names.is_empty() { alert.is_enabled } else { names.contains(&alert.id.as_str()) };
    Ok(alerts.iter().filter(is_chosen).cloned().collect())
}
