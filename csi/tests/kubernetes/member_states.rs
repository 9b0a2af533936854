//! Members whose states follow their Nodes.

use serde_json::json;
use shimai_api::view::NodeState;

use crate::lab::api::{apply, bound_volume, kubectl, new_claim, new_class, wait_for_event};
use crate::lab::{self, daemons, scenario, wait_until};

fn wait_for_state(node: &str, state: NodeState) {
    wait_until(&format!("{node} is {state:?}"), || {
        daemons::leader().members.iter().any(|it| it.name == node && it.storage == Some(state))
    });
}

#[test]
fn copies_stay_on_the_selected_nodes_and_leave_one_that_an_autoscaler_removes() {
    scenario(|| {
        kubectl("label nodes --all disks-");
        kubectl("label nodes alpha bravo disks=shimai");
        lab::upgrade("--set storageNodeSelector.disks=shimai");
        wait_for_state("charlie", NodeState::AttachOnly);
        apply(&[new_class("two", json!({ "copies": "2" })), new_claim("data", "two")]);
        let volume = bound_volume("data");
        let copies = || Vec::from_iter(daemons::volume(&volume).copies.into_iter().map(|copy| copy.node));
        assert_eq!(copies(), ["alpha", "bravo"]);

        kubectl("taint node alpha karpenter.sh/disrupted:NoSchedule");
        wait_for_event("alpha", "DrainBlocked", &volume);
        kubectl("label node charlie disks=shimai");
        wait_until("alpha is released", || !kubectl("get pods --namespace=shimai").contains("shimai-guard-alpha"));
        assert_eq!(copies(), ["bravo", "charlie"]);
        kubectl("taint node alpha karpenter.sh/disrupted-");
        wait_for_state("alpha", NodeState::Storing);
    });
}
