//! The table of routes.
//!
//! A route accepts only the fields that it lists, so a new field does not reach the network by accident. A field that names a program or
//! a path is `local`: a caller that chooses where the daemon mounts or writes a volume's data can run programs as that daemon.

use schemars::{JsonSchema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Names, Route, request_schema};
use crate::view::{
    ActivityView, BackupJobsView, BackupListView, HealthView, List, MemberView, OperationView, PoolView, ScheduleView,
    SnapshotView, StorageView, SummaryView, VolumeView, WhyView,
};
use crate::{Action as A, Change, ChangeOptions, Request as R, Selection};

pub(super) fn all() -> Vec<Route> {
    [cluster(), pools(), volumes(), copies(), snapshots(), schedules(), backups()].into_iter().flatten().collect()
}

fn cluster() -> Vec<Route> {
    vec![
        query::<_, HealthView>("/v1/health", |_: Selection| R::Health)
            .named("GetHealth", "Returns the health of the cluster."),
        query::<_, SummaryView>("/v1/summary", |_: Selection| R::Summary)
            .named("GetSummary", "Returns the health, and the state of each node, volume and service."),
        query::<_, StorageView>("/v1/watch", R::Watch).optional(&["after", "wait-seconds"]),
        list::<MemberView>("/v1/nodes", R::Nodes).named("ListNodes", "Lists the members."),
        item::<MemberView>("/v1/nodes/{node}", R::Nodes).named("GetNode", "Returns one member."),
        change("POST", "/v1/nodes/{node}/evacuate", A::EvacuateNode).optional(&["force"]),
        change("POST", "/v1/nodes/{node}/state", A::SetNodeState).required(&["state"]).optional(&["force"]),
        list::<OperationView>("/v1/operations", R::Operations)
            .named("ListOperations", "Lists the running and the recent operations.")
            .optional(&["volume"]),
        query::<_, OperationView>("/v1/operations/{id}", R::Operation)
            .named("GetOperation", "Returns one operation.")
            .optional(&["wait"]),
        change("POST", "/v1/operations/{id}/cancel", A::CancelOperation),
    ]
}

fn pools() -> Vec<Route> {
    vec![
        list::<PoolView>("/v1/pools", R::Pools).named("ListPools", "Lists the pools on each node."),
        list::<PoolView>("/v1/pools/{name}", R::Pools).named("GetPool", "Returns one pool on each of its nodes."),
        change("POST", "/v1/pools", A::CreatePool)
            .required(&["name", "kind"])
            .optional(&["nodes", "force"])
            .options(&["if-not-exists"]),
        change("DELETE", "/v1/pools/{name}", A::DeletePool),
    ]
}

fn volumes() -> Vec<Route> {
    vec![
        list::<VolumeView>("/v1/volumes", R::Volumes).named("ListVolumes", "Lists the volumes.").optional(&["labels"]),
        item::<VolumeView>("/v1/volumes/{volume}", R::Volumes).named("GetVolume", "Returns one volume with its users."),
        query::<_, ActivityView>("/v1/volumes/{volume}/activity", |it: Selection| {
            R::Activity(it.volume.unwrap_or_default())
        })
        .named("GetActivity", "Returns the traffic and the replication of one volume on each host."),
        query::<_, WhyView>("/v1/volumes/{volume}/why", |it: Selection| R::Why(it.volume.unwrap_or_default()))
            .named("ExplainVolume", "Explains the state of one volume."),
        change("POST", "/v1/volumes", A::CreateVolume)
            .required(&["name"])
            .optional(&[
                "size",
                "source",
                "source-volume",
                "pool",
                "nodes",
                "preferred-node",
                "copies",
                "multi-copy",
                "awaits-format",
                "force",
                "vip",
                "options",
                "labels",
            ])
            .local(&[
                "mount",
                "fs",
                "awaits-restore",
                "from-target",
                "from-backup",
                "from-source",
                "raw-source",
                "final-size",
            ])
            .options(&["if-not-exists", "snapshot-id"]),
        change("PATCH", "/v1/volumes/{volume}", A::SetVolume)
            .optional(&["options", "labels", "vip", "formatted-by"])
            .local(&["mount", "fs", "mkfs", "force"]),
        change("DELETE", "/v1/volumes/{volume}", A::DeleteVolume).optional(&["keep-disks", "keep-snapshots", "force"]),
        change("PUT", "/v1/volumes/{volume}/exports/{client}", A::ExportVolume)
            .optional(&["certificate", "read-only", "shared", "address"])
            // The nodes would take this port from another service.
            .local(&["port"]),
        change("DELETE", "/v1/volumes/{volume}/exports/{client}", A::UnexportVolume),
        change("DELETE", "/v1/export-clients/{client}", A::ForgetClient),
        change("POST", "/v1/volumes/{volume}/move", A::MoveVolume).required(&["node"]).optional(&["force"]),
        change("PUT", "/v1/volumes/{volume}/attachment", A::AttachVolume).required(&["node"]).optional(&[
            "owner",
            "force",
            "will-format",
            "migratable",
            "incoming",
            "snapshot",
        ]),
        change("DELETE", "/v1/volumes/{volume}/attachment", A::DetachVolume)
            .optional(&["node", "owner", "force", "snapshot"]),
        change("POST", "/v1/volumes/{volume}/grow", A::GrowVolume).required(&["size"]),
        change("POST", "/v1/volumes/{volume}/adopt", A::AdoptVolume).optional(&["pool"]).options(&["if-not-exists"]),
        change("POST", "/v1/volumes/{volume}/import", A::ImportVolume)
            .optional(&["pool", "disk", "nodes", "bare", "force"])
            .options(&["if-not-exists"]),
        change("POST", "/v1/volumes/{volume}/convert", A::ConvertVolume).required(&["multi-copy"]).optional(&["force"]),
    ]
}

fn copies() -> Vec<Route> {
    vec![
        change("POST", "/v1/volumes/{volume}/copies", A::AddCopy)
            .required(&["node"])
            .optional(&["pool", "asynchronous", "diskless", "site-of", "replaces", "force"])
            // The other copies would send the volume's data to this address.
            .local(&["address"])
            .options(&["if-not-exists"]),
        change("DELETE", "/v1/volumes/{volume}/copies/{node}", A::RemoveCopy).optional(&["force"]),
        change("POST", "/v1/volumes/{volume}/copies/{node}/replace-disk", A::ReplaceDisk)
            .optional(&["pool", "undo", "force"]),
        change("POST", "/v1/volumes/{volume}/move-site", A::MoveSite).required(&["node"]).optional(&["force"]),
        change("POST", "/v1/volumes/{volume}/move-pool", A::MovePool).required(&["pool"]).optional(&["force"]),
        change("POST", "/v1/volumes/{volume}/rename", A::RenameVolume).required(&["new-name"]).optional(&["force"]),
        change("POST", "/v1/rebalance", A::RebalanceCopies).optional(&["force"]),
    ]
}

fn snapshots() -> Vec<Route> {
    vec![
        list::<SnapshotView>("/v1/snapshots", R::Snapshots)
            .named("ListSnapshots", "Lists the snapshots of all volumes.")
            .optional(&["labels"]),
        list::<SnapshotView>("/v1/volumes/{volume}/snapshots", R::Snapshots)
            .named("ListVolumeSnapshots", "Lists the snapshots of one volume.")
            .optional(&["labels"]),
        item::<SnapshotView>("/v1/volumes/{volume}/snapshots/{snapshot}", R::Snapshots)
            .named("GetSnapshot", "Returns one snapshot."),
        change("POST", "/v1/volumes/{volume}/snapshots", A::CreateSnapshot)
            .local(&["for-backup"])
            .required(&["snapshot"])
            .optional(&["labels", "with"])
            .options(&["if-not-exists"]),
        change("DELETE", "/v1/volumes/{volume}/snapshots/{snapshot}", A::DeleteSnapshot).options(&["snapshot-id"]),
        change("POST", "/v1/volumes/{volume}/snapshots/{snapshot}/rollback", A::Rollback)
            .optional(&["force"])
            .options(&["snapshot-id"]),
    ]
}

fn schedules() -> Vec<Route> {
    vec![
        list::<ScheduleView>("/v1/schedules", R::Schedules)
            .named("ListSchedules", "Lists the schedules.")
            .optional(&["volume"]),
        item::<ScheduleView>("/v1/volumes/{volume}/schedules/{job}", R::Schedules)
            .named("GetSchedule", "Returns one schedule. A named one is `JOB:NAME`."),
        change("PUT", "/v1/volumes/{volume}/schedules/{job}", A::SetSchedule)
            .optional(&[
                "name",
                "every-seconds",
                "at",
                "keep",
                "with",
                "from-snapshot",
                "stall-seconds",
                "check-every-seconds",
                "location",
            ])
            .local(&["directory", "recipients"])
            .options(&["if-not-exists"]),
        change("DELETE", "/v1/volumes/{volume}/schedules/{job}", A::DeleteSchedule).optional(&["name"]),
    ]
}

/// The fields that look like paths only choose among the locations and the backups that the daemon knows.
fn backups() -> Vec<Route> {
    vec![
        query::<_, BackupListView>("/v1/volumes/{volume}/backups", R::VolumeBackups)
            .named("ListBackups", "Lists the backups of one volume at one location.")
            .optional(&["location"]),
        query::<_, BackupJobsView>("/v1/volumes/{volume}/backup-jobs", |it: Selection| {
            R::BackupJobs(it.volume.unwrap_or_default())
        })
        .named("GetBackupJobs", "Returns the backup locations of one volume, and its started backups and restores."),
        change("POST", "/v1/volumes/{volume}/backups", A::StartBackup).required(&["location"]),
        change("POST", "/v1/volumes/{volume}/restore", A::StartRestore)
            .required(&["location", "backup", "node"])
            .optional(&["new-volume"]),
    ]
}

/// A route with the name and the description of its request type `T`, whose reply is a `V`.
fn route<T: JsonSchema + DeserializeOwned, V: JsonSchema>(
    method: &'static str,
    path: &'static str,
    request: impl Fn(T, ChangeOptions) -> R + Send + Sync + 'static,
) -> Route {
    let schema = request_schema::<T>();
    Route {
        method,
        path,
        name: T::schema_name().into_owned(),
        summary: schema["description"].as_str().unwrap_or_default().to_owned(),
        fields: schema["properties"].as_object().cloned().unwrap_or_default(),
        required: &[],
        optional: &[],
        local: &[],
        options: Vec::new(),
        is_item: false,
        construct: Box::new(move |fields, options| {
            Ok(request(serde_json::from_value(Value::Object(fields))?, options))
        }),
        reply_schema: SchemaGenerator::subschema_for::<V>,
    }
}

fn query<T: JsonSchema + DeserializeOwned + 'static, V: JsonSchema>(path: &'static str, request: fn(T) -> R) -> Route {
    route::<T, V>("GET", path, move |fields, _| request(fields))
}

fn list<V: JsonSchema>(path: &'static str, request: fn(Selection) -> R) -> Route {
    query::<_, List<V>>(path, request)
}

fn item<V: JsonSchema>(path: &'static str, request: fn(Selection) -> R) -> Route {
    Route { is_item: true, ..query::<_, V>(path, request) }
}

fn change<T: JsonSchema + DeserializeOwned + 'static>(
    method: &'static str,
    path: &'static str,
    action: fn(T) -> A,
) -> Route {
    route::<T, Change>(method, path, move |fields, options| R::change(action(fields), options))
        .options(&["no-wait", "dry-run"])
        .options(if method == "DELETE" { &["if-exists"] } else { &[] })
        .options(if path.contains("{volume}") { &["volume-id"] } else { &[] })
}

impl Route {
    fn named(self, name: &str, summary: &str) -> Self {
        Self { name: name.into(), summary: summary.into(), ..self }
    }

    fn required(self, required: Names) -> Self {
        Self { required, ..self }
    }

    fn optional(self, optional: Names) -> Self {
        Self { optional, ..self }
    }

    fn local(self, local: Names) -> Self {
        Self { local, ..self }
    }

    fn options(mut self, options: Names) -> Self {
        self.options.extend(options);
        self
    }
}
