//! Parses the JSON reports of `lvm lvs` and `lvm vgs`, in which every value is a string.

use std::collections::BTreeMap;

use serde::Deserialize;

/// The columns that [`logical_volumes`] needs.
pub(super) const VOLUME_COLUMNS: &str = "lv_name,lv_attr,lv_size,lv_tags,data_percent,metadata_percent";
/// The columns that [`group`] needs.
pub(super) const GROUP_COLUMNS: &str = "vg_size,vg_free";

/// One row of `lvs`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct LogicalVolume {
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) tags: Vec<String>,
    pub(super) is_thin_pool: bool,
    /// Whether a thin pool zeroes a chunk before its first use.
    pub(super) zeroes_new_chunks: bool,
    /// Whether a thin pool has failed, is out of data space, or has read-only metadata.
    pub(super) has_failed: bool,
    /// The used percentages of a thin pool's data and metadata. `None` while the pool is inactive.
    pub(super) used_percent: Option<(f64, f64)>,
    /// The allocated percentage of an active thin volume.
    pub(super) data_percent: Option<f64>,
}

/// The row of `vgs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct VolumeGroup {
    pub(super) bytes: u64,
    pub(super) free_bytes: u64,
}

/// What is wrong with a report.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReportError {
    #[error("LVM's report is not the expected JSON: {error}")]
    Json {
        #[source]
        error: serde_json::Error,
    },
    #[error("LVM's report has {0} volume groups instead of one")]
    GroupCount(usize),
    #[error("LVM's report lacks the field {name}")]
    Missing { name: String },
    #[error("LVM's report has the invalid value {text:?} for {name}")]
    Invalid { name: String, text: String },
}

type Row = BTreeMap<String, String>;

#[derive(Deserialize)]
struct Output {
    report: Vec<BTreeMap<String, Vec<Row>>>,
}

pub(super) fn logical_volumes(output: &[u8]) -> Result<Vec<LogicalVolume>, ReportError> {
    let parse = |row: &Row| {
        // The positions are described under "NOTES" in lvs(8).
        let attributes = column(row, "lv_attr")?.as_bytes();
        Ok(LogicalVolume {
            name: column(row, "lv_name")?.to_owned(),
            bytes: bytes(row, "lv_size")?,
            tags: column(row, "lv_tags")?.split_terminator(',').map(str::to_owned).collect(),
            is_thin_pool: attributes.first() == Some(&b't'),
            zeroes_new_chunks: attributes.get(7) == Some(&b'z'),
            has_failed: matches!(attributes.get(8), Some(b'F' | b'D' | b'M')),
            data_percent: percent(row, "data_percent")?,
            used_percent: percent(row, "data_percent")?.zip(percent(row, "metadata_percent")?),
        })
    };
    rows(output, "lv")?.iter().map(parse).collect()
}

pub(super) fn group(output: &[u8]) -> Result<VolumeGroup, ReportError> {
    match &rows(output, "vg")?[..] {
        [row] => Ok(VolumeGroup { bytes: bytes(row, "vg_size")?, free_bytes: bytes(row, "vg_free")? }),
        rows => Err(ReportError::GroupCount(rows.len())),
    }
}

fn rows(output: &[u8], table: &str) -> Result<Vec<Row>, ReportError> {
    let output: Output = serde_json::from_slice(output).map_err(|error| ReportError::Json { error })?;
    output.report.into_iter().find_map(|mut tables| tables.remove(table)).ok_or_else(|| missing(table))
}

fn column<'a>(row: &'a Row, name: &str) -> Result<&'a str, ReportError> {
    row.get(name).map(|value| value.trim()).ok_or_else(|| missing(name))
}

fn bytes(row: &Row, name: &str) -> Result<u64, ReportError> {
    let text = column(row, name)?;
    text.parse().map_err(|_| invalid(name, text))
}

fn percent(row: &Row, name: &str) -> Result<Option<f64>, ReportError> {
    match column(row, name)? {
        "" => Ok(None),
        text => text.parse().ok().filter(|it| (0.0..=100.0).contains(it)).map(Some).ok_or_else(|| invalid(name, text)),
    }
}

fn missing(name: &str) -> ReportError {
    ReportError::Missing { name: name.to_owned() }
}

fn invalid(name: &str, text: &str) -> ReportError {
    ReportError::Invalid { name: name.to_owned(), text: text.to_owned() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn report(attributes: &str, size: &str, data_percent: &str) -> Vec<u8> {
        let row = json!({
            "lv_name": "thin", "lv_attr": attributes, "lv_size": size, "lv_tags": "a,b",
            "data_percent": data_percent, "metadata_percent": "10.84",
        });
        json!({"report": [{"lv": [row]}], "log": []}).to_string().into_bytes()
    }

    #[test]
    fn thin_pool_attributes_are_decoded() {
        let flags = |attributes| {
            let volume = logical_volumes(&report(attributes, "4194304", "")).unwrap().remove(0);
            assert_eq!((volume.tags, volume.used_percent), (vec!["a".to_owned(), "b".to_owned()], None));
            (volume.is_thin_pool, volume.zeroes_new_chunks, volume.has_failed)
        };
        assert_eq!(flags("twi-aotz--"), (true, true, false));
        assert_eq!(flags("twi-a-t---"), (true, false, false));
        assert_eq!(flags("twi-aotzD-"), (true, true, true));
        assert_eq!(flags("-wi-a-----"), (false, false, false));
    }

    #[test]
    fn malformed_report_is_refused_with_the_field() {
        let error = |output: &[u8]| logical_volumes(output).unwrap_err().to_string();
        assert!(error(&report("t", "4.00m", "")).contains("\"4.00m\" for lv_size"));
        assert!(error(&report("t", "1", "12,50")).contains("\"12,50\" for data_percent"));
        assert!(error(&report("t", "1", "NaN")).contains("data_percent"));
        assert!(error(br#"{"report": [{"lv": [{}]}]}"#).contains("lacks the field lv_attr"));
        // An empty list would mean that a disk is gone.
        assert!(error(br#"{"report": []}"#).contains("lacks the field lv"));
        assert!(group(br#"{"report": [{"vg": []}]}"#).unwrap_err().to_string().contains("0 volume groups"));
    }

    #[test]
    fn random_reports_parse_exactly_and_damaged_ones_do_not_panic() {
        let mut random = fastrand::Rng::with_seed(43);
        for _ in 0..2000 {
            let size = random.u64(..);
            let hundredths = random.u32(..=10_000);
            let mut output =
                report("twi-aotz--", &size.to_string(), &format!("{}.{:02}", hundredths / 100, hundredths % 100));
            let volume = logical_volumes(&output).unwrap().remove(0);
            assert_eq!(volume.bytes, size);
            assert_eq!((volume.used_percent.unwrap().0 * 100.0).round() as u32, hundredths);
            assert!(logical_volumes(&output[..random.usize(..output.len())]).is_err());
            let position = random.usize(..output.len());
            output[position] = random.u8(..);
            let used = logical_volumes(&output).into_iter().flatten().filter_map(|it| it.used_percent);
            assert!(used.flat_map(<[f64; 2]>::from).all(|it| (0.0..=100.0).contains(&it)));
        }
    }
}
