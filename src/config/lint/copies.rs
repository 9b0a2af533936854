//! Finds what keeps a multi-copy resource from starting, and the options that have no effect there.

use super::Lints;
use crate::config::copies::copy_set;
use crate::config::syntax::{Document, ResourceConfig};

/// The options that only the two-copy rules use.
const UNUSED_OPTIONS: &[&str] = &[
    "after-sb-0pri",
    "after-sb-1pri",
    "after-sb-2pri",
    "csums-alg",
    "on-congestion",
    "on-io-error",
    "read-balancing",
    "verify-alg",
];

pub(super) fn resource(document: &Document, resource: &ResourceConfig, lints: &mut Lints<'_>) {
    if let Err(message) = copy_set(document, &resource.name) {
        lints.report(&resource.place, message);
    }
    let inherited = resource.template.as_ref().map(|(_, template)| &**template).or(document.common.as_ref());
    let sections = inherited.into_iter().chain([&resource.sections]).flat_map(|it| [&it.net, &it.disk]);
    let connections = resource.connections.iter().map(|it| &it.net).chain(resource.meshes.iter().map(|it| &it.net));
    let volumes = resource.volumes.iter().chain(resource.hosts.iter().flat_map(|host| &host.volumes));
    for line in sections.chain(connections).chain(volumes.map(|it| &it.disk_options)).flat_map(|options| &options.0) {
        let (option, name) = (line.spec.name, &resource.name);
        if UNUSED_OPTIONS.contains(&option) && line.spec.default != Some(line.value.as_str()) {
            lints.report_once(
                &line.place,
                format!("{option} has no effect in {name}, which has more than two hosts or a quorum"),
            );
        }
    }
}
