//! Warnings about services that the cluster may not stop, and whose node no longer serves their volume.
//!
//! The status shows such a service as started, because no monitor runs in maintenance.

use crate::configuration::Configuration;
use crate::execution::management_modes;
use crate::scheduler::lost_volumes::{is_lost, users_of_primaries};
use crate::status::{Status, is_active};
use shimai_model::advice::Advice;
use shimai_model::finding::{Code, Finding};

/// `configuration` is the effective one.
pub(super) fn warnings(status: &Status, configuration: &Configuration) -> Vec<Finding> {
    // The maintenance of a node is left out, because the scheduler stops these services in spite of it.
    let unmanaged = management_modes(configuration, &Status::default(), "");
    if unmanaged.is_empty() {
        return Vec::new();
    }
    let mut found = Vec::new();
    for (volume, users) in users_of_primaries(configuration) {
        for (node, known) in status.nodes.iter().filter(|(_, known)| known.is_member && is_lost(known, &volume)) {
            let is_left = |user: &&&str| {
                unmanaged.contains_key(**user) && known.history.get(**user).is_some_and(|records| is_active(records))
            };
            found.extend(users.iter().filter(is_left).map(|service| {
                Code::ServiceStopped.finding(
                    service,
                    format!("it cannot work on {node}, because that node no longer serves {volume}"),
                    "the cluster does not move a service that is unmanaged or in maintenance",
                    Advice::cluster(&["resource", "manage", service]).note("or end the maintenance"),
                )
            }));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Sample;
    use crate::scheduler::effective;

    #[test]
    fn unmanaged_service_is_an_error_only_on_a_node_that_has_lost_its_volume() {
        let mut sample = Sample::new(
            "resource create db Dummy --with data\nresource create web Dummy\nproperty set maintenance-mode=true",
        );
        ["db", "web"].iter().for_each(|service| _ = sample.result(service, "a", "start", 0));
        let subjects = |sample: &Sample| {
            let found = warnings(&sample.state.status, &effective::configuration(&sample.state));
            Vec::from_iter(found.into_iter().map(|it| it.subject))
        };
        assert!(subjects(&sample).is_empty());
        sample.result("data", "a", "stop", 0);
        assert_eq!(subjects(&sample), ["db"]);
        sample.result("db", "a", "stop", 0);
        assert!(subjects(&sample).is_empty());
    }
}
