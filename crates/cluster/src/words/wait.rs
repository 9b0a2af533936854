//! `--wait[=SECONDS]`: what a command waits for after its change is committed.
//!
//! As with `pcs`, it waits until the cluster has nothing left to do, and then checks that the command had its effect.
//!
//! Not here: the waiting itself (`manager`).

use std::time::Duration;

use super::error::WordError;
use super::phrase::{Phrase, Word};
use super::spelling::Spelled;
use super::table::{Verb, recognise};
use crate::configuration::{Configuration, Role};
use crate::effective;
use crate::plan::{Fate, Plan, Reason, Task};
use crate::status::Status;

/// The commands that take the option.
const COMMANDS: [&str; 14] = [
    "resource create",
    "resource update",
    "resource delete",
    "resource enable",
    "resource disable",
    "resource move",
    "resource ban",
    "resource clear",
    "node standby",
    "node unstandby",
    "stonith create",
    "stonith delete",
    "stonith enable",
    "stonith disable",
];

/// The default of `pcs`.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(3600);

/// What a command with `--wait` waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Wait {
    /// How long it waits at most.
    pub timeout: Duration,
    goal: Goal,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Goal {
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

/// Whether a word is `--wait` or `--wait=SECONDS`.
#[must_use]
pub fn is_wait_option(word: &str) -> bool {
    word == "--wait" || word.starts_with("--wait=")
}

/// The sentence about the option that follows a command's description; empty if the command does not take it.
pub(super) fn help(verb: &Verb) -> &'static str {
    if COMMANDS.contains(&verb.path) { "\nWith --wait[=SECONDS], it waits for the result." } else { "" }
}

/// Removes the option from the arguments of a command that takes it, and returns its timeout.
pub(super) fn take(verb: &Verb, phrase: &mut Phrase<'_>) -> Result<Option<Duration>, WordError> {
    if !COMMANDS.contains(&verb.path) {
        return Ok(None);
    }
    let is_plain = phrase.flag("--wait");
    let read = |word: Word<'_>| word.value("--wait", Duration::read(word.text), Duration::ALLOWED);
    let timeout = phrase.option("--wait", "a time")?.map(read).transpose()?;
    let is_wanted = is_plain || timeout.is_some();
    Ok(is_wanted.then(|| timeout.filter(|it| !it.is_zero()).unwrap_or(TIMEOUT_DEFAULT)))
}

impl Wait {
    /// What a valid command waits for; `None` without `--wait`. `before` returns the configuration and the plan from before
    /// the command.
    #[must_use]
    pub fn of(words: &[String], before: impl FnOnce() -> (Configuration, Plan)) -> Option<Self> {
        let (verb, count) = recognise(words).ok()?;
        let mut phrase = Phrase::new(words, count, String::new());
        let timeout = take(verb, &mut phrase).ok()??;
        let (configuration, plan) = before();
        let (is_for_all, is_for_promoted) = (phrase.flag("--all"), phrase.flag("--promoted") | phrase.flag("--master"));
        for option in ["--group", "--with", "--before", "--after"] {
            phrase.option(option, "a resource").ok()?;
        }
        let arguments = phrase.until(&[]).into_iter().filter(|word| !word.text.starts_with("--"));
        let arguments: Vec<String> = arguments.map(|word| word.text.to_owned()).collect();
        let goal = match (verb.path, arguments.as_slice()) {
            ("resource create" | "stonith create", [id, ..]) => Goal::Running(vec![id.clone()]),
            ("resource enable" | "stonith enable", _) => Goal::Running(arguments),
            ("resource disable" | "stonith disable", _) => Goal::Stopped(arguments),
            ("resource delete" | "stonith delete", ids) => {
                Goal::Stopped(ids.iter().flat_map(|id| effective::primitives(&configuration, id)).collect())
            }
            ("resource move", [id, node]) => Goal::On(id.clone(), node.clone()),
            ("resource move" | "resource ban", [id, nodes @ ..]) => {
                let must_run = verb.path == "resource move";
                let is_promotion = is_for_promoted || (must_run && is_promotable(&configuration, id));
                let current = places(&fates(&configuration, &plan, id), is_promotion);
                let nodes = if nodes.is_empty() { current } else { nodes.to_vec() };
                Goal::Off { service: id.clone(), nodes, is_promotion, must_run }
            }
            ("node standby", _) if is_for_all => Goal::Empty(plan.nodes.into_iter().map(|(name, _)| name).collect()),
            ("node standby", _) => Goal::Empty(arguments),
            _ => Goal::Idle,
        };
        Some(Self { timeout, goal })
    }

    /// What the cluster still has to do according to a plan; `None` if it is idle.
    #[must_use]
    pub fn pending(plan: &Plan) -> Option<String> {
        let is_upkeep = |task| matches!(task, Task::Monitor(_) | Task::Cancel(_) | Task::Forget);
        let action = plan.actions.iter().find(|action| !is_upkeep(action.task)).map(ToString::to_string);
        let mut reasons = plan.fates.iter().filter_map(|fate| fate.reason.as_ref());
        action.or_else(|| reasons.find(|reason| matches!(reason, Reason::MayRun(_))).map(ToString::to_string))
    }

    /// Checks an idle cluster, and returns a line for each resource that the command is about.
    ///
    /// # Errors
    /// The command did not have its effect; the text says why.
    pub fn outcome(&self, configuration: &Configuration, status: &Status, plan: &Plan) -> Result<Vec<String>, String> {
        let mut lines = Vec::new();
        let mut expect = |service: &str, is_met: &dyn Fn(&[&Fate]) -> bool| {
            let fates = fates(configuration, plan, service);
            let line = described(service, &fates);
            if is_met(&fates) {
                lines.push(line);
                return Ok(());
            }
            let state = cause(status, &fates).map_or_else(|| line.clone(), |cause| format!("{line} ({cause})"));
            Err(format!("{state}; see `shimai why {service}`"))
        };
        match &self.goal {
            Goal::Idle => {}
            Goal::Running(ids) => {
                let runs = |fate: &&Fate| {
                    !fate.before.nodes.is_empty() || effective::disabled(configuration, &fate.service).is_some()
                };
                ids.iter()
                    .try_for_each(|id| expect(id, &|fates| fates.iter().all(runs) && !is_blocked(status, fates)))?;
            }
            Goal::Stopped(ids) => ids.iter().try_for_each(|id| expect(id, &|fates| places(fates, false).is_empty()))?,
            Goal::On(id, node) => expect(id, &|fates| places(fates, is_promotable(configuration, id)).contains(node))?,
            Goal::Off { service, nodes, is_promotion, must_run } => expect(service, &|fates| {
                let places = places(fates, *is_promotion);
                places.iter().all(|it| !nodes.contains(it)) && !(*must_run && places.is_empty())
            })?,
            Goal::Empty(nodes) => {
                let is_there = |fate: &&Fate| fate.before.nodes.iter().any(|node| nodes.contains(node));
                plan.fates.iter().filter(is_there).try_for_each(|fate| expect(&fate.service, &|_| false))?;
                lines.extend(nodes.iter().map(|node| format!("{node} runs no resources")));
            }
        }
        Ok(lines)
    }
}

fn is_promotable(configuration: &Configuration, id: &str) -> bool {
    super::draft::root(&configuration.services, id).is_some_and(|root| root.meta.is_promotable == Some(true))
}

/// The fates of a resource's primitives; of a deleted primitive, its own.
fn fates<'a>(configuration: &Configuration, plan: &'a Plan, id: &str) -> Vec<&'a Fate> {
    let primitives = effective::primitives(configuration, id);
    plan.fates.iter().filter(|fate| fate.service == id || primitives.contains(&fate.service)).collect()
}

/// The nodes on which these primitives run, or are promoted.
fn places(fates: &[&Fate], is_promotion: bool) -> Vec<String> {
    let meant = fates.iter().filter(|fate| !is_promotion || fate.before.role == Role::Promoted);
    meant.flat_map(|fate| fate.before.nodes.clone()).collect()
}

/// A resource whose stop has failed counts as active on its node, but does not work.
fn is_blocked(status: &Status, fates: &[&Fate]) -> bool {
    let mut failures = status.nodes.values().flat_map(|node| &node.failures);
    failures.any(|it| it.operation == "stop" && fates.iter().any(|fate| fate.service == it.service))
}

fn described(service: &str, fates: &[&Fate]) -> String {
    let mut places: Vec<String> = fates.iter().map(|fate| fate.before.to_string()).collect();
    places.sort();
    places.dedup();
    format!("{service}: {}", if places.is_empty() { "Stopped".to_owned() } else { places.join(", ") })
}

/// The last failure of one of these primitives, or else the scheduler's reason.
fn cause(status: &Status, fates: &[&Fate]) -> Option<String> {
    let is_meant = |service: &String| fates.iter().any(|fate| fate.service == *service);
    let failed = status.nodes.iter().find_map(|(name, node)| {
        let failure = node.failures.iter().rfind(|it| is_meant(&it.service))?;
        let reason = node.reasons.get(&failure.service).filter(|it| !it.is_empty());
        let failed = format!("{} of {} failed on {name}", failure.operation, failure.service);
        Some(reason.map_or_else(|| failed.clone(), |reason| format!("{failed}: {reason}")))
    });
    failed.or_else(|| fates.iter().find_map(|fate| fate.reason.as_ref()).map(ToString::to_string))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effective::tests::state;
    use crate::plan::{Action, Place};
    use crate::words::read;

    /// `web` runs on a, `mail` nowhere, and `db` is promoted on a and unpromoted on b.
    fn cluster() -> (Configuration, Plan) {
        let text = "resource create web Dummy\nresource create mail Dummy\nresource create db Stateful promotable";
        let fate = |service: &str, node: Option<&str>, role| {
            let place = Place { nodes: node.into_iter().map(str::to_owned).collect(), role };
            let reason = node.is_none().then_some(Reason::NoNode);
            Fate { service: service.into(), before: place.clone(), after: place, reason }
        };
        let fates = vec![
            fate("web", Some("a"), Role::Started),
            fate("mail", None, Role::Stopped),
            fate("db", Some("a"), Role::Promoted),
            fate("db", Some("b"), Role::Unpromoted),
        ];
        (effective::written(&state(text)), Plan { fates, nodes: vec![("a".into(), "online")], ..Plan::default() })
    }

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn option_gives_the_timeout_and_rejects_what_is_no_time() {
        let timeout = |line: &str| Wait::of(&words(line), cluster).map(|wait| wait.timeout.as_secs());
        assert_eq!(timeout("resource disable web"), None);
        assert_eq!(timeout("resource disable --wait web"), Some(3600));
        assert_eq!(timeout("resource disable web --wait=0"), Some(3600));
        assert_eq!(timeout("node online a --wait=30"), Some(30));
        assert_eq!(timeout("resource create x Dummy --wait=2min op monitor"), Some(120));
        let error = |line: &str| read(&cluster().0, &words(line)).unwrap_err().to_string();
        for value in ["", "soon", "-1", "99999999999999999999"] {
            assert!(error(&format!("resource disable web --wait={value}")).starts_with("--wait cannot be"), "{value}");
        }
        assert!(error("constraint list --wait").contains("--wait"));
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
        ] {
            let wait = Wait::of(&words(&format!("{line} --wait")), cluster).expect(line);
            match (wait.outcome(&configuration, &Status::default(), &plan), expected) {
                (Ok(lines), Ok(expected)) => assert!(lines.join("; ").starts_with(expected), "{line}: {lines:?}"),
                (Err(why), Err(expected)) => assert!(why.starts_with(expected), "{line}: {why}"),
                (found, _) => panic!("{line}: {found:?}"),
            }
        }
    }

    #[test]
    fn delayed_monitor_is_not_waited_for() {
        let plan = |task| {
            let actions = vec![Action { service: "web".into(), task, node: "a".into() }];
            Plan { actions, ..Plan::default() }
        };
        assert_eq!(Wait::pending(&plan(Task::Monitor(Duration::from_secs(10)))), None);
        assert_eq!(Wait::pending(&plan(Task::Start)).as_deref(), Some("start web on a"));
    }
}
