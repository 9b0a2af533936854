//! Delivers one message to one recipient, from this member or from another one.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_cluster::configuration::Alert;
use shimai_cluster::configuration::health_alert::{self, CA_BUNDLE_OPTION, Channel, FROM_OPTION};
use shimai_cluster::report::alert::AlertEvent;
use shimai_cluster::report::notification::Message;
use shimai_manager::Manager;
use shimai_manager::alerts::{self, ProgramError};
use shimai_model::Error;

use super::mail::Mail;
use super::webhook::{self, WebhookError};
use crate::host::member_calls::{self, AskError};
use crate::host::membership;
use crate::host::node::Node;

/// How much longer than the alert's timeout a member may take to reply.
const REPLY_MARGIN: Duration = Duration::from_secs(5);

/// A message with its destination. It has the whole alert, because the member may not have applied the newest configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Delivery {
    pub(super) alert: Alert,
    /// The recipient's value, which may be a secret.
    pub(super) recipient: String,
    /// An alert program gets a test event in its place.
    pub(super) message: Message,
    /// Whether a failure becomes a finding of the member that tries.
    pub(super) is_failure_kept: bool,
}

impl member_calls::Call for Delivery {
    const TOPIC: &'static str = "alert-delivery";
    type Reply = ();
}

/// Why a message was not delivered. The text is for viewers too, so it has neither the recipient nor a program's output.
#[derive(Debug, thiserror::Error)]
enum DeliveryError {
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error(
        "{0}; the sendmail of Postfix or Exim needs privileges that this daemon cannot gain, so run `shimai run-as-root` or use msmtp"
    )]
    UnprivilegedMail(ProgramError),
    #[error(transparent)]
    Webhook(#[from] WebhookError),
}

impl Delivery {
    /// Has a member, which may be this one, deliver the message.
    pub(super) async fn ask(&self, manager: &Manager, member: &str) -> Result<(), AskError> {
        member_calls::ask(manager, member, self, self.alert.timeout.saturating_add(REPLY_MARGIN)).await
    }

    /// Handles the member call. The error ends with what a program has printed.
    pub(crate) async fn serve(self, node: &Node) -> Result<(), Error> {
        let manager = membership::manager(node).await.map_err(|error| Error::new(error.to_string()))?;
        let Err(error) = self.send(node.name()).await else {
            manager.alert_failures().clear(&self.alert, &self.recipient);
            return Ok(());
        };
        if self.is_failure_kept {
            manager.alert_failures().record(&self.alert, &self.recipient, error.to_string());
        }
        let output = match &error {
            DeliveryError::Program(failure) | DeliveryError::UnprivilegedMail(failure) => failure.output.as_str(),
            DeliveryError::Webhook(_) => "",
        };
        let mut text = if output.is_empty() { error.to_string() } else { format!("{error}: {output}") };
        if self.alert.channel == Channel::Mail && self.recipient.contains('@') {
            text = text.replace(&self.recipient, "RECIPIENT");
        }
        tracing::warn!(alert = self.alert.id, "cannot deliver a message: {text}");
        Err(Error::new(text))
    }

    async fn send(&self, node: &str) -> Result<(), DeliveryError> {
        let Self { alert, recipient, message, .. } = self;
        let option = |name: &str| alert.variables.get(name).map(String::as_str);
        let Some(path) = health_alert::program(alert) else {
            let ca_bundle = option(CA_BUNDLE_OPTION).map(PathBuf::from);
            return Ok(webhook::post(recipient, ca_bundle, message.to_json(), alert.timeout).await?);
        };
        if alert.channel.is_program() {
            return Ok(alerts::run_call(AlertEvent::test_call(alert, recipient, node, alerts::local_time())).await?);
        }
        let mail = Mail { from: option(FROM_OPTION), to: recipient, subject: &message.summary, body: &message.text };
        match alerts::run_program(mail.sendmail(path), alert.timeout).await {
            Ok(_) => Ok(()),
            // The packaged unit sets NoNewPrivileges, under which a set-user-ID or set-group-ID program cannot reach its queue.
            Err(error) if error.has_started() && nix::sys::prctl::get_no_new_privs() == Ok(true) => {
                Err(DeliveryError::UnprivilegedMail(error))
            }
            Err(error) => Err(error.into()),
        }
    }
}
