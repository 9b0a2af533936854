//! What all controllers share: the clients, the settings, and the way to report an event.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ListParams, ObjectMeta, PostParams};
use kube::{Api, Client, Config, Resource};
use shimai_api::{Action, ChangeOptions, Membership, Request};
use tokio::sync::watch;
use tokio::time::Instant;

use super::cache::WATCH_SECONDS;
use super::{Error, Options};
use crate::Driver;

/// An API server may have been on the lost node, and the next attempt can reach another one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// How long the same event is not sent again. The API server keeps events for an hour.
const EVENT_INTERVAL: Duration = Duration::from_secs(1200);

pub(super) struct Context {
    pub(super) options: Options,
    /// The name of the driver's own pod.
    pub(super) pod: String,
    pub(super) driver: Driver,
    pub(super) client: Client,
    /// A client whose timeout allows for a watch without changes.
    pub(super) watch_client: Client,
    /// Signals a change of any cache.
    pub(super) changes: watch::Sender<()>,
    recent_events: Mutex<BTreeMap<String, Instant>>,
}

/// A client with the pod's service account. It never uses a kubeconfig, which could name another cluster.
pub(super) fn connect(read_timeout: Duration) -> Result<Client, Error> {
    let mut config = Config::incluster()?;
    (config.connect_timeout, config.read_timeout) = (Some(CONNECT_TIMEOUT), Some(read_timeout));
    Ok(Client::try_from(config)?)
}

impl Context {
    pub(super) fn new(options: Options, pod: String, driver: Driver) -> Result<Self, Error> {
        let client = connect(REQUEST_TIMEOUT)?;
        let watch_client = connect(REQUEST_TIMEOUT + Duration::from_secs(WATCH_SECONDS.into()))?;
        Ok(Self {
            options,
            pod,
            driver,
            client,
            watch_client,
            changes: watch::Sender::new(()),
            recent_events: Mutex::default(),
        })
    }

    /// The objects of the whole cluster.
    pub(super) fn all<K: Resource<DynamicType = ()>>(&self) -> Api<K> {
        Api::all(self.client.clone())
    }

    /// The objects of a namespace; by default, that of the driver.
    pub(super) fn within<K: Resource<DynamicType = (), Scope = NamespaceResourceScope>>(
        &self,
        namespace: Option<&str>,
    ) -> Api<K> {
        Api::namespaced(self.client.clone(), namespace.unwrap_or(self.client.default_namespace()))
    }

    /// The pods of a node, from the API server's cache, which has an index for this query.
    pub(super) async fn pods_on(&self, node: &str) -> Result<Vec<Pod>, Error> {
        let selection = ListParams::default().fields(&format!("spec.nodeName={node}")).match_any();
        Ok(self.all().list(&selection).await?.items)
    }

    pub(super) async fn change(&self, action: Action, options: ChangeOptions) -> Result<(), Error> {
        self.driver.daemon().call(Request::change(action, options)).await?;
        Ok(())
    }

    pub(super) async fn change_members(&self, change: Membership) -> Result<(), Error> {
        self.driver.daemon().call(Request::Membership(change)).await?;
        Ok(())
    }

    pub(super) async fn inform(&self, object: &ObjectReference, reason: &str, message: &str) {
        self.send_event("Normal", object, reason, message).await;
    }

    pub(super) async fn warn(&self, object: &ObjectReference, reason: &str, message: &str) {
        self.send_event("Warning", object, reason, message).await;
    }

    /// kube's `Recorder` is not used, because it keeps the first message of a reason when the cause changes.
    async fn send_event(&self, severity: &str, object: &ObjectReference, reason: &str, message: &str) {
        let key = format!("{:?} {reason} {message}", object.uid);
        let recent = || self.recent_events.lock().unwrap_or_else(PoisonError::into_inner);
        recent().retain(|_, sent| sent.elapsed() < EVENT_INTERVAL);
        if recent().contains_key(&key) {
            return;
        }
        tracing::info!(kind = object.kind, namespace = object.namespace, name = object.name, "{reason}: {message}");
        let now = Some(Time(Timestamp::now()));
        let event = Event {
            metadata: ObjectMeta { generate_name: Some("shimai-".into()), ..ObjectMeta::default() },
            involved_object: object.clone(),
            type_: Some(severity.into()),
            reason: Some(reason.into()),
            message: Some(message.into()),
            source: Some(EventSource { component: Some("shimai-csi".into()), host: Some(self.driver.node().into()) }),
            count: Some(1),
            first_timestamp: now.clone(),
            last_timestamp: now,
            ..Event::default()
        };
        match self.within(object.namespace.as_deref().or(Some("default"))).create(&PostParams::default(), &event).await
        {
            Ok(_) => _ = recent().insert(key, Instant::now()),
            Err(error) => tracing::warn!("cannot record the event {reason}: {error}"),
        }
    }
}
