//! Converts a parsed command into its request to the daemon.

use shimai_control::private_request::{PrivateRequest, VerifyCommand};
use shimai_control::{Options, Request, Verb};

use super::{Command, SplitBrain, Target};
use crate::backup::BackupCommand;
use crate::monitoring::MonitoringCommand;
use crate::option_changes::OptionChanges;

impl Command {
    /// Builds the request for the daemon. Returns `None` if the command is not a single daemon request.
    #[must_use]
    pub fn request(&self) -> Option<Request> {
        if let Self::Backups(BackupCommand::Checkpoint(command)) = self {
            return Some(command.request());
        }
        if let Self::Watching(MonitoringCommand::Differences(command)) = self {
            return Some(command.request());
        }
        let (verb, target) = self.simple_request()?;
        let mut options = Options::default();
        match self {
            Self::Detach(forced) | Self::Disconnect(forced) => options.force = forced.force,
            Self::Attach(attach) => options.force = attach.force,
            Self::Invalidate(loss) | Self::Outdate(loss) => options.force = loss.force,
            Self::Why(why) => options.json = why.json,
            Self::Primary(primary) => options.force = primary.force,
            Self::DiskOptions(changes) => set(&mut options, changes),
            Self::NetOptions(changes) => set(&mut options, changes),
            Self::ResourceOptions(changes) => set(&mut options, changes),
            Self::PeerDeviceOptions(changes) => set(&mut options, changes),
            Self::Adjust(adjust) => (options.trial_seconds, options.all_nodes) = (adjust.trial, adjust.all_nodes),
            Self::Connect(connect) => {
                (options.discard_my_data, options.no_undo) = (connect.discard_my_data, connect.no_undo);
            }
            Self::SplitBrain(SplitBrain::Show(show)) => (options.all, options.json) = (show.all, show.json),
            Self::SplitBrain(SplitBrain::Undo(undo)) => options.stop = undo.stop,
            Self::SplitBrain(SplitBrain::Resolve(resolve)) => {
                options.keep = Some(resolve.keep.clone());
                options.no_undo = resolve.no_undo;
            }
            Self::NewCurrentUuid(new) => options.clear_bitmap = new.clear_bitmap,
            Self::Verify(verify) => {
                options.start_sector = verify.start;
                options.stop_sector = verify.stop;
                if verify.wait {
                    options.words = PrivateRequest::Verify(VerifyCommand::VerifyAndWait).words();
                }
            }
            Self::Resize(resize) => {
                options.size_sectors = resize.size;
                options.assume_peer_has_space = resize.assume_peer_has_space;
                options.assume_clean = resize.assume_clean;
                options.force = resize.force;
            }
            Self::Events(events) => {
                options.now = events.now;
                options.statistics = events.statistics;
                options.timestamps = events.timestamps;
                options.full = events.full;
                options.diff = events.diff;
                options.json = events.json;
            }
            Self::WaitConnect(wait) | Self::WaitSync(wait) => options.wait_after_sb = wait.wait_after_sb,
            Self::Manager(group) => options.words.clone_from(&group.words),
            Self::Simulate(simulate) => {
                options.words = simulate.words();
                options.words.extend(simulate.json.then(|| crate::json::OPTION.to_owned()));
            }
            Self::Status(status) => {
                options.with_cluster = !(status.json || status.shell || status.volumes);
                options.full = status.full;
            }
            _ => {}
        }
        let (resource, volume) = target.map_or((None, None), |target| (target.resource.clone(), target.volume));
        Some(Request { id: 0, verb, resource, volume, options })
    }

    /// Returns the verb and target of the daemon request, or `None` if the command is not a single daemon request.
    fn simple_request(&self) -> Option<(Verb, Option<&Target>)> {
        Some(match self {
            Self::Up(on) => (Verb::Up, Some(&on.target)),
            Self::Down(on) => (Verb::Down, Some(&on.target)),
            Self::Attach(on) => (Verb::Attach, Some(&on.target)),
            Self::Detach(forced) => (Verb::Detach, Some(&forced.target)),
            Self::Connect(connect) => (Verb::Connect, Some(&connect.target)),
            Self::Disconnect(forced) => (Verb::Disconnect, Some(&forced.target)),
            Self::Primary(primary) => (Verb::Primary, Some(&primary.target)),
            Self::Secondary(on) => (Verb::Secondary, Some(&on.target)),
            Self::Invalidate(on) => (Verb::Invalidate, Some(&on.target)),
            Self::InvalidateRemote(on) => (Verb::InvalidateRemote, Some(&on.target)),
            Self::SplitBrain(command) => (command.verb(), Some(command.target())),
            Self::Outdate(on) => (Verb::Outdate, Some(&on.target)),
            Self::PauseSync(on) => (Verb::PauseSync, Some(&on.target)),
            Self::ResumeSync(on) => (Verb::ResumeSync, Some(&on.target)),
            Self::SuspendIo(on) => (Verb::SuspendIo, Some(&on.target)),
            Self::ResumeIo(on) => (Verb::ResumeIo, Some(&on.target)),
            Self::NewCurrentUuid(new) => (Verb::NewCurrentUuid, Some(&new.target)),
            Self::Verify(verify) => (Verb::Verify, Some(&verify.target)),
            Self::Resize(resize) => (Verb::Resize, Some(&resize.target)),
            Self::WaitConnect(wait) => (Verb::WaitConnect, Some(&wait.target)),
            Self::WaitSync(wait) => (Verb::WaitSync, Some(&wait.target)),
            Self::Role(on) => (Verb::Role, Some(&on.target)),
            Self::Cstate(on) => (Verb::CState, Some(&on.target)),
            Self::Dstate(on) => (Verb::DState, Some(&on.target)),
            Self::Status(status) => (Verb::Status, Some(&status.target)),
            Self::Proc => (Verb::Status, None),
            Self::Events(events) => (Verb::Events, Some(&events.target)),
            Self::Why(on) => (Verb::Why, Some(&on.target)),
            Self::Adjust(adjust) if adjust.dry_run => (Verb::AdjustPlan, Some(&adjust.target)),
            Self::Adjust(adjust) => (Verb::Adjust, Some(&adjust.target)),
            Self::DiskOptions(changes) => (Verb::DiskOptions, Some(&changes.target)),
            Self::NetOptions(changes) => (Verb::NetOptions, Some(&changes.target)),
            Self::ResourceOptions(changes) => (Verb::ResourceOptions, Some(&changes.target)),
            Self::PeerDeviceOptions(changes) => (Verb::PeerDeviceOptions, Some(&changes.target)),
            Self::ShowGi(on) => (Verb::ShowGi, Some(&on.target)),
            Self::GetGi(on) => (Verb::GetGi, Some(&on.target)),
            Self::Shutdown => (Verb::Shutdown, None),
            Self::Manager(_) => (Verb::Cluster, None),
            Self::Simulate(simulate) if simulate.cib.is_none() => (Verb::Cluster, None),
            Self::CreateMd(_)
            | Self::Dump(_)
            | Self::DumpXml(_)
            | Self::Lint(_)
            | Self::SampleConfig
            | Self::SetGi(_)
            | Self::DumpMd(_)
            | Self::RestoreMd(_)
            | Self::WipeMd(_)
            | Self::ApplyAl(_)
            | Self::CheckResize(_)
            | Self::Demo(_)
            | Self::DemoPage
            | Self::Drill(_)
            | Self::Bench(_)
            | Self::Backups(_)
            | Self::Devices(_)
            | Self::Map(_)
            | Self::Watching(_)
            | Self::Import(_)
            | Self::Simulate(_)
            | Self::Help(_) => return None,
        })
    }
}

fn set<K>(options: &mut Options, changes: &OptionChanges<K>) {
    (options.set, options.defaults) = (changes.set.clone(), changes.defaults);
}
