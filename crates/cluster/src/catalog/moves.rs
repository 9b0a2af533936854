//! Refuses a `resource move` that only `volume move-site` can carry out.

use super::{is_asynchronous, is_in_sync};
use crate::configuration::score::Score;
use crate::configuration::{Configuration, tree};
use crate::scheduler::effective;
use crate::state::ClusterState;

/// Why the configuration `after` a move cannot take effect: it would promote a host outside the serving site.
#[must_use]
pub fn move_objection(state: &ClusterState, after: &Configuration) -> Option<String> {
    let before = &state.configuration()?.locations;
    let mut moves =
        after.locations.iter().filter(|it| it.is_temporary && it.score == Score::ALWAYS && !before.contains(it));
    let volumes = effective::granted_volumes(after);
    moves.find_map(|location| {
        let is_moved = |service: &str| tree::root(&after.services, service).is_some_and(|root| root.id == location.service);
        let ((_, name), node) = (volumes.iter().find(|(service, _)| is_moved(service))?, &location.node);
        (is_asynchronous(state, name, node) && !is_in_sync(state, name, node)).then(|| {
            format!("cannot move {name} to {node}, which is outside the serving site; run `shimai volume move-site {name} {node}`")
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;
    use crate::sample::Sample;

    #[test]
    fn move_to_an_asynchronous_copy_names_move_site() {
        let sample = Sample::with_copies("a b | far", 1, "a b");
        let objection = |node: &str| {
            let arguments = ["resource", "move", "data", node].map(str::to_owned);
            move_objection(
                &sample.state,
                &commands::edit(&effective::written(&sample.state), &arguments).unwrap().configuration,
            )
        };
        assert_eq!(objection("b"), None);
        assert!(objection("far").unwrap().ends_with("`shimai volume move-site data far`"));
    }
}
