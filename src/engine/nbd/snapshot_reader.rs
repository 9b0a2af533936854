//! Serves the NBD commands for a finished snapshot, which is a file or block device that no longer changes.
//!
//! A thread reads it, so a slow or failing snapshot never delays the volume. The thread exists only while the snapshot
//! has clients, because an open logical volume cannot be removed.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use crate::io::descriptor::Descriptor;
use crate::io::holes;
use crate::model::ids::RequestId;
use crate::nbd::session::CommandKind;
use crate::nbd::{Context, NbdErrno, Reply};

/// A snapshot of the resource's first volume, exported as `RESOURCE@NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotExport {
    /// Distinguishes it from an earlier snapshot with the same name.
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    /// The size of the export. The disk may continue with metadata.
    pub(crate) bytes: u64,
}

/// The thread of one snapshot. After a drop it replies to the commands that it has, and exits.
pub(in crate::engine) struct SnapshotReader(mpsc::Sender<(RequestId, CommandKind)>);

impl SnapshotReader {
    pub(in crate::engine) fn start(
        path: PathBuf,
        reply: impl Fn(RequestId, Reply) + Send + 'static,
    ) -> io::Result<Self> {
        let (commands, queue) = mpsc::channel();
        std::thread::Builder::new().name("snapshot".into()).spawn(move || {
            let mut opened = None;
            for (id, command) in queue {
                let failure = |error| Reply::Error(NbdErrno::EIO, format!("cannot read {}: {error}", path.display()));
                reply(id, execute(&path, &mut opened, command).unwrap_or_else(failure));
            }
        })?;
        Ok(Self(commands))
    }

    pub(in crate::engine) fn submit(&self, id: RequestId, command: CommandKind) {
        self.0.send((id, command)).expect("the thread runs until the sender is dropped");
    }
}

fn execute(path: &Path, opened: &mut Option<File>, command: CommandKind) -> io::Result<Reply> {
    let file = match opened {
        Some(file) => file,
        None => opened.insert(File::open(path)?),
    };
    match command {
        CommandKind::Read { offset, bytes } => {
            let mut data = vec![0; bytes as usize];
            file.read_exact_at(&mut data, offset)?;
            Ok(Reply::Data(vec![data.into()]))
        }
        CommandKind::BlockStatus(query) => {
            // Without knowledge of holes everything is data, which is always valid.
            let descriptor = Descriptor::from(file.try_clone()?);
            let found = holes::find(&descriptor, query.range.clone(), query.extents_max).unwrap_or_default();
            Ok(Reply::Status(vec![query.answer(Context::Allocation, found.into_iter())]))
        }
        // The export is read-only, so the remaining commands are no-ops.
        _ => Ok(Reply::Done),
    }
}
