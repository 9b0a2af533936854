//! `--if-not-exists` and `--if-exists`, with which a script can run twice.
//!
//! Only the name and the kind of an object count. An existing object keeps its settings, even if the command has others.

use super::HandlerOutcome;
use super::arguments::ArgumentCursor;
use super::draft::Draft;
use super::error::CommandError;
use super::spec::CommandSpec;
use crate::configuration::{Configuration, ServiceKind, tree};

/// The option that makes a command succeed if the object that it creates exists.
pub(super) const IF_NOT_EXISTS: &str = "--if-not-exists";

/// The option that makes a command skip the objects that it would delete and that do not exist.
pub(super) const IF_EXISTS: &str = "--if-exists";

/// How a command finds out that it has nothing to do.
#[derive(Clone, Copy)]
enum Condition {
    /// It creates an object. The function says whether a name that is in use belongs to an object of that kind.
    Creates(fn(&Configuration, &str) -> bool),
    /// Each argument names an object to delete.
    DeletesNamed,
    /// It deletes a part of an object, and reports a missing one as an unknown argument of this kind.
    DeletesPart(&'static str),
    /// It changes the membership, which only the daemon knows. It takes this option.
    Membership(&'static str),
}

fn condition(spec: &CommandSpec) -> Option<Condition> {
    Some(match spec.path {
        "resource create" => Condition::Creates(|all, id| is_device(all, id) == Some(false)),
        "stonith create" => Condition::Creates(|all, id| is_device(all, id) == Some(true)),
        "resource template create" => Condition::Creates(|all, id| all.template(id).is_some()),
        "constraint location"
        | "constraint location add"
        | "constraint location rule"
        | "constraint colocation add"
        | "constraint colocation set"
        | "constraint order"
        | "constraint order set" => Condition::Creates(|all, id| tree::constraints(all).any(|it| it == id)),
        "stonith level add" => Condition::Creates(|_, _| true),
        "alert create" => Condition::Creates(|all, id| all.alerts.iter().any(|it| it.id == id)),
        "alert recipient add" => {
            Condition::Creates(|all, id| all.alerts.iter().flat_map(|it| &it.recipients).any(|it| it.id == id))
        }
        "domain create" => Condition::Creates(|all, id| all.domains.iter().any(|it| it.id == id)),
        "resource delete"
        | "resource template delete"
        | "stonith delete"
        | "constraint remove"
        | "alert remove"
        | "alert recipient remove"
        | "domain remove" => Condition::DeletesNamed,
        "resource op remove" => Condition::DeletesPart("operation of this resource"),
        "stonith level remove" => Condition::DeletesPart("level"),
        "cluster init" | "cluster join" => Condition::Membership(IF_NOT_EXISTS),
        "cluster leave" | "cluster destroy" => Condition::Membership(IF_EXISTS),
        _ => return None,
    })
}

/// Whether a primitive is a fence device; `None` if `id` is no primitive.
fn is_device(configuration: &Configuration, id: &str) -> Option<bool> {
    match &tree::find(&configuration.services, id)?.kind {
        ServiceKind::Primitive(primitive) => Some(primitive.is_device()),
        ServiceKind::Group(_) | ServiceKind::Clone(_) => None,
    }
}

impl Condition {
    fn option(self) -> &'static str {
        match self {
            Self::Creates(_) => IF_NOT_EXISTS,
            Self::DeletesNamed | Self::DeletesPart(_) => IF_EXISTS,
            Self::Membership(option) => option,
        }
    }
}

/// The one of the two options that a command takes.
pub(super) fn option(spec: &CommandSpec) -> Option<&'static str> {
    condition(spec).map(Condition::option)
}

/// The sentence about the option that follows a command's description; empty if the command takes neither.
pub(super) fn help(spec: &CommandSpec) -> &'static str {
    match option(spec) {
        Some(IF_EXISTS) => "\nWith --if-exists, it skips what does not exist.",
        Some(_) => "\nWith --if-not-exists, it keeps what exists already.",
        None => "",
    }
}

/// Runs the handler of a command, unless its option says that there is nothing to do. `arguments` is the whole command.
pub(super) fn run(
    spec: &CommandSpec,
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
    arguments: &[String],
) -> Result<HandlerOutcome, CommandError> {
    let condition = condition(spec).filter(|it| cursor.flag(it.option()));
    let absent = |name: &str| HandlerOutcome::Skipped(format!("nothing has changed, because {name} does not exist"));
    if let (Some(Condition::DeletesNamed), Some(first)) = (condition, cursor.peek()) {
        let names = tree::names(&draft.configuration);
        cursor.retain(|name| name.starts_with('-') || names.contains(&name));
        if cursor.peek().is_none() {
            return Ok(absent(first.text));
        }
    }
    let names_clone = |at: usize| ["clone", "promotable", "master"].contains(&arguments[at - 1].as_str());
    match (condition, (spec.handler)(draft, cursor)) {
        (Some(Condition::Creates(exists)), Err(CommandError::Taken { at, word, .. }))
            if exists(&draft.configuration, &word) && !names_clone(at) =>
        {
            Ok(HandlerOutcome::Skipped(format!("nothing has changed, because {word} exists already")))
        }
        (Some(Condition::DeletesPart(part)), Err(CommandError::Unknown { what, word, .. })) if what == part => {
            cursor.expect_end().map(|()| absent(&word))
        }
        (_, outcome) => outcome.and_then(|outcome| cursor.expect_end().map(|()| outcome)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table::SAMPLE;
    use crate::commands::{COMMANDS, is_same_configuration, load};

    fn after(lines: &str) -> Option<Configuration> {
        load(&Configuration::default(), &format!("{SAMPLE}{lines}")).ok().map(|change| change.configuration)
    }

    #[test]
    fn option_keeps_the_first_run_of_each_example_and_voids_the_second() {
        for spec in COMMANDS {
            let Some(condition) = condition(spec).filter(|it| !matches!(it, Condition::Membership(_))) else {
                continue;
            };
            let plain = format!("{} {}", spec.path, spec.example);
            let line = format!("{plain} {}\n", condition.option());
            let once = after(&plain).expect(&plain);
            assert_eq!(after(&line).as_ref(), Some(&once), "{line}");
            assert!(is_same_configuration(&once, &after(&line.repeat(2)).expect(&line)), "{line}");
        }
    }

    #[test]
    fn delete_removes_those_of_its_objects_that_exist() {
        assert_eq!(after("resource delete gone web --if-exists").unwrap(), after("resource delete web").unwrap());
    }

    #[test]
    fn option_hides_no_other_error() {
        for line in [
            "resource create mail Dummy --if-not-exists",
            "resource create switch Dummy --if-not-exists",
            "resource create new Dummy clone web --if-not-exists",
            "resource create new Dummy --if-exists",
            "resource delete mail --if-exists",
            "resource delete gone --if-exists --typo",
            "resource delete --if-exists",
            "resource op remove gone monitor --if-exists",
        ] {
            assert_eq!(after(line), None, "{line}");
        }
    }
}
