//! Derives the mount and the virtual IP in a volume's record from its cluster resources `NAME-mount` and `NAME-ip`.
//!
//! Commands, exports and backups read the record, and operators change, delete and restore the resources like any others. The
//! entry that changes the configuration therefore changes the record too.

use std::collections::BTreeMap;

use super::create::mount_point;
use super::{Catalog, Edit, Mount, MountState, Volume, address_service, mount_service};
use crate::address::parameters::VipParameters;
use crate::agents::{AgentClass, AgentName, Native};
use crate::configuration::{Configuration, Primitive, ServiceKind, tree};
use crate::scheduler::effective;

/// The primitives of a configuration by name.
struct Primitives<'a>(BTreeMap<&'a str, &'a Primitive>);

impl<'a> Primitives<'a> {
    fn of(configuration: Option<&'a Configuration>) -> Self {
        let services = configuration.into_iter().flat_map(|it| tree::all(&it.services));
        let primitives = services.filter_map(|service| match &service.kind {
            ServiceKind::Primitive(primitive) => Some((service.id.as_str(), primitive)),
            ServiceKind::Group(_) | ServiceKind::Clone(_) => None,
        });
        Self(primitives.collect())
    }

    fn parameters(&self, id: &str, agent: Native) -> Option<&'a BTreeMap<String, String>> {
        let primitive = self.0.get(id)?;
        (primitive.agent.parse::<AgentName>().ok()?.class == AgentClass::Native(agent)).then_some(&primitive.parameters)
    }

    /// The parameters of the volume's own mount.
    fn mount(&self, name: &str) -> Option<&'a BTreeMap<String, String>> {
        self.parameters(&mount_service(name), Native::Mount).filter(|it| it.get("volume").is_some_and(|it| it == name))
    }

    fn address(&self, name: &str) -> Option<&'a String> {
        self.parameters(&address_service(name), Native::Vip)?.get("address")
    }
}

/// Gives the records in `catalog` what the configuration `after` says. A record gains or loses its mount or address only if the
/// resource has appeared or gone since `before`, because a new volume has the record first.
pub(super) fn derive_records(catalog: &mut Catalog, before: Option<&Configuration>, after: &Configuration) {
    let old = Primitives::of(before);
    let new = Primitives::of(Some(after));
    for (name, volume) in &mut catalog.volumes {
        derive_mount(volume, old.mount(name).is_some(), new.mount(name));
        let is_valid =
            |address: &&String| VipParameters::parse(&[("address".into(), (*address).clone())].into()).is_ok();
        // An operator's own resource can have that name, and then does not follow the volume.
        let follows = || effective::dependents(after).get(name).is_some_and(|all| all.contains(&address_service(name)));
        match (old.address(name), new.address(name)) {
            (Some(_), None) => volume.vip = None,
            (was, Some(address)) if volume.vip.is_some() || was.is_none() && follows() => {
                volume.vip = Some(address).filter(is_valid).cloned().or(volume.vip.take());
            }
            _ => {}
        }
    }
}

fn derive_mount(volume: &mut Volume, had_resource: bool, parameters: Option<&BTreeMap<String, String>>) {
    let Some(parameters) = parameters else {
        volume.mount.take_if(|_| had_resource);
        return;
    };
    let directory = parameters.get("directory").and_then(|it| mount_point(it).ok());
    let fs = parameters.get("fstype").filter(|fs| matches!(fs.as_str(), "ext4" | "xfs")).cloned();
    let options = parameters.get("options").cloned();
    if let Some(mount) = &mut volume.mount {
        mount.directory = directory.unwrap_or_else(|| mount.directory.clone());
        if let Some(fs) = fs.filter(|fs| *fs != mount.fs) {
            mount.fs = fs;
            mount.options = options;
        }
    } else if let Some((directory, fs)) = directory.zip(fs).filter(|_| !had_resource && !volume.has_only_snapshots) {
        volume.mount = Some(Mount { directory, fs, options, state: MountState::Ready, ..Mount::default() });
        volume.awaits_format = false;
    }
}

/// Copies the mount points, file system types and addresses of the present configuration to the records. They differ only in a
/// stored catalog of release 0.4.0 or earlier.
pub fn record_changed_services(edit: &mut Edit<'_>) {
    if let Some(configuration) = edit.state.configuration() {
        derive_records(&mut edit.catalog, Some(configuration), configuration);
    }
}
