//! The catalog: the pools, volumes, snapshots and schedules that the cluster log defines.
//!
//! The catalog holds the desired state, and each node reconciles its disks towards it.
//!
//! ```text
//! command ─▶ plan (`create`, `change`, `change_copies`) ─▶ Operation ─▶ due_steps on each node ─▶ record_step ─▶ advance: commit or undo
//! ```
//!
//! Every decision is a pure function on an [`Edit`], which becomes one log entry (`state::catalog`). [`promises`] reviews the entries that
//! operators ask for.
//!
//! Invariants: the catalog names a disk before it exists. A finished disk is written only by its replica. A disk is deleted only
//! because of a tombstone. Every disk id is in exactly one place. Each operation has one commit point.
//!
//! Not here: disks and processes (`daemon`), and proposing entries (`manager`). `docs/dev/volumes.md` has the protocol.

mod absent_hosts;
mod activity;
mod advance;
mod advance_copies;
pub mod advice;
mod arguments;
mod attachments;
mod awaited_request;
mod backup_checks;
mod balance;
mod cancellation;
mod change;
mod change_copies;
mod clone_snapshots;
mod cluster_stop;
mod configuration_change;
mod copy_health;
mod copy_set;
mod create;
mod deleted_records;
mod departure;
mod derived_records;
mod description;
mod edit;
mod evacuation;
mod export_sessions;
mod exports;
mod file_systems;
pub mod forwarded_attachments;
pub mod forwarding_gate;
mod goals;
mod holding;
mod import;
mod in_place;
mod kept_snapshots;
mod labels;
mod leader_pass;
mod member_numbers;
mod member_states;
mod moves;
mod node_choice;
pub mod owners;
mod placement;
mod pool_moves;
mod pools;
pub mod promises;
mod removal;
mod rename;
mod resources;
mod restores;
mod resync_snapshots;
mod returning_disks;
mod schedule_settings;
mod schedules;
mod services;
mod size;
mod snapshot_groups;
mod snapshot_holds;
mod snapshot_parts;
mod snapshot_retention;
mod snapshots;
mod steps;
mod submission;
mod survivor;
mod take_back;
#[cfg(test)]
mod tests;
mod tombstones;
mod users;
mod writers;

pub use absent_hosts::{has_good_copy, repeat_growth};
pub use activity::Activity;
pub use advance::advance;
pub use advance_copies::{advance_copies, has_due_copy_changes};
pub use arguments::{NewCopy, NewVolume};
pub use attachments::{
    advance_attachments, attachable_epoch, check_not_attached, end_attachment, has_due_attachment_changes, plan_attach,
    plan_detach, record_device, record_formatted, refuse_detach,
};
pub use awaited_request::AwaitedRequest;
pub use backup_checks::{format_age, is_check_due, last_good_backup, record_check};
pub use balance::Balance;
pub use cancellation::cancel_request;
pub use change::{plan_delete, plan_grow, plan_replace, plan_rollback, record_adoption};
pub use change_copies::{
    check_site_is_known, choose_replacement, copy_pool, plan_add_copy, plan_convert, plan_convert_to_multi_copy,
    plan_move_site, plan_remove_copy,
};
pub use clone_snapshots::{delete_spent_clone_snapshots, request_clone_snapshot, spent_clone_snapshots};
pub use cluster_stop::{idle_nodes, set_cluster_stopped, unstopped_services};
pub use configuration_change::plan_configuration;
pub use copy_health::{has_lost_disk, is_replicating};
pub use copy_set::{
    QUORUM_OPTIONS, check_quorum_options, is_filled, is_leaving, is_multi_copy_option, serving_site, site_sizes,
};
pub use create::{NodeOffer, NodeOffers, Origin, check_new_volume, check_unused_name, copy_count, plan_create};
pub(crate) use deleted_records::deleted_records;
use departure::departure_notes;
pub use derived_records::record_changed_services;
pub use description::{DiskDescription, DiskRole, volume_descriptions};
pub use edit::Edit;
pub use evacuation::{
    HostMove, check_snapshots_have_left, evacuated_nodes, host_move, host_moves, is_evacuated, needs_replacement,
    plan_host_move,
};
pub use export_sessions::{NewSession, SessionRefusal, begin_session, end_session, make_room, session_clients};
pub use exports::{NewExport, export_volume, forget_client, unexport_volume};
pub use file_systems::{
    FoundFileSystem, KeptCopy, adapt_mount_to_backup, has_typed_mount, record_built_file_system,
    record_kept_file_system, unexamined_copy,
};
pub use goals::{
    enabled_services, end_request, end_requests, has_reached, has_requests_to_end, next_rearrangement, request_outcome,
    undone,
};
pub use holding::needed_copies;
pub(crate) use holding::{Holding, Survival};
pub use import::{Import, record_import};
pub use in_place::{in_place_operation, may_stop_in_place, stop_services_for, undo_in_place};
pub use kept_snapshots::{delete_emptied_volumes, emptied_volumes, plan_delete_data};
pub use labels::change_labels;
pub use leader_pass::{needs_leader_pass, run_leader_pass};
pub use member_states::{rebuild_delay, set_member_state};
pub use moves::{check_copies_agree, plan_move};
pub use node_choice::crowded_zone;
pub use placement::check_site_is_allowed;
pub use pool_moves::{copies_outside, plan_pool_move, plan_pool_step, running_pool_move};
pub use pools::{PoolPlan, create_pool, delete_pool, plan_pool, pool_nodes};
pub use promises::check_departure;
pub use removal::{RemovalCheck, RemovalFindings, is_proof_current};
pub use rename::plan_rename;
pub use resources::{address_service, keep_hosts_running, mount_service, volume_service};
pub use restores::{
    adopt_backups, await_restore, backup_series, begin_restore, begin_restore_writes, end_restore_intent,
    finish_restore, newer_backup, record_backup, record_restore_kind, record_source_backup, register_backup,
    register_backup_in_series, request_restore_snapshot, restore_intent, restore_snapshot, restore_snapshot_obstacle,
    source_backup, take_over_restore, unadopted_source,
};
pub use resync_snapshots::{
    begin_resync_snapshot, due_resync_snapshot, finish_resync, has_resync_snapshot, has_resync_to_finish,
};
pub(crate) use returning_disks::empty_copies_command;
pub use returning_disks::{ReturningDisk, newer_disk_command};
pub use schedule_settings::{ScheduleSettings, change_schedule, new_schedule, remove_schedule, shortens_retention};
pub use schedules::{claim_job, claimed_by, finish_run, job_runner, next_job, next_start, snapshot_schedules_of};
pub use services::{VolumeContents, plan_address, plan_mount, plan_unmount, record_contents};
pub use shimai_model::interval::{format_interval, format_time_of_day, parse_interval, parse_time_of_day};
pub use size::{format_size, parse_size};
pub use snapshot_groups::{group_members, request_snapshots};
pub use snapshot_holds::{hold_snapshot, release_snapshot};
pub use snapshot_parts::{
    PartChange, PartPresence, change_parts, due_part_changes, nodes_moving_snapshots, record_transfer,
    snapshots_only_on, takes_room_of_schedule,
};
pub use snapshot_retention::{PoolChange, SnapshotRetention, cancel_scheduled_snapshot, keep_missed_snapshot};
pub use snapshots::{
    Capture, advance_snapshots, begin_snapshot, delete_snapshot, has_stalled_snapshots, record_capture,
    record_lack_of_space, record_part, request_snapshot,
};
pub use steps::{Step, StepResult, begin_format, due_steps, record_step, volumes_of};
pub use submission::{Repetition, Submission, Submitted, Target};
pub use survivor::{SurvivingCopy, SurvivingDisk, Survivor, move_replication_addresses};
pub use take_back::{cancel_replacement, check_take_back, disks_of_former_hosts, replaced_disks, take_back};
pub use tombstones::{
    Successor, is_former_copy, is_removal_deferred, spare_disks, successor_of, volume_of_former_copy,
};
pub use users::{
    VolumeMounts, active_services, check_no_failed_stop, contents_id, history_id, is_running, may_own_processes,
    updated_clients,
};

pub use crate::state::catalog::*;
