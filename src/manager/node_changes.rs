//! Refuses a configuration change that adds or removes a node, because the members of a running cluster are its nodes.

use shimai_cluster::configuration::{Configuration, Node};
use shimai_model::Error;
use shimai_model::advice::Advice;

/// Fails if `after` has a node that `before` lacks, or lacks a member that `before` has.
pub(crate) fn refuse_node_changes(
    before: &Configuration,
    after: &Configuration,
    is_member: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    let lacks = |configuration: &Configuration, node: &Node| configuration.nodes.iter().all(|it| it.name != node.name);
    if let Some(Node { name, .. }) = after.nodes.iter().find(|node| lacks(before, node)) {
        return Err(Error::new(format!(
            "cannot add the node {name} to the configuration of a running cluster; run `shimai cluster token` here, and `shimai cluster join` on {name}"
        )));
    }
    match before.nodes.iter().find(|node| lacks(after, node) && is_member(&node.name)) {
        Some(Node { name, .. }) => {
            Err(Error::new(format!("cannot remove the node {name} from the configuration, because it is a member"))
                .advise(Advice::cluster(&["cluster", "leave", name])))
        }
        None => Ok(()),
    }
}
