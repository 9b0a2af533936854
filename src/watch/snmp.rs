//! Presents a report as `SHIMAI-MIB` objects, and answers snmpd's `pass_persist` requests (snmpd.conf(5)).
//!
//! Table rows are indexed by resource name, so a row keeps its identity when other resources are added or removed.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::check::{Check, CheckScope, evaluate};
use super::view::NodeView;

/// The OID of `shimaiObjects`.
const ROOT: [u32; 11] = [1, 3, 6, 1, 4, 1, 8072, 9999, 9999, 7789, 1];

/// The longest resource name that gets a table row, because an SNMP OID has at most 128 components.
const NAME_BYTES_MAX: usize = 100;

/// Returns the reply lines for a `get` or `getnext` of `identifier`. Without a report, the only object says that the
/// daemon is not responding.
#[must_use]
pub fn reply(report: Option<&NodeView>, wants_next: bool, identifier: &str) -> String {
    let objects = objects(report);
    let requested: Option<Vec<u32>> =
        identifier.trim_matches('.').split('.').map(|number| number.parse().ok()).collect();
    let found = requested.and_then(|requested| match wants_next {
        true => objects.range((Bound::Excluded(requested), Bound::Unbounded)).next(),
        false => objects.get_key_value(&requested),
    });
    let Some((identifier, value)) = found else { return "NONE".into() };
    format!(".{}\n{value}", identifier.iter().map(u32::to_string).collect::<Vec<_>>().join("."))
}

fn objects(report: Option<&NodeView>) -> BTreeMap<Vec<u32>, String> {
    let truth = |holds: bool| format!("integer\n{}", if holds { 1 } else { 2 });
    let gauge = |number: u64| format!("gauge\n{}", number.min(u32::MAX.into()));
    let text = |string_value: &str| format!("string\n{}", shimai_model::text::single_line(string_value));
    let scalar = |number: u32| [&ROOT[..], &[number, 0]].concat();
    let mut all = BTreeMap::from([(scalar(1), truth(report.is_some()))]);
    let Some(report) = report else { return all };
    all.extend([(scalar(2), truth(report.has_quorum())), (scalar(3), gauge(report.findings.len() as u64))]);
    let mut row = |name: &str, values: &[String]| {
        let index: Vec<u32> = [name.len() as u32].into_iter().chain(name.bytes().map(u32::from)).collect();
        let columns = (2..).zip(values).filter(|_| name.len() <= NAME_BYTES_MAX);
        all.extend(columns.map(|(column, value)| ([&ROOT[..], &[4, 1, column], &index].concat(), value.clone())));
    };
    report.down.iter().chain(&report.silent).for_each(|name| row(name, &[truth(false)]));
    for status in &report.resources {
        let holds =
            |check| evaluate(report, check, CheckScope { resource: Some(&status.name), lag_bytes: None }).is_none();
        let values = [
            truth(holds(Check::Readiness)),
            truth(holds(Check::Primary)),
            text(status.worst_disk().name()),
            text(status.main_peer().map_or("StandAlone", |peer| peer.connection_name())),
            gauge(status.up_to_date_disks() as u64),
            gauge(status.out_of_sync_kib().div_ceil(1024)),
            truth(status.is_split_brain()),
        ];
        row(&status.name, &values);
    }
    all
}
