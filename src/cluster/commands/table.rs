//! The command table. Help, messages and the manual page are generated from it, and a test runs every example.

use std::fmt::Write;

use super::arguments::ArgumentCursor;
use super::constraint::ConstraintKind;
use super::draft::Draft;
use super::error::{CommandError, unknown};
use super::service_control::ServiceOperation;
use super::spec::{CommandClass, CommandSpec};
use super::{
    HandlerOutcome, admin_operation, alert, conditional, constraint, create, fencing_level, membership, node, property,
    recovery, resource, resource_set, rule, service, template,
};
use crate::configuration::options::{META, OptionRow, PROPERTIES};

macro_rules! commands {
    ($($class:ident $path:literal $grammar:literal $handler:expr, $description:literal $example:literal;)*) => {
        &[$(CommandSpec {
            class: CommandClass::$class,
            path: $path,
            grammar: $grammar,
            sentence: $description,
            example: $example,
            handler: $handler,
        }),*]
    };
}

/// The first words that `shimai` passes to this table, each with its description. `status`, `why`, `simulate` and `help` are
/// missing, because the program has more options for them.
pub const GROUPS: &[(&str, &str)] = &[
    ("cluster", "Create a cluster, add and remove members, and show its status"),
    ("quorum", "Show the votes, and the effect of losing a member"),
    ("resource", "Create, change and move cluster resources (services)"),
    ("constraint", "Manage location, colocation and order constraints"),
    ("property", "Show and change cluster properties"),
    ("node", "List the nodes, put them in standby or maintenance, and set attributes"),
    ("stonith", "Configure fence devices"),
    ("fence", "Fence a node, confirm that it is off, or test the fence devices"),
    ("alert", "Report problems by mail or to a webhook, or run programs on cluster events"),
    ("timeline", "Show the events of all nodes in order"),
    ("domain", "Manage failover domains, as in rgmanager"),
    ("service", "Manage services with rgmanager's operations"),
    ("config", "Show, save, load, compare and roll back the cluster configuration"),
];

/// All commands, in the order in which help shows them.
pub const COMMANDS: &[CommandSpec] = commands! {
    Query "status" "[resources|nodes|ID]..." admin_operation::status,
        "Shows where resources run, and which have failed." "";

    Query "why" "ID" admin_operation::why,
        "Explains why a resource runs where it does, or nowhere, with the reasons and rules for each node." "web";
    Query "simulate" "[--fail NODE]... [--cut NODE-NODE]... [--disk-fail NODE]..." admin_operation::forecast,
        "Predicts the effect of these failures on members, volumes and services. It changes nothing." "--fail a --cut b-c";
    Query "timeline" "[-1] [--lang en|ja] [--since TIME] [--after NUMBER] [--causes] [--json]" admin_operation::timeline,
        "Shows the events of all nodes and follows new ones; with -1, only past events." "-1 --lang ja --since 2h";
    Query "help" "[WORD]... [--page]" property::help,
        "Explains commands, or prints the reference page." "resource move";

    Membership "cluster init" "NAME [--address IP[:PORT]]... [--timeouts short|default|long] [--short-timeouts]" membership::init,
        "Creates a cluster with this node as its first member. Other members reach it at these addresses; by default, at the address of its replicated volumes. `cluster timeouts` explains --timeouts. --short-timeouts is the same as --timeouts short." "lab --address 10.0.0.1";
    Query "cluster token" "[NODE]" membership::token,
        "Prints a token that lets one node join within ten minutes. With NODE, only that node can use it, and it can replace a member that has lost its disk." "";
    Membership "cluster join" "[--arbiter] [--address IP[:PORT]]..." membership::join,
        "Joins this node to a cluster, with a token from standard input. An arbiter runs no services, and provides the third vote for two nodes. Behind NAT, advertise an address as PUBLIC-IP,bind=LOCAL-IP; init, readdress and rebuild take that form too." "--arbiter";
    Query "cluster status" "[--json]" membership::status,
        "Shows the cluster, its members, the network paths to them, and the actions in progress." "";
    Change "cluster timeouts" "[short|default|long]" super::timeouts::handle,
        "Sets how long the cluster waits for a silent member, or shows that without a value. A failover starts after 0.6 s with short, which needs machines and networks without delays, and after 1.9 s by default. With long, a member may pause for 10 s, and a failover starts after 22.5 s." "long";
    Change "cluster stop" "--all" |_, cursor| membership::set_stopped(cursor, true),
        "Stops all services in order and demotes all volumes, until `cluster start --all` or a restart of all nodes. The daemons keep running; `shimai shutdown` stops one." "--all";
    Change "cluster start" "--all" |_, cursor| membership::set_stopped(cursor, false),
        "Starts the volumes and services again after `cluster stop --all`, and waits for them." "--all";
    Change "cluster leave" "NODE [--force]" membership::leave,
        "Removes a member and its vote permanently." "c";
    Membership "cluster promote" "RESOURCE --alone NODE..." membership::promote,
        "Serves a replicated volume on this node without quorum. Name all missing members and make sure that they are off, or two nodes will write. The cluster manager stops on this node." "data --alone b c";
    Membership "cluster resume" "" membership::resume,
        "Restarts the cluster manager on this node after `cluster promote --alone`." "";
    Membership "cluster readdress" "NODE=IP[:PORT]..." recovery::readdress,
        "Changes the addresses of members, also without quorum. Run the same command on every member. Name a member twice to give it two addresses." "a=10.0.1.1 b=10.0.1.2";
    Membership "cluster accept-store" "[--dry-run] [--force]" recovery::accept_store,
        "Uses this member's cluster store after its state directory was moved or its machine ID has changed. The member votes once it has compared the store with all other members; with --force, with those that reply. With --dry-run, it only shows how old the store is." "";
    Membership "cluster rebuild" "--confirm NAME [--address IP[:PORT]]... [--dry-run]" recovery::rebuild,
        "Makes this node the only member after the majority is lost for good. Pools, volumes, snapshots, schedules and the configuration stay. With --dry-run, it only shows which copies may lack writes." "--confirm lab";
    Membership "cluster destroy" "--confirm NAME [--force]" membership::destroy,
        "Deletes the cluster state on this node. Confirm with the cluster's name. Volumes and their data are kept." "--confirm lab";
    Query "quorum status" "" membership::votes,
        "Shows the votes, the missing members, and whether this partition has quorum." "";
    Query "quorum explain" "" membership::explain_votes,
        "Shows the quorum status, and the effect of losing one more member." "";
    Change "quorum votes" "NODE NUMBER|auto" membership::set_votes,
        "Gives a member 1 to 8 votes, or none with 0. With auto, the cluster decides again. Quorum needs more than half of all votes." "a 2";
    Change "quorum voters" "3|5|all" membership::limit_voters,
        "Keeps this number of voters, and replaces one that is lost. The other members run services and hold copies without a vote." "3";

    Change "resource create" "ID AGENT|@TEMPLATE [NAME=VALUE]... [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [clone|promotable [ID] [NAME=VALUE]...] [--group ID [--before ID|--after ID]] [--with ID] [--disabled] [--no-default-ops] [--force]"
        create::resource,
        "Creates a resource that an agent starts and stops. The default provider is ocf:heartbeat. A template supplies the agent and every setting that the resource does not override. With --with, the resource runs where the other one runs or is promoted, and starts after it. An agent that no node has, or an unknown parameter, needs --force."
        "vip IPaddr2 ip=192.0.2.1 cidr_netmask=24 op monitor interval=30s meta migration-threshold=3 --group shop";
    Change "resource update" "ID [NAME=VALUE]... [when CONDITION] [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [--force]" resource::update,
        "Changes parameters, operations and options; an empty value removes a parameter." "web port=8080 op monitor interval=5s";
    Change "resource delete" "ID..." resource::delete,
        "Deletes resources, including their members and constraints." "web";
    Query "resource agents" "[WORD]" admin_operation::agents,
        "Lists the built-in and OCF agents on the nodes, or those whose names contain WORD." "heartbeat";
    Query "resource describe" "AGENT" admin_operation::describe,
        "Shows an agent's parameters and recommended settings." "IPaddr2";
    Query "resource config" "[ID]" property::resources,
        "Shows resources as the commands that create them, and the settings inherited from templates." "web";
    Change "resource meta" "ID NAME=VALUE... [when CONDITION]" resource::meta,
        "Sets options of a resource, a group or a clone." "web resource-stickiness=100";
    Change "resource when clear" "[ID]" resource::clear_conditional,
        "Removes the settings that were made with `when`, for one resource or for all." "web";
    Change "resource defaults" "[update] [NAME=VALUE]... [when CONDITION]" resource::defaults,
        "Sets default options for all resources; without arguments, shows them." "resource-stickiness=1";
    Change "resource utilization" "ID NAME=NUMBER..." resource::utilization,
        "Sets how much node capacity a resource needs." "web cpu=2";
    Change "resource op defaults" "[update] [timeout=TIME] [on-fail=...]" resource::operation_defaults,
        "Sets defaults for all operations; without arguments, shows them." "timeout=1min";
    Change "resource op add" "ID ACTION [NAME=VALUE]..." resource::operation_add,
        "Adds an operation." "web monitor interval=1min timeout=40s";
    Change "resource op remove" "ID ACTION [interval=TIME]" resource::operation_remove,
        "Removes operations." "web monitor";
    Change "resource template create" "ID AGENT [NAME=VALUE]... [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [--no-default-ops] [--force]" template::create,
        "Creates a template with settings for several resources. `resource create ID @TEMPLATE` creates a resource that inherits them and can override them." "site apache statusurl=http://localhost/status op monitor interval=30s meta migration-threshold=3";
    Change "resource template update" "ID [NAME=VALUE]... [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [--force]" template::update,
        "Changes a template and all resources that use it. `resource op add`, `op remove` and `utilization` also accept a template's name." "guest hypervisor=qemu:///system op stop timeout=5min";
    Change "resource template delete" "ID..." template::delete,
        "Deletes templates that no resource uses." "guest";
    Query "resource template list" "" template::list,
        "Lists templates and the resources that use them." "";
    Query "resource template config" "[ID]" template::show,
        "Shows templates as the commands that create them." "guest";
    Change "resource group add" "GROUP ID... [--before ID|--after ID]" resource::group_add,
        "Adds resources to a group. They run on one node, start in this order, and stop in reverse order." "shop web";
    Change "resource group remove" "GROUP [ID]..." resource::group_remove,
        "Removes resources from a group; by default, all of them." "shop files";
    Change "resource clone" "ID [CLONE-ID] [NAME=VALUE]..." resource::clone,
        "Runs a resource or a group on several nodes." "web interleave=true";
    Change "resource promotable" "ID [CLONE-ID] [NAME=VALUE]..." resource::promotable,
        "Runs a resource on several nodes, and promotes it on some of them." "web clone-max=2 promoted-max=1";
    Change "resource unclone" "ID" resource::unclone,
        "Turns a clone back into a resource that runs on one node." "data-clone";
    Change "resource enable" "ID..." resource::enable,
        "Allows resources to run." "web";
    Change "resource disable" "ID..." resource::disable,
        "Stops resources until they are enabled." "web";
    Change "resource manage" "ID..." resource::manage,
        "Allows the manager to start and stop resources." "web";
    Change "resource unmanage" "ID..." resource::unmanage,
        "Prevents the manager from starting and stopping resources; it still monitors them." "web";
    Change "resource move" "ID [NODE] [--promoted] [--force]" constraint::relocate,
        "Moves a resource to NODE, or away from its current node. The move leaves no constraint behind. A move to a copy that a verify found to differ needs --force." "web b";
    Change "resource ban" "ID [NODE] [--promoted] [--force]" constraint::ban,
        "Bans a resource from a node until `resource clear`." "web a";
    Change "resource clear" "ID [NODE]" constraint::clear,
        "Removes the constraints that `move` and `ban` created." "web";
    Change "resource restart" "ID [NODE]" admin_operation::restart,
        "Restarts a resource and its dependents on the same node. For a clone, NODE selects one instance." "web";
    Change "resource cleanup" "[ID] [node=NODE]" admin_operation::cleanup,
        "Clears failures, so that the manager tries again." "web node=a";
    Change "resource refresh" "[ID] [node=NODE]" admin_operation::refresh,
        "Clears the recorded state of resources, and probes them again." "web";
    Change "resource failcount" "[show|reset] [ID] [node=NODE]" admin_operation::failures,
        "Shows or resets the fail counts of resources." "show web";
    Local "resource debug-start" "ID" |draft, cursor| admin_operation::debug(draft, cursor, "start"),
        "Runs the agent's `start` action on this node, and shows the result. Refused without --force if the resource runs on another node, or its storage does not run here." "web";
    Local "resource debug-stop" "ID" |draft, cursor| admin_operation::debug(draft, cursor, "stop"),
        "Runs the agent's `stop` action on this node, and shows the result. Refused without --force if a running resource or an attachment needs it." "web";
    Local "resource debug-promote" "ID" |draft, cursor| admin_operation::debug(draft, cursor, "promote"),
        "Runs the agent's `promote` action on this node, and shows the result. Refused without --force if the resource is promoted on another node." "data";
    Local "resource debug-demote" "ID" |draft, cursor| admin_operation::debug(draft, cursor, "demote"),
        "Runs the agent's `demote` action on this node, and shows the result. Refused without --force if a running resource or an attachment needs it." "data";
    Local "resource debug-monitor" "ID" |draft, cursor| admin_operation::debug(draft, cursor, "monitor"),
        "Runs the agent's `monitor` action on this node, and shows the result." "web";

    Change "constraint location" "ID prefers|avoids NODE[=SCORE]..." constraint::location_preference,
        "Sets the nodes that a resource prefers or avoids. Without a score, it runs there whenever possible, or never." "web prefers a=50 b=20";
    Change "constraint location rule" "ID [score=SCORE|score-attribute=NAME] [role=Promoted] [resource-discovery=...] [id=NAME] CONDITION" rule::location_rule,
        "Gives a resource a score on the nodes, and at the times, that match a condition. Pacemaker's form `constraint location ID rule ...` also works." "web score=-INFINITY pingd lt 1 or not_defined pingd";
    Change "constraint location add" "NAME ID NODE SCORE [role=Promoted] [resource-discovery=always|never|exclusive] [temporary]" constraint::location_add,
        "Adds a named location constraint, optionally for the promoted role." "likes-a data-clone a 100 role=Promoted";
    Change "constraint colocation add" "[ROLE] ID with [ROLE] ID [SCORE] [id=NAME]" constraint::colocation,
        "Places the first resource depending on where the second one runs." "web with Promoted data-clone INFINITY";
    Change "constraint colocation set" "ID... [sequential=false] [role=ROLE] [set ID...]... [setoptions score=SCORE id=NAME]" resource_set::colocation,
        "Colocates many resources. Within a set, each resource follows the previous one; each set follows the next set." "web files set data-clone role=Promoted";
    Change "constraint order set" "ID... [sequential=false] [action=ACTION] [require-all=false] [set ID...]... [setoptions kind=... id=NAME]" resource_set::order,
        "Orders many resources, one set after the other." "data-clone action=promote set web shop sequential=false";
    Change "constraint order" "[ACTION] ID then [ACTION] ID [kind=Mandatory|Optional|Serialize] [symmetrical=false] [require-all=false] [id=NAME]" constraint::order,
        "Sets which of two actions runs first." "promote data-clone then start web";
    Change "constraint remove" "NAME..." constraint::remove,
        "Removes constraints." "location-web-a-50";
    Query "constraint list" "" constraint::show,
        "Shows constraints as the commands that create them, and implied constraints as comments." "";
    Query "constraint location list" "" |draft, cursor| constraint::show_kind(draft, cursor, ConstraintKind::Location),
        "Shows only the location constraints." "";
    Query "constraint colocation list" "" |draft, cursor| constraint::show_kind(draft, cursor, ConstraintKind::Colocation),
        "Shows only the colocation constraints." "";
    Query "constraint order list" "" |draft, cursor| constraint::show_kind(draft, cursor, ConstraintKind::Order),
        "Shows only the order constraints." "";
    Query "constraint ref" "ID" constraint::references,
        "Shows the constraints that refer to a resource." "web";

    Query "node list" "" super::listing::nodes,
        "Lists the members with their state, version, resources and attributes." "";
    Change "node standby" "NODE...|--all [--force]" node::standby,
        "Moves all resources off a node. The node keeps its vote." "a";
    Change "node unstandby" "NODE...|--all" node::unstandby,
        "Allows resources to run on a node again." "a";
    Change "node evacuate" "NODE [--force]" node::evacuate,
        "Moves the copies of all volumes from `volume create` to other nodes, one volume after the other. Each new copy is filled before the old one is removed." "a";
    Change "node state" "NODE storing|attach-only|restarting|leaving|gone [--force]" node::state,
        "Sets whether a node gets copies of volumes, keeps them through a restart, or gives them up." "a attach-only";
    Change "node maintenance" "NODE...|--all" node::maintenance,
        "Stops managing and monitoring the resources on a node." "a";
    Change "node unmaintenance" "NODE...|--all" node::unmaintenance,
        "Resumes managing and monitoring the resources on a node." "a";
    Change "node attribute" "[NODE [NAME=VALUE]...]" node::attribute,
        "Sets or shows node attributes." "a rack=7";
    Change "node utilization" "NODE NAME=NUMBER..." node::utilization,
        "Sets a node's capacity for resources." "a cpu=8 memory=16384";
    Change "node add" "NODE [id=NUMBER]" node::add,
        "Declares a node in a configuration file. A running cluster adds nodes when they join." "d";
    Change "node remove" "NODE" node::remove,
        "Removes a node that is not a member from the configuration. `cluster leave` removes a member." "c";

    Change "stonith create" "ID AGENT [NAME=VALUE]... [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [--disabled] [--no-default-ops] [--force]"
        create::device,
        "Creates a fence device: an agent that cuts the power or the storage access of nodes." "power fence_ipmilan ip=192.0.2.9 username=ha password_script=/etc/ha/ipmi pcmk_host_list=a";
    Change "stonith update" "ID [NAME=VALUE]... [op ...] [meta ...] [--force]" resource::update,
        "Changes a fence device." "switch ip=192.0.2.8";
    Change "stonith delete" "ID..." resource::delete,
        "Deletes fence devices." "switch";
    Change "stonith enable" "ID..." resource::enable,
        "Allows fence devices to be used." "switch";
    Change "stonith disable" "ID..." resource::disable,
        "Prevents fence devices from being used." "switch";
    Change "stonith level add" "LEVEL NODE|regexp%PATTERN|attrib%NAME=VALUE DEVICE..." fencing_level::add,
        "Sets the devices that together fence a node. If one of them fails, the next level is tried." "1 a switch";
    Change "stonith level remove" "LEVEL [NODE]" fencing_level::remove,
        "Removes a fencing level." "1 b";
    Change "stonith level clear" "[NODE]" fencing_level::clear,
        "Removes all fencing levels." "";
    Query "stonith level list" "" fencing_level::list,
        "Shows fencing levels as the commands that create them." "";
    Change "stonith fence" "NODE [--off]" admin_operation::fence,
        "Fences a node immediately." "c";
    Change "stonith confirm" "NODE" admin_operation::confirm,
        "Confirms that you have made sure that a node is off. A false confirmation can lose data." "c";
    Query "stonith history" "[NODE]" admin_operation::history,
        "Shows which nodes were fenced, when, and why." "";
    Query "stonith check" "" admin_operation::check_fencing,
        "Checks that each fence device works, and which nodes it can fence. No node is fenced. The command fails if it reports a PROBLEM." "";
    Query "stonith status" "[ID]..." super::listing::devices,
        "Shows the fence devices, and the node that monitors each of them." "switch";
    Query "stonith config" "[ID]..." super::listing::device_configuration,
        "Shows fence devices as the commands that create them." "switch";
    Query "stonith list" "" admin_operation::devices,
        "Shows the fence devices, how each node is fenced, and past fencing actions. `stonith agents` lists the agents." "";
    Local "stonith prepare" "DISK NODE... [--force]" admin_operation::prepare,
        "Initializes a shared disk with a slot for each node, for poison-pill fencing or as the quorum-disk of two nodes." "/dev/disk/by-id/scsi-SHARED a b c";
    Query "stonith describe" "AGENT" admin_operation::describe_device,
        "Shows the parameters of a fence agent." "fence_ipmilan";
    Query "stonith agents" "" admin_operation::fencing_agents,
        "Lists the fence agents on this node." "";

    Change "property set" "NAME=VALUE..." property::set,
        "Sets cluster properties." "no-quorum-policy=freeze";
    Change "property unset" "NAME..." property::unset,
        "Resets cluster properties to their defaults." "no-quorum-policy";
    Query "property show" "[NAME]... [--all]" property::show,
        "Shows cluster properties; with --all, also those that are not set." "--all";
    Query "property defaults" "" property::defaults,
        "Shows the default value of each cluster property." "";

    Change "alert create" "mail=ADDRESS|webhook=URL|path=PATH [id=NAME] [options NAME=VALUE...] [meta timeout=TIME enabled=true|false timestamp-format=FORMAT kinds=KIND,...]" alert::create,
        "Sends the changes of the cluster's health by mail or to a webhook, or runs a program on each event.\nMail goes through sendmail, and has the options from=ADDRESS and sendmail=PATH. A webhook has the option ca_bundle=PATH. A program gets its options as variables, and kinds selects its events." "mail=ops@example.org id=ops";
    Local "alert test" "[ID]..." admin_operation::test_alerts,
        "Sends a test message from every member to each recipient of these alerts, or of all enabled ones." "mail";
    Query "alert list" "" alert::list,
        "Shows alerts and their recipients as the commands that create them." "";
    Change "alert update" "ID [path=PATH] [options ...] [meta ...]" alert::update,
        "Changes an alert." "mail meta enabled=false";
    Change "alert remove" "ID..." alert::remove,
        "Removes alerts." "mail";
    Change "alert recipient add" "ALERT value=VALUE [id=NAME]" alert::recipient_add,
        "Adds a recipient to an alert." "mail value=night@example.org";
    Change "alert recipient remove" "NAME..." alert::recipient_remove,
        "Removes recipients from alerts." "mail-recipient";

    Change "domain create" "NAME [ordered] [restricted] [failback|nofailback] NODE[:PRIORITY]..." service::domain_create,
        "Creates a failover domain, which is a set of nodes for services as in rgmanager. Priority 1 is the highest." "east ordered restricted failback a:1 b:2";
    Change "domain update" "NAME [ordered] [restricted] [failback|nofailback] NODE[:PRIORITY]..." service::domain_update,
        "Replaces the definition of a failover domain." "west b a";
    Change "domain remove" "NAME" service::domain_remove,
        "Removes a failover domain." "west";
    Query "domain list" "" service::domain_list,
        "Lists the failover domains." "";
    Change "service recovery" "ID restart|relocate|restart-disable|disable [max-restarts=N per=TIME]" service::recovery,
        "Sets the recovery policy for a failed service." "web restart max-restarts=3 per=5min";
    Change "service update" "ID [domain=NAME] [recovery=...] [exclusive=true] [autostart=false]..." service::update,
        "Sets rgmanager's options for a service; an empty value removes an option." "web domain=west exclusive=true";
    Change "service tree" "GROUP [PARENT/]MEMBER[:independent|:non-critical]..." service::tree,
        "Sets the dependencies between the members of a group. Parents start before their children." "shop files files/address";
    Change "service enable" "ID [NODE]" |draft, cursor| service::operate(draft, cursor, ServiceOperation::Enable),
        "Starts a service, on NODE if possible." "web b";
    Change "service disable" "ID" |draft, cursor| service::operate(draft, cursor, ServiceOperation::Disable),
        "Stops a service until it is enabled. This is the only way to leave the `failed` state." "web";
    Change "service stop" "ID" |draft, cursor| service::operate(draft, cursor, ServiceOperation::Stop),
        "Stops a service until a node joins or leaves." "web";
    Change "service relocate" "ID [NODE] [--force]" |draft, cursor| service::operate(draft, cursor, ServiceOperation::Relocate),
        "Moves a service to another node. If no other node can start it, it restarts on its current node." "web b";
    Change "service freeze" "ID" |draft, cursor| service::operate(draft, cursor, ServiceOperation::Freeze),
        "Stops managing a service, even if the service or its node fails." "web";
    Change "service unfreeze" "ID [--force]" |draft, cursor| service::operate(draft, cursor, ServiceOperation::Unfreeze),
        "Resumes managing a frozen service." "web";
    Query "service leftovers" "ID" admin_operation::leftovers,
        "Shows what remains of a service on each node: mounts and their users, processes and addresses. Check this before you disable a failed service." "shop";
    Change "service lock" "" service::lock,
        "Prevents all services from starting." "";
    Change "service unlock" "" service::unlock,
        "Allows services to start again." "";

    Query "config show" "[--xml] [--secrets]" property::configuration,
        "Shows the configuration as the commands that create it, or as a Pacemaker CIB." "";
    Local "config save" "[FILE] [--xml] [--secrets]" admin_operation::save,
        "Saves the configuration, including secrets, to a file that only its owner can read. Without FILE, it is the same as `config show`." "lab.shimai";
    Change "config load" "FILE [--replace] [--force] [--dry-run]" admin_operation::load,
        "Applies a file of commands or a CIB (- for standard input) atomically, as one revision. With --replace, it replaces the whole configuration.\nWith --dry-run, it checks the file and shows what would change." "lab.shimai --replace";
    Query "config lint" "" property::lint,
        "Reports settings that are valid but risky, and how to fix them." "";
    Query "config history" "" admin_operation::revisions,
        "Lists earlier revisions of the configuration." "";
    Query "config diff" "[FROM [TO]]" admin_operation::difference,
        "Shows the differences between two revisions." "3 4";
    Change "config rollback" "REVISION" admin_operation::rollback,
        "Restores an earlier revision of the configuration." "3";
};

/// A configuration in which every example of the table works.
pub const SAMPLE: &str = "\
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
        Some(argument) => unknown(at, argument, "command", allowed),
        None => CommandError::Missing { at, what: "a command", usage: allowed.join("|") },
    }
}

/// Runs one line of a configuration against the draft.
pub fn run_command(draft: &mut Draft, arguments: &[String]) -> Result<HandlerOutcome, CommandError> {
    let (spec, count) = find_command(arguments)?;
    spec.run(draft, ArgumentCursor::new(arguments, count, spec.usage()), arguments)
}

/// The commands of one of the [`GROUPS`], each with its name. A group without rows, such as `fence`, consists of aliases.
#[must_use]
pub fn commands_of_group(group: &str) -> Vec<(&'static str, &'static CommandSpec)> {
    let is_in_group = |(name, _): &(&str, _)| name.split(' ').next() == Some(group);
    let rows = Vec::from_iter(COMMANDS.iter().map(|spec| (spec.path, spec)).filter(is_in_group));
    if !rows.is_empty() {
        return rows;
    }
    ALIASES.iter().map(|(alias, path)| (*alias, spec_by_path(path))).filter(is_in_group).collect()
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
    let usage = spec.usage();
    let description = spec.description();
    let CommandSpec { path, example, .. } = spec;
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
