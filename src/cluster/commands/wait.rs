//! `--wait[=SECONDS]`: what a command waits for after its change is committed.
//!
//! Every command that changes the cluster takes it. As with `pcs`, it waits until the cluster has nothing left to do, and then
//! checks that the command had its effect. At its timeout, a command does not fail for resources that are unrelated to its own.
//!
//! Not here: the waiting itself (`manager`).

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::arguments::{Argument, ArgumentCursor};
use super::command::ClusterCommand;
use super::error::CommandError;
use crate::configuration::option_value::OptionValue;
use crate::configuration::relations::Relations;
use crate::configuration::{Configuration, Role};
use crate::scheduler::effective;
use crate::scheduler::storage_in_use::StopObstacle;
use crate::status::Status;
use crate::status::plan::{Placement, Plan, Reason, Task};

/// The default of `pcs`.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(3600);

/// What a command with `--wait` waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitCondition {
    /// How long it waits at most.
    pub timeout: Duration,
    goal: WaitGoal,
}

/// What a command is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WaitGoal {
    /// Nothing beyond an idle cluster.
    Idle,
    /// These resources run, except for their disabled members.
    Running(Vec<String>),
    /// These resources run nowhere.
    Stopped(Vec<String>),
    /// The resource runs, or is promoted, on this node.
    On(String, String),
    /// The resource runs, or is promoted, on none of these nodes; with `must_run`, on another one.
    Off { service: String, nodes: Vec<String>, is_promotion: bool, must_run: bool },
    /// These nodes run nothing.
    Empty(Vec<String>),
}

/// A resource that is not where a command wanted it, although the cluster is idle.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct UnmetGoal {
    pub(crate) service: String,
    /// Where the resource runs, and why.
    state: String,
    obstacles: Vec<StopObstacle>,
}

impl fmt::Display for UnmetGoal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { service, state, obstacles } = self;
        write!(f, "{state}; see `shimai why {service}`")?;
        obstacles.iter().try_for_each(|obstacle| write!(f, "\n{obstacle}"))
    }
}

/// Whether a word is `--wait` or `--wait=SECONDS`.
#[must_use]
pub fn is_wait_option(argument: &str) -> bool {
    argument == "--wait" || argument.starts_with("--wait=")
}

/// The timeout of any command line that has the option. `pcs` and `crm` take it for more commands than shimai's grammar does.
pub fn timeout(command_line: &[String]) -> Result<Option<Duration>, CommandError> {
    take_timeout(&mut ArgumentCursor::new(command_line, 0, String::new()))
}

/// Removes the option from the arguments, and returns its timeout.
pub(super) fn take_timeout(cursor: &mut ArgumentCursor<'_>) -> Result<Option<Duration>, CommandError> {
    let is_plain = cursor.flag("--wait");
    let read = |argument: Argument<'_>| argument.value("--wait", Duration::read(argument.text), Duration::ALLOWED);
    let timeout = cursor.option("--wait", "a time")?.map(read).transpose()?;
    let is_wanted = is_plain || timeout.is_some();
    Ok(is_wanted.then(|| timeout.filter(|it| !it.is_zero()).unwrap_or(TIMEOUT_DEFAULT)))
}

impl WaitGoal {
    /// The goal of a command that switches resources or nodes on or off.
    pub(crate) fn of_switch(command: &ClusterCommand) -> Option<Self> {
        let names = command.arguments().iter().filter(|it| !it.starts_with('-')).cloned().collect();
        match command.path()? {
            "resource enable" | "stonith enable" => Some(Self::Running(names)),
            "resource disable" | "stonith disable" => Some(Self::Stopped(names)),
            "node standby" => Some(Self::Empty(names)),
            _ => None,
        }
    }

    /// Whether the goal is reached when `plan` has been carried out.
    pub(crate) fn outcome_of_plan(
        &self,
        configuration: &Configuration,
        status: &Status,
        plan: &Plan,
    ) -> Result<(), UnmetGoal> {
        let mut finished = Plan { placements: plan.placements.clone(), ..Plan::default() };
        finished.placements.iter_mut().for_each(|placement| placement.before = placement.after.clone());
        let condition = WaitCondition { timeout: Duration::ZERO, goal: self.clone() };
        condition.outcome(configuration, status, &finished, &[]).map(drop)
    }
}

impl WaitCondition {
    /// Waits only until the cluster has nothing left to do.
    pub const IDLE: Self = Self { timeout: TIMEOUT_DEFAULT, goal: WaitGoal::Idle };

    /// What a valid command waits for; `None` without `--wait`. `before` returns the configuration and the plan from before
    /// the command.
    #[must_use]
    pub fn of(command: &ClusterCommand, before: impl FnOnce() -> (Configuration, Plan)) -> Option<Self> {
        let timeout = command.flags.wait?;
        let Some(path) = command.path() else { return Some(Self { timeout, goal: WaitGoal::Idle }) };
        let mut cursor = ArgumentCursor::new(command.arguments(), 0, String::new());
        take_timeout(&mut cursor).ok()?;
        let (configuration, plan) = before();
        let is_for_all = cursor.flag("--all");
        let is_for_promoted = cursor.flag("--promoted") | cursor.flag("--master");
        for option in ["--group", "--with", "--before", "--after"] {
            cursor.option(option, "a resource").ok()?;
        }
        let arguments = cursor.take_until(&[]).into_iter().filter(|argument| !argument.text.starts_with("--"));
        let arguments: Vec<String> = arguments.map(|argument| argument.text.to_owned()).collect();
        let goal = match (path, arguments.as_slice()) {
            ("resource create" | "stonith create", [id, ..]) => WaitGoal::Running(vec![id.clone()]),
            ("resource move" | "service enable" | "service relocate", [id, node]) => {
                WaitGoal::On(id.clone(), node.clone())
            }
            ("resource enable" | "stonith enable" | "service enable", _) => WaitGoal::Running(arguments),
            ("resource disable" | "stonith disable" | "service disable" | "service stop", _) => {
                WaitGoal::Stopped(arguments)
            }
            ("resource delete" | "stonith delete", ids) => {
                WaitGoal::Stopped(ids.iter().flat_map(|id| effective::primitives(&configuration, id)).collect())
            }
            ("resource move" | "service relocate" | "resource ban", [id, nodes @ ..]) => {
                let must_run = !command.is("resource ban");
                let is_promotion = is_for_promoted || (must_run && is_promotable(&configuration, id));
                let current = active_nodes(&service_results(&configuration, &plan, id), is_promotion);
                let nodes = if nodes.is_empty() { current } else { nodes.to_vec() };
                WaitGoal::Off { service: id.clone(), nodes, is_promotion, must_run }
            }
            ("node standby", _) if is_for_all => {
                WaitGoal::Empty(plan.nodes.into_iter().map(|(name, _)| name).collect())
            }
            ("node standby", _) => WaitGoal::Empty(arguments),
            _ => WaitGoal::Idle,
        };
        Some(Self { timeout, goal })
    }

    /// What the cluster still has to do according to a plan; `None` if it is idle.
    #[must_use]
    pub fn pending(plan: &Plan) -> Option<String> {
        let is_housekeeping = |task| matches!(task, Task::Monitor(_) | Task::Cancel(_) | Task::Forget);
        let action = plan.actions.iter().find(|action| !is_housekeeping(action.task)).map(ToString::to_string);
        let mut reasons = plan.placements.iter().filter_map(|result| result.reason.as_ref());
        action.or_else(|| reasons.find(|reason| matches!(reason, Reason::MayRun(_))).map(ToString::to_string))
    }

    /// The part of `plan` that can concern the command: all of it, unless the command names resources. Then it has the actions of
    /// those that a group or a constraint connects to them. `configuration` is the plan's.
    #[must_use]
    pub fn related_part(&self, configuration: &Configuration, plan: &Plan) -> Plan {
        let mut part = plan.clone();
        let named = match &self.goal {
            WaitGoal::Running(ids) | WaitGoal::Stopped(ids) => ids.as_slice(),
            WaitGoal::On(id, _) | WaitGoal::Off { service: id, .. } => std::slice::from_ref(id),
            WaitGoal::Idle | WaitGoal::Empty(_) => return part,
        };
        let relations = Relations::default().with_all_constraints(configuration);
        let related: BTreeSet<String> = named.iter().flat_map(|id| relations.related_to(id)).collect();
        let is_related = |service: &str| service.split(':').next().is_some_and(|primitive| related.contains(primitive));
        part.retain(|action| action.task == Task::Fence || is_related(&action.service));
        part
    }

    /// Checks an idle cluster, and returns a line for each resource that the command is about.
    ///
    /// # Errors
    /// The command did not have its effect. The error has a line for each of the `obstacles` that is a cause.
    pub fn outcome(
        &self,
        configuration: &Configuration,
        status: &Status,
        plan: &Plan,
        obstacles: &[StopObstacle],
    ) -> Result<Vec<String>, UnmetGoal> {
        let mut lines = Vec::new();
        let mut expect = |service: &str, is_met: &dyn Fn(&[&Placement]) -> bool| {
            let results = service_results(configuration, plan, service);
            let line = describe(service, &results);
            if is_met(&results) {
                lines.push(line);
                return Ok(());
            }
            let state = cause(status, &results).map_or_else(|| line.clone(), |cause| format!("{line} ({cause})"));
            let is_cause =
                |it: &&StopObstacle| it.delays_change || results.iter().any(|result| it.concerns(&result.service));
            let obstacles = obstacles.iter().filter(is_cause).cloned().collect();
            Err(UnmetGoal { service: service.to_owned(), state, obstacles })
        };
        match &self.goal {
            WaitGoal::Idle => {}
            WaitGoal::Running(ids) => {
                let runs = |result: &&Placement| {
                    !result.before.nodes.is_empty() || effective::disabled(configuration, &result.service).is_some()
                };
                ids.iter().try_for_each(|id| {
                    expect(id, &|results| results.iter().all(runs) && !is_blocked(status, results))
                })?;
            }
            WaitGoal::Stopped(ids) => {
                ids.iter().try_for_each(|id| expect(id, &|results| active_nodes(results, false).is_empty()))?
            }
            WaitGoal::On(id, node) => {
                expect(id, &|results| active_nodes(results, is_promotable(configuration, id)).contains(node))?
            }
            WaitGoal::Off { service, nodes, is_promotion, must_run } => expect(service, &|results| {
                let active_nodes = active_nodes(results, *is_promotion);
                active_nodes.iter().all(|it| !nodes.contains(it)) && !(*must_run && active_nodes.is_empty())
            })?,
            WaitGoal::Empty(nodes) => {
                let is_on_node = |result: &&Placement| result.before.nodes.iter().any(|node| nodes.contains(node));
                let mut left: Vec<&Placement> = plan.placements.iter().filter(is_on_node).collect();
                // A resource that has failed to stop is the reason why the others remain.
                left.sort_by_key(|result| result.reason != Some(Reason::Blocked));
                left.iter().try_for_each(|result| expect(&result.service, &|_| false))?;
                lines.extend(nodes.iter().map(|node| format!("{node} runs no resources")));
            }
        }
        Ok(lines)
    }
}

fn is_promotable(configuration: &Configuration, id: &str) -> bool {
    crate::configuration::tree::root(&configuration.services, id)
        .is_some_and(|root| root.meta.is_promotable == Some(true))
}

/// The placements of a resource's primitives; of a deleted primitive, its own.
fn service_results<'a>(configuration: &Configuration, plan: &'a Plan, id: &str) -> Vec<&'a Placement> {
    let primitives = effective::primitives(configuration, id);
    plan.placements.iter().filter(|result| result.service == id || primitives.contains(&result.service)).collect()
}

/// The nodes on which these primitives run, or are promoted.
fn active_nodes(results: &[&Placement], is_promotion: bool) -> Vec<String> {
    let relevant = results.iter().filter(|result| !is_promotion || result.before.role == Role::Promoted);
    relevant.flat_map(|result| result.before.nodes.clone()).collect()
}

/// A resource whose stop has failed counts as active on its node, but does not work.
fn is_blocked(status: &Status, results: &[&Placement]) -> bool {
    let mut failures = status.nodes.values().flat_map(|node| &node.failures);
    failures.any(|it| it.operation == "stop" && results.iter().any(|result| result.service == it.service))
}

fn describe(service: &str, results: &[&Placement]) -> String {
    let mut active_nodes: Vec<String> = results.iter().map(|result| result.before.to_string()).collect();
    active_nodes.sort();
    active_nodes.dedup();
    format!("{service}: {}", if active_nodes.is_empty() { "Stopped".to_owned() } else { active_nodes.join(", ") })
}

/// The last failure of one of these primitives, or else the scheduler's reason.
fn cause(status: &Status, results: &[&Placement]) -> Option<String> {
    let is_relevant = |service: &String| results.iter().any(|result| result.service == *service);
    let failed = status.nodes.iter().find_map(|(name, node)| {
        let failure = node.failures.iter().rfind(|it| is_relevant(&it.service))?;
        let reason = node.reasons.get(&failure.service).filter(|it| !it.is_empty());
        let failed = format!("{} of {} failed on {name}", failure.operation, failure.service);
        Some(reason.map_or_else(|| failed.clone(), |reason| format!("{failed}: {reason}")))
    });
    failed.or_else(|| results.iter().find_map(|result| result.reason.as_ref()).map(ToString::to_string))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table::{COMMANDS, SAMPLE};
    use crate::commands::{AdminOperation, MembershipCommand, ParsedCommand, load, read};
    use crate::scheduler::effective::tests::state;
    use crate::status::NodeState;
    use crate::status::plan::{Action, Assignment};

    /// `web` runs on a, `mail` nowhere, and `db` is promoted on a and unpromoted on b.
    fn cluster() -> (Configuration, Plan) {
        let text = "resource create web Dummy\nresource create mail Dummy\nresource create db Stateful promotable";
        let result = |service: &str, node: Option<&str>, role| {
            let place = Assignment { nodes: node.into_iter().map(str::to_owned).collect(), role };
            let reason = node.is_none().then_some(Reason::NoNode);
            Placement { service: service.into(), before: place.clone(), after: place, reason }
        };
        let results = vec![
            result("web", Some("a"), Role::Started),
            result("mail", None, Role::Stopped),
            result("db", Some("a"), Role::Promoted),
            result("db", Some("b"), Role::Unpromoted),
        ];
        (
            effective::written(&state(text)),
            Plan { placements: results, nodes: vec![("a".into(), NodeState::Online)], ..Plan::default() },
        )
    }

    fn split_arguments(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn option_gives_the_timeout_and_rejects_what_is_no_time() {
        let timeout = |line: &str| {
            WaitCondition::of(&ClusterCommand::parse(line.split(' ')), cluster).map(|wait| wait.timeout.as_secs())
        };
        assert_eq!(timeout("resource disable web"), None);
        assert_eq!(timeout("resource disable --wait web"), Some(3600));
        assert_eq!(timeout("resource disable web --wait=0"), Some(3600));
        assert_eq!(timeout("node online a --wait=30"), Some(30));
        assert_eq!(timeout("resource create x Dummy --wait=2min op monitor"), Some(120));
        let error = |line: &str| read(&cluster().0, &split_arguments(line)).unwrap_err().to_string();
        for value in ["", "soon", "-1", "99999999999999999999"] {
            assert!(error(&format!("resource disable web --wait={value}")).starts_with("--wait cannot be"), "{value}");
        }
        assert!(error("constraint list --wait").contains("--wait"));
    }

    /// Whether a command can start, stop or move a resource, judged by what its handler returns.
    fn can_change_placement(command: &ParsedCommand) -> bool {
        use AdminOperation as A;
        matches!(
            command,
            ParsedCommand::Edit(_)
                | ParsedCommand::Admin(
                    A::Cleanup { .. }
                        | A::Confirm { .. }
                        | A::Fence { .. }
                        | A::MoveAway { .. }
                        | A::Load { .. }
                        | A::Operate { .. }
                        | A::Restart { .. }
                        | A::Rollback { .. }
                        | A::SetClusterStopped(_)
                        | A::Membership(MembershipCommand::Leave { .. })
                )
        )
    }

    #[test]
    fn every_command_that_can_change_placement_takes_the_option() {
        let sample = load(&Configuration::default(), SAMPLE).unwrap().configuration;
        let mut checked = Vec::new();
        for spec in COMMANDS {
            let plain = split_arguments(format!("{} {}", spec.path, spec.example).trim_end());
            let command = read(&sample, &plain).unwrap_or_else(|error| panic!("{plain:?}: {error}"));
            if !can_change_placement(&command) {
                continue;
            }
            let waiting = [plain.clone(), vec!["--wait=7".into()]].concat();
            assert_eq!(read(&sample, &waiting).as_ref(), Ok(&command), "{waiting:?}");
            assert_eq!(
                WaitCondition::of(&ClusterCommand::parse(&waiting), cluster).map(|it| it.timeout.as_secs()),
                Some(7),
                "{waiting:?}"
            );
            assert!(spec.description().contains("--wait"), "{}", spec.path);
            checked.push(spec.path);
        }
        assert!(["node maintenance", "cluster stop", "resource cleanup"].iter().all(|it| checked.contains(it)));
    }

    #[test]
    fn outcome_is_an_error_unless_the_command_had_its_effect() {
        let (configuration, plan) = cluster();
        for (line, expected) in [
            ("resource enable web db-clone", Ok("web: Started on a; db-clone: Promoted on a, Unpromoted on b")),
            ("resource enable mail", Err("mail: Stopped (no node is allowed to run it); see `shimai why mail`")),
            ("resource create --group web mail Dummy", Err("mail: Stopped")),
            ("resource disable mail", Ok("mail: Stopped")),
            ("resource disable web", Err("web: Started on a")),
            ("resource delete db-clone", Err("db: Promoted on a")),
            ("resource move web a", Ok("web: Started on a")),
            ("resource move web", Err("web: Started on a")),
            ("resource move db-clone b", Err("db-clone: Promoted on a")),
            ("resource ban db-clone b --promoted", Ok("db-clone: Promoted on a")),
            ("resource ban db-clone b", Err("db-clone: Promoted on a")),
            ("node standby b", Err("db: ")),
            ("node standby --all", Err("web: ")),
            ("node standby c", Ok("c runs no resources")),
            ("node unstandby a", Ok("")),
            ("node maintenance a", Ok("")),
            ("service enable mail", Err("mail: Stopped")),
            ("service stop web", Err("web: Started on a")),
            ("service relocate web", Err("web: Started on a")),
            ("service relocate web a", Ok("web: Started on a")),
        ] {
            let wait =
                WaitCondition::of(&ClusterCommand::parse(line.split(' ').chain(["--wait"])), cluster).expect(line);
            match (wait.outcome(&configuration, &Status::default(), &plan, &[]), expected) {
                (Ok(lines), Ok(expected)) => assert!(lines.join("; ").starts_with(expected), "{line}: {lines:?}"),
                (Err(why), Err(expected)) => assert!(why.to_string().starts_with(expected), "{line}: {why}"),
                (found, _) => panic!("{line}: {found:?}"),
            }
        }
    }

    #[test]
    fn busy_resource_concerns_a_command_only_if_it_can_be_related() {
        let (plain, mut plan) = cluster();
        plan.actions.push(Action { service: "mail".into(), task: Task::Start, node: "a".into() });
        let ordered = load(&plain, "constraint order mail then web").unwrap().configuration;
        for (line, configuration, is_concerned) in [
            ("resource disable web", &plain, false),
            ("resource move db-clone b", &plain, false),
            ("resource enable mail", &plain, true),
            ("resource enable web", &ordered, true),
            ("node standby b", &plain, true),
            ("property set symmetric-cluster=false", &plain, true),
        ] {
            let wait = WaitCondition::of(&ClusterCommand::parse(line.split(' ').chain(["--wait"])), cluster).unwrap();
            let pending = WaitCondition::pending(&wait.related_part(configuration, &plan));
            assert_eq!(pending.is_some(), is_concerned, "{line}");
        }
    }

    #[test]
    fn delayed_monitor_is_not_waited_for() {
        let plan = |task| {
            let actions = vec![Action { service: "web".into(), task, node: "a".into() }];
            Plan { actions, ..Plan::default() }
        };
        assert_eq!(WaitCondition::pending(&plan(Task::Monitor(Duration::from_secs(10)))), None);
        assert_eq!(WaitCondition::pending(&plan(Task::Start)).as_deref(), Some("start web on a"));
    }
}
