//! Local copies of Kubernetes objects and of the daemon's views, which watches keep current.
//!
//! A cache can be out of date. A job that deletes something reads again first, or sends a precondition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use k8s_openapi::NamespaceResourceScope;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Resource};
use shimai_api::view::{ClusterView, StorageView};
use shimai_api::{Reply, Request, Watch, build};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::context::Context;
use super::error::http_status;
use super::objects::{Object, key};

/// The length of one watch request. It limits how long a dead server goes unnoticed.
pub(super) const WATCH_SECONDS: u32 = 45;
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How often the driver looks for a custom resource definition that is not installed.
const DEFINITION_INTERVAL: Duration = Duration::from_secs(30);
/// The pause between two views of the daemon, each of which lists all volumes or attachments.
const VIEW_INTERVAL: Duration = Duration::from_millis(100);
const DAEMON_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Objects by `NAMESPACE/NAME`, or by name if they have no namespace.
pub(super) type Objects<K> = BTreeMap<String, K>;

/// A watched value. Dropping it ends the watch.
pub(super) struct Cache<T> {
    value: watch::Receiver<Option<Arc<T>>>,
    task: JoinHandle<()>,
}

impl<T> Cache<T> {
    /// The latest value. `None` before the first complete list, or while the daemon is down.
    pub(super) fn get(&self) -> Option<Arc<T>> {
        assert!(!self.task.is_finished(), "a watch has panicked");
        self.value.borrow().clone()
    }
}

impl<T> Drop for Cache<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Watches all objects of a kind.
pub(super) fn all<K: Object + Resource<DynamicType = ()>>(context: &Context) -> Cache<Objects<K>> {
    objects(context, Api::all(context.watch_client.clone()), watcher::Config::default())
}

/// Watches one object in the driver's namespace.
pub(super) fn named<K>(context: &Context, name: &str) -> Cache<Objects<K>>
where
    K: Object + Resource<DynamicType = (), Scope = NamespaceResourceScope>,
{
    let selection = watcher::Config::default().fields(&format!("metadata.name={name}"));
    objects(context, Api::default_namespaced(context.watch_client.clone()), selection)
}

/// Watches the selected objects. It lists them again after every error, because a restored etcd repeats resource versions.
pub(super) fn objects<K: Object>(context: &Context, api: Api<K>, selection: watcher::Config) -> Cache<Objects<K>> {
    let (sender, value) = watch::channel(None);
    let changes = context.changes.clone();
    let task = tokio::spawn(async move {
        let mut listed = Objects::new();
        let mut is_failing = false;
        loop {
            let mut events = watcher::watcher(api.clone(), selection.clone().timeout(WATCH_SECONDS)).boxed();
            let error = loop {
                match events.next().await.expect("a watcher never ends") {
                    Ok(Event::Init) => listed.clear(),
                    Ok(event) => {
                        sender.send_modify(|current| apply(current, &mut listed, event));
                        changes.send_replace(());
                        is_failing = false;
                    }
                    Err(error) => break error,
                }
            };
            let is_undefined = matches!(&error, watcher::Error::InitialListFailed(it) if http_status(it) == Some(404));
            if !is_undefined && !std::mem::replace(&mut is_failing, true) {
                tracing::warn!("cannot watch {}: {error}", api.resource_url());
            }
            sleep(if is_undefined { DEFINITION_INTERVAL } else { RETRY_DELAY }).await;
        }
    });
    Cache { value, task }
}

fn apply<K: Object>(current: &mut Option<Arc<Objects<K>>>, listed: &mut Objects<K>, event: Event<K>) {
    let insert = |objects: &mut Objects<K>, mut object: K| {
        object.meta_mut().managed_fields = None;
        objects.insert(key(&object), object);
    };
    match event {
        Event::Init => {}
        Event::InitApply(object) => insert(listed, object),
        Event::InitDone => *current = Some(Arc::new(std::mem::take(listed))),
        Event::Apply(object) => insert(Arc::make_mut(current.get_or_insert_default()), object),
        Event::Delete(object) => _ = Arc::make_mut(current.get_or_insert_default()).remove(&key(&object)),
    }
}

pub(super) fn cluster(context: &Context) -> Cache<ClusterView> {
    view(context, Request::Cluster, |reply| match reply {
        Reply::Cluster(view) => Some((view.version, *view)),
        _ => None,
    })
}

pub(super) fn storage(context: &Context) -> Cache<StorageView> {
    view(context, Request::Watch, |reply| match reply {
        Reply::Storage(view) if !view.is_stale => Some((view.version, view)),
        _ => None,
    })
}

fn view<T: Send + Sync + 'static>(
    context: &Context,
    request: fn(Watch) -> Request,
    decode: fn(Reply) -> Option<(u64, T)>,
) -> Cache<T> {
    let (sender, value) = watch::channel(None);
    let changes = context.changes.clone();
    let driver = context.driver.clone();
    let task = tokio::spawn(async move {
        let mut after = None;
        loop {
            let reply = driver.daemon().call(request(build!(Watch { after, wait_seconds: Some(WATCH_SECONDS) }))).await;
            let (version, view) = reply.ok().and_then(decode).unzip();
            after = version;
            sender.send_replace(view.map(Arc::new));
            changes.send_replace(());
            sleep(if after.is_some() { VIEW_INTERVAL } else { DAEMON_RETRY_DELAY }).await;
        }
    });
    Cache { value, task }
}
