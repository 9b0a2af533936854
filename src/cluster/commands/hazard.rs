//! Lints for settings that are valid but risk data loss or outages, each with the command that fixes it.
//!
//! Most of these settings appear in common guides. Only the cluster configuration is examined here; links, files and
//! the replication configuration are checked elsewhere.

use std::fmt;
use std::time::Duration;

use super::render;
use crate::configuration::dependencies::{Dependencies, ResourceIndex, mandatory_colocations_with_roles};
use crate::configuration::options::START_DELAY;
use crate::configuration::tree::{all, children, find, root};
use crate::configuration::{Configuration, NoQuorum, Operation, OrderedAction, Primitive, Role, Service, ServiceKind};
use crate::fencing::coverage::has_device_for;
use crate::fencing::parameters::mask_secret;
use crate::scheduler::effective;
use shimai_model::shell;

/// A risky setting found in a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hazard {
    /// The identifier under which the manual describes the hazard.
    pub id: &'static str,
    /// A description of what can go wrong.
    pub sentence: String,
    /// The command that fixes the hazard, without the leading `shimai`.
    pub cure: String,
    /// The cluster property that causes the hazard, if any.
    pub property: Option<&'static str>,
}

impl fmt::Display for Hazard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}\n  shimai {}", self.id, self.sentence, self.cure)
    }
}

/// The agent types that provide IP addresses.
pub(crate) const ADDRESS_AGENTS: [&str; 4] = ["vip", "IPaddr2", "IPaddr", "IPv6addr"];
const FILE_SYSTEM_AGENTS: [&str; 2] = ["mount", "Filesystem"];
const CLUSTER_FILE_SYSTEMS: [&str; 3] = ["gfs2", "ocfs2", "gfs"];

/// Finds all hazards in a configuration, most serious first.
#[must_use]
pub fn hazards(written: &Configuration) -> Vec<Hazard> {
    let configuration = &written.written_out();
    let mut found = Vec::new();
    check_fencing(configuration, &mut found);
    check_kernel_peers(written, &mut found);
    for service in &configuration.services {
        check_address_order(service, &mut found);
        check_single_primary(service, configuration, &mut found);
    }
    for service in all(&configuration.services) {
        if let ServiceKind::Primitive(primitive) = &service.kind {
            check_plain_secrets(service, primitive, &mut found);
            check_missing_monitor(service, primitive, &mut found);
            check_ignored_delays(service, primitive, &mut found);
            check_replica_address(service, primitive, configuration, &mut found);
        }
    }
    check_promotion_colocation(configuration, &mut found);
    check_leftover_constraints(configuration, &mut found);
    check_stickiness(configuration, &mut found);
    found
}

fn hazard(id: &'static str, message: impl Into<String>, fix: impl Into<String>) -> Hazard {
    Hazard { id, sentence: message.into(), cure: fix.into(), property: None }
}

fn kind(primitive: &Primitive) -> &str {
    primitive.agent.rsplit(':').next().unwrap_or_default()
}

fn check_fencing(configuration: &Configuration, found: &mut Vec<Hazard>) {
    let options = &configuration.options;
    let is_device = |service: &&Service| matches!(&service.kind, ServiceKind::Primitive(it) if it.is_device());
    let has_device = all(&configuration.services).iter().any(is_device);
    // Fencing without a device for every node would end all failovers.
    let nodes: Vec<String> = configuration.nodes.iter().map(|node| node.name.clone()).collect();
    let can_fence = has_device && nodes.iter().all(|node| has_device_for(configuration, node, &nodes));
    match (options.fences, options.no_quorum) {
        (false, NoQuorum::Ignore) => found.push(Hazard {
            property: Some("no-quorum-policy"),
            ..hazard(
                "UNSAFE-2NODE",
                "if the link fails, each node starts the addresses and all other services that need no volume; volumes still need quorum, so the survivor of two nodes serves them only after fencing or `shimai stonith confirm`",
                if can_fence { "property unset no-quorum-policy stonith-enabled" } else { "property unset no-quorum-policy" },
            )
        }),
        (true, NoQuorum::Ignore) => found.push(Hazard {
            property: Some("no-quorum-policy"),
            ..hazard(
                "FENCE-RACE",
                "if the link fails, every node fences the others; an arbiter avoids that",
                "property unset no-quorum-policy",
            )
        }),
        (false, _) => found.push(Hazard {
            property: Some("stonith-enabled"),
            ..hazard(
                "FENCE-NONE",
                "a lost node that is still running keeps its services while other nodes start them too; a failed \
                 stop needs an operator",
                match can_fence {
                    true => "property unset stonith-enabled",
                    false => "stonith create --help    (volumes are safe without fencing; for other services, first create a device for each node)",
                },
            )
        }),
        (true, _) => {}
    }
    if options.fences && !has_device && !configuration.services.is_empty() {
        found.push(Hazard {
            property: Some("stonith-enabled"),
            ..hazard(
                "FENCE-NO-DEVICE",
                "fencing is enabled but no device is configured, so the services of a lost node stay down",
                "stonith create power fence_ipmilan ip=ADDRESS username=USER password_script=FILE",
            )
        });
    }
}

/// Reports a group that starts its IP address before its file system, so that clients reach a node that is not ready.
fn check_address_order(service: &Service, found: &mut Vec<Hazard>) {
    let group = match &service.kind {
        ServiceKind::Clone(inner) => inner,
        _ => service,
    };
    let ServiceKind::Group(members) = &group.kind else { return };
    let is_address =
        |member: &Service| matches!(&member.kind, ServiceKind::Primitive(it) if ADDRESS_AGENTS.contains(&kind(it)));
    let first = members.iter().position(is_address);
    // The address must stay before a member that names it, such as a server that binds to it or a `portblock`.
    let users = first.and_then(|first| (first..members.len()).find(|at| names_address(&members[*at], &members[first])));
    let members = &members[..users.unwrap_or(members.len())];
    let last_other = members.iter().rposition(|member| !is_address(member));
    if let (Some(first), Some(last)) = (first, last_other)
        && first < last
        // Some servers need the address to bind to it, so report only an address before a file system.
        && members[first..].iter().any(|it| matches!(&it.kind, ServiceKind::Primitive(it) if FILE_SYSTEM_AGENTS.contains(&kind(it))))
    {
        let group = &group.id;
        let address = &members[first].id;
        let last = &members[last].id;
        found.push(hazard(
            "VIP-FIRST",
            format!(
                "{group} starts the address {address} before its file system, so clients can reach a node that \
                 cannot serve them"
            ),
            format!("resource group add {group} {address} --after {last}"),
        ));
    }
}

/// Whether `user` is a `portblock`, or has the address of `holder` in a parameter.
fn names_address(user: &Service, holder: &Service) -> bool {
    let (ServiceKind::Primitive(user), ServiceKind::Primitive(holder)) = (&user.kind, &holder.kind) else {
        return false;
    };
    let written = ["ip", "address", "ipv6addr"].into_iter().filter_map(|name| holder.parameters.get(name));
    let mut addresses = written.filter_map(|value| value.split('/').next());
    let is_named = |address: &str| user.parameters.values().any(|value| value.contains(address));
    kind(user) == "portblock" || !ADDRESS_AGENTS.contains(&kind(user)) && addresses.any(is_named)
}

/// Reports a cloned cluster file system on a volume that only one node may write.
fn check_single_primary(service: &Service, configuration: &Configuration, found: &mut Vec<Hazard>) {
    let ServiceKind::Clone(_) = &service.kind else { return };
    let is_shared = |it: &&Service| match &it.kind {
        ServiceKind::Primitive(it) => {
            let is_cluster = it.parameters.get("fstype").is_some_and(|it| CLUSTER_FILE_SYSTEMS.contains(&it.as_str()));
            let is_replicated = it.parameters.get("device").is_some_and(|device| device.contains("drbd"));
            is_cluster && (is_replicated || it.parameters.contains_key("volume"))
        }
        _ => false,
    };
    let Some(files) = all(children(service)).into_iter().find(is_shared) else { return };
    let fix = |data: &Service| {
        let has = |agent: fn(&Primitive) -> bool| {
            children(data).iter().any(|it| matches!(&it.kind, ServiceKind::Primitive(it) if agent(it)))
        };
        // A grant allows only one writer, whatever `promoted-max` is.
        if has(effective::is_volume) {
            return Some(format!("resource unclone {}", service.id));
        }
        let is_single = has(|it| ["drbd", "volume"].contains(&kind(it))) && data.meta.promoted_max.unwrap_or(1) < 2;
        is_single.then(|| format!("resource meta {} promoted-max=2", data.id))
    };
    let mut promotable = configuration.services.iter().filter(|it| it.meta.is_promotable == Some(true));
    if let Some((data, fix)) = promotable.find_map(|data| Some((data, fix(data)?))) {
        found.push(hazard(
            "DUAL-PRIMARY",
            format!("{} is mounted on several nodes, but {} allows only one writer", files.id, data.id),
            fix,
        ));
    }
}

/// Reports a fence device's plain-text secrets, which anyone who can read the configuration can see.
fn check_plain_secrets(service: &Service, primitive: &Primitive, found: &mut Vec<Hazard>) {
    let plain = primitive.parameters.iter().filter(|(name, value)| mask_secret(name, value) != value.as_str());
    for (name, _) in plain.filter(|_| primitive.is_device()) {
        let id = &service.id;
        found.push(hazard(
            "SECRET",
            format!("{name} of {id} is stored in the configuration and its backups; read it from a file instead"),
            format!("stonith update {id} {name}=@/FILE"),
        ));
    }
}

fn check_missing_monitor(service: &Service, primitive: &Primitive, found: &mut Vec<Hazard>) {
    let is_monitor = |it: &Operation| it.name == "monitor" && !it.interval.is_zero() && it.is_enabled;
    if !primitive.is_device() && !primitive.operations.iter().any(is_monitor) {
        let id = &service.id;
        found.push(hazard(
            "NOT-WATCHED",
            format!("{id} has no monitor operation, so its failures are not detected"),
            format!("resource op add {id} monitor interval=10s"),
        ));
    }
}

/// Reports a `start-delay` on an operation that does not recur. Pacemaker delays such an operation too.
fn check_ignored_delays(service: &Service, primitive: &Primitive, found: &mut Vec<Hazard>) {
    let is_ignored = |it: &&Operation| it.interval.is_zero() && it.start_delay().is_some_and(|delay| !delay.is_zero());
    for operation in primitive.operations.iter().filter(is_ignored) {
        let id = &service.id;
        let name = &operation.name;
        let mut without_delay = operation.clone();
        without_delay.attributes.remove(START_DELAY);
        found.push(hazard(
            "DELAY-IGNORED",
            format!("the {name} of {id} runs at once, because start-delay applies only to a recurring monitor"),
            format!("resource update {id} op {}", shell::join(&render::operation(&without_delay, Duration::ZERO))),
        ));
    }
}

/// Reports replicas whose `master_ip` is an address that starts only after the promotion.
fn check_replica_address(
    service: &Service,
    primitive: &Primitive,
    configuration: &Configuration,
    found: &mut Vec<Hazard>,
) {
    let Some(address) = primitive.parameters.get("master_ip") else { return };
    let holds = |it: &Primitive| {
        ["ip", "address"]
            .iter()
            .filter_map(|name| it.parameters.get(*name))
            .any(|parameter| parameter.split([',', ' ', '/']).any(|token| token == address))
    };
    let has_it = |it: &&Service| matches!(&it.kind, ServiceKind::Primitive(it) if ADDRESS_AGENTS.contains(&kind(it)) && holds(it));
    let Some(holder) = all(&configuration.services).into_iter().find(has_it) else { return };
    let top_level = |id: &str| root(&configuration.services, id).map(|root| root.id.clone());
    let own = top_level(&service.id);
    let other = top_level(&holder.id);
    let is_later = |order: &&crate::configuration::OrderConstraint| {
        order.first_action == OrderedAction::Promote
            && order.is_symmetric
            && top_level(&order.first) == own
            && top_level(&order.then) == other
    };
    if let Some(order) = configuration.orders.iter().find(is_later) {
        found.push(hazard(
            "VIP-OF-REPLICAS",
            format!(
                "the standbys of {} connect to {address}, which {} starts only after a promotion and stops before \
                 a demotion",
                service.id, holder.id
            ),
            format!(
                "constraint remove {} && shimai constraint order promote {} then start {} symmetrical=false",
                order.id, order.first, order.then
            ),
        ));
    }
}

/// Reports a service that is ordered after a promotion but not colocated with the promoted instance, directly or through others.
fn check_promotion_colocation(configuration: &Configuration, found: &mut Vec<Hazard>) {
    let resources = ResourceIndex::of(configuration);
    let outermost = |id: &str| resources.root(id).map(|root| root.id.as_str());
    let colocations = Dependencies::of_colocations(configuration, &resources);
    let mut with_promoted = mandatory_colocations_with_roles(configuration);
    with_promoted.retain(|(_, _, role)| *role == Some(Role::Promoted));
    for order in configuration.orders.iter().filter(|order| order.first_action == OrderedAction::Promote) {
        let own = Vec::from_iter(outermost(&order.then));
        let mut together = colocations.needed_by(&own);
        together.extend(own);
        let is_colocated = with_promoted.iter().any(|(dependent, primary, _)| {
            outermost(primary) == outermost(&order.first)
                && outermost(dependent).is_some_and(|it| together.contains(it))
        });
        if !is_colocated {
            let first = &order.first;
            let then = &order.then;
            found.push(hazard(
                "NOT-TOGETHER",
                format!("{then} starts after {first} is promoted, but may start on another node"),
                format!("constraint colocation add {then} with Promoted {first} INFINITY"),
            ));
        }
    }
}

fn check_kernel_peers(configuration: &Configuration, found: &mut Vec<Hazard>) {
    for service in effective::unprotected_volumes(configuration).into_keys() {
        let template = find(&configuration.services, &service).and_then(|it| configuration.template_of(it));
        let fix = match template.filter(|template| !effective::has_grants(&template.primitive.parameters)) {
            // Override it on this resource only, because other users of the template have their own peers.
            Some(_) => format!("resource update {service} peer-kind=shimai"),
            None => format!("resource update {service} peer-kind="),
        };
        found.push(hazard(
            "KERNEL-PEER",
            format!(
                "{service} is not protected: its kernel DRBD peer does not support grants, so there is no \
                 automatic promotion; once the peer runs shimai:"
            ),
            fix,
        ));
    }
}

/// Reports permanent constraints left by `move` or `ban`.
fn check_leftover_constraints(configuration: &Configuration, found: &mut Vec<Hazard>) {
    for location in configuration.locations.iter().filter(|it| !it.is_temporary) {
        if location.id.starts_with("cli-ban-") || location.id.starts_with("cli-prefer-") {
            let service = &location.service;
            let node = &location.node;
            found.push(hazard(
                "PINNED",
                format!("{service} was moved manually and still has a location score of {} on {node}", location.score),
                format!("resource clear {service}"),
            ));
        }
    }
}

/// Reports missing stickiness, which lets resources move when a node returns.
fn check_stickiness(configuration: &Configuration, found: &mut Vec<Hazard>) {
    let is_movable = |it: &&Service| {
        let is_device = matches!(&it.kind, ServiceKind::Primitive(it) if it.is_device());
        !is_device && !matches!(it.kind, ServiceKind::Clone(_)) && it.meta.stickiness.is_none()
    };
    let has_stickiness = configuration.defaults.stickiness.is_some();
    if !has_stickiness && configuration.services.iter().filter(is_movable).count() > 1 {
        found.push(hazard(
            "RESTLESS",
            "resources move whenever that balances the load, for example when a node returns, and each move \
             interrupts the service",
            "resource defaults resource-stickiness=1",
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{load, replace};

    /// Asserts the ids of the hazards found, and that none remains after running their fixes.
    fn check(text: &str, expected: &[&str]) {
        let nodes = "node add a\nnode add b\nresource defaults resource-stickiness=1\nstonith create power fence_x\n";
        let mut configuration = load(&Configuration::default(), &format!("{nodes}{text}")).unwrap().configuration;
        let found = hazards(&configuration);
        assert_eq!(found.iter().map(|hazard| hazard.id).collect::<Vec<_>>(), expected, "{text}");
        for hazard in found {
            for command in hazard.cure.split(" && shimai ") {
                let change = load(&configuration, command).unwrap_or_else(|error| panic!("{command}: {error}"));
                configuration = change.configuration;
            }
        }
        assert_eq!(hazards(&configuration), [], "{text}");
    }

    #[test]
    fn risky_configurations_are_reported_and_their_fixes_work() {
        check("resource create web Dummy", &[]);
        check("stonith create ipmi fence_ipmilan password=@/etc/shimai/bmc", &[]);
        check("stonith create pdu fence_apc_snmp community=private", &["SECRET"]);
        check("resource create ip vip address=192.0.2.1 --group g\nresource create fs mount --group g", &["VIP-FIRST"]);
        check(
            "resource create pg pgsql master_ip=192.0.2.5 promotable\nresource create ip vip address=192.0.2.5/24 --with pg",
            &["VIP-OF-REPLICAS"],
        );
        check("property set stonith-enabled=false no-quorum-policy=ignore", &["UNSAFE-2NODE"]);
        check("property set stonith-enabled=false", &["FENCE-NONE"]);
        check("property set no-quorum-policy=ignore", &["FENCE-RACE"]);
        check(
            "resource create vip IPaddr2 ip=192.0.2.1 --group web\nresource create fs Filesystem device=/dev/drbd0 --group web\n\
             resource create www apache --group web",
            &["VIP-FIRST"],
        );
        for (data, files, expected) in [
            ("ocf:linbit:drbd drbd_resource=data promotable", "Filesystem device=/dev/drbd0", &["DUAL-PRIMARY"][..]),
            ("ocf:shimai:volume drbd_resource=data promotable", "Filesystem device=/dev/drbd0", &["DUAL-PRIMARY"]),
            ("volume promotable", "mount volume=data", &["DUAL-PRIMARY"]),
            ("volume promotable promoted-max=2", "mount volume=data", &["DUAL-PRIMARY"]),
            ("volume promotable", "mount device=/dev/san", &[]),
        ] {
            check(&format!("resource create data {data}\nresource create fs {files} fstype=gfs2 clone"), expected);
        }
        check("stonith create ipmi fence_ipmilan ipaddr=192.0.2.9 login=ha passwd=secret", &["SECRET"]);
        check("resource create web Dummy --no-default-ops", &["NOT-WATCHED"]);
        check("resource create web Dummy op start start-delay=12s timeout=5s on-fail=stop", &["DELAY-IGNORED"]);
        check("resource create web Dummy op start start-delay=0 op monitor start-delay=12s", &[]);
        check("resource template create t Dummy\nresource create web @t", &[]);
        check("resource template create t Dummy --no-default-ops\nresource create web @t", &["NOT-WATCHED"]);
        check("resource template create t volume peer-kind=kernel\nresource create data @t", &["KERNEL-PEER"]);
        check("resource create web Dummy\nresource ban web a", &["PINNED"]);
        check(
            "resource create data Stateful promotable\nresource create web Dummy\nconstraint order promote data-clone then start web",
            &["NOT-TOGETHER"],
        );
        check(
            "resource create pg pgsql master_ip=192.0.2.5 promotable\nresource create vip IPaddr2 ip=192.0.2.5\n\
             constraint order promote pg-clone then start vip\nconstraint colocation add vip with Promoted pg-clone",
            &["VIP-OF-REPLICAS"],
        );
        check(
            "resource defaults resource-stickiness=\nresource create a1 Dummy\nresource create a2 Dummy",
            &["RESTLESS"],
        );
    }

    #[test]
    fn colocation_with_the_promoted_instance_counts_through_sets_groups_and_other_services() {
        let services = "resource create data Stateful promotable\nresource create web Dummy\nresource create ip Dummy\n\
                        constraint order promote data-clone then start web";
        for (colocations, expected) in [
            ("set web ip set data-clone role=Promoted", &[][..]),
            ("add web with ip\nconstraint colocation add ip with Promoted data-clone", &[]),
            ("add ip with Promoted data-clone\nresource group add site ip web", &[]),
            ("set web ip set data-clone", &["NOT-TOGETHER"]),
            ("set web ip set data-clone role=Promoted setoptions score=100", &["NOT-TOGETHER"]),
            ("add ip with Promoted data-clone", &["NOT-TOGETHER"]),
        ] {
            check(&format!("{services}\nconstraint colocation {colocations}"), expected);
        }
    }

    #[test]
    fn fencing_is_not_advised_until_every_node_has_a_device() {
        for more in ["", " no-quorum-policy=ignore", "\nstonith create power fence_x pcmk_host_list=a"] {
            let text = format!("node add a\nnode add b\nproperty set stonith-enabled=false{more}");
            let found = hazards(&load(&Configuration::default(), &text).unwrap().configuration);
            assert!(found.len() == 1 && !found[0].cure.contains("stonith-enabled"), "{found:?}");
        }
    }

    #[test]
    fn fencing_without_a_device_is_reported() {
        let found = hazards(&replace(&Configuration::default(), "resource create web Dummy").unwrap().configuration);
        assert_eq!(found[0].id, "FENCE-NO-DEVICE");
    }
}
