//! The commands `pool scan` and `pool extract`, which need no daemon and write nothing to the pool.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use serde::Serialize;
use shimai_api::{ApiError, ErrorKind, Id};
use shimai_cluster::catalog::{DiskRole, format_size};
use shimai_io::date::date;
use shimai_model::text::table;
use shimai_pool_disks::{self as pool_disks, Condition, FoundDisk, condition, is_newest};

use super::arguments::Format;
use super::output::{or_none, print_error, print_json};

/// One disk in the output.
#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct Row<'a> {
    volume: &'a str,
    volume_id: Option<Id>,
    snapshot: Option<&'a str>,
    state: &'static str,
    is_newest: bool,
    size: Option<u64>,
    time: Option<u64>,
    has_checksums: Option<bool>,
    cluster: Option<&'a str>,
    node: Option<&'a str>,
    disk: Id,
    path: String,
    is_layer: bool,
}

/// Prints the disks at `paths`, and returns the exit code.
pub(super) fn perform(paths: &[PathBuf], format: Format) -> u8 {
    let disks = match paths.iter().map(|path| pool_disks::scan(path)).collect::<Result<Vec<_>, _>>() {
        Ok(disks) => disks.concat(),
        Err(error) => return print_error(&ApiError::new(ErrorKind::Failed, error.to_string()), format),
    };
    let mut rows: Vec<Row<'_>> = disks.iter().map(|disk| row(disk, &disks)).collect();
    rows.sort_by_key(|it| (it.volume, it.volume_id.map(|id| id.0), !it.is_newest, Reverse(it.time), it.disk.0));
    if format.json {
        print_json(&rows);
        return 0;
    }
    let header = ["VOLUME", "SNAPSHOT", "STATE", "NEWEST", "SIZE", "TIME", "CLUSTER", "NODE", "DISK", "PATH"];
    emit!("{}", table(header, rows.iter().map(cells)));
    let has = |condition: Condition| rows.iter().any(|row| row.state == condition.name());
    if rows.is_empty() {
        remark!("no disk was found; the pool `default` is the directory pools/default in the state directory");
    }
    if has(Condition::InSync) {
        remark!("in-sync: the copy is complete, unless the cluster went on after it had lost that node or disk");
    }
    if has(Condition::Behind) {
        remark!("behind: the copy was not in sync, and may lack acknowledged writes");
    }
    if has(Condition::Inconsistent) {
        remark!("inconsistent: the copy is blank, or a mixture of old and new blocks");
    }
    if has(Condition::Undescribed) {
        remark!("undescribed: the disk may be a copy or a snapshot; a copy is usually the one that was written last");
    }
    if rows.iter().any(|row| row.is_layer) {
        remark!(
            "a layer needs the older snapshots of its volume; `shimai pool extract PATH IMAGE` writes its data to a raw image"
        );
    }
    0
}

/// Writes the disk at `path` to a raw image, and returns the exit code.
pub(super) fn extract(path: &Path, image: &Path, is_forced: bool, format: Format) -> u8 {
    #[derive(Serialize)]
    struct Extracted {
        image: String,
        size: u64,
    }
    let result = pool_disks::extract(path, image, is_forced);
    if matches!(result, Ok((_, false))) {
        remark!(
            "{} was copied unchecked, because it has no checksums: it was written without them, or has lost all of them",
            path.display()
        );
    }
    match result {
        Ok((size, _)) if format.json => print_json(&Extracted { image: image.display().to_string(), size }),
        Ok((size, _)) => remark!("wrote {} to {}", format_size(size), image.display()),
        Err(error) => return print_error(&ApiError::new(ErrorKind::Failed, error.to_string()), format),
    }
    0
}

fn row<'a>(disk: &'a FoundDisk, all: &[FoundDisk]) -> Row<'a> {
    let description = disk.description.as_ref();
    Row {
        volume: disk.volume(),
        is_layer: disk.is_layer,
        volume_id: description.map(|it| Id(it.volume_id)),
        snapshot: if let Some(DiskRole::Snapshot { name, .. }) = disk.role() { Some(name) } else { None },
        state: condition(disk, all).name(),
        is_newest: is_newest(disk, all),
        size: disk.size(),
        time: disk.time(),
        has_checksums: disk.metadata.map(|metadata| metadata.has_checksums),
        cluster: description.map(|it| it.cluster.as_str()),
        node: description.map(|it| it.node.as_str()),
        disk: Id(disk.id.0),
        path: disk.path.display().to_string(),
    }
}

fn cells(row: &Row<'_>) -> [String; 10] {
    [
        row.volume.to_owned(),
        or_none(&row.snapshot),
        row.state.to_owned(),
        or_none(&row.is_newest.then_some("yes")),
        or_none(&row.size.map(format_size)),
        or_none(&row.time.map(date)),
        or_none(&row.cluster),
        or_none(&row.node),
        row.disk.to_string(),
        row.path.clone(),
    ]
}
