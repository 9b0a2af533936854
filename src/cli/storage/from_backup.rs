//! The command `volume create --from-backup`.
//!
//! ```text
//!   create, with the intent ─▶ move here, if this node has a copy ─▶ write ─▶ mount ─▶ grow ─▶ end the intent
//! ```
//!
//! Invariant: each attempt continues from what the cluster log has, and never writes to a volume that has been served.

use std::cell::Cell;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;
use shimai_api::action::{CreateVolume, GrowVolume, MoveVolume, SetVolume};
use shimai_api::view::StorageView;
use shimai_api::{Action, ApiError, Change, ChangeOptions, ErrorKind, Note, Reply, Request, build};
use shimai_backup::former_names::FormerNames;
use shimai_backup::requests::{DaemonRequest, RestoreCommand, RestoreProgress};
use shimai_backup::restore::OpenBackup;
use shimai_cluster::catalog::format_size;
use shimai_config::options::is_portable;
use shimai_control::backup_record::Step;
use shimai_control::identity::Description;

use super::backups::fail;
use super::flags::Invocation;
use super::output::print_reply;
use super::{call, fetch_view};
use crate::arguments::Common;
use crate::backup::continuation::{outlast_restarts, progress, progress_when_idle};
use crate::backup::{Restoration, check_backup_fits, daemon};

// The options of `volume create` for a backup. clap would show a doc comment as the help of the command.
#[derive(Clone, Debug, Args)]
pub struct BackupSource {
    /// Fill the volume from a backup, which also has the defaults for the other options
    #[arg(long, value_name = "LOCATION", conflicts_with_all = ["no_wait", "key"])]
    pub(super) from_backup: Option<PathBuf>,
    /// The file with the secret age key of an encrypted backup
    #[arg(long, value_name = "FILE", requires = "from_backup")]
    identity: Option<PathBuf>,
    /// Do not mount the volume where the backup's volume was mounted
    #[arg(long, requires = "from_backup", conflicts_with = "mount")]
    no_mount: bool,
}

/// Runs `volume create --from-backup`, and returns the exit code.
pub(super) fn create(common: &Common, source: &BackupSource, Invocation { request, format, .. }: &Invocation) -> u8 {
    let Request::Change { action, options } = request else { unreachable!("`volume create` is a change") };
    let Action::CreateVolume(wanted) = &**action else { unreachable!("only `volume create` has a backup") };
    match create_and_restore(common, source, wanted.clone(), options) {
        Ok(change) => print_reply(request, &Reply::Change(Box::new(change)), *format),
        Err(error) => fail(&error, *format),
    }
}

fn create_and_restore(
    common: &Common,
    source: &BackupSource,
    asked: CreateVolume,
    options: &ChangeOptions,
) -> Result<Change> {
    let location = source.from_backup.clone().unwrap_or_default();
    let directory = FormerNames::follow(&daemon(common), &location)?;
    let backup = match OpenBackup::find(&directory, &asked.name, source.identity.as_deref()) {
        Ok(backup) => backup,
        Err(error) if options.dry_run => return Err(error),
        Err(error) => {
            // The last steps need no backup, and `--keep` may have deleted it since the interruption.
            let filled = progress(&daemon(common), &asked.name).ok().filter(|it| !it.is_unfinished);
            let earlier = filled
                .and_then(|it| it.command)
                .filter(|it| it.is_new_volume && location.as_os_str() == it.backup.as_str());
            let RestoreCommand { backup, mount, fs, size, .. } = earlier.ok_or(error)?;
            return complete(common, &asked.name, &backup, Settings { mount, fs, size });
        }
    };
    let has_begun = Cell::new(false);
    let mut run = Creation {
        common,
        options,
        no_mount: source.no_mount,
        asked,
        backup,
        has_begun: &has_begun,
        filled: None,
        result: Change::default(),
    };
    outlast_restarts(&daemon(common), &has_begun, &mut || run.attempt()).map_err(|error| run.explain(error))
}

/// One run of the command.
struct Creation<'a> {
    common: &'a Common,
    options: &'a ChangeOptions,
    no_mount: bool,
    /// The settings on the command line.
    asked: CreateVolume,
    backup: OpenBackup,
    /// Whether this run has sent a change.
    has_begun: &'a Cell<bool>,
    /// The volume's settings, once it has all data of the backup.
    filled: Option<Settings>,
    result: Change,
}

/// What a volume gets after its data.
#[derive(Clone)]
struct Settings {
    mount: Option<String>,
    fs: Option<String>,
    size: Option<u64>,
}

impl Creation<'_> {
    fn attempt(&mut self) -> Result<Change> {
        let name = self.asked.name.clone();
        let daemon = daemon(self.common);
        let view = fetch_view(&self.common.socket(), self.common.deadline(false))?;
        let progress =
            if self.options.dry_run { progress(&daemon, &name) } else { progress_when_idle(&daemon, &name) }?;
        let exists = progress.volume_id.is_some();
        let earlier = progress.command.as_ref().filter(|it| it.is_new_volume);
        if !exists || daemon.step(&name, Step::Check(Default::default()))?.awaits_backup {
            self.filled = None;
            let (wanted, settings) = self.plan(&view, earlier, true)?;
            self.backup.check_is_unambiguous()?;
            let node = daemon.step(&name, Step::Check(self.backup.summary.clone()))?.node;
            if self.options.dry_run {
                return self.dry_run(wanted, exists.then_some(node));
            }
            self.backup.summary.new_volume = progress.volume_id;
            self.fill(Some(wanted).filter(|_| !exists), node)?;
            self.filled = Some(settings);
        } else if earlier.is_some_and(|it| it.backup == self.backup.summary.location) {
            let (wanted, settings) = self.plan(&view, earlier, false)?;
            if self.options.dry_run {
                let primary = view.volumes.iter().find(|it| it.name == name).and_then(|it| it.primary.clone());
                return self.dry_run(wanted, primary.or(Some(progress.node.clone())));
            }
            self.has_begun.set(true);
            self.filled = Some(settings);
        }
        match self.filled.clone() {
            Some(settings) => {
                let later = complete(self.common, &name, &self.backup.to_string(), settings)?;
                let mut result = self.result.clone();
                result.notes.extend(later.notes);
                result.warnings.extend(later.warnings);
                result.volume = later.volume;
                result.changed = true;
                Ok(result)
            }
            None => {
                let mut wanted = self.asked.clone();
                wanted.size.get_or_insert(self.backup.volumes[0].bytes);
                wanted.awaits_restore = true;
                // The daemon refuses this, or reports that nothing has changed.
                change(self.common, Action::CreateVolume(wanted), self.options)
            }
        }
    }

    /// The request that creates the volume, and its later settings. The command line wins over the `earlier` command, and that
    /// over the backup's description.
    fn plan(
        &self,
        view: &StorageView,
        earlier: Option<&RestoreCommand>,
        stores_intent: bool,
    ) -> Result<(CreateVolume, Settings)> {
        let count = self.backup.volumes.len();
        let bytes = self.backup.volumes[0].bytes;
        let invalid = |message: String| ApiError::new(ErrorKind::Invalid, message);
        ensure!(
            count == 1,
            invalid(format!(
                "the backup has {count} volumes; define a resource with as many, and run `shimai restore`"
            ))
        );
        let mut wanted = self.asked.clone();
        if let Some(earlier) = earlier {
            wanted.size = wanted.size.or(earlier.size);
            wanted.mount = wanted.mount.or_else(|| earlier.mount.clone().filter(|_| !self.no_mount));
            wanted.fs = wanted.fs.or_else(|| earlier.fs.clone().filter(|_| !self.no_mount));
        }
        let size = wanted.size.replace(bytes).filter(|size| *size != bytes);
        ensure!(
            size.is_none_or(|size| size > bytes),
            invalid(format!("the backup has {}, and its volume cannot be smaller", format_size(bytes)))
        );
        apply_description(&mut wanted, &self.backup.description, view, self.no_mount || earlier.is_some());
        wanted.awaits_restore = true;
        if stores_intent {
            wanted.from_backup = Some(self.backup.summary.location.clone());
            wanted.final_size = size;
        }
        let settings = Settings { mount: wanted.mount.clone(), fs: wanted.fs.clone(), size };
        Ok((wanted, settings))
    }

    /// Reviews the creation, or else the move of the existing volume to the node that continues.
    fn dry_run(&mut self, wanted: CreateVolume, continues_on: Option<String>) -> Result<Change> {
        let options = &build!(ChangeOptions { dry_run: true });
        let Some(node) = continues_on else {
            check_backup_fits(&daemon(self.common), &wanted.name, wanted.pool.clone(), &mut self.backup.volumes[0])?;
            return change(self.common, Action::CreateVolume(wanted), options);
        };
        let node = writing_node(self.common, &wanted.name, node.clone())?.unwrap_or(node);
        let action = Action::MoveVolume(build!(MoveVolume { volume: wanted.name, node }));
        let mut result = change(self.common, action, options)?;
        // The restore would continue, even if the volume need not move.
        result.changed = true;
        result.notes.splice(..1, [Note::DryRun { line: "the command would be accepted".into() }.into()]);
        Ok(result)
    }

    /// Creates the volume if it is `missing`, makes `node` its Primary if it has a copy, and writes the backup.
    fn fill(&mut self, missing: Option<CreateVolume>, node: String) -> Result<()> {
        let Self { common, asked: CreateVolume { name, .. }, backup, .. } = self;
        let plain = &ChangeOptions::default();
        backup.volumes[0].number = 0;
        // Measuring the backup reads its whole chain of tables.
        backup.mark_in_use(&|warning| remark!("{warning}"))?;
        // An interrupted run has taken a part of the room already, so only the writes check it.
        if let Some(wanted) = &missing {
            check_backup_fits(&daemon(common), name, wanted.pool.clone(), &mut backup.volumes[0])?;
        }
        let permit = backup.permit_for_new_volume(&|warning| remark!("{warning}"))?;
        self.has_begun.set(true);
        if let Some(wanted) = missing {
            self.result = change(common, Action::CreateVolume(wanted), plain)?;
            // The later notes are about a Primary that may move now.
            self.result.notes.truncate(1);
            backup.summary.new_volume = progress(&daemon(common), name)?.volume_id;
            check_backup_fits(&daemon(common), name, None, &mut backup.volumes[0])
                .with_context(|| format!("{name} stays empty until you repeat the command or delete the volume"))?;
        }
        if let Some(node) = writing_node(common, name, node)? {
            change(common, Action::MoveVolume(build!(MoveVolume { volume: name.clone(), node })), plain)?;
        }
        Restoration::new(common, name)?.write(&permit, backup, false).map(drop)
    }

    /// The error of the command. After its first commit, a passing obstacle leaves it unfinished. Any other obstacle to the mount or
    /// the size ends it, because a repetition would fail too.
    fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        use ErrorKind::{Busy, NoQuorum, OutcomeUnknown, Unavailable, Unfinished};
        let name = &self.asked.name;
        let daemon = daemon(self.common);
        let Some(kind) = error.downcast_ref::<ApiError>().map(|it| it.kind).filter(|_| self.has_begun.get()) else {
            return error;
        };
        if matches!(kind, Busy | NoQuorum | Unavailable | OutcomeUnknown | Unfinished) {
            let has_record = |it: RestoreProgress| it.is_unfinished || it.command.is_some();
            if self.filled.is_some() || progress(&daemon, name).is_ok_and(has_record) {
                let message = format!("the restore of {name} has not finished; repeat the command: {error:#}");
                return ApiError::new(Unfinished, message).into();
            }
        } else if self.filled.is_some() {
            // If this fails, the health keeps advising a repetition.
            let _ = daemon.require::<()>(name, &DaemonRequest::EndRestore);
        }
        error
    }
}

/// The Primary for a restore that runs on `own`. That is `own` if it has a copy, which saves a network hop, or else the present one.
fn writing_node(common: &Common, name: &str, own: String) -> Result<Option<String>> {
    let view = fetch_view(&common.socket(), common.deadline(false))?;
    let Some(volume) = view.volumes.into_iter().find(|it| it.name == name) else { return Ok(Some(own)) };
    Ok(if volume.copies.iter().any(|copy| copy.node == own) { Some(own) } else { volume.primary })
}

/// Gives the filled volume its mount and its size. Both steps can be repeated.
fn complete(common: &Common, name: &str, backup: &str, Settings { mount, fs, size }: Settings) -> Result<Change> {
    let mut result = Change::default();
    result.notes.push(Note::BackupOutput { line: format!("{name} was restored from {backup}") }.into());
    let mount = mount.map(|it| Action::SetVolume(build!(SetVolume { volume: name.into(), mount: Some(it), fs })));
    let grow = size.map(|size| Action::GrowVolume(build!(GrowVolume { volume: name.into(), size })));
    for action in mount.into_iter().chain(grow) {
        let command = action.command();
        let done = change(common, action, &ChangeOptions::default())
            .with_context(|| format!("{name} was restored, but `shimai {command}` has failed"))?;
        result.notes.extend(done.notes);
        result.warnings.extend(done.warnings);
    }
    daemon(common).require::<()>(name, &DaemonRequest::EndRestore)?;
    let view = fetch_view(&common.socket(), common.deadline(false))?;
    result.volume = view.volumes.into_iter().find(|it| it.name == name);
    result.changed = true;
    Ok(result)
}

pub(super) fn change(common: &Common, action: Action, options: &ChangeOptions) -> Result<Change> {
    match call(&common.socket(), &Request::change(action, options.clone()), common.deadline(true), &mut drop)? {
        Reply::Change(change) => Ok(*change),
        _ => anyhow::bail!("cannot decode shimaid's reply"),
    }
}

/// Fills in what the command line leaves open. Under another name, the volume must not take the place of the original.
fn apply_description(wanted: &mut CreateVolume, described: &Description, view: &StorageView, no_mount: bool) {
    let has_same_copies = wanted.copies.is_none() && wanted.nodes.is_empty();
    if has_same_copies {
        wanted.copies = described.copies;
        wanted.multi_copy |= described.is_multi_copy;
    }
    // A backup may come from anywhere, so it cannot set a handler.
    for (option, value) in &described.options {
        let depends_on_copies = option.contains("quorum") || option == "rebuild-after";
        if (is_portable(option) || option == "rebuild-after") && (has_same_copies || !depends_on_copies) {
            wanted.options.entry(option.clone()).or_insert_with(|| value.clone());
        }
    }
    let pool = described.pool.clone().filter(|pool| view.pools.iter().any(|it| it.name == *pool));
    wanted.pool = wanted.pool.take().or(pool);
    if described.name == wanted.name {
        wanted.labels = described.labels.clone().into_iter().chain(wanted.labels.clone()).collect();
        wanted.mount = wanted.mount.take().or_else(|| described.mount.clone().filter(|_| !no_mount));
    }
    wanted.fs = wanted.fs.take().or_else(|| described.fs.clone().filter(|_| wanted.mount.is_some()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_gives_defaults_but_no_handler_and_no_mount_under_another_name() {
        let options =
            [("protocol", "A"), ("quorum", "3"), ("fence-peer", "/bin/x"), ("shared-secret", "s"), ("later", "1")];
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let name = "data".into();
        let mount = Some("/srv".into());
        let pool = Some("gone".into());
        let described = Description { name, mount, pool, copies: Some(3), options, ..Description::default() };
        let apply = |name: &str, copies| {
            let mut it = build!(CreateVolume { name: name.into(), copies });
            apply_description(&mut it, &described, &StorageView::default(), false);
            (it.copies, it.mount, it.pool, it.options.into_keys().collect::<Vec<_>>().join(" "))
        };
        assert_eq!(apply("data", None), (Some(3), Some("/srv".into()), None, "protocol quorum".into()));
        assert_eq!(apply("trial", Some(2)), (Some(2), None, None, "protocol".into()));
    }
}
