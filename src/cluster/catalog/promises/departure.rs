//! Reviews the removal of a member.

use super::{Consent, ReviewOptions, review};
use crate::catalog::departure_notes;
use crate::state::{ClusterState, Entry, LeaderId};
use crate::status::Timestamp;
use shimai_model::Error;

/// Reviews `cluster leave` of a node, and returns a note for each loss.
///
/// # Errors
/// The node has an attachment, or data that no other node has, and the command is not forced.
pub fn check_departure(state: &ClusterState, node: &str, is_forced: bool) -> Result<Vec<String>, Error> {
    let entry = Entry::Leave { node: node.into() };
    // The removal itself reports an unknown or last member.
    if state.clone().apply(LeaderId::default(), &entry).is_err() {
        return Ok(Vec::new());
    }
    let consent = if is_forced { Consent::Unconditional } else { Consent::Plain };
    let verdict = review(state, &entry, &ReviewOptions::with(consent), Timestamp::default())?;
    Ok([departure_notes(state, node), verdict.warnings].concat())
}
