//! The control protocol and the messages between members, with every field and variant of the release.
//!
//! Unit tests named `released_…` check the samples of private types: Raft's messages, the handshake, joining, surveys
//! and rollouts.

use serde_json::{Value, json};
use shimai::cluster::catalog;
use shimai::cluster::commands::catalogue;
use shimai::cluster::controller;
use shimai::cluster::execution;
use shimai::cluster::grants;
use shimai::cluster::report::overview;
use shimai::cluster::scheduler::volume_definitions;
use shimai::cluster::state;
use shimai::cluster::state::storage;
use shimai::cluster::state::stored::StoredEntry;
use shimai::control::{self, checkpoint, split_brain};
use shimai::manager::{agents, consensus};
use shimai::pacemaker::agent_tools as tools;
use shimai_backup as backup;

use crate::samples::{assert_samples_survive, first_loss, golden};

/// The release rejects unknown keys in requests and responses, so none may be added.
#[test]
fn control_requests_and_responses_keep_their_exact_encoding() {
    for line in golden("control/request.jsonl").lines() {
        let request = control::decode_request(line.as_bytes()).unwrap_or_else(|error| panic!("{line}: {error}"));
        assert_eq!(String::from_utf8(control::encode(&request)).unwrap(), format!("{line}\n"));
    }
    for line in golden("control/response.jsonl").lines() {
        let response = control::decode_response(line.as_bytes()).unwrap_or_else(|error| panic!("{line}: {error}"));
        assert_eq!(String::from_utf8(control::encode(&response)).unwrap(), format!("{line}\n"));
    }
}

#[test]
fn documents_inside_control_messages_keep_every_field() {
    assert_samples_survive::<tools::ToolRequest>("control/agent-request");
    assert_samples_survive::<tools::ToolReply>("control/agent-reply");
    assert_samples_survive::<checkpoint::CheckpointStatus>("control/checkpoint");
    assert_samples_survive::<split_brain::SplitBrainReport>("control/split-brain");
    assert_samples_survive::<overview::Overview>("control/overview");
}

#[test]
fn report_keeps_every_field() {
    for line in golden("control/report.jsonl").lines() {
        let mut report: Value = serde_json::from_str(line).unwrap();
        // The warnings are written from the findings, which the samples lack. The vitals are written for each volume.
        report.as_object_mut().unwrap().remove("warnings");
        for resource in report["resources"].as_array_mut().unwrap() {
            let count = resource["vitals"]["volumes"].as_array().unwrap().len();
            resource["status"]["volumes"].as_array_mut().unwrap().truncate(count);
        }
        crate::samples::assert_survives::<shimai::watch::view::NodeView>("the report", report.to_string().as_bytes());
    }
}

#[test]
fn storage_report_keeps_every_field() {
    let fixture = include_bytes!("fixtures/storage-report.json");
    crate::samples::assert_survives::<storage::StorageReport>("the storage report", fixture);
}

#[test]
fn records_of_a_restart_in_place_keep_every_field() {
    use crate::samples::assert_survives;
    use shimai::cluster::catalog::{GrantChange, Operation};
    let fixture = include_bytes!("fixtures/restart-in-place.json");
    assert_survives::<(Operation, GrantChange, shimai::replica::ResumeRecord)>("the records", fixture);
}

#[test]
fn catalog_with_absent_hosts_keeps_every_field() {
    let fixture = include_bytes!("fixtures/catalog-absent-hosts.json");
    crate::samples::assert_survives::<shimai::cluster::catalog::Catalog>("the catalog", fixture);
}

#[test]
fn stored_catalog_transaction_applies_and_keeps_every_field() {
    let transaction: Value = serde_json::from_slice(include_bytes!("fixtures/catalog-transaction.json")).unwrap();
    let report = json!({"Attribute": {"node": "alpha", "name": "#catalog", "value": transaction.to_string()}});
    let mut state = state::ClusterState::default();
    let entry: StoredEntry = serde_json::from_value(json!({"Report": report})).unwrap();
    entry.apply_to(&mut state, state::LeaderId::default()).unwrap().unwrap();
    let expected = json!({
        "catalog": {
            "version": 1, "placement_version": 1, "next_slot": 4, "recent": [7],
            "pools": transaction["pools"], "volumes": transaction["volumes"], "tombstones": transaction["added_tombstones"],
        },
        "records": {"data": {"epoch": 1, "version": 1, "generations": {"0": {"current": 4096, "parents": []}}}},
    });
    let stored = serde_json::to_value(&state).unwrap();
    assert_eq!(first_loss(&expected, &stored["grants"]), None);
    assert_eq!(serde_json::from_value::<state::ClusterState>(stored).unwrap(), state);
    assert_eq!(state.timeline.after(0).count(), 1);
}

#[test]
fn errors_keep_their_exact_encoding() {
    for line in golden("members/catalog-error.jsonl").lines() {
        let error: shimai::model::Error = serde_json::from_str(line).unwrap();
        assert_eq!(serde_json::to_string(&error).unwrap(), line);
    }
}

#[test]
fn log_entries_and_snapshots_keep_every_field() {
    assert_samples_survive::<StoredEntry>("members/entry");
    assert_samples_survive::<state::ClusterState>("members/state");
    assert_samples_survive::<state::Refusal>("members/refusal");
    assert_samples_survive::<consensus::ProposeError>("members/propose-error");
}

#[test]
fn calls_between_members_keep_every_field() {
    assert_samples_survive::<grants::Renewal>("members/renewal");
    assert_samples_survive::<grants::RenewalReply>("members/renewal-answer");
    assert_samples_survive::<execution::NodeRequest>("members/demand");
    assert_samples_survive::<execution::in_flight::InFlight>("members/in-flight");
    assert_samples_survive::<controller::DeclinedStep>("members/declined");
    assert_samples_survive::<controller::ForceRequest>("members/force");
    assert_samples_survive::<controller::LeaderActivity>("members/work");
    assert_samples_survive::<catalogue::Description>("members/survey-description");
}

#[test]
fn agent_queries_and_device_requests_keep_every_field() {
    assert_samples_survive::<tools::ToolRequest>("control/agent-query");
    assert_samples_survive::<agents::DeviceRequest>("control/device-request");
    assert_samples_survive::<agents::DeviceReply>("control/device-reply");
}

/// Checks samples of the key `grants` of a snapshot, which also has the catalog.
fn assert_grants_survive(name: &str) {
    let mut snapshot = serde_json::to_value(state::ClusterState::default()).unwrap();
    for line in golden(&format!("{name}.jsonl")).lines() {
        snapshot["grants"] = serde_json::from_str(line).unwrap();
        crate::samples::assert_survives::<state::ClusterState>(name, snapshot.to_string().as_bytes());
    }
}

#[test]
fn catalog_and_multi_copy_records_keep_every_field() {
    assert_grants_survive("members/grants");
    assert_samples_survive::<catalog::GrantChange>("members/grant-change");
    assert_samples_survive::<grants::CopyEntry>("members/copy-entry");
    assert_samples_survive::<storage::StorageReport>("members/storage-report");
}

#[test]
fn replies_about_storage_keep_every_field() {
    assert_samples_survive::<control::copies::CopyStatus>("members/copy-status");
    assert_samples_survive::<shimai::model::Error>("members/catalog-error");
    assert_samples_survive::<catalog::PoolUsage>("members/pool-usage");
    assert_samples_survive::<volume_definitions::VolumeDefinition>("members/volume-definition");
}

#[test]
fn calls_and_replies_of_the_management_api_keep_every_field() {
    assert_samples_survive::<shimai::api::socket::Call>("control/api-call");
    assert_samples_survive::<shimai::api::socket::Message>("control/api-message");
}

#[test]
fn checksum_status_disk_descriptions_and_addresses_keep_every_field() {
    assert_samples_survive::<control::checksums::ChecksumStatus>("control/checksum-status");
    assert_samples_survive::<catalog::DiskDescription>("members/disk-description");
    assert_samples_survive::<consensus::NewAddresses>("members/new-addresses");
}

#[test]
fn backup_steps_and_attachment_requests_keep_every_field() {
    assert_samples_survive::<control::backup_record::Step>("control/backup-step");
    assert_samples_survive::<control::backup_record::StepReply>("control/backup-step-reply");
    assert_samples_survive::<catalog::forwarding_gate::OpenRequest>("members/attachment-request");
}

#[test]
fn requests_of_backups_and_imports_keep_every_field() {
    assert_samples_survive::<backup::requests::DaemonRequest>("control/backup-request");
    assert_samples_survive::<backup::requests::Registrations>("control/backup-registrations");
    assert_samples_survive::<backup::requests::RelayReply>("control/relay-reply");
    assert_samples_survive::<backup::requests::RestoreProgress>("control/restore-progress");
    assert_samples_survive::<backup::import::Destination>("control/import-destination");
}

#[test]
fn comparison_allows_added_keys_and_reports_every_other_change() {
    let loss = |current: Value| first_loss(&json!({"a": [{"b": 1}]}), &current);
    assert_eq!(loss(json!({"a": [{"b": 1, "new": 2}], "new": 3})), None);
    assert_eq!(loss(json!({"a": [{"c": 1}]})).unwrap(), ".a[0].b is missing");
    assert_eq!(loss(json!({"a": [{"b": 0}]})).unwrap(), ".a[0].b was 1 in the release, and is 0");
    assert_eq!(loss(json!({"a": []})).unwrap(), r#".a was [{"b":1}] in the release, and is []"#);
}
