//! The system suites that take too long to run whole for every commit, and the choice of their tests.
//!
//! `cargo xtask test` runs a basic set that needs few packages. `cargo xtask ci` runs the smoke set of a suite and one share
//! of its other tests. The other tests are dealt into the shares in the order of their names, so consecutive rotation numbers
//! together run every test.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::run::{Profile, RunTests, Scope, with_defaults};
use crate::steps::output;
use crate::tiers::{SKIP_DEVICES, SKIP_UNITS, SKIP_WORKLOADS};

/// These tests take up to two minutes beside others. `full cluster` runs them.
const SKIP_COPY_DATABASE: &str = "--skip=copy_database::";

/// Each of these builds a database and two clusters. `full cluster` runs them.
const SKIP_DISASTER_DATABASE: &str = "--skip=disaster_database::";

/// Skips the tests of [`cluster_alone`].
pub(crate) const SKIP_REPORTS: &str = "--skip=reports::";
pub(crate) const SKIP_LARGE_CONFIGURATIONS: &str = "--skip=large_configurations::";
const SKIP_COPY_TORTURE: &str = "--skip=torture::three_copies::";

/// Each of these emulates a machine for four minutes. `full kubernetes` runs them.
const SKIP_POD_DEVICES: &str = "--skip=survive_a_pod_restart";

/// These need the whole machine for minutes. `full saturation`, `bench stalls` and `bench recovery` run them.
pub(crate) const SKIP_SATURATION: &str = "--skip=saturation::";
pub(crate) const SKIP_STALL_TIMES: &str = "--skip=stall_times::";
pub(crate) const SKIP_RECOVERY_TIMES: &str = "--skip=recovery_times::";

/// These need libvirt, and minutes each. `full guests` runs them.
pub(crate) const SKIP_GUESTS: &str = "--skip=guests::";

/// These start container engines on three machines, for minutes. `full docker` runs them.
const SKIP_LONG_DOCKER: &str = "--skip=docker::long::";

/// These need the cross-compiled package. `full arm64` runs them.
pub(crate) const SKIP_ARM64: &str = "--skip=ecosystem::arm64::";

/// A test target with a smoke set.
pub(crate) struct Suite {
    pub(crate) target: &'static str,
    /// Arguments that every run passes to the test program.
    arguments: &'static [&'static str],
    environment: &'static [(&'static str, &'static str)],
    /// Full names of the tests that always run.
    smoke: &'static [&'static str],
    /// Into how many shares the other tests are dealt. With `None` only the smoke set runs, in every tier.
    shards: Option<u64>,
}

const E2E_SMOKE: &[&str] = &[
    "backup::a_chain_taken_over_two_failovers_restores_to_the_same_bytes",
    "bring_up::a_pair_comes_up_as_in_the_guide",
    "crashes::both_are_killed_in_protocol_c",
    "crashes::the_other_takes_over_in_protocol_c_and_nothing_acknowledged_is_lost",
    "database::a_database_survives_the_death_of_the_primary",
    "demo::the_demonstration_ends_with_nothing_lost_and_nothing_left",
    "drbdmeta::drbdmeta_applies_the_log_of_a_crashed_v09_disk_as_we_do",
    "failing_disks::a_primary_whose_disk_fails_goes_on_with_the_peers",
    "lifecycle::hung_disk_is_named_in_errors_and_can_be_detached",
    "link::writes_and_a_resync_go_through_tls",
    "local_users::locks_of_another_user_prevent_no_start_attach_or_backup",
    "nbd_clients::discarded_ranges_stay_equal_on_both_nodes",
    "nbd_clients::fio_verifies_through_a_partition",
    "resize::a_v09_volume_grows_under_load_and_shrinks",
    "undo::split_brain_show_lists_both_sides_and_undo_exports_the_loser",
];

pub(crate) const E2E: Suite = Suite {
    target: "e2e",
    arguments: &[],
    environment: &[("RUST_TEST_THREADS", "3")],
    smoke: E2E_SMOKE,
    shards: Some(6),
};

/// The tests that need only the packages of the step `basic-e2e`, and pass with unoptimized daemons.
pub(crate) const BASIC_E2E: Suite = Suite {
    smoke: &[
        "backup::a_chain_taken_over_two_failovers_restores_to_the_same_bytes",
        "bring_up::a_pair_comes_up_as_in_the_guide",
        "crashes::both_are_killed_in_protocol_c",
        "crashes::the_other_takes_over_in_protocol_c_and_nothing_acknowledged_is_lost",
        "link::writes_and_a_resync_go_through_tls",
        "nbd_clients::fio_verifies_through_a_partition",
    ],
    shards: None,
    ..E2E
};

pub(crate) const E2E_THREADS: Suite =
    Suite { environment: &[("RUST_TEST_THREADS", "3"), ("SHIMAI_IO_BACKEND", "threads")], shards: None, ..E2E };

pub(crate) const INTEROP: Suite = Suite {
    target: "interop",
    arguments: &[],
    environment: &[],
    smoke: &["initial_sync::shimai", "failover::kernel", "protocol_C::shimai", "resync_by_bitmap_after_a_cut::kernel"],
    shards: Some(12),
};

/// These tests wait most of the time, so more of them run at once than there are cores. Background steps use the rest.
pub(crate) const CLUSTER: Suite = Suite {
    target: "cluster",
    arguments: &[
        SKIP_UNITS,
        SKIP_WORKLOADS,
        SKIP_DEVICES,
        SKIP_ARM64,
        SKIP_COPY_DATABASE,
        SKIP_DISASTER_DATABASE,
        SKIP_REPORTS,
        SKIP_LARGE_CONFIGURATIONS,
        SKIP_COPY_TORTURE,
        SKIP_POD_DEVICES,
        SKIP_SATURATION,
        SKIP_STALL_TIMES,
        SKIP_RECOVERY_TIMES,
        SKIP_GUESTS,
        SKIP_LONG_DOCKER,
    ],
    environment: &[("RUST_TEST_THREADS", "4")],
    smoke: &[
        "checksums::read_heals_a_damaged_block_and_fails_only_if_no_copy_has_it::pair",
        "copies::three_copies_fail_over_and_an_absent_copy_returns_by_its_bitmap",
        "copy_commands::pair_gains_moves_and_loses_a_copy_under_load_and_becomes_a_pair_again",
        "copy_commands::three_copies_are_grown_rolled_back_cloned_and_repaired",
        "crashes::all_die_at_once_and_nothing_is_lost",
        "crashes::the_other_node_is_promoted_when_the_primarys_node_is_lost",
        "disasters::former_majority_cannot_disturb_a_rebuilt_cluster_and_keeps_its_later_writes::pair",
        "faulty_links::three_copies_continue_without_a_hung_secondary",
        "hung_disks::pair_continues_without_the_hung_disk_of_its_primary",
        "voters::member_without_a_vote_serves_a_volume",
        "s3_backups::chain_is_written_and_restored_through_cut_connections_and_error_replies",
        "partitions::isolated_primary_fails_over",
        "ecosystem::guide_commands::web_cluster_serves_its_volume_before_and_after_a_power_cut",
        "ecosystem::http_api::every_route_needs_its_role_and_no_change_names_a_program_or_a_path",
        "ecosystem::package::six_commands_make_a_replicated_volume_and_removing_the_package_loses_nothing",
        "docker::volume_has_one_writer_and_follows_its_container_after_a_power_cut",
        "moves::ten_moves_lose_nothing_and_a_client_follows_the_address",
        "two_node::each_of_two_takes_over_when_the_other_is_lost",
        "proxmox::guest_migrates_restarts_and_grows_on_two_nodes_with_an_arbiter",
        "random::invariants_hold_under_random_faults",
        "volumes::created_volume_is_served_over_tls_without_a_resync_and_fails_over::pair",
        "absent_nodes::absent_copy_catches_up_with_a_create_grow_clone_and_rollback::multi_copy",
    ],
    shards: Some(12),
};

/// The tests that need only the packages of the step `basic-cluster`. Unoptimized daemons need five times the CPU time, so
/// fewer of them run at once.
pub(crate) const BASIC_CLUSTER: Suite = Suite {
    environment: &[("RUST_TEST_THREADS", "2")],
    smoke: &[
        "checksums::read_heals_a_damaged_block_and_fails_only_if_no_copy_has_it::pair",
        "copies::three_copies_fail_over_and_an_absent_copy_returns_by_its_bitmap",
        "crashes::all_die_at_once_and_nothing_is_lost",
        "crashes::the_other_node_is_promoted_when_the_primarys_node_is_lost",
        "partitions::isolated_primary_fails_over",
        "volumes::created_volume_is_served_over_tls_without_a_resync_and_fails_over::pair",
    ],
    shards: None,
    ..CLUSTER
};

/// Runs the cluster tests that fail if a lease lapses, or that need both cores, one at a time.
pub(crate) fn cluster_alone(scope: &Scope, run_tests: RunTests<'_>) -> Result<()> {
    const TESTS: &[&str] = &["reports::", "large_configurations::", "torture::three_copies::"];
    run_tests(scope.profile.test(&[&["--test=cluster", "--", "--test-threads=1"], TESTS].concat()))
}

impl Suite {
    /// The command that runs the tests that `scope` chooses. Prints their names unless it runs the whole suite.
    pub(crate) fn command(&self, scope: &Scope) -> Result<Command> {
        let mut command = self.program(scope.profile);
        with_defaults(&mut command, self.environment);
        if !scope.filter.is_empty() || (scope.rotation.is_none() && self.shards.is_some()) {
            command.args(&scope.filter);
            return Ok(command);
        }
        let listed = output(self.program(scope.profile).arg("--list"))?;
        let all: Vec<&str> = listed.lines().filter_map(|line| line.strip_suffix(": test")).collect();
        let shard = self.shard(&all, scope.rotation)?;
        println!("{} of {} tests: the smoke set of {}", self.smoke.len() + shard.len(), all.len(), self.smoke.len());
        shard.iter().for_each(|name| println!("  and {name}"));
        command.arg("--exact").args(self.smoke).args(shard);
        Ok(command)
    }

    fn program(&self, profile: Profile) -> Command {
        profile.test(&[&["--test", self.target, "--"], self.arguments].concat())
    }

    /// The tests of `all` that run in addition to the smoke set.
    fn shard<'a>(&self, all: &[&'a str], rotation: Option<u64>) -> Result<Vec<&'a str>> {
        for name in self.smoke {
            ensure!(
                all.contains(name),
                "the smoke set in xtask/src/suites.rs names {name}, which {} lacks",
                self.target
            );
        }
        let (Some(rotation), Some(shards)) = (rotation, self.shards) else { return Ok(Vec::new()) };
        let mut others: Vec<&str> = all.iter().copied().filter(|name| !self.smoke.contains(name)).collect();
        others.sort_unstable();
        Ok((0..).zip(others).filter(|(index, _)| index % shards == rotation % shards).map(|(_, name)| name).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUITE: Suite = Suite { target: "e2e", arguments: &[], environment: &[], smoke: &["c"], shards: Some(3) };

    #[test]
    fn consecutive_rotations_run_every_other_test_exactly_once() {
        let all = ["g", "a", "b", "c", "d", "e", "f", "h"];
        let mut run: Vec<&str> = (70..73).flat_map(|rotation| SUITE.shard(&all, Some(rotation)).unwrap()).collect();
        run.sort_unstable();
        assert_eq!(run, ["a", "b", "d", "e", "f", "g", "h"]);
    }

    #[test]
    fn a_renamed_smoke_test_fails_the_step() {
        assert!(SUITE.shard(&["a", "b"], Some(0)).unwrap_err().to_string().contains("names c, which e2e lacks"));
    }
}
