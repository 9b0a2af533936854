//! The sentences for a breach: as the refusal of a change, and as a fact about a state.

use super::BrokenPromise;
use super::breach::{AddressLoss, Breach, DataLoss, SnapshotLoss, Stall};
use super::planned_state::PlannedState;
use crate::catalog::change_copies::will_leave;
use crate::catalog::copy_health::lost_file_error;
use crate::catalog::forwarded_attachments::reader_refusal;
use crate::catalog::holding::Holding;
use crate::catalog::services::removal_of_record;
use crate::catalog::users::{is_running, may_run};
use crate::catalog::writers::{Writer, WriterId, detach_command};
use crate::catalog::{Attachment, address_service, mount_service, snapshots_only_on};
use crate::commands::safety::Separation;
use crate::configuration::tree;
use crate::state::ClusterState;
use shimai_model::Error;
use shimai_model::advice::{Advice, StorageAction};
use shimai_model::error_kind::ErrorKind;
use shimai_model::warning;

impl Breach {
    /// The error for a change from `before` to `after` that introduces the breach.
    pub(super) fn refusal(&self, before: &PlannedState<'_>, after: &PlannedState<'_>) -> Error {
        let in_use = |message: String| Error::of(ErrorKind::InUse, message);
        match self {
            Self::UnsafeConfiguration(sentence, advice) => {
                Error::new(sentence).with_advice(advice.clone().map(Box::new))
            }
            Self::DifferingCopyPromoted(sentence) => Error::new(sentence),
            Self::ResourceMissing { volume: name } => {
                let delete = Advice::from(StorageAction::Delete { volume: name.into() }).note("to delete the volume");
                in_use(format!("the change would remove the cluster resource of the volume {name}")).advise(delete)
            }
            Self::NotPromotable { volume: name } => {
                let id = after.volume_service(name).unwrap_or(name);
                in_use(format!(
                    "the change would stop the volume {name}, whose cluster resource must stay a promotable clone"
                ))
                .advise(Advice::cluster(&["resource", "disable", id]).note("to stop the volume"))
            }
            Self::SeveralPrimaries { volume, clone } => Error::usage(several_primaries(volume, clone)),
            Self::ConstraintOnInstance { volume, clone, constraint } => {
                Error::usage(constraint_on_instance(volume, clone, constraint))
            }
            Self::CopiesYield { volume, .. } => Error::new(copies_yield(volume)),
            Self::AddressOfMember { address: vip, member: owner } => {
                Error::usage(format!("the address {vip} belongs to {owner} already")).next("cluster status")
            }
            Self::AddressTwice { volume: owner, address: vip, .. } => {
                Error::usage(format!("the address {vip} belongs to {owner} already")).advise(show(owner))
            }
            Self::TwoWriters { volume, writers: [one, other] } => {
                let earlier = if has_writer(before, volume, other) { other } else { one };
                writer_refusal(after.state, volume, earlier)
            }
            Self::MountPointsOverlap { mounts: [one, other] } => {
                let has_mount = |(name, directory): &(String, String)| {
                    let mount = before.state.catalog.volumes.get(name).and_then(|it| it.mount.as_ref());
                    mount.is_some_and(|mount| mount.directory == *directory)
                };
                let [(_, directory), (owner, other)] = if has_mount(one) { [other, one] } else { [one, other] };
                Error::usage(format!(
                    "cannot mount a volume on {directory}: {owner} is mounted on {other}, and the outer mount would hide or unmount the inner one; choose another directory"
                ))
            }
            Self::AddressLost { owner, volume, client, cause } => address_refusal(owner, volume, client, *cause),
            Self::DeviceStalled { volume, attachment: id, cause } => {
                stall_refusal(before.state, volume, &attachment(before.state, volume, *id), cause)
            }
            Self::DataLost {
                volume: name,
                cause:
                    DataLoss::OpenFileCloses(node)
                    | DataLoss::OperationClosesFiles(node)
                    | DataLoss::ShutdownClosesFiles(node),
            } => lost_file_error(before.state, name, node),
            Self::DataLost { volume, .. } => data_refusal(before.state, after.state, volume),
            Self::SnapshotLost { volume, snapshot, cause } => {
                snapshot_refusal(before.state, after.state, (volume, snapshot), *cause)
            }
            Self::DerivedResourceMissing { volume: name, service: id } => {
                let message = format!("the change would leave {name} without its cluster resource {id}");
                in_use(message).advise(show(name))
            }
            Self::AddressLeavesVolume { volume: name } => {
                let id = address_service(name);
                in_use(format!(
                    "{id} would no longer follow {name}, so after a failover clients would reach a node that does not serve the volume; keep its colocation, or add --force"
                ))
                .next(format!("constraint ref {id}"))
            }
            Self::DependencyLost(Separation { fact, repair }) => {
                in_use(format!("{fact}; if it does not need the volume, add --force"))
                    .advise(repair.clone().note("if it needs the volume"))
            }
            Self::ServiceWithoutStorage(sentence) => in_use(format!("{sentence}; if it does not, add --force")),
            Self::RunsTwice { service, node } => {
                in_use(format!("{service} is already active on {node}, and would then be active twice"))
                    .advise(Advice::cluster(&["resource", "disable", service, "--wait"]))
            }
            Self::StorageMissing { service, storage, node } => {
                if before.state.status.nodes.get(node).is_some_and(|status| may_run(status, service)) {
                    in_use(format!("{service} runs on {node}, and needs {storage}"))
                        .advise(Advice::cluster(&["resource", "disable", service, "--wait"]))
                } else {
                    Error::new(format!(
                        "{service} needs {storage}, which is not running on {node}, so it would write to that node's own disk"
                    ))
                    .next(format!("why {storage}"))
                }
            }
            Self::CannotFinish { service, reason, remedy } => {
                Error::new(reason).advise(remedy.clone().unwrap_or_else(|| why(service)))
            }
            Self::MoveUndone { service, is_role, node, preferred } => {
                let id = format!("cli-prefer-{service}");
                let mut pin = vec!["constraint", "location", "add", &id, service, node, "INFINITY"];
                pin.extend(is_role.then_some("role=Promoted"));
                Error::new(format!(
                    "{service} would move to {node}, and then to {preferred}, which its constraints prefer; a constraint of its own keeps it on {node} until you clear it"
                ))
                    .advise(Advice::cluster(&pin))
            }
        }
    }

    /// The warning for a change that introduces the breach with the operator's consent.
    pub(super) fn warning(&self, before: &PlannedState<'_>, after: &PlannedState<'_>) -> String {
        let fact = match (self, leaving_node(before.state, after.state)) {
            (Self::DependencyLost(separation), _) => return separation.to_string(),
            (Self::ServiceWithoutStorage(sentence), _) => return sentence.clone(),
            (Self::SnapshotLost { volume, snapshot, .. }, Some(node)) => {
                let snapshot = format!("{volume}@{snapshot}");
                return warning!(Accepted, "WARNING: the snapshot {snapshot} is lost with {node}");
            }
            // The removal may have ended the attachment.
            (Self::DeviceStalled { cause: Stall::NodeLeaves, .. }, _) => self.broken_promise(before).fact,
            _ => self.broken_promise(after).fact,
        };
        warning!(Accepted, "WARNING: {fact}")
    }

    /// The breach as a fact about a state that has it.
    pub(super) fn broken_promise(&self, planned: &PlannedState<'_>) -> BrokenPromise {
        let state = planned.state;
        let (fact, advice) = match self {
            Self::UnsafeConfiguration(sentence, _) | Self::ServiceWithoutStorage(sentence) => {
                (sentence.clone(), "shimai config show".into())
            }
            Self::DependencyLost(Separation { fact, repair }) => (fact.clone(), repair.clone()),
            Self::DifferingCopyPromoted(_) => {
                ("the Primary role moves to a copy that differs".to_owned(), "shimai status".into())
            }
            Self::RunsTwice { service, node } => {
                (format!("{service} is active on {node} too"), Advice::cluster(&["resource", "refresh", service]))
            }
            Self::StorageMissing { service, storage, node } => (
                format!("{service} runs on {node} without {storage}"),
                Advice::cluster(&["resource", "refresh", storage]),
            ),
            Self::CannotFinish { service, reason, .. } => (reason.clone(), why(service)),
            Self::MoveUndone { service, node, preferred, .. } => (
                format!("{service} would move to {node}, and then to {preferred}, which its constraints prefer"),
                why(service),
            ),
            Self::ResourceMissing { volume: name } => (
                format!("{name} has no cluster resource"),
                Advice::cluster(&["resource", "create", name, "volume", "promotable"]),
            ),
            Self::NotPromotable { volume: name } => (
                format!("the cluster resource of {name} is not a promotable clone"),
                Advice::cluster(&["resource", "promotable", planned.volume_service(name).unwrap_or(name)]),
            ),
            Self::SeveralPrimaries { volume, clone } => {
                (several_primaries(volume, clone), Advice::cluster(&["resource", "meta", clone, "promoted-max=1"]))
            }
            Self::ConstraintOnInstance { volume, clone, constraint } => (
                constraint_on_instance(volume, clone, constraint),
                Advice::cluster(&["constraint", "remove", constraint]),
            ),
            Self::CopiesYield { volume, remedy } => (copies_yield(volume), remedy.clone()),
            Self::AddressOfMember { address, member } => {
                (format!("the virtual IP {address} is the address of the member {member}"), "shimai config show".into())
            }
            Self::AddressTwice { volume: name, address, service } => (
                format!("{service} has the address {address} of {name} too"),
                Advice::cluster(&["resource", "disable", service]),
            ),
            Self::TwoWriters { volume: name, writers: [one, other] } => {
                let is_own = *other == WriterId::Service(mount_service(name));
                let advice = writer_refusal(state, name, if is_own { one } else { other }).advice;
                (format!("{name} has two writers: {one} and {other}"), advice.map_or_else(|| show(name), |it| *it))
            }
            Self::MountPointsOverlap { mounts: [(name, directory), (owner, other)] } => (
                format!("the mount point {directory} of {name} overlaps {other} of {owner}"),
                Advice::cluster(&["resource", "update", &mount_service(name), "directory=DIRECTORY"]),
            ),
            Self::AddressLost { owner, volume: name, client, .. } => {
                (format!("{client} reaches {name} by the virtual IP of {owner}, which is not in service"), show(owner))
            }
            Self::DeviceStalled { volume: name, attachment: id, cause } => {
                let node = attachment(state, name, *id).node;
                let fact = match cause {
                    Stall::NodeLeaves => format!("{name} is attached on {node}, which leaves the cluster"),
                    Stall::Demoted | Stall::MovedTo(_) => {
                        format!("{name} is attached on {node}, and the configuration asks to move or stop it")
                    }
                    Stall::NoSource(_) | Stall::BelowMinimum(_) => {
                        format!("the device of {name} on {node} lacks the copies that it needs")
                    }
                };
                (fact, show(name))
            }
            Self::DataLost {
                volume: name,
                cause:
                    DataLoss::OpenFileCloses(node)
                    | DataLoss::OperationClosesFiles(node)
                    | DataLoss::ShutdownClosesFiles(node),
            } => {
                let error = lost_file_error(state, name, node);
                (error.message, error.advice.map_or_else(|| show(name), |it| *it))
            }
            Self::DataLost { volume: name, .. } => {
                (format!("no node that stays in the cluster has every acknowledged write of {name}"), why(name))
            }
            Self::SnapshotLost { volume: name, snapshot, .. } => (
                format!("no node that stays in the cluster has the snapshot {name}@{snapshot}"),
                Advice::command(&["snapshot", "list", name]),
            ),
            Self::DerivedResourceMissing { volume: name, service: id } => {
                (format!("the cluster resource {id} was deleted"), removal_of_record(name, id).into())
            }
            Self::AddressLeavesVolume { volume: name } => {
                let id = address_service(name);
                let root = planned.volume_service(name).and_then(|it| tree::root(&planned.stored().services, it));
                let root = root.map_or(name, |root| &root.id);
                (
                    format!("no constraint keeps {id} on the Primary of {name}"),
                    Advice::cluster(&["constraint", "colocation", "add", &id, "with", "Promoted", root]),
                )
            }
        };
        BrokenPromise { subject: self.volume().unwrap_or(&state.name).to_owned(), fact, advice }
    }
}

fn several_primaries(name: &str, clone: &str) -> String {
    format!("the volume {name} can have only one Primary, so {clone} needs promoted-max=1")
}

fn constraint_on_instance(name: &str, clone: &str, id: &str) -> String {
    format!(
        "the constraint {id} applies to only one instance of the volume {name}, which can restart its copies again and again; name {clone} in it instead"
    )
}

fn copies_yield(name: &str) -> String {
    format!(
        "a copy of {name} stops whenever a resource from which it must keep apart comes to its node; keep only its Promoted role apart, with a colocation"
    )
}

fn show(name: &str) -> Advice {
    Advice::command(&["volume", "show", name])
}

fn why(name: &str) -> Advice {
    Advice::command(&["why", name])
}

fn attachment(state: &ClusterState, name: &str, id: u64) -> Attachment {
    let found = state.catalog.volumes.get(name).and_then(|volume| volume.attachments().find(|it| it.id == id));
    found.cloned().expect("a stall is about an attachment of the state that has the need")
}

fn leaving_node<'a>(before: &'a ClusterState, after: &'a ClusterState) -> Option<&'a String> {
    after.leaving.difference(&before.leaving).next()
}

fn has_writer(planned: &PlannedState<'_>, name: &str, writer: &WriterId) -> bool {
    let Some(volume) = planned.state.catalog.volumes.get(name) else { return false };
    match writer {
        WriterId::Device | WriterId::Load(_) => false,
        // A mount that has no cluster resource yet.
        WriterId::Service(id) if tree::find(&planned.stored().services, id).is_none() => {
            volume.mount.is_some() && *id == mount_service(name)
        }
        WriterId::Service(id) => {
            planned.uses().iter().any(|it| it.user == *id && it.resource == name)
                && (planned.is_enabled(id) || is_running(planned.state, id))
        }
        WriterId::Attachment => volume.attachment.is_some(),
        WriterId::Export(client) => volume.writable_exports().any(|(it, _)| it == client),
    }
}

fn writer_refusal(state: &ClusterState, name: &str, writer: &WriterId) -> Error {
    let writer = match writer {
        WriterId::Service(id) if state.configuration().is_some_and(|it| tree::find(&it.services, id).is_none()) => {
            // The mount gets its cluster resource with its file system, so there is none to disable yet.
            return Writer::Service(id).refusal(name).advise(StorageAction::RemoveMount { volume: name.into() });
        }
        WriterId::Service(id) => Writer::Service(id),
        WriterId::Export(client) => Writer::Export(client),
        WriterId::Device => {
            let message = format!("{name} is in use as a block device; unmount and detach it first");
            return Error::of(ErrorKind::InUse, message).next(format!("detach-device {name}"));
        }
        // A load ends by itself, so no command is advised.
        WriterId::Load(_) => return Error::of(ErrorKind::InUse, format!("{name} is in use by `shimai bench`")),
        WriterId::Attachment => {
            Writer::Attachment(crate::catalog::attachment(state, name).expect("the conflict is one of this state"))
        }
    };
    writer.refusal(name)
}

fn address_refusal(owner: &str, name: &str, client: &str, cause: AddressLoss) -> Error {
    let unexport = StorageAction::Unexport { volume: name.into(), client: client.into() }.into();
    let (message, advice) = match cause {
        AddressLoss::Stopped | AddressLoss::OwnerUnserved => (
            format!(
                "this would stop the virtual IP of {owner}, by which {client} reaches {name}; stop that client and remove its export first"
            ),
            unexport,
        ),
        AddressLoss::Removed if owner == name => (
            format!("{client} reaches {name} by its virtual IP; remove that export, or give it another --address"),
            unexport,
        ),
        AddressLoss::Removed => (
            format!(
                "{client} reaches {name} by the virtual IP of {owner}; remove that export, or give it another --address"
            ),
            show(name),
        ),
    };
    Error::of(ErrorKind::InUse, message).advise(advice)
}

fn stall_refusal(before: &ClusterState, name: &str, attachment: &Attachment, cause: &Stall) -> Error {
    let node = &attachment.node;
    let volume = before.catalog.volumes.get(name).cloned().unwrap_or_default();
    let holding = Holding::of_volume(before, name, &volume);
    let is_reader = volume.readers.iter().any(|it| it.id == attachment.id);
    let message = match cause {
        _ if attachment.snapshot().is_some() => return reader_refusal(name, attachment),
        Stall::NodeLeaves if is_reader => return reader_refusal(name, attachment),
        Stall::MovedTo(_) if attachment.forwarding.is_some() => {
            let message = format!("the Primary of {name} follows its attachment on {node}; move the volume itself");
            return Error::of(ErrorKind::InUse, message)
                .advise(StorageAction::Move { volume: name.into(), node: "NODE".into() });
        }
        Stall::NodeLeaves | Stall::Demoted | Stall::MovedTo(_) => return Writer::Attachment(attachment).refusal(name),
        Stall::NoSource(_) => {
            let sources = holding.as_running().readable_nodes().join(", ");
            format!(
                "this would stop {name} on {sources}, and its device on {node} has no other in-sync copy; let another copy resync, or detach it first"
            )
        }
        Stall::BelowMinimum(_) => {
            let minimum = holding.minimum();
            format!(
                "this would leave {name} with fewer than {minimum} in-sync copies, so its device on {node} could not write; let another copy resync, or detach it first"
            )
        }
    };
    Error::of(ErrorKind::InUse, message).advise(detach_command(name, attachment))
}

fn data_refusal(before: &ClusterState, after: &ClusterState, name: &str) -> Error {
    let Some((node, volume)) = leaving_node(before, after).zip(before.catalog.volumes.get(name)) else {
        let message = format!("after this change, no node would have every acknowledged write of {name}");
        return Error::new(message).advise(show(name));
    };
    if Holding::of_volume(before, name, volume).without(|it| it == node).current_nodes().is_empty() {
        let message =
            format!("{node} has the only copy of {name} that is in sync; let the other copy resync, or add --force");
        return Error::new(message).next(format!("why {name}"));
    }
    let message = format!(
        "{node} has the last copy of {name}, because the other nodes with its data have left, were replaced or are gone; give the volume another copy, or add --force"
    );
    Error::new(message).advise(show(name))
}

fn snapshot_refusal(
    before: &ClusterState,
    after: &ClusterState,
    (name, snapshot): (&str, &str),
    cause: SnapshotLoss,
) -> Error {
    if let Some(node) = leaving_node(before, after).filter(|_| cause != SnapshotLoss::CopyRemoved) {
        let snapshots = snapshots_only_on(before, node).join(", ");
        let message = format!("only {node} has the snapshots {snapshots}; move or delete them first, or add --force");
        return Error::new(message).advise(StorageAction::Evacuate { node: node.into() });
    }
    let record = before.catalog.volumes.get(name).and_then(|volume| volume.snapshots.get(snapshot));
    let nodes = record.into_iter().flat_map(|it| it.parts.keys()).map(String::as_str);
    let nodes = nodes.filter(|node| !will_leave(before, name, node));
    let node = Vec::from_iter(nodes).join(", ");
    let message = format!(
        "the snapshot {name}@{snapshot} is only on {node}, and would be lost with that copy; clone or delete it first"
    );
    Error::new(message).advise(StorageAction::DeleteSnapshot { volume: name.into(), snapshot: snapshot.into() })
}
