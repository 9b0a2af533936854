//! Translates a Pacemaker CIB into import steps. An unsupported part is left out by itself, and the rest is kept.

use super::{Step, Steps};
use crate::cib::import::Source;
use crate::words::import::{ImportError, commands_of_alert, commands_of_configuration};

pub(super) fn steps(text: &str) -> Steps {
    let steps = translate(text).unwrap_or_else(|error| vec![Step::LeftOut(error.to_string())]);
    // Warnings and errors name their own line.
    steps.into_iter().map(|step| (0, step)).collect()
}

fn translate(text: &str) -> Result<Vec<Step>, ImportError> {
    let mut source = Source::parse(text)?;
    let mut steps: Vec<Step> = source.warnings.iter().map(|warning| Step::Note(warning.to_string())).collect();
    steps.extend(source.remove_unsupported().iter().map(|error| Step::LeftOut(error.to_string())));
    steps.extend(commands_of_configuration(&source)?.into_iter().map(Step::Command));
    for alert in source.element.descendants("alert") {
        match commands_of_alert(alert) {
            Ok(commands) => steps.extend(commands.into_iter().map(Step::Command)),
            Err(error) => steps.push(Step::LeftOut(error.to_string())),
        }
    }
    Ok(steps)
}
