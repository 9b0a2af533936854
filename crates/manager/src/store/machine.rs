//! The state that the log builds, and its pictures on disk.
//!
//! The state itself is in memory: after a start it is built again from the last picture and the entries behind it that are known to be
//! agreed. Whoever wants to know it is told after each batch of entries.

use std::io::{self, Cursor};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use openraft::storage::RaftStateMachine;
use openraft::{
    EmptyNode, EntryPayload, ErrorSubject, ErrorVerb, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta,
    StorageError, StoredMembership,
};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};

use super::journal::LogEntry;
use super::{StoreError, Types, held, record, replace};
use shimai_cluster::state::{ClusterState, Entry, LeaderId, Refusal};

/// An entry that was followed, and whether it has changed anything.
#[derive(Clone, Debug)]
pub struct Followed {
    /// The change.
    pub entry: Entry,
    /// Whether it was not refused.
    pub is_news: bool,
}

/// Those who want to hear of every entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listeners(Arc<Mutex<Vec<mpsc::UnboundedSender<Followed>>>>);

impl Listeners {
    /// Hears of all entries that are followed from now on, each after the state that it has led to can be seen.
    pub(crate) fn listen(&self) -> mpsc::UnboundedReceiver<Followed> {
        let (sender, receiver) = mpsc::unbounded_channel();
        held(&self.0).push(sender);
        receiver
    }

    fn tell(&self, all: Vec<Followed>) {
        let mut listeners = held(&self.0);
        for followed in all {
            listeners.retain(|listener| listener.send(followed.clone()).is_ok());
        }
    }
}

/// A state as text, and what it is the state of.
type Picture = (SnapshotMeta<u64, EmptyNode>, Vec<u8>);

/// What a picture begins with.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Caption {
    /// Whose it is: a member that was taken in anew has another number, and nothing to do with older pictures.
    number: u64,
    meta: SnapshotMeta<u64, EmptyNode>,
}

/// The one file that has a picture. A picture may be finished after a later one has come from the leader.
#[derive(Clone, Debug)]
struct Gallery {
    path: PathBuf,
    number: u64,
    latest: Arc<Mutex<Option<LogId<u64>>>>,
}

/// How far the state is.
#[derive(Clone, Debug, Default)]
struct Place {
    last: Option<LogId<u64>>,
    membership: StoredMembership<u64, EmptyNode>,
}

/// The state machine. Clones are one: it goes on under another raft when the voters are rewritten.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    place: Arc<Mutex<Place>>,
    state: watch::Sender<Arc<ClusterState>>,
    /// The index of the last entry that the state has followed; told after the state.
    index: watch::Sender<Option<u64>>,
    listeners: Listeners,
    gallery: Gallery,
}

impl Machine {
    /// The state as the last picture has it. The log begins after `purged`, so there must be one as late as that.
    pub(super) fn open(folder: &Path, number: u64, purged: Option<LogId<u64>>) -> Result<Self, StoreError> {
        let path = folder.join("snapshot");
        let gallery = Gallery { path: path.clone(), number, latest: Arc::default() };
        let machine = Self {
            place: Arc::default(),
            state: watch::Sender::default(),
            index: watch::Sender::default(),
            listeners: Listeners::default(),
            gallery: gallery.clone(),
        };
        let damaged = |what: String| StoreError::Damaged { path: path.display().to_string(), what };
        let picture = gallery.read().map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => damaged(error.to_string()),
            _ => StoreError::at(&path, "read")(error),
        })?;
        if let Some((meta, data)) = picture {
            *held(&gallery.latest) = meta.last_log_id;
            let state = serde_json::from_slice(&data).map_err(|error| damaged(error.to_string()))?;
            machine.show(&meta, state);
        }
        if machine.place().last < purged {
            return Err(damaged("the log goes on after a later state".into()));
        }
        Ok(machine)
    }

    /// Where entries are told.
    pub(crate) fn listeners(&self) -> Listeners {
        self.listeners.clone()
    }

    /// Where the state is told.
    pub(crate) fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state.subscribe()
    }

    /// Where it is told how far the state is: it is at least that far.
    pub(crate) fn index(&self) -> watch::Receiver<Option<u64>> {
        self.index.subscribe()
    }

    fn place(&self) -> Place {
        held(&self.place).clone()
    }

    fn tell(&self, place: Place, state: Arc<ClusterState>) {
        let index = place.last.map(|last| last.index);
        *held(&self.place) = place;
        self.state.send_replace(state);
        self.index.send_replace(index);
    }

    fn show(&self, meta: &SnapshotMeta<u64, EmptyNode>, state: ClusterState) {
        let place = Place { last: meta.last_log_id, membership: meta.last_membership.clone() };
        self.tell(place, Arc::new(state));
    }
}

impl Gallery {
    fn read(&self) -> io::Result<Option<Picture>> {
        let bytes = match std::fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
        let records = record::decode(&bytes).map_err(|damage| invalid(&damage.to_string()))?;
        // It was whole when it got its name.
        let [caption, data] = records.payloads[..] else { return Err(invalid("it is not whole")) };
        let caption: Caption = serde_json::from_slice(caption)?;
        Ok((caption.number == self.number).then(|| (caption.meta, data.to_vec())))
    }

    /// Keeps a picture, unless there is a later one.
    fn keep(&self, meta: &SnapshotMeta<u64, EmptyNode>, data: &[u8]) -> io::Result<()> {
        let mut latest = held(&self.latest);
        if *latest > meta.last_log_id {
            return Ok(());
        }
        let caption = Caption { number: self.number, meta: meta.clone() };
        let mut bytes = record::encode(&serde_json::to_vec(&caption)?);
        bytes.extend(record::encode(data));
        replace(&self.path, &bytes)?;
        *latest = meta.last_log_id;
        Ok(())
    }
}

fn failed(verb: ErrorVerb) -> impl Fn(io::Error) -> StorageError<u64> {
    move |error| {
        tracing::error!("the cluster's state cannot be kept: {error}");
        StorageError::from_io_error(ErrorSubject::Snapshot(None), verb, error)
    }
}

/// Does something that waits for a disk.
async fn aside<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)))
}

/// Takes a picture of the state as it was when this was made.
#[derive(Debug)]
pub(crate) struct Painter {
    meta: SnapshotMeta<u64, EmptyNode>,
    state: Arc<ClusterState>,
    gallery: Gallery,
}

impl RaftSnapshotBuilder<Types> for Painter {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError<u64>> {
        let (meta, state, gallery) = (self.meta.clone(), Arc::clone(&self.state), self.gallery.clone());
        let work = move || {
            let data = serde_json::to_vec(&*state)?;
            gallery.keep(&meta, &data)?;
            Ok(data)
        };
        let data = aside(work).await.map_err(failed(ErrorVerb::Write))?;
        Ok(Snapshot { meta: self.meta.clone(), snapshot: Box::new(Cursor::new(data)) })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Painter;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<u64>>, StoredMembership<u64, EmptyNode>), StorageError<u64>> {
        let Place { last, membership } = self.place();
        Ok((last, membership))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Result<(), Refusal>>, StorageError<u64>>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (mut place, mut state) = (self.place(), Arc::clone(&self.state.borrow()));
        let (mut answers, mut followed) = (Vec::new(), Vec::new());
        for entry in entries {
            place.last = Some(entry.log_id);
            answers.push(match entry.payload {
                EntryPayload::Blank => Ok(()),
                EntryPayload::Normal(change) => {
                    let leader = entry.log_id.leader_id;
                    let by = LeaderId { term: leader.term, member: leader.node_id };
                    let answer = Arc::make_mut(&mut state).apply(by, &change);
                    followed.push(Followed { entry: change, is_news: answer.is_ok() });
                    answer
                }
                EntryPayload::Membership(membership) => {
                    place.membership = StoredMembership::new(Some(entry.log_id), membership);
                    Ok(())
                }
            });
        }
        self.tell(place, state);
        self.listeners.tell(followed);
        Ok(answers)
    }

    async fn get_snapshot_builder(&mut self) -> Painter {
        let Place { last, membership } = self.place();
        let snapshot_id = last.map_or_else(|| "0".to_owned(), |last| last.to_string());
        let meta = SnapshotMeta { last_log_id: last, last_membership: membership, snapshot_id };
        Painter { meta, state: Arc::clone(&self.state.borrow()), gallery: self.gallery.clone() }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError<u64>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, EmptyNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError<u64>> {
        let (kept, gallery) = (meta.clone(), self.gallery.clone());
        let work = move || {
            let data = snapshot.into_inner();
            let state = serde_json::from_slice(&data)?;
            gallery.keep(&kept, &data)?;
            Ok(state)
        };
        let state = aside(work).await.map_err(failed(ErrorVerb::Write))?;
        self.show(meta, state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError<u64>> {
        let gallery = self.gallery.clone();
        let picture = aside(move || gallery.read()).await.map_err(failed(ErrorVerb::Read))?;
        Ok(picture.map(|(meta, data)| Snapshot { meta, snapshot: Box::new(Cursor::new(data)) }))
    }
}
