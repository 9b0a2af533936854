//! The taints that the driver puts on Nodes.

use k8s_openapi::api::core::v1::{Node, Taint};
use serde_json::json;

use super::Error;
use super::context::Context;
use super::objects::update;

/// The member is lost, although the scheduler may still take its Node for ready.
pub(super) const LOST: DriverTaint = DriverTaint { key: "csi.shimai/lost", effect: "NoSchedule" };
/// A pod would have to wait for the resync of the member's copy.
pub(super) const RESYNCING: DriverTaint = DriverTaint { key: "csi.shimai/resyncing", effect: "PreferNoSchedule" };

#[derive(Clone, Copy)]
pub(super) struct DriverTaint {
    pub(super) key: &'static str,
    pub(super) effect: &'static str,
}

impl DriverTaint {
    pub(super) fn is_on(self, node: &Node) -> bool {
        has_taint(node, self.key)
    }

    /// Adds the taint to the Node `name`, or removes it.
    pub(super) async fn set(self, context: &Context, name: &str, is_wanted: bool) -> Result<(), Error> {
        let node = context.all().get(name).await?;
        if self.is_on(&node) != is_wanted {
            let ours =
                is_wanted.then(|| Taint { key: self.key.into(), effect: self.effect.into(), ..Taint::default() });
            let taints: Vec<_> = taints(&node).iter().filter(|taint| taint.key != self.key).chain(&ours).collect();
            update(&context.all(), &node, json!({ "spec": { "taints": taints } })).await?;
        }
        Ok(())
    }
}

pub(super) fn has_taint(node: &Node, key: &str) -> bool {
    taints(node).iter().any(|taint| taint.key == key)
}

fn taints(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
}
