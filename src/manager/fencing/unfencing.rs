//! This node lets itself in at devices that have to do that; `cluster::fencing::unfencing` has the rules.

use std::path::Path;
use std::time::Duration;

use super::agents::Agents;
use super::check::ask;
use crate::cluster::digest;
use crate::cluster::fencing::call::Power;
use crate::cluster::fencing::device::{Device, Verb};

/// Why a node is not let in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::manager) enum ShutOut {
    /// A device does not do it now; in words.
    Failed(String),
    /// It was in, and somebody has put it out. What runs here does not know that.
    Fenced,
}

/// Has every device let this node in. `notes` is a folder that does not outlive the machine's run; an action may take `limit`.
pub(in crate::manager) async fn let_in(
    agents: &Agents,
    devices: Vec<Device>,
    notes: &Path,
    limit: Duration,
) -> Result<(), ShutOut> {
    for mut device in devices {
        let failed = |why: String| ShutOut::Failed(format!("{}: {why}", device.name));
        device.metadata = Some(agents.describe(&device.agent).await.map_err(|error| failed(error.to_string()))?);
        let note = notes.join(format!("unfenced-{}", device.name));
        // Other parameters may mean other disks.
        let said = digest::of(&device.parameters.0, None);
        let was_in = std::fs::read_to_string(&note).is_ok_and(|noted| noted == said);
        let tell = |verb| ask(agents, &device, (verb, limit), Some(agents.node()), None);
        if !was_in {
            let answer = tell(Verb::On).await;
            if !answer.is_success() {
                return Err(failed(format!("on: {answer}")));
            }
        }
        if device.offers(Verb::Status) {
            let answer = tell(Verb::Status).await;
            match answer.power() {
                Some(Power::On) => {}
                Some(Power::Off) if was_in => return Err(ShutOut::Fenced),
                Some(Power::Off) => return Err(failed("it has let this node in, and says that it is out".into())),
                None => return Err(failed(format!("status: {answer}"))),
            }
        }
        let noted = std::fs::create_dir_all(notes).and_then(|()| std::fs::write(&note, said));
        noted.map_err(|error| failed(format!("{}: {error}", note.display())))?;
    }
    Ok(())
}
