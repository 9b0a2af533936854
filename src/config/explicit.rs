//! Finds out whether an option is written in the configuration, or only has its default.

use super::Config;

impl Config {
    /// True if any scope of `resource`, on any host, sets one of these `net` or `disk` options.
    pub fn sets_any(&self, resource: &str, names: &[&str]) -> bool {
        self.explicit_value(resource, names).is_some()
    }

    /// The value that the innermost such scope gives to one of these options.
    pub fn explicit_value(&self, resource: &str, names: &[&str]) -> Option<&str> {
        let resource = self.lookup(resource)?;
        let inherited = resource.template.as_ref().map(|(_, template)| &**template).or(self.document.common.as_ref());
        let mut scopes = Vec::new();
        for sections in inherited.into_iter().chain([&resource.sections]) {
            scopes.extend([&sections.net, &sections.disk]);
        }
        let volumes = resource.hosts.iter().flat_map(|host| &host.volumes).chain(&resource.volumes);
        scopes.extend(volumes.map(|volume| &volume.disk_options));
        scopes.extend(resource.meshes.iter().map(|mesh| &mesh.net));
        for connection in &resource.connections {
            scopes.extend([&connection.net, &connection.disk]);
            scopes.extend(connection.volumes.iter().map(|(_, options)| options));
        }
        let line = scopes.into_iter().flat_map(|options| &options.0).rfind(|line| names.contains(&line.spec.name))?;
        Some(line.value.as_str())
    }
}
