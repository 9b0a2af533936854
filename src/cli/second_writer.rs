//! Asks the daemon whether a command on this node would be a second writer of a volume.

use std::time::Duration;

use anyhow::Context;
use shimai_control::private_request::{Preview, PrivateRequest};
use shimai_model::Error;

use super::arguments::Common;
use super::client::{ClientError, request_text};

/// How long the daemon may take for the review.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the refusal of `bench` or `attach-device`, if the volume has or awaits another writer.
pub(super) fn refusal(common: &Common, command: Preview) -> anyhow::Result<Option<Error>> {
    match request_text(&common.socket(), PrivateRequest::Preview(command).encode(), Some(REVIEW_TIMEOUT)) {
        Ok(Ok(text)) if !text.is_empty() => {
            Ok(Some(serde_json::from_str(&text).context("cannot decode shimaid's reply")?))
        }
        // The NBD connection reports a daemon that does not run.
        Ok(_) | Err(ClientError::Unreachable { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
