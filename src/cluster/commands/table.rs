//! The command table. Help, messages and the manual page are generated from it, and a test runs every example.

use std::fmt::Write;

use super::arguments::ArgumentCursor;
use super::constraint::ConstraintKind;
use super::draft::Draft;
use super::error::{CommandError, unknown};
use super::service_control::ServiceOperation;
use super::{
    HandlerOutcome, admin_operation, alert, conditional, constraint, create, fencing_level, membership, node, property,
    recovery, resource, resource_set, rule, service, template,
};
use crate::configuration::options::{META, OptionRow, PROPERTIES};

/// The definition of one command.
pub struct CommandSpec {
    /// The words of the command's name, separated by spaces.
    pub path: &'static str,
    /// The syntax of the arguments.
    pub grammar: &'static str,
    /// The command's description.
    pub sentence: &'static str,
    /// Example arguments that work.
    pub example: &'static str,
    pub(super) handler: fn(&mut Draft, &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError>,
}

impl CommandSpec {
    /// The command's name and the syntax of its arguments.
    #[must_use]
    pub fn usage(&self) -> String {
        format!("{} {}", self.path, self.grammar)
    }

    /// The description, including the options that several commands share.
    #[must_use]
    pub fn description(&self) -> String {
        [self.sentence, super::wait::help(self), conditional::help(self), super::dry_run::help(self)].concat()
    }
}

macro_rules! commands {
    ($($path:literal $grammar:literal $handler:expr, $description:literal $example:literal;)*) => {
        &[$(CommandSpec { path: $path, grammar: $grammar, sentence: $description, example: $example, handler: $handler }),*]
    };
}

/// All commands, in the order in which help shows them.
pub const COMMANDS: &[CommandSpec] = commands! {
    "status" "[resources|nodes|ID]..." admin_operation::status,
        "Shows where resources run, and which have failed." "";

    "why" "ID" admin_operation::why,
        "Explains why a resource runs where it does, or nowhere, with the reasons and rules for each node." "web";
    "simulate" "[--fail NODE]... [--cut NODE-NODE]... [--disk-fail NODE]..." admin_operation::forecast,
        "Predicts the effect of these failures on members, volumes and services. It changes nothing." "--fail a --cut b-c";
    "timeline" "[-1] [--lang en|ja] [--since TIME] [--after NUMBER] [--causes] [--json]" admin_operation::timeline,
        "Shows the events of all nodes and follows new ones; with -1, only past events." "-1 --lang ja --since 2h";
    "help" "[WORD]... [--page]" property::help,
        "Explains commands, or prints the reference page." "resource move";

    "cluster init" "NAME [--address IP[:PORT]]... [--timeouts short|default|long] [--short-timeouts]" membership::init,
        "Creates a cluster with this node as its first member. Other members reach it at these addresses; by default, at the address of its replicated volumes. `cluster timeouts` explains --timeouts. --short-timeouts is the same as --timeouts short." "lab --address 10.0.0.1";
    "cluster token" "[NODE]" membership::token,
        "Prints a token that lets one node join within ten minutes. With NODE, only that node can use it, and it can replace a member that has lost its disk." "";
    "cluster join" "[--arbiter] [--address IP[:PORT]]..." membership::join,
        "Joins this node to a cluster, with a token from standard input. An arbiter runs no services, and provides the third vote for two nodes. Behind NAT, advertise an address as PUBLIC-IP,bind=LOCAL-IP; init, readdress and rebuild take that form too." "--arbiter";
    "cluster status" "[--json]" membership::status,
        "Shows the cluster, its members, the network paths to them, and the actions in progress." "";
    "cluster timeouts" "[short|default|long]" super::timeouts::handle,
        "Sets how long the cluster waits for a silent member, or shows that without a value. A failover starts after 0.6 s with short, which needs machines and networks without delays, and after 1.9 s by default. With long, a member may pause for 10 s, and a failover starts after 22.5 s." "long";
    "cluster stop" "--all" membership::stop_or_start,
        "Stops all services in order and demotes all volumes, until `cluster start --all` or a restart of all nodes. The daemons keep running; `shimai shutdown` stops one." "--all";
    "cluster start" "--all" membership::stop_or_start,
        "Starts the volumes and services again after `cluster stop --all`, and waits for them." "--all";
    "cluster leave" "NODE [--force]" membership::leave,
        "Removes a member and its vote permanently." "c";
    "cluster promote" "RESOURCE --alone NODE..." membership::promote,
        "Serves a replicated volume on this node without quorum. Name all missing members and make sure that they are off, or two nodes will write. The cluster manager stops on this node." "data --alone b c";
    "cluster resume" "" membership::resume,
        "Restarts the cluster manager on this node after `cluster promote --alone`." "";
    "cluster readdress" "NODE=IP[:PORT]..." recovery::readdress,
        "Changes the addresses of members, also without quorum. Run the same command on every member. Name a member twice to give it two addresses." "a=10.0.1.1 b=10.0.1.2";
    "cluster accept-store" "[--dry-run] [--force]" recovery::accept_store,
        "Uses this member's cluster store after its state directory was moved or its machine ID has changed. The member votes once it has compared the store with all other members; with --force, with those that reply. With --dry-run, it only shows how old the store is." "";
    "cluster rebuild" "--confirm NAME [--address IP[:PORT]]... [--dry-run]" recovery::rebuild,
        "Makes this node the only member after the majority is lost for good. Pools, volumes, snapshots, schedules and the configuration stay. With --dry-run, it only shows which copies may lack writes." "--confirm lab";
    "cluster destroy" "--confirm NAME [--force]" membership::destroy,
        "Deletes the cluster state on this node. Confirm with the cluster's name. Volumes and their data are kept." "--confirm lab";
    "quorum status" "" membership::votes,
        "Shows the votes, the missing members, and whether this partition has quorum." "";
    "quorum explain" "" membership::explain_votes,
        "Shows the quorum status, and the effect of losing one more member." "";
    "quorum votes" "NODE NUMBER|auto" membership::set_votes,
        "Gives a member 1 to 8 votes, or none with 0. With auto, the cluster decides again. Quorum needs more than half of all votes." "a 2";
    "quorum voters" "3|5|all" membership::limit_voters,
        "Keeps this number of voters, and replaces one that is lost. The other members run services and hold copies without a vote." "3";

    "resource create" "ID AGENT|@TEMPLATE [NAME=VALUE]... [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [clone|promotable [ID] [NAME=VALUE]...] [--group ID [--before ID|--after ID]] [--with ID] [--disabled] [--no-default-ops] [--force]"
        create::resource,
        "Creates a resource that an agent starts and stops. The default provider is ocf:heartbeat. A template supplies the agent and every setting that the resource does not override. With --with, the resource runs where the other one runs or is promoted, and starts after it. An agent that no node has, or an unknown parameter, needs --force."
        "vip IPaddr2 ip=192.0.2.1 cidr_netmask=24 op monitor interval=30s meta migration-threshold=3 --group shop";
    "resource update" "ID [NAME=VALUE]... [when CONDITION] [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [--force]" resource::update,
        "Changes parameters, operations and options; an empty value removes a parameter." "web port=8080 op monitor interval=5s";
    "resource delete" "ID..." resource::delete,
        "Deletes resources, including their members and constraints." "web";
    "resource agents" "[WORD]" admin_operation::agents,
        "Lists the built-in and OCF agents on the nodes, or those whose names contain WORD." "heartbeat";
    "resource describe" "AGENT" admin_operation::describe,
        "Shows an agent's parameters and recommended settings." "IPaddr2";
    "resource config" "[ID]" property::resources,
        "Shows resources as the commands that create them, and the settings inherited from templates." "web";
    "resource meta" "ID NAME=VALUE... [when CONDITION]" resource::meta,
        "Sets options of a resource, a group or a clone." "web resource-stickiness=100";
    "resource when clear" "[ID]" resource::clear_conditional,
        "Removes the settings that were made with `when`, for one resource or for all." "web";
    "resource defaults" "[update] [NAME=VALUE]... [when CONDITION]" resource::defaults,
        "Sets default options for all resources; without arguments, shows them." "resource-stickiness=1";
    "resource utilization" "ID NAME=NUMBER..." resource::utilization,
        "Sets how much node capacity a resource needs." "web cpu=2";
    "resource op defaults" "[update] [timeout=TIME] [on-fail=...]" resource::operation_defaults,
        "Sets defaults for all operations; without arguments, shows them." "timeout=1min";
    "resource op add" "ID ACTION [NAME=VALUE]..." resource::operation_add,
        "Adds an operation." "web monitor interval=1min timeout=40s";
    "resource op remove" "ID ACTION [interval=TIME]" resource::operation_remove,
        "Removes operations." "web monitor";
    "resource template create" "ID AGENT [NAME=VALUE]... [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [--no-default-ops] [--force]" template::create,
        "Creates a template with settings for several resources. `resource create ID @TEMPLATE` creates a resource that inherits them and can override them." "site apache statusurl=http://localhost/status op monitor interval=30s meta migration-threshold=3";
    "resource template update" "ID [NAME=VALUE]... [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [--force]" template::update,
        "Changes a template and all resources that use it. `resource op add`, `op remove` and `utilization` also accept a template's name." "guest hypervisor=qemu:///system op stop timeout=5min";
    "resource template delete" "ID..." template::delete,
        "Deletes templates that no resource uses." "guest";
    "resource template list" "" template::list,
        "Lists templates and the resources that use them." "";
    "resource template config" "[ID]" template::show,
        "Shows templates as the commands that create them." "guest";
    "resource group add" "GROUP ID... [--before ID|--after ID]" resource::group_add,
        "Adds resources to a group. They run on one node, start in this order, and stop in reverse order." "shop web";
    "resource group remove" "GROUP [ID]..." resource::group_remove,
        "Removes resources from a group; by default, all of them." "shop files";
    "resource clone" "ID [CLONE-ID] [NAME=VALUE]..." resource::clone,
        "Runs a resource or a group on several nodes." "web interleave=true";
    "resource promotable" "ID [CLONE-ID] [NAME=VALUE]..." resource::promotable,
        "Runs a resource on several nodes, and promotes it on some of them." "web clone-max=2 promoted-max=1";
    "resource unclone" "ID" resource::unclone,
        "Turns a clone back into a resource that runs on one node." "data-clone";
    "resource enable" "ID..." resource::enable,
        "Allows resources to run." "web";
    "resource disable" "ID..." resource::disable,
        "Stops resources until they are enabled." "web";
    "resource manage" "ID..." resource::manage,
        "Allows the manager to start and stop resources." "web";
    "resource unmanage" "ID..." resource::unmanage,
        "Prevents the manager from starting and stopping resources; it still monitors them." "web";
    "resource move" "ID [NODE] [--promoted] [--force]" constraint::relocate,
        "Moves a resource to NODE, or away from its current node. The move leaves no constraint behind. A move to a copy that a verify found to differ needs --force." "web b";
    "resource ban" "ID [NODE] [--promoted] [--force]" constraint::ban,
        "Bans a resource from a node until `resource clear`." "web a";
    "resource clear" "ID [NODE]" constraint::clear,
        "Removes the constraints that `move` and `ban` created." "web";
    "resource restart" "ID [NODE]" admin_operation::restart,
        "Restarts a resource and its dependents on the same node. For a clone, NODE selects one instance." "web";
    "resource cleanup" "[ID] [node=NODE]" admin_operation::cleanup,
        "Clears failures, so that the manager tries again." "web node=a";
    "resource refresh" "[ID] [node=NODE]" admin_operation::refresh,
        "Clears the recorded state of resources, and probes them again." "web";
    "resource failcount" "[show|reset] [ID] [node=NODE]" admin_operation::failures,
        "Shows or resets the fail counts of resources." "show web";
    "resource debug-start" "ID" |draft, cursor| admin_operation::debug(draft, cursor, "start"),
        "Runs the agent's `start` action on this node, and shows the result. Refused without --force if the resource runs on another node, or its storage does not run here." "web";
    "resource debug-stop" "ID" |draft, cursor| admin_operation::debug(draft, cursor, "stop"),
        "Runs the agent's `stop` action on this node, and shows the result. Refused without --force if a running resource or an attachment needs it." "web";
    "resource debug-promote" "ID" |draft, cursor| admin_operation::debug(draft, cursor, "promote"),
        "Runs the agent's `promote` action on this node, and shows the result. Refused without --force if the resource is promoted on another node." "data";
    "resource debug-demote" "ID" |draft, cursor| admin_operation::debug(draft, cursor, "demote"),
        "Runs the agent's `demote` action on this node, and shows the result. Refused without --force if a running resource or an attachment needs it." "data";
    "resource debug-monitor" "ID" |draft, cursor| admin_operation::debug(draft, cursor, "monitor"),
        "Runs the agent's `monitor` action on this node, and shows the result." "web";

    "constraint location" "ID prefers|avoids NODE[=SCORE]..." constraint::location_preference,
        "Sets the nodes that a resource prefers or avoids. Without a score, it runs there whenever possible, or never." "web prefers a=50 b=20";
    "constraint location rule" "ID [score=SCORE|score-attribute=NAME] [role=Promoted] [resource-discovery=...] [id=NAME] CONDITION" rule::location_rule,
        "Gives a resource a score on the nodes, and at the times, that match a condition. Pacemaker's form `constraint location ID rule ...` also works." "web score=-INFINITY pingd lt 1 or not_defined pingd";
    "constraint location add" "NAME ID NODE SCORE [role=Promoted] [resource-discovery=always|never|exclusive] [temporary]" constraint::location_add,
        "Adds a named location constraint, optionally for the promoted role." "likes-a data-clone a 100 role=Promoted";
    "constraint colocation add" "[ROLE] ID with [ROLE] ID [SCORE] [id=NAME]" constraint::colocation,
        "Places the first resource depending on where the second one runs." "web with Promoted data-clone INFINITY";
    "constraint colocation set" "ID... [sequential=false] [role=ROLE] [set ID...]... [setoptions score=SCORE id=NAME]" resource_set::colocation,
        "Colocates many resources. Within a set, each resource follows the previous one; each set follows the next set." "web files set data-clone role=Promoted";
    "constraint order set" "ID... [sequential=false] [action=ACTION] [require-all=false] [set ID...]... [setoptions kind=... id=NAME]" resource_set::order,
        "Orders many resources, one set after the other." "data-clone action=promote set web shop sequential=false";
    "constraint order" "[ACTION] ID then [ACTION] ID [kind=Mandatory|Optional|Serialize] [symmetrical=false] [require-all=false] [id=NAME]" constraint::order,
        "Sets which of two actions runs first." "promote data-clone then start web";
    "constraint remove" "NAME..." constraint::remove,
        "Removes constraints." "location-web-a-50";
    "constraint list" "" constraint::show,
        "Shows constraints as the commands that create them, and implied constraints as comments." "";
    "constraint location list" "" |draft, cursor| constraint::show_kind(draft, cursor, ConstraintKind::Location),
        "Shows only the location constraints." "";
    "constraint colocation list" "" |draft, cursor| constraint::show_kind(draft, cursor, ConstraintKind::Colocation),
        "Shows only the colocation constraints." "";
    "constraint order list" "" |draft, cursor| constraint::show_kind(draft, cursor, ConstraintKind::Order),
        "Shows only the order constraints." "";
    "constraint ref" "ID" constraint::references,
        "Shows the constraints that refer to a resource." "web";

    "node list" "" super::listing::nodes,
        "Lists the members with their state, version, resources and attributes." "";
    "node standby" "NODE...|--all [--force]" node::standby,
        "Moves all resources off a node. The node keeps its vote." "a";
    "node unstandby" "NODE...|--all" node::unstandby,
        "Allows resources to run on a node again." "a";
    "node evacuate" "NODE [--force]" node::evacuate,
        "Moves the copies of all volumes from `volume create` to other nodes, one volume after the other. Each new copy is filled before the old one is removed." "a";
    "node state" "NODE storing|attach-only|restarting|leaving|gone [--force]" node::state,
        "Sets whether a node gets copies of volumes, keeps them through a restart, or gives them up." "a attach-only";
    "node maintenance" "NODE...|--all" node::maintenance,
        "Stops managing and monitoring the resources on a node." "a";
    "node unmaintenance" "NODE...|--all" node::unmaintenance,
        "Resumes managing and monitoring the resources on a node." "a";
    "node attribute" "[NODE [NAME=VALUE]...]" node::attribute,
        "Sets or shows node attributes." "a rack=7";
    "node utilization" "NODE NAME=NUMBER..." node::utilization,
        "Sets a node's capacity for resources." "a cpu=8 memory=16384";
    "node add" "NODE [id=NUMBER]" node::add,
        "Declares a node in a configuration file. A running cluster adds nodes when they join." "d";
    "node remove" "NODE" node::remove,
        "Removes a node that is not a member from the configuration. `cluster leave` removes a member." "c";

    "stonith create" "ID AGENT [NAME=VALUE]... [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [--disabled] [--no-default-ops] [--force]"
        create::device,
        "Creates a fence device: an agent that cuts the power or the storage access of nodes." "power fence_ipmilan ip=192.0.2.9 username=ha password_script=/etc/ha/ipmi pcmk_host_list=a";
    "stonith update" "ID [NAME=VALUE]... [op ...] [meta ...] [--force]" resource::update,
        "Changes a fence device." "switch ip=192.0.2.8";
    "stonith delete" "ID..." resource::delete,
        "Deletes fence devices." "switch";
    "stonith enable" "ID..." resource::enable,
        "Allows fence devices to be used." "switch";
    "stonith disable" "ID..." resource::disable,
        "Prevents fence devices from being used." "switch";
    "stonith level add" "LEVEL NODE|regexp%PATTERN|attrib%NAME=VALUE DEVICE..." fencing_level::add,
        "Sets the devices that together fence a node. If one of them fails, the next level is tried." "1 a switch";
    "stonith level remove" "LEVEL [NODE]" fencing_level::remove,
        "Removes a fencing level." "1 b";
    "stonith level clear" "[NODE]" fencing_level::clear,
        "Removes all fencing levels." "";
    "stonith level list" "" fencing_level::list,
        "Shows fencing levels as the commands that create them." "";
    "stonith fence" "NODE [--off]" admin_operation::fence,
        "Fences a node immediately." "c";
    "stonith confirm" "NODE" admin_operation::confirm,
        "Confirms that you have made sure that a node is off. A false confirmation can lose data." "c";
    "stonith history" "[NODE]" admin_operation::history,
        "Shows which nodes were fenced, when, and why." "";
    "stonith check" "" admin_operation::check_fencing,
        "Checks that each fence device works, and which nodes it can fence. No node is fenced. The command fails if it reports a PROBLEM." "";
    "stonith status" "[ID]..." super::listing::devices,
        "Shows the fence devices, and the node that monitors each of them." "switch";
    "stonith config" "[ID]..." super::listing::device_configuration,
        "Shows fence devices as the commands that create them." "switch";
    "stonith list" "" admin_operation::devices,
        "Shows the fence devices, how each node is fenced, and past fencing actions. `stonith agents` lists the agents." "";
    "stonith prepare" "DISK NODE... [--force]" admin_operation::prepare,
        "Initializes a shared disk with a slot for each node, for poison-pill fencing or as the quorum-disk of two nodes." "/dev/disk/by-id/scsi-SHARED a b c";
    "stonith describe" "AGENT" admin_operation::describe_device,
        "Shows the parameters of a fence agent." "fence_ipmilan";
    "stonith agents" "" admin_operation::fencing_agents,
        "Lists the fence agents on this node." "";

    "property set" "NAME=VALUE..." property::set,
        "Sets cluster properties." "no-quorum-policy=freeze";
    "property unset" "NAME..." property::unset,
        "Resets cluster properties to their defaults." "no-quorum-policy";
    "property show" "[NAME]... [--all]" property::show,
        "Shows cluster properties; with --all, also those that are not set." "--all";
    "property defaults" "" property::defaults,
        "Shows the default value of each cluster property." "";

    "alert create" "mail=ADDRESS|webhook=URL|path=PATH [id=NAME] [options NAME=VALUE...] [meta timeout=TIME enabled=true|false timestamp-format=FORMAT kinds=KIND,...]" alert::create,
        "Sends the changes of the cluster's health by mail or to a webhook, or runs a program on each event.\nMail goes through sendmail, and has the options from=ADDRESS and sendmail=PATH. A webhook has the option ca_bundle=PATH. A program gets its options as variables, and kinds selects its events." "mail=ops@example.org id=ops";
    "alert test" "[ID]..." super::alert_test::handle,
        "Sends a test message from every member to each recipient of these alerts, or of all enabled ones." "mail";
    "alert list" "" alert::list,
        "Shows alerts and their recipients as the commands that create them." "";
    "alert update" "ID [path=PATH] [options ...] [meta ...]" alert::update,
        "Changes an alert." "mail meta enabled=false";
    "alert remove" "ID..." alert::remove,
        "Removes alerts." "mail";
    "alert recipient add" "ALERT value=VALUE [id=NAME]" alert::recipient_add,
        "Adds a recipient to an alert." "mail value=night@example.org";
    "alert recipient remove" "NAME..." alert::recipient_remove,
        "Removes recipients from alerts." "mail-recipient";

    "domain create" "NAME [ordered] [restricted] [failback|nofailback] NODE[:PRIORITY]..." service::domain_create,
        "Creates a failover domain, which is a set of nodes for services as in rgmanager. Priority 1 is the highest." "east ordered restricted failback a:1 b:2";
    "domain update" "NAME [ordered] [restricted] [failback|nofailback] NODE[:PRIORITY]..." service::domain_update,
        "Replaces the definition of a failover domain." "west b a";
    "domain remove" "NAME" service::domain_remove,
        "Removes a failover domain." "west";
    "domain list" "" service::domain_list,
        "Lists the failover domains." "";
    "service recovery" "ID restart|relocate|restart-disable|disable [max-restarts=N per=TIME]" service::recovery,
        "Sets the recovery policy for a failed service." "web restart max-restarts=3 per=5min";
    "service update" "ID [domain=NAME] [recovery=...] [exclusive=true] [autostart=false]..." service::update,
        "Sets rgmanager's options for a service; an empty value removes an option." "web domain=west exclusive=true";
    "service tree" "GROUP [PARENT/]MEMBER[:independent|:non-critical]..." service::tree,
        "Sets the dependencies between the members of a group. Parents start before their children." "shop files files/address";
    "service enable" "ID [NODE]" |draft, cursor| service::operate(draft, cursor, ServiceOperation::Enable),
        "Starts a service, on NODE if possible." "web b";
    "service disable" "ID" |draft, cursor| service::operate(draft, cursor, ServiceOperation::Disable),
        "Stops a service until it is enabled. This is the only way to leave the `failed` state." "web";
    "service stop" "ID" |draft, cursor| service::operate(draft, cursor, ServiceOperation::Stop),
        "Stops a service until a node joins or leaves." "web";
    "service relocate" "ID [NODE] [--force]" |draft, cursor| service::operate(draft, cursor, ServiceOperation::Relocate),
        "Moves a service to another node. If no other node can start it, it restarts on its current node." "web b";
    "service freeze" "ID" |draft, cursor| service::operate(draft, cursor, ServiceOperation::Freeze),
        "Stops managing a service, even if the service or its node fails." "web";
    "service unfreeze" "ID [--force]" |draft, cursor| service::operate(draft, cursor, ServiceOperation::Unfreeze),
        "Resumes managing a frozen service." "web";
    "service leftovers" "ID" admin_operation::leftovers,
        "Shows what remains of a service on each node: mounts and their users, processes and addresses. Check this before you disable a failed service." "shop";
    "service lock" "" service::lock,
        "Prevents all services from starting." "";
    "service unlock" "" service::unlock,
        "Allows services to start again." "";

    "config show" "[--xml] [--secrets]" property::configuration,
        "Shows the configuration as the commands that create it, or as a Pacemaker CIB." "";
    "config save" "[FILE] [--xml] [--secrets]" admin_operation::save,
        "Saves the configuration, including secrets, to a file that only its owner can read. Without FILE, it is the same as `config show`." "lab.shimai";
    "config load" "FILE [--replace] [--force] [--dry-run]" admin_operation::load,
        "Applies a file of commands or a CIB (- for standard input) atomically, as one revision. With --replace, it replaces the whole configuration.\nWith --dry-run, it checks the file and shows what would change." "lab.shimai --replace";
    "config lint" "" property::lint,
        "Reports settings that are valid but risky, and how to fix them." "";
    "config history" "" admin_operation::revisions,
        "Lists earlier revisions of the configuration." "";
    "config diff" "[FROM [TO]]" admin_operation::difference,
        "Shows the differences between two revisions." "3 4";
    "config rollback" "REVISION" admin_operation::rollback,
        "Restores an earlier revision of the configuration." "3";
};

/// A configuration in which every example of the table works.
pub(super) const SAMPLE: &str = "\
node add a
node add b
node add c
stonith create switch fence_apc_snmp ip=192.0.2.7 pcmk_host_list=a,b,c
resource template create guest VirtualDomain op monitor interval=30s meta allow-migrate=true
resource create web systemd:nginx op monitor interval=10s
resource create files Filesystem device=/dev/nbd0 directory=/srv fstype=ext4 op monitor interval=20s --group shop
resource create address IPaddr2 ip=192.0.2.3 op monitor interval=10s --group shop
resource create data ocf:shimai:volume resource=data op monitor interval=20s op monitor interval=19s role=Promoted promotable
constraint location web prefers a=50
stonith level add 1 b switch
resource meta web resource-stickiness=5 when date-spec hours=9-16
domain create west failback a b
alert create path=/usr/local/bin/mail id=mail
alert recipient add mail value=ops@example.org
";

/// The manual's section on differences from rgmanager.
const RGMANAGER_SECTION: &str = "
## Differences from rgmanager

`domain` manages failover domains, and `service` replaces `clusvcadm`. They behave as in rgmanager, with these exceptions:

- A service stays where it is when a preferred node returns, unless its domain has `failback`.
- Changing a domain moves services immediately.
- With `max-restarts=3 per=5min`, the fourth failure within five minutes moves the service. It can return five minutes later.
- When a group member fails, it restarts with the members that start after it. Its parents keep running unless the service moves.
- `service enable` without a node chooses by domain and load, and does not prefer the local node.
- `service migrate` is an alias of `relocate`. A virtual machine is live-migrated if it has `allow-migrate=true`.
- [`policy-exec`](services.md) replaces event scripts (`central_processing`). It only chooses nodes, and starts nothing.
- `shimai import` reads `cluster.conf`. An `<action>` becomes `resource op add`, and `status` replaces `clustat`.
- `clusvcadm -e -d -s -r -R -Z -U -l -u` are `service enable`, `disable`, `stop`, `relocate`, `restart`, `freeze`, `unfreeze`, `lock` and `unlock`.
- `service leftovers` finds mounts and addresses by the parameters `directory`, `address` and `ip`.
- It finds processes by the environment that an OCF agent or `exec` gave them. For other processes and for units, it shows only the agent's status.
- A node on which a service failed to start is tried again after a minute.
- `service tree` turns a group into a resource tree. Members without a parent start by type: storage, file systems, exports, addresses, programs.
";

/// Command aliases, each with the command that it stands for.
pub(super) const ALIASES: &[(&str, &str)] = &[
    ("resource master", "resource promotable"),
    ("resource remove", "resource delete"),
    ("resource ungroup", "resource group remove"),
    ("resource group delete", "resource group remove"),
    ("resource migrate", "resource move"),
    ("resource unmove", "resource clear"),
    ("resource unmigrate", "resource clear"),
    ("resource op delete", "resource op remove"),
    ("resource template remove", "resource template delete"),
    ("resource template show", "resource template config"),
    ("resource show", "resource config"),
    ("resource status", "status"),
    ("resource list", "status"),
    ("resource start", "resource enable"),
    ("resource stop", "resource disable"),
    ("constraint delete", "constraint remove"),
    ("constraint location remove", "constraint remove"),
    ("constraint location delete", "constraint remove"),
    ("constraint colocation remove", "constraint remove"),
    ("constraint colocation delete", "constraint remove"),
    ("constraint order remove", "constraint remove"),
    ("constraint order delete", "constraint remove"),
    ("constraint location show", "constraint location list"),
    ("constraint location config", "constraint location list"),
    ("constraint colocation show", "constraint colocation list"),
    ("constraint colocation config", "constraint colocation list"),
    ("constraint order show", "constraint order list"),
    ("constraint order config", "constraint order list"),
    ("constraint colocation", "constraint colocation add"),
    ("constraint order add", "constraint order"),
    ("constraint show", "constraint list"),
    ("constraint config", "constraint list"),
    ("node status", "node list"),
    ("node online", "node unstandby"),
    ("node ready", "node unmaintenance"),
    ("stonith remove", "stonith delete"),
    ("stonith show", "stonith config"),
    ("fence", "stonith fence"),
    ("fence confirm", "stonith confirm"),
    ("fence history", "stonith history"),
    ("fence check", "stonith check"),
    ("fence list", "stonith list"),
    ("fence agents", "stonith agents"),
    ("quorum prepare", "stonith prepare"),
    ("fence prepare", "stonith prepare"),
    ("fence ack", "stonith confirm"),
    ("property list", "property show"),
    ("property config", "property show"),
    ("property get", "property show"),
    ("alert delete", "alert remove"),
    ("alert recipient delete", "alert recipient remove"),
    ("domain delete", "domain remove"),
    ("service restart", "resource restart"),
    ("service migrate", "service relocate"),
    ("stonith level delete", "stonith level remove"),
    ("stonith level config", "stonith level list"),
];

/// The command that runs when only options follow a first word.
pub(super) const DEFAULT_SUBCOMMANDS: &[(&str, &str)] = &[
    ("resource", "status"),
    ("constraint", "constraint list"),
    ("property", "property show"),
    ("domain", "domain list"),
    ("node", "node list"),
    ("stonith", "stonith status"),
    ("cluster", "cluster status"),
    ("quorum", "quorum status"),
    ("config", "config show"),
];

/// The number of words in `path`, if `arguments` begins with it.
fn match_length(path: &str, arguments: &[String]) -> Option<usize> {
    let count = path.split(' ').count();
    let is_match = arguments.len() >= count && path.split(' ').zip(arguments).all(|(part, argument)| part == argument);
    is_match.then_some(count)
}

fn spec_by_path(path: &str) -> &'static CommandSpec {
    COMMANDS.iter().find(|spec| spec.path == path).expect("aliases name verbs of the table")
}

/// Finds the command that `arguments` begins with, and the number of words in its name.
pub(super) fn find_command(arguments: &[String]) -> Result<(&'static CommandSpec, usize), CommandError> {
    if let [argument, options @ ..] = arguments
        && options.iter().all(|option| option.starts_with("--"))
        && let Some((_, path)) = DEFAULT_SUBCOMMANDS.iter().find(|(alone, _)| alone == argument)
    {
        return Ok((spec_by_path(path), 1));
    }
    let direct = COMMANDS.iter().filter_map(|spec| Some((match_length(spec.path, arguments)?, spec)));
    let others = ALIASES.iter().filter_map(|(alias, path)| Some((match_length(alias, arguments)?, spec_by_path(path))));
    match direct.chain(others).max_by_key(|(count, _)| *count) {
        Some((count, spec)) => Ok((spec, count)),
        None => Err(unknown_command_error(arguments)),
    }
}

/// The error for an unknown command, pointing at the first word that matches none.
fn unknown_command_error(arguments: &[String]) -> CommandError {
    let matches =
        |path: &&str, count: usize| path.split(' ').zip(arguments).take(count).all(|(part, argument)| part == argument);
    let paths = || COMMANDS.iter().map(|spec| spec.path);
    let known = (1..=arguments.len())
        .take_while(|count| paths().any(|path| path.split(' ').count() >= *count && matches(&path, *count)));
    let at = known.count();
    let mut allowed: Vec<String> = paths()
        .filter(|path| matches(path, at))
        .filter_map(|path| path.split(' ').nth(at))
        .map(str::to_owned)
        .collect();
    allowed.dedup();
    match arguments.get(at) {
        Some(argument) => unknown(at, argument, CommandError::UNKNOWN_COMMAND, allowed),
        None => CommandError::Missing { at, what: CommandError::MISSING_COMMAND, usage: allowed.join("|") },
    }
}

/// Runs one command against the draft.
pub(super) fn run_command(draft: &mut Draft, arguments: &[String]) -> Result<HandlerOutcome, CommandError> {
    let (spec, count) = find_command(arguments)?;
    let mut cursor = ArgumentCursor::new(arguments, count, spec.usage());
    // The review of the change acts on it, and some handlers do too.
    cursor.hold_flag("--force");
    super::wait::take(spec, &mut cursor)?;
    conditional::run(spec, draft, &mut cursor, arguments)
}

/// Whether a command only asks what it would change.
#[must_use]
pub fn is_dry_run(arguments: &[String]) -> bool {
    match_length("config load", arguments).is_some() && arguments.iter().any(|argument| argument == "--dry-run")
}

/// The help text for a command or a group of commands. For unknown words, an error and the list of all commands.
#[must_use]
pub fn help(arguments: &[String]) -> String {
    explain(arguments).unwrap_or_else(|error| format!("{error}\n\n{}", overview(COMMANDS.iter().collect())))
}

/// The help text for a command or a group of commands. Arguments after a command's name are ignored.
///
/// # Errors
/// If no command begins with `arguments`.
pub fn explain(arguments: &[String]) -> Result<String, CommandError> {
    let specs = matching_commands(arguments)?;
    let [spec] = specs[..] else { return Ok(overview(specs)) };
    let (usage, description, CommandSpec { path, example, .. }) = (spec.usage(), spec.description(), spec);
    Ok(format!("shimai {usage}\n\n{description}\n\nFor example: shimai {path} {example}\n").replace(" \n", "\n"))
}

/// The command that `arguments` begins with, or all commands of the group that it names.
///
/// # Errors
/// If no command begins with `arguments`.
pub fn matching_commands(arguments: &[String]) -> Result<Vec<&'static CommandSpec>, CommandError> {
    if let Ok((spec, count)) = find_command(arguments)
        && (count > 1 || spec.path == arguments[..count].join(" "))
    {
        return Ok(vec![spec]);
    }
    // A one-word alias also stands for its command's group.
    let group = ALIASES.iter().find(|(alias, _)| [*alias] == *arguments).and_then(|(_, path)| path.split(' ').next());
    let begins = |spec: &&CommandSpec| match group {
        Some(group) => spec.path.split(' ').next() == Some(group),
        None => matches_prefix(spec.path, arguments),
    };
    let chosen: Vec<&CommandSpec> = COMMANDS.iter().filter(begins).collect();
    if chosen.is_empty() { Err(unknown_command_error(arguments)) } else { Ok(chosen) }
}

fn overview(specs: Vec<&CommandSpec>) -> String {
    let mut text = String::new();
    let width = specs.iter().map(|spec| spec.path.len()).max().unwrap_or_default();
    for spec in specs {
        let _ = writeln!(text, "  {:width$}  {}", spec.path, spec.sentence.lines().next().unwrap_or_default());
    }
    text
}

fn matches_prefix(path: &str, arguments: &[String]) -> bool {
    path.split(' ').count() >= arguments.len()
        && path.split(' ').zip(arguments).all(|(part, argument)| part == argument)
}

/// Generates the command reference page, in Markdown.
#[must_use]
pub fn manual() -> String {
    let mut text = String::from(MANUAL_INTRODUCTION);
    let mut group = "";
    for spec in COMMANDS {
        let first = spec.path.split(' ').next().unwrap_or_default();
        if first != group {
            let _ = write!(text, "\n## {first}\n\n");
            group = first;
        }
        let CommandSpec { path, grammar: syntax, sentence: description, example, .. } = spec;
        let _ = write!(text, "`{}`  \n{description}", format!("{path} {syntax}").trim_end());
        text.push_str(conditional::help(spec));
        if !example.is_empty() {
            let _ = write!(text, " Example: `{path} {example}`");
        }
        text.push_str("\n\n");
    }
    text.push_str(RGMANAGER_SECTION);
    rows(&mut text, "Resource options", META);
    rows(&mut text, "Cluster properties", PROPERTIES);
    text.push_str(
        "\nA new cluster overrides two defaults, with `stonith-enabled=false` and `resource-stickiness=1`.\n",
    );
    let _ = write!(text, "\n## Configuration used in the examples\n\n```\n{SAMPLE}```\n");
    text.push_str("\n## Aliases\n\n| Alias | Command |\n|---|---|\n");
    for (alias, path) in ALIASES {
        let _ = writeln!(text, "| `{alias}` | `{path}` |");
    }
    text
}

fn rows<T: Default>(text: &mut String, title: &str, table: &[OptionRow<T>]) {
    let _ = write!(text, "\n## {title}\n\n| Name | Values | Default | Description |\n|---|---|---|---|\n");
    for row in table {
        let allowed = (row.allowed)(&T::default());
        let _ = writeln!(text, "| `{}` | {allowed} | {} | {} |", row.name, row.default, row.sentence);
    }
}

const MANUAL_INTRODUCTION: &str = "# Cluster commands\n
Each command on this page is an argument of `shimai`, and works on any member. Most follow the syntax of `pcs`.
The configuration is a list of these commands: `shimai config show` prints it, and `shimai config load` reads it.
[The commands of `pcs` and `crm`](../guide/drbd/pcs-and-crm.md) work too.
Every command takes `--json`, and those that change the cluster's log take `--dry-run`; see [Automation](../guide/automation.md).
They also take [`--wait[=SECONDS]`](../guide/services.md#wait-for-the-result).
This page is generated by `shimai help --page` from `src/cluster/commands/table.rs`.
";
