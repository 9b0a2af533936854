//! `alert test`: every member delivers a test message to each recipient, all at the same time.

use std::sync::Arc;

use serde::Serialize;
use shimai_cluster::configuration::Alert;
use shimai_cluster::report::notification::Message;
use shimai_io::task::spawn;
use shimai_manager::Manager;
use shimai_model::text::single_line;

use super::delivery::Delivery;
use super::findings::is_used_on;

/// The result for one recipient and one member.
#[derive(Debug, Serialize)]
pub(crate) struct Attempt {
    alert: String,
    /// The recipient's id. `None` for a program without recipients.
    recipient: Option<String>,
    node: String,
    /// `None` if the message was accepted.
    pub(crate) error: Option<String>,
}

impl Attempt {
    pub(crate) fn line(&self) -> String {
        let Self { alert, recipient, node, error } = self;
        let name = recipient.as_ref().unwrap_or(alert);
        match error {
            None => format!("{name}: sent from {node}"),
            Some(error) => format!("{name}: FAILED on {node}: {error}", error = single_line(error)),
        }
    }
}

/// Returns the results in the order of the alerts, their recipients and the members.
pub(crate) async fn run(manager: &Arc<Manager>, alerts: &[Alert]) -> Vec<Attempt> {
    let state = manager.consensus().latest();
    let mut running = Vec::new();
    for alert in alerts {
        let named = alert.recipients.iter().map(|recipient| (Some(recipient.id.clone()), recipient.value.clone()));
        let runs_without_recipient = alert.recipients.is_empty() && alert.channel.is_program();
        for (recipient, value) in named.chain(runs_without_recipient.then(Default::default)) {
            for member in state.members.keys().filter(|member| is_used_on(&state, alert, member)) {
                let message = Message::test(super::origin(&state, member), &alert.id);
                let delivery =
                    Delivery { alert: alert.clone(), recipient: value.clone(), message, is_failure_kept: true };
                let attempt = Attempt {
                    alert: alert.id.clone(),
                    recipient: recipient.clone(),
                    node: member.clone(),
                    error: None,
                };
                let manager = Arc::clone(manager);
                let member = member.clone();
                running.push((attempt, spawn(async move { delivery.ask(&manager, &member).await })));
            }
        }
    }
    let mut attempts = Vec::new();
    for (attempt, task) in running {
        let error = match task.await {
            Ok(result) => result.err().map(|error| error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        attempts.push(Attempt { error, ..attempt });
    }
    attempts
}
