//! Checks an imported configuration as `config load` would, and names the resources that cannot run.

use std::collections::BTreeMap;

use super::agents::InstalledAgents;
use super::builder::Builder;
use super::step::ImportStep;
use shimai_cluster::agents::{AgentClass, AgentName, native};
use shimai_cluster::commands::catalogue::Description;
use shimai_cluster::commands::{ConfigurationChange, limits, review};
use shimai_cluster::configuration::tree::all;
use shimai_cluster::configuration::{Configuration, Primitive, ServiceKind};
use shimai_cluster::fencing::device::FenceDevice;

/// The agents of DLM, and of the daemons that use it.
const LOCK_MANAGER_AGENTS: [&str; 6] = ["controld", "o2cb", "lvmlockd", "clvm", "clvmd", "cmirrord"];
const LOCK_MANAGER_FILE_SYSTEMS: [&str; 3] = ["gfs", "gfs2", "ocfs2"];

/// Adds a warning to `builder` for each fault.
pub(super) fn check(builder: &mut Builder<'_>) {
    let configuration = builder.configuration().written_out();
    for service in all(&configuration.services) {
        let ServiceKind::Primitive(primitive) = &service.kind else { continue };
        let faults = describe(&mut builder.agents, &primitive.agent).map(|it| it.faults(&service.id, primitive));
        let warnings = faults.into_iter().flatten().map(|fault| format!("`config load` will need --force: {fault}"));
        let warnings = warnings.chain(cannot_run(primitive));
        builder.messages.extend(warnings.map(|warning| (service.id.clone(), ImportStep::Warning(warning))));
    }
    let mut change = ConfigurationChange { configuration: builder.configuration().clone(), ..Default::default() };
    let excess = limits::check_change(None, &change.configuration).err().map(|excess| excess.to_string());
    if let Some(why) = excess.or_else(|| review(&Configuration::default(), &mut change).err()) {
        let warning = format!("`config load` will refuse this file: {why}");
        builder.messages.push(("cluster.shimai".into(), ImportStep::Warning(warning)));
    }
}

/// Describes an agent. Returns `None` for a fence agent that is not built in, and if the OCF agents are not known.
fn describe(agents: &mut InstalledAgents<'_>, agent: &str) -> Option<Description> {
    if let Some(kind) = agent.strip_prefix("stonith:") {
        return FenceDevice::read("", kind, &BTreeMap::new()).ok()?.metadata.map(Description::Device);
    }
    match agent.parse::<AgentName>().ok()?.class {
        AgentClass::Native(kind) => Some(native::describe(kind).map_or(Description::Silent, Description::Agent)),
        AgentClass::Ocf { .. } if agents.is_missing(agent) => Some(Description::missing(agent, &[])),
        AgentClass::Ocf { .. } => agents.metadata(agent).cloned().map(Description::Agent),
        _ => Some(Description::Silent),
    }
}

/// Says why a resource cannot run even if `config load` accepts it.
pub(super) fn cannot_run(Primitive { agent, parameters, .. }: &Primitive) -> Option<String> {
    if agent == "stonith:poison-pill" && !parameters.contains_key("disk") {
        return Some("the fence device has no disk; add disk=PATH with SBD_DEVICE from /etc/sysconfig/sbd".into());
    }
    let daemon = agent.rsplit(':').next().filter(|kind| LOCK_MANAGER_AGENTS.contains(kind));
    let file_system = parameters.get("fstype").map(String::as_str).filter(|it| LOCK_MANAGER_FILE_SYSTEMS.contains(it));
    let part = daemon.or(file_system)?;
    Some(format!(
        "{part} cannot run under shimai's cluster manager, which has no lock manager; keep this cluster on Pacemaker and Corosync"
    ))
}
