//! The `--json` output of the queries about plans and agents.

use serde_json::{Value, json};

use super::overview::{ServiceLine, service_line};
use crate::commands::catalogue::Description;
use crate::commands::json::list;
use crate::configuration::option_value::OptionValue;
use crate::status::plan::{Action, Plan, Task};

/// The state of one instance of a resource, and where it goes next.
#[must_use]
pub fn instance(line: &ServiceLine) -> Value {
    json!({
        "id": line.service, "role": line.role, "nodes": line.nodes, "next-role": line.next_role,
        "next-nodes": line.next_nodes, "reason": line.reason,
    })
}

/// The nodes, the resources and the ordered actions of a plan.
#[must_use]
pub fn plan(plan: &Plan) -> Value {
    json!({
        "nodes": list(&plan.nodes, |(name, state)| json!({ "name": name, "state": state })),
        "resources": list(&plan.placements, |it| instance(&service_line(it))),
        "actions": list(&plan.actions, action),
    })
}

pub(super) fn action(action: &Action) -> Value {
    let name = match action.task {
        Task::Probe => "probe",
        Task::Cancel(_) => "cancel-monitor",
        Task::Forgive => "clear-failures",
        Task::Reload => "reload",
        Task::Fence => "fence",
        Task::Demote => "demote",
        Task::Stop => "stop",
        Task::Start => "start",
        Task::Promote => "promote",
        Task::MigrateTo => "migrate-to",
        Task::MigrateFrom => "migrate-from",
        Task::Monitor(_) => "monitor",
        Task::Forget => "clear-history",
        Task::Shutdown => "shutdown",
    };
    let resource = (!matches!(action.task, Task::Fence | Task::Shutdown)).then_some(&action.service);
    json!({ "action": name, "resource": resource, "node": action.node, "message": action.to_string() })
}

/// The parameters and actions of an agent. Both are null if it has no metadata.
#[must_use]
pub fn agent(name: &str, description: &Description) -> Value {
    let parameter = |name: &str, summary: &str, default: &Option<String>, is_required: bool, is_deprecated: bool| json!({ "name": name, "summary": summary, "default": default, "required": is_required, "deprecated": is_deprecated });
    let (summary, parameters, actions) = match description {
        Description::Agent(agent) => (
            agent.summary.clone(),
            list(&agent.parameters, |it| {
                parameter(&it.name, &it.summary, &it.default, it.is_required, it.is_deprecated)
            }),
            list(&agent.operations, |it| {
                let [timeout, interval] = [it.timeout, it.interval].map(|time| time.map(|time| time.show()));
                json!({ "action": it.name, "timeout": timeout, "interval": interval, "role": it.role })
            }),
        ),
        Description::Device(device) => (
            device.words.clone(),
            list(&device.parameters, |it| {
                parameter(&it.name, &it.words, &it.default, it.is_required, it.is_deprecated)
            }),
            list(&device.actions, |it| json!({ "action": it.name })),
        ),
        Description::Silent | Description::Unusable(_) => (description.text(name), Value::Null, Value::Null),
    };
    json!({ "agent": name, "summary": summary, "parameters": parameters, "actions": actions })
}
