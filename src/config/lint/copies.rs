//! Finds what keeps a multi-copy resource from starting, and the options that have no effect there.

use shimai_model::copies::CopySet;

use super::Lints;
use crate::copies::copy_set;
use crate::options::OptionSpec;
use crate::syntax::{Document, ResourceConfig};

/// The options that only the two-copy rules use.
const UNUSED_OPTIONS: &[&str] =
    &["after-sb-0pri", "after-sb-1pri", "after-sb-2pri", "csums-alg", "on-congestion", "read-balancing", "verify-alg"];

/// True if a multi-copy resource behaves as if the option did not have this value.
pub fn is_ignored_by_copies(spec: &OptionSpec, value: &str) -> bool {
    UNUSED_OPTIONS.contains(&spec.name) && spec.default != Some(value)
        || (spec.name, value) == ("on-io-error", "pass_on")
}

pub(super) fn resource(document: &Document, resource: &ResourceConfig, lints: &mut Lints<'_>) {
    if let Some(message) = copy_set(document, &resource.name)
        .map_or_else(|error| Some(error.to_string()), |set| weakness(&resource.name, &set))
    {
        lints.report(&resource.place, message);
    }
    let inherited = resource.template.as_ref().map(|(_, template)| &**template).or(document.common.as_ref());
    let sections = inherited.into_iter().chain([&resource.sections]).flat_map(|it| [&it.net, &it.disk]);
    let connections = resource.connections.iter().map(|it| &it.net).chain(resource.meshes.iter().map(|it| &it.net));
    let volumes = resource.volumes.iter().chain(resource.hosts.iter().flat_map(|host| &host.volumes));
    for line in sections.chain(connections).chain(volumes.map(|it| &it.disk_options)).flat_map(|options| &options.0) {
        let option = line.spec.name;
        let name = &resource.name;
        if is_ignored_by_copies(line.spec, &line.value) {
            lints.report_once(
                &line.place,
                format!("{option} has no effect in {name}, which has more than two hosts or a quorum"),
            );
        }
    }
}

/// Why a resource with several sites cannot lose one copy. It may do so in DRBD 9, where asynchronous copies
/// count towards the quorum and can be promoted.
fn weakness(name: &str, set: &CopySet) -> Option<String> {
    let copies_in = |site: u8| set.copies().filter(|(_, host)| host.site == site).count();
    let has_one_site = set.copies().all(|(_, host)| host.site == set.site);
    if has_one_site || set.copies().any(|(_, host)| copies_in(host.site) > set.minimum(host.site)) {
        None
    } else if set.copies().all(|(_, host)| copies_in(host.site) == 1) {
        Some(format!(
            "resource {name} cannot fail over, because all its copies are asynchronous; connect at least two with protocol C"
        ))
    } else {
        Some(format!(
            "resource {name} stops writing when one copy is lost, because its quorum needs all synchronous copies; add a copy, or set quorum 1"
        ))
    }
}
