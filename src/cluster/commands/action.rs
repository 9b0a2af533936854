//! The operations on resources and nodes that programs can request without the command language.

use super::error::CommandError;

/// An operation on a resource or a node. None of them names a program to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterAction {
    /// Moves a resource, like `resource move`.
    Move {
        /// The resource's name.
        resource: String,
        /// The destination. `None` is any other node.
        node: Option<String>,
        /// Whether to move even to a copy that differs.
        is_forced: bool,
    },
    /// Moves all resources off a node, like `node standby`.
    Standby {
        /// The node's name.
        node: String,
        /// Whether to move even to a copy that differs.
        is_forced: bool,
    },
    /// Allows resources on a node again, like `node unstandby`.
    Unstandby {
        /// The node's name.
        node: String,
    },
    /// Clears failures, like `resource cleanup`.
    Cleanup {
        /// The resource. `None` is all of them.
        resource: Option<String>,
        /// The node. `None` is all of them.
        node: Option<String>,
    },
    /// Allows a resource to run, like `resource enable`.
    Enable {
        /// The resource's name.
        resource: String,
    },
    /// Stops a resource, like `resource disable`.
    Disable {
        /// The resource's name.
        resource: String,
    },
}

impl ClusterAction {
    /// The equivalent command, which is also what `config history` shows.
    ///
    /// # Errors
    /// A name would be read as an option.
    pub fn command(&self) -> Result<Vec<String>, CommandError> {
        let force = |is_forced: &bool| is_forced.then(|| "--force".to_owned());
        let (path, names, option) = match self {
            Self::Move { resource, node, is_forced } => {
                ("resource move", [Some(resource), node.as_ref()], force(is_forced))
            }
            Self::Standby { node, is_forced } => ("node standby", [Some(node), None], force(is_forced)),
            Self::Unstandby { node } => ("node unstandby", [Some(node), None], None),
            Self::Cleanup { resource, node } => {
                ("resource cleanup", [resource.as_ref(), None], node.as_ref().map(|node| format!("node={node}")))
            }
            Self::Enable { resource } => ("resource enable", [Some(resource), None], None),
            Self::Disable { resource } => ("resource disable", [Some(resource), None], None),
        };
        let mut command: Vec<String> = path.split(' ').map(str::to_owned).collect();
        for value in names.into_iter().flatten().cloned() {
            if value.starts_with('-') || value.contains('=') {
                let (name, allowed) = ("a name".into(), "the name of a resource or a node".into());
                return Err(CommandError::Value { at: command.len(), name, value, allowed });
            }
            command.push(value);
        }
        command.extend(option);
        Ok(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_never_becomes_an_option() {
        let standby = |node: &str| ClusterAction::Standby { node: node.into(), is_forced: true }.command();
        assert_eq!(standby("a").unwrap(), ["node", "standby", "a", "--force"]);
        assert!(standby("--all").is_err());
        assert!(ClusterAction::Cleanup { resource: Some("node=a".into()), node: None }.command().is_err());
    }
}
