//! The command `volume create --from`. It takes the steps of `volume create --from-backup`, on any member.
//!
//! ```text
//!   create, with the intent ─▶ move here, if this node has a copy ─▶ copy ─▶ verify ─▶ mount ─▶ grow ─▶ end the intent
//! ```
//!
//! Invariant: each attempt continues from what the cluster log has, and never writes to a volume that has been served.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueHint};
use shimai_api::action::{CreateVolume, GrowVolume, MoveVolume, SetVolume};
use shimai_api::view::VolumeView;
use shimai_api::{Action, ApiError, Change, ChangeOptions, ErrorKind, Note, Reply, Request, Warning, build};
use shimai_backup::import::{CopyError, ImageFormat, OpenImport, Report, Source, SourceError, SourceOptions, Stage};
use shimai_backup::requests::{DaemonRequest, RestoreCommand, RestoreProgress};
use shimai_backup::room::PoolIsFull;
use shimai_cluster::catalog::format_size;
use shimai_model::shell;
use shimai_model::text::single_line;

use super::arguments::parse_snapshot;
use super::backups::fail;
use super::flags::Invocation;
use super::from_backup::change;
use super::output::print_reply;
use super::{fetch_view, original_directory};
use crate::administer::width;
use crate::arguments::Common;
use crate::backup::continuation::{outlast_restarts, progress, progress_when_idle};
use crate::backup::daemon;
use crate::language::translated;
use crate::progress::{Progress, ProgressLine};

/// The size of the smallest volume.
const VOLUME_BYTES_MIN: u64 = 128 << 10;
/// The file system for a directory, unless `--mount` lets the cluster choose.
const DEFAULT_FS: &str = "ext4";

// The options of `volume create` for existing data. clap would show a doc comment as the help of the command.
#[derive(Clone, Debug, Args)]
pub struct ImportSource {
    /// Copy a raw or qcow2 image, a block device or a directory of this node into the volume, and verify the copy
    #[arg(long, value_name = "PATH", value_hint = ValueHint::AnyPath)]
    #[arg(conflicts_with_all = ["from_backup", "no_wait", "key"])]
    pub(super) from: Option<PathBuf>,
    /// Copy the bytes of --from unchanged, even if they are not recognizably a disk or begin like a qcow2 image
    #[arg(long, requires = "from")]
    raw: bool,
    /// Read --from as a qcow2 image, even if it could be a raw disk that only begins like one
    #[arg(long, requires = "from", conflicts_with = "raw")]
    qcow2: bool,
    /// Leave out the file systems that are mounted below the directory of --from
    #[arg(long, requires = "from")]
    one_file_system: bool,
    /// Leave out the attributes of files that the volume cannot have, such as NFSv4 ACLs and the immutable flag
    #[arg(long, requires = "from")]
    drop_attributes: bool,
}

impl ImportSource {
    fn options(&self) -> SourceOptions {
        SourceOptions {
            format: self.raw.then_some(ImageFormat::Raw).or(self.qcow2.then_some(ImageFormat::Qcow2)),
            one_file_system: self.one_file_system,
            drop_attributes: self.drop_attributes,
        }
    }
}

/// Runs `volume create --from`, and returns the exit code.
pub(super) fn create(common: &Common, source: &ImportSource, Invocation { request, format, .. }: &Invocation) -> u8 {
    let Request::Change { action, options } = request else { unreachable!("`volume create` is a change") };
    let Action::CreateVolume(asked) = &**action else { unreachable!("only `volume create` has a source") };
    let path = match std::path::absolute(source.from.as_deref().expect("the caller has checked the option")) {
        // This also removes a trailing slash.
        Ok(path) => PathBuf::from_iter(path.components()),
        Err(error) => return fail(&error.into(), *format),
    };
    let has_begun = Cell::new(false);
    let mut run = Import {
        common,
        options,
        asked: asked.clone(),
        path,
        source_options: source.options(),
        has_begun: &has_begun,
        is_filled: false,
        result: Change::default(),
    };
    match outlast_restarts(&daemon(common), &has_begun, &mut || run.attempt()) {
        Ok(change) => print_reply(request, &Reply::Change(Box::new(change)), *format),
        Err(error) => fail(&run.explain(error), *format),
    }
}

/// One run of the command.
struct Import<'a> {
    common: &'a Common,
    options: &'a ChangeOptions,
    /// The settings on the command line, and those that an interrupted command had.
    asked: CreateVolume,
    path: PathBuf,
    source_options: SourceOptions,
    /// Whether this run has sent a change.
    has_begun: &'a Cell<bool>,
    /// Whether the volume has all data of the source.
    is_filled: bool,
    result: Change,
}

impl Import<'_> {
    fn attempt(&mut self) -> Result<Change> {
        let progress = self.progress()?;
        let earlier = progress.command.as_ref().filter(|it| it.source_node.is_some());
        let is_same_source = earlier.is_some_and(|it| it.backup == self.path.to_string_lossy());
        match earlier {
            _ if self.is_filled => {}
            Some(earlier) if progress.is_unfinished || is_same_source => {
                self.inherit(earlier, is_same_source);
                // The last steps need no source. It may have been renamed already.
                let source = progress.is_unfinished.then(|| self.open_source()).transpose()?;
                if self.options.dry_run {
                    let notes = vec![Note::DryRun { line: "the command would be accepted".into() }.into()];
                    return Ok(build!(Change { changed: true, dry_run: true, notes }));
                }
                self.has_begun.set(true);
                source.map_or(Ok(()), |source| self.fill(source))?;
            }
            _ if progress.volume_id.is_some() => {
                let mut wanted = self.asked.clone();
                wanted.size = wanted.size.or(Some(self.volume()?.size));
                // This keeps the daemon from creating an empty volume, should the existing one be deleted meanwhile.
                wanted.awaits_restore = true;
                // The daemon refuses this, or reports that nothing has changed.
                return change(self.common, Action::CreateVolume(wanted), self.options);
            }
            _ => {
                let mut source = self.open_source()?;
                let creation = Action::CreateVolume(self.plan(&mut source)?);
                if self.options.dry_run {
                    let mut result = change(self.common, creation, self.options)?;
                    result.warnings.retain(|it| !self.is_about_source(&it.fact, &progress.node));
                    return Ok(result);
                }
                self.has_begun.set(true);
                self.result = change(self.common, creation, &ChangeOptions::default())?;
                // The other notes are about a Primary that may move now.
                self.result.notes.retain(|it| matches!(it.fact, Note::VolumeCreated { .. } | Note::XfsChosen { .. }));
                self.note_padding(&source);
                self.fill(source)?;
            }
        }
        self.is_filled = true;
        self.complete(&progress.node)
    }

    fn progress(&self) -> Result<RestoreProgress> {
        let read = if self.options.dry_run { progress } else { progress_when_idle };
        read(&daemon(self.common), &self.asked.name)
    }

    fn volume(&self) -> Result<VolumeView> {
        let name = &self.asked.name;
        let view = fetch_view(&self.common.socket(), self.common.deadline(false))?;
        let found = view.volumes.into_iter().find(|it| it.name == *name);
        found.with_context(|| format!("{name} was restored or replaced in the meantime"))
    }

    /// Fills in what the command line leaves open from the command that was interrupted.
    fn inherit(&mut self, earlier: &RestoreCommand, is_same_source: bool) {
        if is_same_source && earlier.is_raw {
            self.source_options.format.get_or_insert(ImageFormat::Raw);
        }
        self.asked.size = self.asked.size.or(earlier.size);
        self.asked.mount = self.asked.mount.take().or_else(|| earlier.mount.clone());
        self.asked.fs = self.asked.fs.take().or_else(|| earlier.fs.clone());
    }

    fn is_raw(&self) -> bool {
        self.source_options.format == Some(ImageFormat::Raw)
    }

    fn shown_path(&self) -> String {
        single_line(&self.path.to_string_lossy())
    }

    fn refusal(&self, why: &dyn std::fmt::Display) -> ApiError {
        let path = self.shown_path();
        ApiError::new(ErrorKind::Invalid, format!("cannot import {path}: {why}"))
    }

    /// The refusal of a source that cannot be opened. A missing `VOLUME@SNAPSHOT` is meant for another command.
    fn explain_unopened(&self, why: &SourceError) -> ApiError {
        let is_missing = matches!(why, SourceError::Io(error) if error.kind() == std::io::ErrorKind::NotFound);
        let snapshot = single_line(&self.path.file_name().unwrap_or_default().to_string_lossy());
        if !is_missing || parse_snapshot(&snapshot).is_err() {
            return self.refusal(why);
        }
        let command = shell::command(&["volume", "clone", &snapshot, &self.asked.name]);
        self.refusal(&format!("there is no such file; to copy a snapshot, run `{command}`"))
    }

    /// Opens the source, and checks it against the command line.
    fn open_source(&self) -> Result<Source> {
        let mut source = Source::open(&self.path, self.source_options).map_err(|why| self.explain_unopened(&why))?;
        let needed = match &mut source {
            Source::Image(image) => {
                let found = image.file_system().map_err(|why| self.refusal(&why))?;
                self.check_can_mount(found)?;
                image.bytes()
            }
            Source::Directory(tree) => {
                let is_occupied = tree.is_mount_point && self.asked.mount.as_ref().is_some_and(|it| self.is_source(it));
                let why = "another file system is mounted there; omit --mount, then unmount that one, and add the mount with `shimai volume set`";
                ensure!(!is_occupied, self.refusal(&why));
                let fs = self.asked.fs.clone().unwrap_or_else(|| DEFAULT_FS.into());
                daemon(self.common).require::<()>(&self.asked.name, &DaemonRequest::CheckFormat { fs })?;
                tree.data_bytes()
            }
        };
        if self.asked.size.is_some_and(|size| size < needed) {
            let needed = format_size(needed);
            return Err(self.refusal(&format!("it has {needed}; choose a larger --size, or omit it")).into());
        }
        source.omissions().iter().for_each(|warning| remark!("{warning}"));
        Ok(source)
    }

    /// `found` is the file system at the start of the image.
    fn check_can_mount(&self, found: Option<&str>) -> Result<(), ApiError> {
        match (found, &self.asked.fs) {
            _ if self.asked.mount.is_none() => Ok(()),
            (None, _) => Err(self.refusal(
                &"it does not begin with an ext4 or XFS file system, and may have partitions; omit --mount, or import one partition",
            )),
            (Some(found), Some(fs)) if found != fs => Err(self.refusal(&format!("it has the file system {found}; omit --fs"))),
            _ => Ok(()),
        }
    }

    /// The request that creates the volume. One for an image has that size at first, so that a grow extends the file system too.
    fn plan(&self, source: &mut Source) -> Result<CreateVolume> {
        // The source would be renamed with the mounts below it, and the reply would call their files safe to delete.
        if self.source_options.one_file_system && self.asked.mount.as_ref().is_some_and(|it| self.is_source(it)) {
            let message = "the volume cannot replace a directory with mounts that are not copied; unmount them and leave out --one-file-system, or choose another --mount";
            return Err(ApiError::new(ErrorKind::Invalid, message).into());
        }
        let mut wanted = self.asked.clone();
        match source {
            Source::Image(image) => {
                wanted.final_size = wanted.size.replace(image.bytes().max(VOLUME_BYTES_MIN));
                wanted.fs = image.file_system()?.filter(|_| wanted.mount.is_some()).map(str::to_owned);
            }
            Source::Directory(tree) => wanted.size = wanted.size.or(Some(tree.default_volume_bytes())),
        }
        wanted.awaits_restore = true;
        wanted.from_source = Some(self.path.to_string_lossy().into_owned());
        wanted.raw_source = self.is_raw();
        Ok(wanted)
    }

    fn is_source(&self, directory: &str) -> bool {
        let real = |path: &Path| std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        real(Path::new(directory)) == real(&self.path)
    }

    /// Whether a warning says that the mount hides the source, which is no loss. A daemon of release 0.5.0 sends that in a dry run.
    fn is_about_source(&self, warning: &Warning, own: &str) -> bool {
        matches!(warning, Warning::FilesHidden { directory, node, .. } if node == own && self.is_source(directory))
    }

    /// Moves the source away if it is the mount point. Any other node's directory of that name was not copied.
    fn set_source_aside(&self, own: &str) -> Result<Option<Note>> {
        let is_mount_point = self.asked.mount.as_ref().is_some_and(|it| self.is_source(it));
        let source_node = self.progress()?.command.and_then(|it| it.source_node);
        if !is_mount_point || source_node.as_deref() != Some(own) || self.volume()?.mount.is_some() {
            return Ok(None);
        }
        let name = &self.asked.name;
        let directory = self.shown_path();
        let kept = original_directory::set_aside(&self.path).map_err(|error| {
            let message = format!(
                "{name} has all its data, but {directory} cannot be renamed: {error}; empty it, and add the mount with `shimai volume set`"
            );
            ApiError::new(ErrorKind::Failed, message)
        })?;
        let renamed_to = kept.map(|path| single_line(&path.to_string_lossy()));
        Ok(renamed_to.map(|renamed_to| Note::SourceRenamed { directory, node: own.into(), renamed_to }))
    }

    /// Says if the new volume is larger than its image, although the command line has no size.
    fn note_padding(&mut self, source: &Source) {
        let (Source::Image(image), Some(volume), None) = (source, &self.result.volume, self.asked.size) else { return };
        if volume.size > image.bytes() {
            let note = Note::ImagePadded { volume: volume.name.clone(), bytes: volume.size - image.bytes() };
            self.result.notes.push(note.into());
        }
    }

    /// Copies and verifies the data, after which the cluster serves the volume.
    fn fill(&self, mut source: Source) -> Result<()> {
        let name = &self.asked.name;
        let progress = self.progress()?;
        let command = progress.command.filter(|it| it.source_node.is_some());
        let (Some(volume_id), Some(command)) = (progress.volume_id, command) else {
            anyhow::bail!("{name} was restored or replaced in the meantime");
        };
        let volume = self.volume()?;
        let has_copy = volume.copies.iter().any(|copy| copy.node == progress.node);
        if has_copy && progress.is_abandoned && volume.primary.as_ref() != Some(&progress.node) {
            // A local Primary saves a network hop, and mounts the files where they were. Any other Primary works too.
            let action = Action::MoveVolume(build!(MoveVolume { volume: name.clone(), node: progress.node }));
            let _ = change(self.common, action, &ChangeOptions::default());
        }
        let fs = self.asked.fs.clone().or(command.fs).unwrap_or_else(|| DEFAULT_FS.into());
        let request = OpenImport {
            volume_id,
            source: self.path.to_string_lossy().into_owned(),
            is_raw: self.is_raw(),
            fs: matches!(source, Source::Directory(_)).then_some(fs),
        };
        let line = RefCell::new(ProgressLine::on_stderr(width(std::io::stderr())));
        let result = source.import(&daemon(self.common), name, &request, &|it| show(&mut line.borrow_mut(), name, it));
        let _ = line.borrow_mut().clear();
        result
    }

    /// Gives the filled volume its mount and its size. Both steps can be repeated.
    fn complete(&self, own: &str) -> Result<Change> {
        let name = &self.asked.name;
        let mut result = self.result.clone();
        result.notes.push(Note::SourceCopied { volume: name.clone(), path: self.shown_path() }.into());
        let renamed = self.set_source_aside(own)?;
        let current_size = self.volume()?.size;
        let mount = self.asked.mount.clone();
        let mount = mount.map(|it| Action::SetVolume(build!(SetVolume { volume: name.clone(), mount: Some(it) })));
        let size = self.asked.size.filter(|size| *size > current_size);
        let grow = size.map(|size| Action::GrowVolume(build!(GrowVolume { volume: name.clone(), size })));
        for action in mount.into_iter().chain(grow) {
            let command = action.command();
            let done = change(self.common, action, &ChangeOptions::default())
                .with_context(|| format!("{name} has all its data, but `shimai {command}` has failed"))?;
            result.notes.extend(done.notes);
            result.warnings.extend(done.warnings);
        }
        result.notes.extend(renamed.map(Into::into));
        daemon(self.common).require::<()>(name, &DaemonRequest::EndRestore)?;
        result.volume = Some(self.volume()?);
        result.changed = true;
        Ok(result)
    }

    /// The error of the command, with what has become of the volume.
    fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        use ErrorKind::{Busy, NoQuorum, OutcomeUnknown, Unavailable, Unfinished};
        let name = &self.asked.name;
        let daemon = daemon(self.common);
        let kind = lasting_kind(&error).unwrap_or(Unfinished);
        let is_temporary = matches!(kind, Busy | NoQuorum | Unavailable | OutcomeUnknown | Unfinished);
        if self.is_filled && !is_temporary {
            // A repetition would fail too. If this fails, the health keeps advising one.
            let _ = daemon.require::<()>(name, &DaemonRequest::EndRestore);
            return error;
        }
        // Without a reply, the cluster may have the volume.
        let has_intent = |it: RestoreProgress| it.command.is_some_and(|it| it.source_node.is_some());
        if !self.has_begun.get() || progress(&daemon, name).is_ok_and(|it| !has_intent(it)) {
            return error;
        }
        let path = self.shown_path();
        let message = match self.is_filled {
            true => format!("the import of {path} has not finished; repeat the command: {error:#}"),
            false => format!(
                "the import of {path} has not finished, and {name} is not served until you repeat the command: {error:#}"
            ),
        };
        ApiError::new(if is_temporary { Unfinished } else { kind }, message).into()
    }
}

/// The kind of an error that has one. Any other is a failure of a connection or of the daemon.
fn lasting_kind(error: &anyhow::Error) -> Option<ErrorKind> {
    if error.is::<PoolIsFull>() || matches!(error.downcast_ref(), Some(CopyError::TooSmall)) {
        return Some(ErrorKind::NoSpace);
    }
    let is_in_data = error.is::<SourceError>() || error.is::<CopyError>();
    error.downcast_ref::<ApiError>().map(|it| it.kind).or(is_in_data.then_some(ErrorKind::Failed))
}

/// Progress is optional, so its write errors are ignored.
fn show(line: &mut ProgressLine<std::io::Stderr>, name: &str, report: Report) {
    match report {
        Report::Warning(text) => {
            let _ = line.clear();
            remark!("{text}");
        }
        Report::Progress { stage, done_bytes, total_bytes, elapsed } => {
            let sentence = &translated(&match stage {
                Stage::Copying => format!("copying the data to {name}"),
                Stage::Verifying => format!("verifying the data of {name}"),
            });
            let percent = Some(done_bytes as f64 * 100.0 / total_bytes.max(1) as f64);
            let rate = Some((done_bytes as f64 / elapsed.as_secs_f64()) as u64).filter(|rate| *rate > 0);
            let seconds_left = rate.map(|rate| total_bytes.saturating_sub(done_bytes) / rate);
            let _ = line.show(&Progress { sentence, percent, rate_bytes_per_s: rate, seconds_left });
        }
    }
}
