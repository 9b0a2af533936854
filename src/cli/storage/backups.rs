//! The command `backups`, which needs nothing but the backups.

use std::path::Path;
use std::time::Duration;

use shimai_api::{ApiError, ErrorKind};
use shimai_backup::former_names::FormerNames;
use shimai_backup::listing::{self, Entry};
use shimai_cluster::catalog::format_size;
use shimai_io::date::date;
use shimai_model::text::table;

use super::arguments::Format;
use super::fetch_view;
use super::output::{print_error, print_json};
use crate::arguments::Common;

/// How long `backups --check` waits for the schedules. It also works without a daemon.
const SCHEDULES_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `backups`, and returns the exit code.
pub(super) fn list(location: &Path, format: Format) -> u8 {
    let entries = match listing::list(location) {
        Ok(entries) => entries,
        Err(error) => return fail(&error, format),
    };
    if format.json {
        print_json(&entries);
    } else if entries.is_empty() {
        tell!("there is no backup at {}", location.display());
    } else {
        emit!("{}", table(["BACKUP", "TAKEN", "KIND", "SIZE", "STORED", "CLUSTER", "MOUNT"], entries.iter().map(row)));
        entries.iter().filter_map(|entry| entry.problem.as_ref()).for_each(|problem| remark!("{problem}"));
    }
    0
}

/// Runs `backups --check`, and returns the exit code.
pub(super) fn check(common: &Common, location: &Path, format: Format) -> u8 {
    // The schedules are read first, because a volume may get its first backup during the check.
    let view = fetch_view(&common.socket(), Some(SCHEDULES_TIMEOUT)).unwrap_or_default();
    let mut entries = match shimai_backup::check::latest_at(location) {
        Ok(entries) => entries,
        Err(error) => return fail(&error, format),
    };
    for schedule in view.volumes.iter().flat_map(|it| &it.schedules).filter(|it| it.last_success.is_some()) {
        let Some(scheduled) = &schedule.directory else { continue };
        let missing = |name: &str| shimai_backup::check::missing_volume(location, &entries, name, scheduled);
        let has_no_former = || {
            let former = FormerNames::of(&crate::backup::daemon(common), &schedule.volume);
            former.names.iter().all(|name| missing(name).is_some())
        };
        let problem = missing(&schedule.volume).filter(|_| has_no_former());
        entries.extend(problem);
    }
    if format.json {
        print_json(&entries);
    }
    for Entry { location: backup, problem, .. } in entries.iter().filter(|_| !format.json) {
        match problem {
            None => tell!("{backup} is intact"),
            Some(problem) => remark!(
                "{backup} has failed the check; check the storage, and if a file is damaged, take a backup with --full: {problem}"
            ),
        }
    }
    if entries.iter().all(|entry| entry.problem.is_none()) { 0 } else { ErrorKind::Failed.exit_code() }
}

fn row(entry: &Entry) -> [String; 7] {
    let state = if entry.is_unread { "unread" } else { "unusable" };
    let Some(at) = entry.at else { return [&entry.location, "-", state, "-", "-", "-", "-"].map(str::to_owned) };
    let kind =
        [if entry.is_full { "full" } else { "incremental" }, if entry.is_encrypted { ",age" } else { "" }].concat();
    let mount = entry.description.as_ref().and_then(|it| it.mount.clone());
    let [cluster, mount] = [entry.cluster.clone(), mount].map(|it| it.unwrap_or_else(|| "-".into()));
    [entry.location.clone(), date(at), kind, format_size(entry.size), format_size(entry.stored), cluster, mount]
}

pub(super) fn fail(error: &anyhow::Error, format: Format) -> u8 {
    print_error(&to_api_error(error), format)
}

pub(super) fn to_api_error(error: &anyhow::Error) -> ApiError {
    let known = error.downcast_ref::<ApiError>().cloned();
    let mut reported = known.unwrap_or_else(|| ApiError::new(crate::json::kind_of(error), ""));
    reported.message = format!("{error:#}");
    reported
}
