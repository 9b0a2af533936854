//! The released checks of single commands, as reviews of what those commands would produce.

use super::moves::{new_moves, other_site};
use super::planned_state::PlannedState;
use super::{Breach, Consent, Need, ReviewOptions, review};
use crate::catalog::{Catalog, CatalogError, Edit, departure_notes};
use crate::configuration::Configuration;
use crate::configuration::score::Score;
use crate::state::{ClusterState, Entry, LeaderId, Revision};
use crate::status::Timestamp;

/// Reviews a new configuration of a cluster.
///
/// # Errors
/// It breaks a promise, for example by giving a volume a second writer, or by stopping a copy that an attached device needs.
pub fn check_configuration(state: &ClusterState, after: &Configuration, now: Timestamp) -> Result<(), CatalogError> {
    let mut edit = Edit::new(state, now, 0);
    edit.replace_configuration(after.clone(), "", "");
    edit.review(Consent::Forced).map(drop)
}

/// Reviews `cluster leave` of a node, and returns a note for each loss.
///
/// # Errors
/// The node has an attachment, or data that no other node has, and the command is not forced.
pub fn check_departure(state: &ClusterState, node: &str, is_forced: bool) -> Result<Vec<String>, CatalogError> {
    let entry = Entry::Leave { node: node.into() };
    // The removal itself reports an unknown or last member.
    if state.clone().apply(LeaderId::default(), &entry).is_err() {
        return Ok(Vec::new());
    }
    let consent = if is_forced { Consent::Unconditional } else { Consent::Plain };
    let verdict = review(state, &entry, &ReviewOptions::with(consent), Timestamp::default())?;
    Ok([departure_notes(state, node), verdict.warnings].concat())
}

/// Refuses a configuration change that would leave a volume of the catalog without its cluster resource, or with one that
/// cannot be promoted.
///
/// # Errors
/// The text names the volume and the command to use instead.
pub fn check_volumes_are_kept(catalog: &Catalog, before: &Configuration, after: &Configuration) -> Result<(), String> {
    let [old, new] = [before, after].map(|configuration| {
        let mut state = ClusterState::default();
        state.grants.catalog_mut().clone_from(catalog);
        let configuration = configuration.clone();
        let revision =
            Revision { number: 1, at: Timestamp(0), by: String::new(), sentence: String::new(), configuration };
        state.revisions.push(revision.into());
        state
    });
    let [old, new] = [&old, &new].map(|state| PlannedState::new(state, Timestamp(0)));
    let needs = Need::all(&old, &catalog.volumes.keys().map(String::as_str).collect());
    let [known, found] =
        [&old, &new].map(|planned| Vec::from_iter(needs.iter().flat_map(|need| need.breaches(planned))));
    let is_lost = |it: &&Breach| matches!(it, Breach::ResourceMissing { .. } | Breach::NotPromotable { .. });
    let breach = found.iter().filter(is_lost).find(|it| !known.contains(it));
    breach.map_or(Ok(()), |breach| Err(breach.refusal(&old, &new).message))
}

/// Why the configuration `after` a move cannot take effect: it would promote a host outside the serving site.
#[must_use]
pub fn move_objection(state: &ClusterState, after: &Configuration) -> Option<String> {
    let mut targets = new_moves(state, after).into_iter().filter(|it| it.score == Score::ALWAYS);
    targets.find_map(|target| other_site(state, after, target))
}
