//! Unfences this node on the devices that require it. `cluster::fencing::unfencing` has the rules.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use super::agents::Agents;
use super::check::ask;
use shimai_cluster::fencing::call::Power;
use shimai_cluster::fencing::device::{Device, Verb};

/// The reason why this node is not unfenced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ShutOut {
    /// A device failed, with this message.
    Failed(String),
    /// The node was unfenced, and has been fenced since. Its running services are unaware of that.
    Fenced,
}

/// Unfences this node on every device. `limit` is the timeout for each action.
///
/// The file `notes` lists the devices that have done so since boot. If the node `was_away`, those are only asked
/// whether it is still unfenced. Otherwise it cannot have been fenced, and a different status only reflects changed
/// parameters.
pub(crate) async fn let_in(
    agents: &Agents,
    devices: Vec<Device>,
    (notes, was_away): (&Path, bool),
    limit: Duration,
) -> Result<(), ShutOut> {
    let known = std::fs::read_to_string(notes).unwrap_or_default();
    let mut known: BTreeSet<String> = known.lines().map(str::to_owned).collect();
    let count = known.len();
    known.retain(|name| devices.iter().any(|device| device.name == *name));
    if known.len() < count {
        note(notes, &known)?;
    }
    for device in devices {
        let name = device.name.clone();
        enter(agents, device, was_away && known.contains(&name), limit).await?;
        if known.insert(name) {
            note(notes, &known)?;
        }
    }
    Ok(())
}

async fn enter(agents: &Agents, mut device: Device, may_be_fenced: bool, limit: Duration) -> Result<(), ShutOut> {
    let failed = |why: String| ShutOut::Failed(format!("{}: {why}", device.name));
    device.metadata = Some(agents.describe(&device.agent).await.map_err(|error| failed(error.to_string()))?);
    let tell = |verb| ask(agents, &device, (verb, limit), Some(agents.node()), None);
    if !may_be_fenced {
        let answer = tell(Verb::On).await;
        if !answer.is_success() {
            return Err(failed(format!("on: {answer}")));
        }
    }
    if !device.offers(Verb::Status) {
        return if may_be_fenced {
            Err(failed("the device cannot report whether this node is still unfenced; reboot this node".into()))
        } else {
            Ok(())
        };
    }
    let answer = tell(Verb::Status).await;
    match answer.power() {
        Some(Power::On) => Ok(()),
        Some(Power::Off) if may_be_fenced => Err(ShutOut::Fenced),
        Some(Power::Off) => Err(failed("the device unfenced this node, but reports it as fenced".into())),
        None => Err(failed(format!("status: {answer}"))),
    }
}

fn note(notes: &Path, devices: &BTreeSet<String>) -> Result<(), ShutOut> {
    let text: String = devices.iter().flat_map(|name| [name, "\n"]).collect();
    let written = notes.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| std::fs::write(notes, text));
    written.map_err(|error| ShutOut::Failed(format!("{}: {error}", notes.display())))
}
