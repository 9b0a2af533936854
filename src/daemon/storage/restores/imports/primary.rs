//! The Primary's part in an import: it keeps the record, and connects the member that has the source to its export.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_backup::import::OpenImport;
use shimai_cluster::catalog::{self, ImportIntent};
use shimai_control::backup_record::BackupSummary;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use tokio::net::UnixStream;

use crate::host::member_calls::{self, AskError};
use crate::host::membership;
use crate::storage::forwarded_attachments::Stream;
use crate::storage::node::Node;
use crate::storage::restores::{self, remote};

/// Each question commits up to two entries, and may wait for an election.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A step of an import. The reply is the id of its record.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// `node` has the source.
    Begin {
        volume: String,
        node: String,
        request: OpenImport,
    },
    Finish {
        volume: String,
        id: u64,
    },
}

impl member_calls::Call for Question {
    const TOPIC: &'static str = "import";
    type Reply = u64;
}

/// Asks the Primary of a volume, which may be this node. Returns its name and its reply.
pub(super) async fn ask(node: &Node, name: &str, question: &Question) -> Result<(String, u64), Error> {
    let manager = membership::manager(node).await?;
    let state = manager.caught_up_state().await?;
    state.catalog.volume(name)?;
    let Some(primary) = catalog::holder(&state, name) else {
        return Err(Error::of(ErrorKind::Unavailable, format!("{name} has no Primary")).next(format!("why {name}")));
    };
    match member_calls::ask(&manager, primary, question, CALL_TIMEOUT).await {
        Ok(id) => Ok((primary.to_owned(), id)),
        Err(AskError::Refused(refusal)) => Err(refusal),
        Err(why) => Err(Error::of(why.kind(), why.to_string())),
    }
}

/// Performs a step on the Primary.
pub(crate) async fn serve_call(node: &Node, question: Question) -> Result<u64, Error> {
    // The caller may have seen the volume first.
    membership::manager(node).await?.caught_up_state().await?;
    match question {
        Question::Begin { volume, node: source_node, request } => {
            let summary = BackupSummary {
                location: request.source,
                new_volume: Some(request.volume_id),
                ..BackupSummary::default()
            };
            let import = ImportIntent::new(source_node, request.is_raw);
            let id = restores::begin(node, &volume, &summary, Some(import)).await?;
            let id = id.ok_or_else(|| Error::new(format!("{volume} was restored or replaced in the meantime")))?;
            restores::save(node, &volume, id, false).await.map(|_| id)
        }
        Question::Finish { volume, id } => {
            restores::finish(node, &volume, Some(id), &BackupSummary::default()).await?;
            Ok(id)
        }
    }
}

/// Opens a stream to the NBD server of a volume on `primary`, which may be this node.
pub(super) async fn connect(node: Arc<Node>, primary: String, name: String) -> io::Result<Box<dyn Stream>> {
    if primary == node.name() {
        return Ok(Box::new(UnixStream::connect(node.nbd_socket(&name)).await?));
    }
    remote::connect(&node, &name, &primary).await
}
