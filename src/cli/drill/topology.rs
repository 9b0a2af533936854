//! Describes a cluster's parts for the drill, and checks whether the cluster is in its normal state.

use std::collections::BTreeSet;

use anyhow::{Context, bail};
use shimai_cluster::agents::{AgentClass, AgentName, Native};
use shimai_cluster::configuration::{Configuration, Primitive, Service, ServiceKind};
use shimai_cluster::report::overview::Overview;
use shimai_cluster::scheduler::effective;
use shimai_cluster::status::NodeState;
use shimai_model::lookup::Object;

/// The parts and capabilities of a cluster, which determine the drill's scenarios.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Topology {
    pub(super) cluster: String,
    /// The replicated resource under test.
    pub(super) resource: String,
    /// The ID of the outermost cluster service that contains the volume, as `resource move` needs it.
    pub(super) service: String,
    /// Members that only vote.
    pub(super) arbiters: Vec<String>,
    /// The services that have a process which can be killed.
    pub(super) process_services: Vec<String>,
    /// True if a fence device is configured.
    pub(super) has_fence_device: bool,
    /// True if a third vote lets one data node take over when the other is lost.
    pub(super) has_third_vote: bool,
}

impl Topology {
    /// Derives the scene from the status and the configuration. `wanted` selects the volume if there are several.
    pub(super) fn read(
        overview: &Overview,
        configuration: &Configuration,
        wanted: Option<&str>,
    ) -> anyhow::Result<Self> {
        let volumes = effective::volumes(configuration);
        let mut found = volumes.iter().filter(|(_, resource)| wanted.is_none_or(|wanted| wanted == *resource));
        let known = || volumes.values().cloned().collect::<Vec<_>>().join(", ");
        let (primitive, resource) = match (found.next(), found.next()) {
            (Some(volume), None) => volume,
            (Some(_), Some(_)) => bail!("there are several volumes; name one of {}", known()),
            (None, _) if volumes.is_empty() => {
                bail!("this cluster manages no replicated volume; add one with `shimai resource create`")
            }
            (None, _) => bail!(Object::Resource.unknown(wanted.unwrap_or_default(), volumes.values())),
        };
        let outermost = configuration.services.iter().find(|service| contains_service(service, primitive));
        let mut primitives = Vec::new();
        configuration.services.iter().for_each(|service| collect_primitives(service, &mut primitives));
        let process_services = primitives.iter().filter(|(_, primitive)| has_process(primitive));
        Ok(Self {
            cluster: overview.cluster.clone(),
            resource: resource.clone(),
            service: outermost.context("a volume is defined")?.id.clone(),
            arbiters: overview.members.iter().filter(|member| member.is_arbiter).map(|it| it.name.clone()).collect(),
            process_services: process_services.map(|(name, _)| (*name).to_owned()).collect(),
            has_fence_device: primitives.iter().any(|(_, primitive)| primitive.is_device()),
            has_third_vote: overview.survives_any_loss,
        })
    }
}

/// Agents that only set something up in the kernel, or in a file.
const WITHOUT_PROCESS: &[&str] = &[
    "IPaddr",
    "IPaddr2",
    "IPv6addr",
    "IPsrcaddr",
    "Route",
    "SendArp",
    "portblock",
    "Filesystem",
    "LVM",
    "LVM-activate",
    "ZFS",
    "Raid1",
    "exportfs",
    "symlink",
    "drbd",
    "volume",
    "ping",
    "ethmonitor",
    "MailTo",
    "Delay",
    "Dummy",
    "Stateful",
];

/// True if the service has a process that could be killed.
fn has_process(primitive: &Primitive) -> bool {
    primitive.agent.parse::<AgentName>().is_ok_and(|name| match name.class {
        AgentClass::Native(Native::Exec) => primitive.parameters.contains_key("start"),
        AgentClass::Native(_) | AgentClass::Stonith | AgentClass::Nagios => false,
        AgentClass::Ocf { .. } => !WITHOUT_PROCESS.contains(&name.kind.as_str()),
        AgentClass::Lsb | AgentClass::Systemd | AgentClass::Service => true,
    })
}

fn contains_service(service: &Service, name: &str) -> bool {
    service.id == name
        || match &service.kind {
            ServiceKind::Primitive(_) => false,
            ServiceKind::Group(members) => members.iter().any(|member| contains_service(member, name)),
            ServiceKind::Clone(inner) => contains_service(inner, name),
        }
}

fn collect_primitives<'a>(service: &'a Service, primitives: &mut Vec<(&'a str, &'a Primitive)>) {
    match &service.kind {
        ServiceKind::Primitive(primitive) => primitives.push((&service.id, primitive)),
        ServiceKind::Group(members) => members.iter().for_each(|member| collect_primitives(member, primitives)),
        ServiceKind::Clone(inner) => collect_primitives(inner, primitives),
    }
}

/// The cluster's state before the drill, to which it must return after each scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Baseline {
    members: Vec<String>,
    /// The nodes in the volume's in-sync set.
    pub(super) in_sync_nodes: BTreeSet<String>,
    /// The node that served the volume at the start.
    pub(super) original_primary: String,
    /// The services that were running.
    running: BTreeSet<String>,
}

impl Baseline {
    /// Records the current state as normal. Fails if the cluster is degraded.
    pub(super) fn capture(overview: &Overview, resource: &str) -> anyhow::Result<Self> {
        let volume = overview.volumes.iter().find(|volume| volume.resource == resource);
        let volume = volume.with_context(|| format!("{resource} has no initial Primary yet"))?;
        let running = overview.services.iter().filter(|service| !service.nodes.is_empty());
        let baseline = Self {
            members: overview.members.iter().map(|member| member.name.clone()).collect(),
            in_sync_nodes: volume.current_on.iter().cloned().collect(),
            original_primary: volume.granted_to.clone().with_context(|| format!("no node serves {resource}"))?,
            running: running.map(|service| service.service.clone()).collect(),
        };
        if baseline.in_sync_nodes.len() < 2 {
            bail!("{resource} has only one in-sync copy, so no node could take over; see `shimai why {resource}`");
        }
        match baseline.deviation(overview, resource) {
            Some(what) => bail!("the cluster is degraded, so a drill is unsafe: {what}"),
            None => Ok(baseline),
        }
    }

    /// Describes the first deviation from the normal state, or returns `None` if there is none.
    pub(super) fn deviation(&self, overview: &Overview, resource: &str) -> Option<String> {
        if !overview.has_quorum {
            return Some(format!("{} has no quorum", overview.seen_by));
        }
        if let Some(name) = self.members.iter().find(|name| !is_reachable(overview, name)) {
            return Some(format!("member {name} is unreachable"));
        }
        if let Some(node) = overview.nodes.iter().find(|node| node.state != NodeState::Online) {
            return Some(format!("{} is {}", node.name, node.state));
        }
        let volume = overview.volumes.iter().find(|volume| volume.resource == resource);
        let Some(volume) = volume.filter(|volume| volume.granted_to.is_some()) else {
            return Some(format!("no node serves {resource}"));
        };
        if let Some(name) = self.in_sync_nodes.iter().find(|name| !volume.current_on.contains(name)) {
            return Some(format!("the copy of {resource} on {name} is not in sync"));
        }
        let runs = |name: &String| overview.services.iter().any(|it| it.service == *name && !it.nodes.is_empty());
        if let Some(name) = self.running.iter().find(|name| !runs(name)) {
            return Some(format!("{name} is not running"));
        }
        let moving = overview.services.iter().find(|service| service.next_role.is_some());
        moving.map(|service| {
            format!("{} is about to become {}", service.service, service.next_role.as_deref().unwrap_or(""))
        })
    }
}

/// True if the status shows the member `name` as reachable.
pub(super) fn is_reachable(overview: &Overview, name: &str) -> bool {
    overview.members.iter().any(|member| member.name == name && member.is_heard)
}

/// True if the daemon that the member ran in `before` has ended: the member is unreachable or has a new incarnation.
pub(super) fn has_daemon_ended(before: &Overview, now: &Overview, name: &str) -> bool {
    let start = |seen: &Overview| seen.members.iter().find(|member| member.name == name)?.start.clone();
    !is_reachable(now, name) || start(before).zip(start(now)).is_some_and(|(old, new)| old != new)
}

/// Returns the node that holds the grant for `resource`.
pub(super) fn serving_node<'a>(overview: &'a Overview, resource: &str) -> Option<&'a str> {
    overview.volumes.iter().find(|volume| volume.resource == resource)?.granted_to.as_deref()
}

#[cfg(test)]
mod tests {
    use shimai_cluster::commands;
    use shimai_cluster::report::overview::{MemberLine, NodeLine, ServiceLine, VolumeLine};

    use super::*;

    const CONFIGURATION: &str = "\
node add a
node add b
resource create data volume promotable
resource create address vip address=192.0.2.1/24
resource create web systemd:nginx
resource create shop exec:/opt/shop
resource create check exec monitor=true
resource create other IPaddr2 ip=192.0.2.2
resource create files Filesystem
stonith create power fence_ipmilan ip=192.0.2.9 username=ha pcmk_host_list=a,b
";

    fn member(name: &str, is_arbiter: bool) -> MemberLine {
        MemberLine {
            name: name.into(),
            number: 1,
            start: Some("1".into()),
            is_arbiter,
            is_voter: true,
            is_leaving: false,
            is_heard: true,
            silent_for_s: Some(0.1),
            paths: Vec::new(),
        }
    }

    fn overview() -> Overview {
        let service = |name: &str, role: &str, node: &str| ServiceLine {
            service: name.into(),
            role: role.into(),
            nodes: vec![node.into()],
            next_role: None,
            next_nodes: Vec::new(),
            reason: None,
        };
        let node = |name: &str| NodeLine { name: name.into(), state: NodeState::Online };
        Overview {
            cluster: "lab".into(),
            seen_by: "a".into(),
            has_quorum: true,
            survives_any_loss: true,
            members: vec![member("a", false), member("b", false), member("c", true)],
            nodes: vec![node("a"), node("b")],
            services: vec![service("data", "Promoted", "a"), service("web", "Started", "a")],
            volumes: vec![VolumeLine {
                resource: "data".into(),
                granted_to: Some("a".into()),
                current_on: vec!["a".into(), "b".into()],
                dependents: Vec::new(),
            }],
            ..Overview::default()
        }
    }

    #[test]
    fn the_parts_of_a_cluster_are_read_from_its_configuration() {
        let configuration = commands::load(&Configuration::default(), CONFIGURATION).unwrap().configuration;
        let topology = Topology::read(&overview(), &configuration, None).unwrap();
        assert_eq!((topology.resource.as_str(), topology.service.as_str()), ("data", "data-clone"));
        assert_eq!(
            (topology.arbiters, topology.process_services),
            (vec!["c".to_owned()], vec!["web".to_owned(), "shop".to_owned()])
        );
        assert!(topology.has_fence_device && topology.has_third_vote);
        let unknown = Topology::read(&overview(), &configuration, Some("other")).unwrap_err().to_string();
        assert_eq!(unknown, "there is no resource \"other\"");
    }

    #[test]
    fn each_deviation_from_the_normal_state_is_described() {
        let baseline = Baseline::capture(&overview(), "data").unwrap();
        let deviation = |change: fn(&mut Overview)| {
            let mut overview = overview();
            change(&mut overview);
            baseline.deviation(&overview, "data").unwrap_or_default()
        };
        assert_eq!(deviation(|_| ()), "");
        assert_eq!(deviation(|seen| seen.members[2].is_heard = false), "member c is unreachable");
        assert_eq!(deviation(|seen| seen.nodes[1].state = NodeState::Standby), "b is standby");
        assert_eq!(deviation(|seen| drop(seen.volumes[0].current_on.pop())), "the copy of data on b is not in sync");
        assert_eq!(deviation(|seen| seen.volumes[0].granted_to = None), "no node serves data");
        assert_eq!(deviation(|seen| seen.services[1].nodes.clear()), "web is not running");
    }

    #[test]
    fn drill_refuses_a_degraded_cluster() {
        let mut degraded = overview();
        degraded.members[1].is_heard = false;
        assert!(Baseline::capture(&degraded, "data").unwrap_err().to_string().ends_with("b is unreachable"));
        let mut alone = overview();
        alone.volumes[0].current_on.pop();
        assert!(Baseline::capture(&alone, "data").unwrap_err().to_string().contains("one in-sync copy"));
    }

    #[test]
    fn restarted_or_unreachable_daemon_counts_as_ended() {
        let mut now = overview();
        now.members[1].start = Some("2".into());
        now.members[2].is_heard = false;
        assert_eq!(["a", "b", "c"].map(|name| has_daemon_ended(&overview(), &now, name)), [false, true, true]);
    }
}
