//! The Primary that a restore writes to. It is this node, or another member that the local daemon relays to.

use anyhow::{Context, Result, bail};
use shimai_backup::Daemon;
use shimai_backup::requests::{DaemonRequest, PrimaryRequest, RelayReply};
use shimai_client::admin::ResponseStream;
use shimai_control::backup_record::{Step, StepReply};
use shimai_control::private_request::PrivateRequest;
use shimai_control::status::ResourceStatus;
use shimai_model::shell;
use shimai_model::state::Role;
use shimai_nbd::uri;

pub(super) struct Primary<'a> {
    daemon: Daemon,
    name: &'a str,
    /// The resource on the Primary. The first URI of each volume works on this node.
    pub(super) status: ResourceStatus,
    /// The other node, and the connection whose end closes the relay.
    relay: Option<(String, ResponseStream)>,
}

impl<'a> Primary<'a> {
    pub(super) fn find(daemon: Daemon, name: &'a str) -> Result<Self> {
        let local = match daemon.status(name) {
            Ok(status) if status.role == Role::Primary => return Ok(Self { daemon, name, status, relay: None }),
            other => other,
        };
        match daemon.hold(name, &DaemonRequest::OpenRelay)? {
            (Some(RelayReply::Open { primary, socket }), connection) => {
                let request = DaemonRequest::OnPrimary { node: primary.clone(), request: PrimaryRequest::Status };
                let mut status: ResourceStatus = daemon.require(name, &request)?;
                for volume in &mut status.volumes {
                    let (export, _) =
                        volume.nbd.first().and_then(|it| it.split_once('?')).context("it is not exported")?;
                    volume.nbd = vec![format!("{export}?socket={}", uri::escaped(&socket.to_string_lossy()))];
                }
                Ok(Self { daemon, name, status, relay: Some((primary, connection)) })
            }
            (Some(RelayReply::Impossible { why }), _) => {
                bail!("cannot restore {name}: {why}; see `shimai why {name}`", name = shell::quote(name))
            }
            (Some(RelayReply::NotNeeded) | None, _) => {
                let ResourceStatus { role, peers, .. } = local?;
                match peers.into_iter().find(|peer| peer.role == Role::Primary).map(|peer| peer.name) {
                    Some(primary) => {
                        bail!("{name} is {role} on this node; restore it on the Primary, which is {primary}")
                    }
                    None => {
                        bail!("{name} is {role} on this node; restore it on the Primary, which `shimai status` shows")
                    }
                }
            }
        }
    }

    pub(super) fn step(&self, step: Step) -> Result<StepReply> {
        match &self.relay {
            Some((node, _)) => {
                let request = DaemonRequest::OnPrimary { node: node.clone(), request: PrimaryRequest::Step(step) };
                self.daemon.require(self.name, &request)
            }
            None => self.daemon.step(self.name, step),
        }
    }

    /// Adds the end of the restore to the timeline. Its outcome does not depend on that.
    pub(super) fn report_to_timeline(&self, is_done: bool, detail: String) {
        if let Some((node, _)) = &self.relay {
            let request =
                DaemonRequest::OnPrimary { node: node.clone(), request: PrimaryRequest::Report { is_done, detail } };
            let _ = self.daemon.require::<()>(self.name, &request);
        } else {
            let note = PrivateRequest::RestoreNote { resource: self.name.into(), is_done, detail };
            let _ = self.daemon.send(note.encode());
        }
    }
}
