//! The one table of commands: help, messages and the manual's page come from it, and every example in it is followed in a test.

use std::fmt::Write;

use super::draft::Draft;
use super::error::{WordError, unknown};
use super::options::{META, OptionRow, PROPERTIES};
use super::phrase::Phrase;
use super::{
    Outcome, alert, constraint, create, level, member, node, property, resource, rule, service, set, template, wish,
};
use crate::domain::Operation;

/// A command.
pub struct Verb {
    /// Its words, with a blank between them.
    pub path: &'static str,
    /// What follows them.
    pub grammar: &'static str,
    /// What it does.
    pub sentence: &'static str,
    /// One that works.
    pub example: &'static str,
    act: fn(&mut Draft, &mut Phrase<'_>) -> Result<Outcome, WordError>,
}

macro_rules! verbs {
    ($($path:literal $grammar:literal $act:expr, $sentence:literal $example:literal;)*) => {
        &[$(Verb { path: $path, grammar: $grammar, sentence: $sentence, example: $example, act: $act }),*]
    };
}

/// All commands, in the order in which help shows them.
pub const VERBS: &[Verb] = verbs! {
    "status" "[resources|nodes|ID]..." wish::status,
        "Shows what runs where, and what has failed." "";

    "why" "ID" wish::why,
        "Says why a resource is where it is, or runs nowhere: what speaks for each node, and which rules." "web";
    "simulate" "[--fail NODE]... [--cut NODE-NODE]... [--disk-fail NODE]..." wish::forecast,
        "Says what would follow for members, volumes and services if this went wrong now. Nothing is changed." "--fail a --cut b-c";
    "timeline" "[-1] [--lang en|ja] [--since TIME] [--after NUMBER] [--causes] [--json]" wish::timeline,
        "Tells what has happened on all nodes, and goes on telling; with -1 only what has happened so far." "-1 --lang ja --since 2h";
    "help" "[WORD]... [--page]" property::help,
        "Explains commands, or prints the page of the manual." "resource move";

    "cluster init" "NAME [--address IP[:PORT]]... [--tight]" member::init,
        "Begins a cluster whose first member is this node. Others reach it at these addresses; without any, at that of its replicated volumes. With --tight a lost node is followed after half a second; that is for machines and networks where nothing is ever late." "lab --address 10.0.0.1";
    "cluster token" "[NODE]" member::token,
        "Prints what lets one more node in, within ten minutes. With a name only that node, which may take the place of a member that has lost its disk." "";
    "cluster join" "[--arbiter] [--address IP[:PORT]]..." member::join,
        "Makes this node a member. The token is read from standard input. An arbiter runs nothing, and is the third vote of two nodes." "--arbiter";
    "cluster status" "[--json]" member::status,
        "Shows the cluster, its members and the paths to them, and what is being done now." "";
    "cluster leave" "NODE [--force]" member::leave,
        "Lets a member go for good: it loses its vote and its place." "c";
    "cluster promote" "RESOURCE --alone NODE..." member::promote,
        "Has this node serve a replicated volume although there is no majority. All members that are missing must be named, and be off: else two nodes write. The manager ends here." "data --alone b c";
    "cluster resume" "" member::resume,
        "Has this node take part again after that." "";
    "cluster destroy" "--confirm NAME [--force]" member::destroy,
        "Has this node forget the cluster, whose name must be typed. Volumes and their data stay." "--confirm lab";
    "quorum status" "" member::votes,
        "Shows who has a vote, who is missing, and whether this part of the cluster may decide." "";
    "quorum explain" "" member::votes_explained,
        "The same, and what would follow if one more member were lost." "";
    "quorum votes" "NODE NUMBER" member::weigh,
        "Gives a member from 1 to 8 votes; more than half of all decide." "a 2";

    "resource create" "ID AGENT|@TEMPLATE [NAME=VALUE]... [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [clone|promotable [ID] [NAME=VALUE]...] [--group ID [--before ID|--after ID]] [--with ID] [--disabled] [--no-default-ops] [--force]"
        create::resource,
        "Makes a resource of what an agent starts and stops. Without a provider the agent is one of ocf:heartbeat. From a template it has the agent, and all else that it does not say itself. With another resource it runs where that runs (or is promoted), and after it. An agent that no node has, or parameters that it does not take, need --force."
        "vip IPaddr2 ip=192.0.2.1 cidr_netmask=24 op monitor interval=30s meta migration-threshold=3 --group shop";
    "resource update" "ID [NAME=VALUE]... [when CONDITION] [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [--force]" resource::update,
        "Changes parameters, operations and options; an empty value takes a parameter back." "web port=8080 op monitor interval=5s";
    "resource delete" "ID..." resource::delete,
        "Removes resources with all that is in them and all that is said about them." "web";
    "resource agents" "[WORD]" wish::agents,
        "Lists the built-in and OCF agents of the nodes, or those with this in their names." "heartbeat";
    "resource describe" "AGENT" wish::describe,
        "Shows what an agent can be told, and what it advises." "IPaddr2";
    "resource config" "[ID]" property::resources,
        "Shows resources as the commands that make them, and what they have from templates." "web";
    "resource meta" "ID NAME=VALUE... [when CONDITION]" resource::meta,
        "Sets options of a resource, a group or a clone." "web resource-stickiness=100";
    "resource when clear" "[ID]" resource::clear_when,
        "Takes back all that was said of a resource with `when`; without one, of all of them." "web";
    "resource defaults" "[update] [NAME=VALUE]... [when CONDITION]" resource::defaults,
        "Sets options for all resources that do not say them; without any, shows them." "resource-stickiness=1";
    "resource utilization" "ID NAME=NUMBER..." resource::utilization,
        "Says how much a resource needs of what nodes have." "web cpu=2";
    "resource op defaults" "[update] [timeout=TIME] [on-fail=...]" resource::operation_defaults,
        "Sets what holds for operations that do not say it; without any, shows it." "timeout=1min";
    "resource op add" "ID ACTION [NAME=VALUE]..." resource::operation_add,
        "Adds an operation." "web monitor interval=1min timeout=40s";
    "resource op remove" "ID ACTION [interval=TIME]" resource::operation_remove,
        "Removes operations." "web monitor";
    "resource template create" "ID AGENT [NAME=VALUE]... [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [--no-default-ops] [--force]" template::create,
        "Says once what several resources have in common. `resource create ID @TEMPLATE` makes one that has all of it, unless it says something else." "site apache statusurl=http://localhost/status op monitor interval=30s meta migration-threshold=3";
    "resource template update" "ID [NAME=VALUE]... [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [--force]" template::update,
        "Changes a template, and with it all resources that use it. `resource op add`, `op remove` and `utilization` take its name, too." "guest hypervisor=qemu:///system op stop timeout=5min";
    "resource template delete" "ID..." template::delete,
        "Removes templates that no resource uses." "guest";
    "resource template list" "" template::list,
        "Shows templates, and which resources use them." "";
    "resource template config" "[ID]" template::show,
        "Shows templates as the commands that make them." "guest";
    "resource group add" "GROUP ID... [--before ID|--after ID]" resource::group_add,
        "Puts resources into a group: on one node, started in this order, stopped in the opposite one." "shop web";
    "resource group remove" "GROUP [ID]..." resource::group_remove,
        "Takes resources out of a group, all if none is named." "shop files";
    "resource clone" "ID [CLONE-ID] [NAME=VALUE]..." resource::clone,
        "Runs a resource or a group on several nodes." "web interleave=true";
    "resource promotable" "ID [CLONE-ID] [NAME=VALUE]..." resource::promotable,
        "Runs it on several nodes, and promotes it on some." "web clone-max=2 promoted-max=1";
    "resource unclone" "ID" resource::unclone,
        "Runs it on one node again." "data-clone";
    "resource enable" "ID..." resource::enable,
        "Lets resources run." "web";
    "resource disable" "ID..." resource::disable,
        "Stops resources until they are enabled." "web";
    "resource manage" "ID..." resource::manage,
        "Lets the manager start and stop resources." "web";
    "resource unmanage" "ID..." resource::unmanage,
        "Keeps the manager from starting and stopping resources; it still watches them." "web";
    "resource move" "ID [NODE] [--promoted]" constraint::relocate,
        "Moves a resource, to this node or away from where it is. Nothing of that stays when it is done." "web b";
    "resource ban" "ID [NODE] [--promoted]" constraint::ban,
        "Keeps a resource away from a node until `resource clear`." "web a";
    "resource clear" "ID [NODE]" constraint::clear,
        "Removes what `move` and `ban` have left." "web";
    "resource restart" "ID [NODE]" wish::restart,
        "Stops a resource and starts it where it was, with all that depends on it; of a clone only the instance on NODE, if that is named." "web";
    "resource cleanup" "[ID] [node=NODE]" wish::cleanup,
        "Forgets failures, and tries again." "web node=a";
    "resource refresh" "[ID] [node=NODE]" wish::refresh,
        "Forgets all that is known about resources, and looks anew." "web";
    "resource failcount" "[show|reset] [ID] [node=NODE]" wish::failures,
        "Shows or forgets how often resources have failed." "show web";
    "resource debug-start" "ID" |draft, phrase| wish::debug(draft, phrase, "start"),
        "Runs the agent here by hand, and shows what it says." "web";
    "resource debug-stop" "ID" |draft, phrase| wish::debug(draft, phrase, "stop"),
        "The same with `stop`." "web";
    "resource debug-promote" "ID" |draft, phrase| wish::debug(draft, phrase, "promote"),
        "The same with `promote`." "data";
    "resource debug-demote" "ID" |draft, phrase| wish::debug(draft, phrase, "demote"),
        "The same with `demote`." "data";
    "resource debug-monitor" "ID" |draft, phrase| wish::debug(draft, phrase, "monitor"),
        "The same with `monitor`." "web";

    "constraint location" "ID prefers|avoids NODE[=SCORE]..." constraint::location_wish,
        "Says which nodes a resource likes; without a score, that it runs there whenever it can, or never." "web prefers a=50 b=20";
    "constraint location rule" "ID [score=SCORE|score-attribute=NAME] [role=Promoted] [resource-discovery=...] [id=NAME] CONDITION" rule::location_rule,
        "Says for which nodes, and when, a resource has a score. Pacemaker's users type `constraint location ID rule ...`, which is the same." "web score=-INFINITY pingd lt 1 or not_defined pingd";
    "constraint location add" "NAME ID NODE SCORE [role=Promoted] [resource-discovery=always|never|exclusive] [temporary]" constraint::location_add,
        "The same with a name, and for being promoted there." "likes-a data-clone a 100 role=Promoted";
    "constraint colocation add" "[ROLE] ID with [ROLE] ID [SCORE] [id=NAME]" constraint::colocation,
        "Says that the first resource is placed by where the second one is." "web with Promoted data-clone INFINITY";
    "constraint colocation set" "ID... [sequential=false] [role=ROLE] [set ID...]... [setoptions score=SCORE id=NAME]" set::colocation,
        "Says it of many: in a set each goes with the one before it, and each set with the one after it." "web files set data-clone role=Promoted";
    "constraint order set" "ID... [sequential=false] [action=ACTION] [require-all=false] [set ID...]... [setoptions kind=... id=NAME]" set::order,
        "Says it of many, one set after the other." "data-clone action=promote set web shop sequential=false";
    "constraint order" "[ACTION] ID then [ACTION] ID [kind=Mandatory|Optional|Serialize] [symmetrical=false] [require-all=false] [id=NAME]" constraint::order,
        "Says which action comes first." "promote data-clone then start web";
    "constraint remove" "NAME..." constraint::remove,
        "Removes constraints." "location-web-a-50";
    "constraint list" "" constraint::show,
        "Shows constraints as the commands that make them." "";
    "constraint ref" "ID" constraint::references,
        "Shows constraints that a resource has part in." "web";

    "node standby" "NODE...|--all" node::standby,
        "Lets all resources leave a node; it goes on voting." "a";
    "node unstandby" "NODE...|--all" node::unstandby,
        "Lets resources run there again." "a";
    "node maintenance" "NODE...|--all" node::maintenance,
        "Leaves everything on a node alone, and does not watch it." "a";
    "node unmaintenance" "NODE...|--all" node::unmaintenance,
        "Looks after it again." "a";
    "node attribute" "[NODE [NAME=VALUE]...]" node::attribute,
        "Sets or shows what is said about nodes." "a rack=7";
    "node utilization" "NODE NAME=NUMBER..." node::utilization,
        "Says how much a node has of what resources need." "a cpu=8 memory=16384";
    "node add" "NODE [id=NUMBER]" node::add,
        "Names a node in a configuration that is written down; a running cluster takes in who joins." "d";
    "node remove" "NODE" node::remove,
        "Takes a node out of the configuration." "c";

    "stonith create" "ID AGENT [NAME=VALUE]... [op ACTION [NAME=VALUE]...]... [meta NAME=VALUE...] [--disabled] [--no-default-ops] [--force]"
        create::device,
        "Makes a fencing device: an agent that cuts the power or the storage of nodes." "power fence_ipmilan ip=192.0.2.9 username=ha password_script=/etc/ha/ipmi pcmk_host_list=a";
    "stonith update" "ID [NAME=VALUE]... [op ...] [meta ...] [--force]" resource::update,
        "Changes a device." "switch ip=192.0.2.8";
    "stonith delete" "ID..." resource::delete,
        "Removes devices." "switch";
    "stonith enable" "ID..." resource::enable,
        "Lets a device be used." "switch";
    "stonith disable" "ID..." resource::disable,
        "Keeps a device from being used." "switch";
    "stonith level add" "LEVEL NODE|regexp%PATTERN|attrib%NAME=VALUE DEVICE..." level::add,
        "Says which devices fence a node together; the next level is tried if they do not succeed." "1 a switch";
    "stonith level remove" "LEVEL [NODE]" level::remove,
        "Removes a level." "1 b";
    "stonith level clear" "[NODE]" level::clear,
        "Removes all levels." "";
    "stonith level list" "" level::list,
        "Shows levels as the commands that make them." "";
    "stonith fence" "NODE [--off]" wish::fence,
        "Cuts a node off, now." "c";
    "stonith confirm" "NODE" wish::confirm,
        "Says that a node does nothing any more, because you have made sure of it. If that is wrong, data is lost." "c";
    "stonith history" "[NODE]" wish::history,
        "Shows which nodes were fenced, when, and why." "";
    "stonith check" "" wish::check_fencing,
        "Asks every device whether it works and whom it knows. Nobody is fenced. Fails if anything is a PROBLEM." "";
    "stonith list" "" wish::devices,
        "Shows the devices, how each node is fenced, and what was done." "";
    "stonith prepare" "DISK NODE... [--force]" wish::prepare,
        "Gives nodes places on a shared disk, by which they are told to end (poison-pill), or which is the third vote of two (quorum-disk)." "/dev/disk/by-id/scsi-SHARED a b c";
    "stonith describe" "AGENT" wish::describe_device,
        "Shows what a fence agent can be told." "fence_ipmilan";
    "stonith agents" "" wish::fencing_agents,
        "Shows which fencing agents there are on this node." "";

    "property set" "NAME=VALUE..." property::set,
        "Sets options of the cluster." "no-quorum-policy=freeze";
    "property unset" "NAME..." property::unset,
        "Takes options back to their defaults." "no-quorum-policy";
    "property show" "[NAME]... [--all]" property::show,
        "Shows options, with --all also those that nobody has set." "--all";
    "property defaults" "" property::defaults,
        "Shows what options are if nobody sets them." "";

    "alert create" "path=PATH [id=NAME] [options NAME=VALUE...] [meta timeout=TIME enabled=true|false timestamp-format=FORMAT kinds=KIND,...]" alert::create,
        "Has a program told of what happens to nodes, fencing, resources, attributes." "path=/usr/local/bin/page id=page options channel=ops meta timeout=10s kinds=nodes,fencing";
    "alert update" "ID [path=PATH] [options ...] [meta ...]" alert::update,
        "Changes an alert." "mail meta enabled=false";
    "alert remove" "ID..." alert::remove,
        "Removes alerts." "mail";
    "alert recipient add" "ALERT value=VALUE [id=NAME]" alert::recipient_add,
        "Has an alert called for somebody." "mail value=night@example.org";
    "alert recipient remove" "NAME..." alert::recipient_remove,
        "Removes somebody for whom it was called." "mail-recipient";

    "domain create" "NAME [ordered] [restricted] [failback|nofailback] NODE[:PRIORITY]..." service::domain_create,
        "Names a set of nodes for services, as rgmanager does; 1 is the best place." "east ordered restricted failback a:1 b:2";
    "domain update" "NAME [ordered] [restricted] [failback|nofailback] NODE[:PRIORITY]..." service::domain_update,
        "Says anew what a domain is." "west b a";
    "domain remove" "NAME" service::domain_remove,
        "Removes a domain." "west";
    "domain list" "" service::domain_list,
        "Shows domains." "";
    "service recovery" "ID restart|relocate|restart-disable|disable [max-restarts=N per=TIME]" service::recovery,
        "Says what follows when a service fails." "web restart max-restarts=3 per=5min";
    "service update" "ID [domain=NAME] [recovery=...] [exclusive=true] [autostart=false]..." service::update,
        "Sets what rgmanager says about services; an empty value takes it back." "web domain=west exclusive=true";
    "service tree" "GROUP [PARENT/]MEMBER[:independent|:non-critical]..." service::tree,
        "Says which members of a group stand on which: parents start before their children." "shop files files/address";
    "service enable" "ID [NODE]" |draft, phrase| service::operate(draft, phrase, Operation::Enable),
        "Starts a service, there if it can." "web b";
    "service disable" "ID" |draft, phrase| service::operate(draft, phrase, Operation::Disable),
        "Stops a service until it is enabled; the only way out of `failed`." "web";
    "service stop" "ID" |draft, phrase| service::operate(draft, phrase, Operation::Stop),
        "Stops a service until a node comes or goes." "web";
    "service relocate" "ID [NODE]" |draft, phrase| service::operate(draft, phrase, Operation::Relocate),
        "Starts a service elsewhere, and at home again if nobody else can." "web b";
    "service freeze" "ID" |draft, phrase| service::operate(draft, phrase, Operation::Freeze),
        "Leaves a service alone, whatever happens to it or its node." "web";
    "service unfreeze" "ID [--force]" |draft, phrase| service::operate(draft, phrase, Operation::Unfreeze),
        "Looks after it again." "web";
    "service leftovers" "ID" wish::leftovers,
        "Shows what is still there of a service on each node: mounts and who uses them, processes, addresses. Look before you disable one that has failed." "shop";
    "service lock" "" service::lock,
        "Keeps everything from being started." "";
    "service unlock" "" service::unlock,
        "Ends that." "";

    "config show" "[--xml] [--secrets]" property::configuration,
        "Shows the configuration as the commands that make it, or as Pacemaker's CIB." "";
    "config save" "[FILE] [--xml] [--secrets]" wish::save,
        "Writes the configuration, secrets included, to a file that only its owner reads. Without a file it is `config show`." "lab.shimai";
    "config load" "FILE [--replace] [--force]" wish::load,
        "Follows a file of commands or a CIB (- is standard input) as one revision, all or nothing. With --replace nothing else holds afterwards." "lab.shimai --replace";
    "config lint" "" property::lint,
        "Shows what is legal and dangerous, and what cures it." "";
    "config history" "" wish::revisions,
        "Shows former configurations." "";
    "config diff" "[FROM [TO]]" wish::difference,
        "Shows what differs between two configurations." "3 4";
    "config rollback" "REVISION" wish::back,
        "Lets a former configuration hold again." "3";
};

/// A cluster in which every example of the table works.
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

/// What differs from the program that had these words first.
const RGMANAGER: &str = "
## For those who know rgmanager

`domain` and `service` are its failover domains and `clusvcadm`. They mean what they meant, but for this:

- A service stays where it is when a better node comes back, unless its domain says `failback`.
- A change of a domain moves services at once.
- `max-restarts=3 per=5min`: the fourth failure within any five minutes moves the service, as there. It may return to that node
  five minutes after its last failure, and not at once.
- When a member fails, it and those that start after it are restarted. What it stands on goes on, unless the service moves.
- `service enable` without a node goes by the domain and the load, and does not prefer the node where it is typed.
- `service migrate` is `relocate`: a machine moves while it runs if it has `allow-migrate=true`.
- Event scripts (`central_processing`) are any program here: `policy-exec` in [cluster.md](cluster.md#a-policy-of-your-own). It says where
  services go, and starts nothing itself.
- `shimai import` reads `cluster.conf`. Its `<action>` is `resource op add`, `clustat` is `status`; `clusvcadm -e -d -s -r -R -Z -U -l -u` are
  `service enable`, `disable`, `stop`, `relocate`, `restart`, `freeze`, `unfreeze`, `lock` and `unlock`.
- `service leftovers` knows mounts and addresses by the parameters `directory`, `address` and `ip`, and processes by the environment that an
  OCF agent or `exec` has given them. Of a process that has cleared it, and of a unit, only the agent's word is shown.
- A node where a service did not start is tried again after a minute.
- A service that is a tree is a group whose members stand on each other: `service tree`. Members that stand on nothing start by their
  type: storage, file systems, exports, addresses, programs.
";

/// Other words for the same. What stands alone is meant only alone.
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
    ("constraint location show", "constraint list"),
    ("constraint colocation show", "constraint list"),
    ("constraint order show", "constraint list"),
    ("constraint colocation", "constraint colocation add"),
    ("constraint order add", "constraint order"),
    ("constraint show", "constraint list"),
    ("constraint config", "constraint list"),
    ("node online", "node unstandby"),
    ("node ready", "node unmaintenance"),
    ("stonith remove", "stonith delete"),
    ("stonith config", "resource config"),
    ("stonith show", "resource config"),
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
    ("config", "config show"),
];

/// What a first word means that stands alone.
pub(super) const ALONE: &[(&str, &str)] = &[
    ("resource", "status"),
    ("constraint", "constraint list"),
    ("property", "property show"),
    ("domain", "domain list"),
    ("node", "node attribute"),
    ("cluster", "cluster status"),
    ("quorum", "quorum status"),
];

/// How many of the words are those of `path`, if all of them are there.
fn matched(path: &str, words: &[String]) -> Option<usize> {
    let count = path.split(' ').count();
    let is_there = words.len() >= count && path.split(' ').zip(words).all(|(part, word)| part == word);
    is_there.then_some(count)
}

fn verb(path: &str) -> &'static Verb {
    VERBS.iter().find(|verb| verb.path == path).expect("aliases name verbs of the table")
}

/// The command that words begin with, and how many of them belong to its name.
fn recognise(words: &[String]) -> Result<(&'static Verb, usize), WordError> {
    if let [word] = words
        && let Some((_, path)) = ALONE.iter().find(|(alone, _)| alone == word)
    {
        return Ok((verb(path), 1));
    }
    let direct = VERBS.iter().filter_map(|verb| Some((matched(verb.path, words)?, verb)));
    let others = ALIASES.iter().filter_map(|(alias, path)| Some((matched(alias, words)?, verb(path))));
    match direct.chain(others).max_by_key(|(count, _)| *count) {
        Some((count, verb)) => Ok((verb, count)),
        None => Err(no_command(words)),
    }
}

/// The first word that no command has at that place.
fn no_command(words: &[String]) -> WordError {
    let fits = |path: &&str, count: usize| path.split(' ').zip(words).take(count).all(|(part, word)| part == word);
    let paths = || VERBS.iter().map(|verb| verb.path);
    let known = (1..=words.len())
        .take_while(|count| paths().any(|path| path.split(' ').count() >= *count && fits(&path, *count)));
    let at = known.count();
    let mut allowed: Vec<String> =
        paths().filter(|path| fits(path, at)).filter_map(|path| path.split(' ').nth(at)).map(str::to_owned).collect();
    allowed.dedup();
    match words.get(at) {
        Some(word) => unknown(at, word, "command", allowed),
        None => WordError::Missing { at, what: "a command", usage: allowed.join("|") },
    }
}

/// Does to the draft what words say.
pub(super) fn follow(draft: &mut Draft, words: &[String]) -> Result<Outcome, WordError> {
    let (verb, count) = recognise(words)?;
    let mut phrase = Phrase::new(words, count, format!("{} {}", verb.path, verb.grammar));
    let outcome = (verb.act)(draft, &mut phrase)?;
    phrase.end()?;
    Ok(outcome)
}

/// What can be typed after these words, for people.
#[must_use]
pub fn help(words: &[String]) -> String {
    explain(words).unwrap_or_else(|error| format!("{error}\n\n{}", overview(VERBS.iter().collect())))
}

/// The same; where no command begins like that, why. What a command is about may stand behind it.
///
/// # Errors
/// No command begins like that.
pub fn explain(words: &[String]) -> Result<String, WordError> {
    if let Ok((verb, count)) = recognise(words)
        && (count > 1 || verb.path == words[..count].join(" "))
    {
        let Verb { path, grammar, sentence, example, .. } = verb;
        let text = format!("shimai {path} {grammar}\n\n{sentence}\n\nFor example: shimai {path} {example}\n");
        return Ok(text.replace(" \n", "\n"));
    }
    // Another word for a command may stand for its group, too.
    let group = ALIASES.iter().find(|(alias, _)| [*alias] == *words).and_then(|(_, path)| path.split(' ').next());
    let begins = |verb: &&Verb| match group {
        Some(group) => verb.path.split(' ').next() == Some(group),
        None => matched_so_far(verb.path, words),
    };
    let chosen: Vec<&Verb> = VERBS.iter().filter(begins).collect();
    if chosen.is_empty() { Err(no_command(words)) } else { Ok(overview(chosen)) }
}

fn overview(verbs: Vec<&Verb>) -> String {
    let mut text = String::new();
    let width = verbs.iter().map(|verb| verb.path.len()).max().unwrap_or_default();
    for verb in verbs {
        let _ = writeln!(text, "  {:width$}  {}", verb.path, verb.sentence);
    }
    text
}

fn matched_so_far(path: &str, words: &[String]) -> bool {
    path.split(' ').count() >= words.len() && path.split(' ').zip(words).all(|(part, word)| part == word)
}

/// The page of the manual.
#[must_use]
pub fn manual() -> String {
    let mut text = String::from(OPENING);
    let mut group = "";
    for verb in VERBS {
        let first = verb.path.split(' ').next().unwrap_or_default();
        if first != group {
            let _ = write!(text, "\n## {first}\n\n");
            group = first;
        }
        let Verb { path, grammar, sentence, example, .. } = verb;
        let _ = write!(text, "`{}`  \n{sentence}", format!("{path} {grammar}").trim_end());
        if !example.is_empty() {
            let _ = write!(text, " Example: `{path} {example}`");
        }
        text.push_str("\n\n");
    }
    text.push_str(RGMANAGER);
    rows(&mut text, "Options of resources", META);
    rows(&mut text, "Options of the cluster", PROPERTIES);
    let _ = write!(text, "\n## The cluster of the examples\n\n```\n{SAMPLE}```\n");
    text.push_str("\n## Other words\n\nThese are understood, too:\n\n| typed | means |\n|---|---|\n");
    for (alias, path) in ALIASES {
        let _ = writeln!(text, "| `{alias}` | `{path}` |");
    }
    text
}

fn rows<T: Default>(text: &mut String, title: &str, table: &[OptionRow<T>]) {
    let _ = write!(text, "\n## {title}\n\n| name | values | default | |\n|---|---|---|---|\n");
    for row in table {
        let allowed = (row.allowed)(&T::default());
        let _ = writeln!(text, "| `{}` | {allowed} | {} | {} |", row.name, row.default, row.sentence);
    }
}

const OPENING: &str = "# Commands of the cluster\n
This page is made from the table that the program itself reads (`crates/cluster/src/words/table.rs`). Each command stands after `shimai`.
What changes the configuration is also the text of the configuration: `shimai config show` prints the commands that make it. Lines of
`pcs` can be loaded as they are, if they mean something here.
";
