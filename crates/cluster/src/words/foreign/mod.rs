//! The configurations of other cluster managers, as one of ours.
//!
//! ```text
//! lines of pcs, crm · CIB · cluster.conf · corosync.conf · keepalived.conf ─▶ steps in our words ─▶ one configuration
//!                                                       ─▶ its hazards ─▶ DRBD's agent becomes a volume ─▶ the commands that make it
//! ```
//!
//! Invariants: every step passes what typed words pass; one that does not is named with its line, and changes nothing.
//!
//! Not here: DRBD's own files, which are ours already, and hazards that single lines show (`config`).

mod blocks;
mod cib;
mod crm;
mod rgmanager;
#[cfg(test)]
mod tests;
mod transcript;

use std::collections::BTreeMap;

use super::draft::{all, for_each_primitive, parent};
use super::{Command, Wish, WordError, hazards, read, render};
use crate::cib::Element;
use crate::configuration::{Configuration, ServiceKind};
use crate::effective::volumes;

/// Each is checked against all before it. More than the daemon takes in one `config load`.
const STEPS_MAX: usize = 5000;

/// Hazards whose cure needs no decision.
const CURES: [(&str, Option<&str>); 2] =
    [("UNSAFE-2NODE", Some("property unset no-quorum-policy")), ("VIP-FIRST", None)];

type Words = Vec<String>;

/// What a part of a file comes to.
#[derive(Debug)]
enum Step {
    /// For the configuration.
    Command(Words),
    /// What people have to know or do.
    Note(String),
    /// Why it has no counterpart.
    LeftOut(String),
}

/// Each with its line; 0 where that is not known.
type Steps = Vec<(usize, Step)>;

/// Fixed words, and those that come from a file.
fn command<T: Into<String>>(head: &str, rest: impl IntoIterator<Item = T>) -> Step {
    Step::Command(head.split(' ').map(str::to_owned).chain(rest.into_iter().map(Into::into)).collect())
}

/// Who the members are no configuration says: they are typed on each machine. `members`: name, addresses, votes.
fn membership(line: usize, cluster: &str, members: &[(&str, Vec<&str>, &str)]) -> Steps {
    let mut steps = Vec::new();
    for (place, (name, addresses, votes)) in members.iter().enumerate() {
        let verb = if place == 0 { format!("init {cluster}") } else { "join".into() };
        let addresses = addresses.iter().filter(|it| it.parse::<core::net::IpAddr>().is_ok());
        let addresses: String = addresses.flat_map(|address| [" --address ", address]).collect();
        steps
            .extend([command("node add", [*name]), Step::Note(format!("on {name}: shimai cluster {verb}{addresses}"))]);
        steps.extend((*votes != "1").then(|| Step::Note(format!("then: shimai quorum votes {name} {votes}"))));
    }
    let third = "two members take over only with a power switch, or a third vote: shimai cluster join --arbiter";
    steps.extend((members.len() == 2).then(|| Step::Note(third.into())));
    steps.into_iter().map(|step| (line, step)).collect()
}

/// Takes files one after the other.
#[derive(Debug, Default)]
pub struct Importer {
    configuration: Configuration,
    /// `RESOURCE/VOLUME` by the path of its device.
    devices: BTreeMap<String, String>,
    notes: Vec<String>,
    imported: Imported,
}

/// What has come of them.
#[derive(Debug, Default)]
pub struct Imported {
    /// For `config load`, with what is left to people as comments; empty if nothing was about a cluster.
    pub text: String,
    /// Hazards by their codes, each with its cure.
    pub remarks: Vec<String>,
    /// What is not in the text, with file and line.
    pub left_out: Vec<String>,
}

impl Importer {
    /// Says which volume a file system on that device is on.
    pub fn name_device(&mut self, path: String, volume: String) {
        self.devices.insert(path, volume);
    }

    /// Adds what a file says.
    pub fn read(&mut self, file: &str, text: &str) {
        let mut steps = steps(text.trim_start_matches('\u{feff}'));
        match steps.len() {
            0 => self.imported.remarks.push(format!("{file}: nothing in it configures a cluster")),
            1..=STEPS_MAX => {}
            count => steps = vec![(0, Step::LeftOut(format!("{count} commands are more than {STEPS_MAX}")))],
        }
        for (line, step) in steps {
            self.take(&if line == 0 { file.to_owned() } else { format!("{file}:{line}") }, step);
        }
    }

    /// Ends it.
    #[must_use]
    pub fn finish(mut self) -> Imported {
        for hazard in hazards(&self.configuration) {
            let Some((_, cure)) = CURES.iter().find(|(id, _)| *id == hazard.id) else {
                continue;
            };
            let cure = cure.unwrap_or(&hazard.cure);
            self.imported.remarks.push(format!("{}: {}\n  cured by: shimai {cure}", hazard.id, hazard.sentence));
            self.take(hazard.id, command(cure, [""; 0]));
        }
        // A cure may bring to light what the greater hazard had stood for.
        self.imported.remarks.extend(hazards(&self.configuration).iter().map(ToString::to_string));
        self.adopt_volumes();
        let comments =
            self.notes.iter().chain(&self.imported.left_out).map(|it| format!("# {}", it.replace(['\n', '\\'], " ")));
        self.imported.text = comments.chain(render(&self.configuration)).map(|line| line + "\n").collect();
        self.imported
    }

    fn take(&mut self, place: &str, step: Step) {
        let why = match step {
            Step::Command(words) => self.follow(&words).err().map(|error| error.to_string()),
            Step::Note(note) => return self.notes.push(note),
            Step::LeftOut(why) => Some(why),
        };
        self.imported.left_out.extend(why.map(|why| format!("{place}: LEFT-OUT: {why}")));
    }

    /// A list of commands names its nodes by the way.
    fn follow(&mut self, words: &[String]) -> Result<(), WordError> {
        let mut next = self.configuration.clone();
        loop {
            match read(&next, words) {
                Ok(Command::Edit(change)) => self.configuration = change.configuration,
                Ok(Command::Wish(Wish::Leave { .. })) => {
                    self.notes.push(format!("when it runs: shimai {}", words.join(" ")));
                }
                Ok(Command::Wish(_) | Command::Show(_)) => {}
                Err(WordError::Unknown { what: "node", word, .. })
                    if next.nodes.iter().all(|node| node.name != word) =>
                {
                    next = super::edit(&next, &["node".into(), "add".into(), word.clone()])?.configuration;
                    if next.nodes.iter().any(|node| node.name == word) {
                        continue;
                    }
                }
                Err(error) => return Err(error),
            }
            return Ok(());
        }
    }

    /// Under our manager a volume is built in, and its device is a service of its own.
    fn adopt_volumes(&mut self) {
        for_each_primitive(&mut self.configuration.services, &mut |primitive| {
            if ["ocf:linbit:drbd", "ocf:shimai:volume"].contains(&primitive.agent.as_str())
                && primitive.template.is_none()
            {
                primitive.agent = "volume".into();
                primitive.parameters.retain(|name, _| name == "drbd_resource");
            }
        });
        let services = self.configuration.services.clone();
        for service in all(&services) {
            let ServiceKind::Primitive(primitive) = &service.kind else { continue };
            let is_user = |device: &&String| device.starts_with("/dev/drbd") && primitive.agent != "disk";
            let Some(device) = primitive.parameters.get("device").filter(is_user) else { continue };
            let steps = self.disk_for(&service.id, device).unwrap_or_else(|why| vec![Step::LeftOut(why)]);
            steps.into_iter().for_each(|step| self.take(&service.id, step));
        }
    }

    fn disk_for(&self, user: &str, device: &str) -> Result<Vec<Step>, String> {
        let volume = self.devices.get(device).map(String::as_str).or(device.strip_prefix("/dev/drbd/by-res/"));
        let volume = volume.ok_or_else(|| format!("nothing makes {device}: give the .res file that has it, too"))?;
        let resource = volume.split('/').next().unwrap_or(volume);
        let holder = volumes(&self.configuration).into_iter().find(|(_, it)| it == resource).map(|(holder, _)| holder);
        let holder =
            holder.ok_or_else(|| format!("nothing makes {device}: no service runs the resource {resource}"))?;
        let disk = format!("{user}-disk");
        let create = |place: &[&str]| {
            let what = [&disk, "disk", &format!("volume={volume}"), &format!("device={device}")];
            command("resource create", [&what[..], place].concat())
        };
        match parent(&self.configuration.services, user).map(|it| (&it.id, &it.kind)) {
            Some((group, ServiceKind::Group(_))) => Ok(vec![create(&["--group", group, "--before", user])]),
            Some(_) => Err(format!("nothing makes {device} on several nodes: a volume is served by one")),
            None => Ok(vec![
                create(&["--with", &holder]),
                command("constraint colocation add", [user, "with", &disk]),
                command("constraint order", [&disk, "then", user]),
            ]),
        }
    }
}

fn steps(text: &str) -> Steps {
    let begins = |word: &str| text.lines().any(|line| line.trim_start().starts_with(word));
    if text.trim_start().starts_with('<') {
        return match Element::parse(text) {
            Ok(root) if root.name == "cluster" => rgmanager::steps(&root),
            _ => cib::steps(text),
        };
    }
    if begins("totem") || begins("nodelist") || begins("vrrp_instance") {
        return blocks::steps(text);
    }
    transcript::steps(text)
}
