//! Tests of the health checks, metrics and `top` for various node states.

use shimai_cluster::report::overview::{Overview, ServiceLine, VolumeLine};
use shimai_control::status::{ResourceStatus, Traffic, samples};
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::check::{Check, CheckScope, NAMES, agent_reply, evaluate, lag_bytes};
use super::view::NodeView;
use super::{metrics, runbook, screen, silent_thread};

fn report(change: impl FnOnce(&mut ResourceStatus)) -> NodeView {
    let mut resource = samples::pair();
    change(&mut resource);
    NodeView { node: "alpha".into(), resources: vec![resource], ..NodeView::default() }
}

fn secondary(state: ConnectionState, disk: DiskState, out_of_sync_kib: u64) -> NodeView {
    report(|it| {
        (it.role, it.volumes[0].disk) = (Role::Secondary, disk);
        let link = &mut it.peers[0].volumes[0];
        (link.replication, link.out_of_sync_kib) = (state, out_of_sync_kib);
    })
}

#[test]
fn each_node_state_passes_the_expected_checks() {
    let healthy = || report(|_| ());
    let volume = VolumeLine { dependents: vec!["web".into()], ..VolumeLine::default() };
    let member = |has_quorum, services| NodeView {
        cluster: Some(Overview { has_quorum, services, volumes: vec![volume.clone()], ..Overview::default() }),
        ..healthy()
    };
    let service = "web".into();
    let role = "Stopped".into();
    let next_nodes = vec!["alpha".into()];
    let starts = ServiceLine { service, role, nodes: Vec::new(), next_role: None, next_nodes, reason: None };
    let unrelated = member(true, vec![ServiceLine { service: "mail".into(), ..starts.clone() }]);
    assert_eq!(evaluate(&unrelated, Check::Health, CheckScope::default()), None);
    let fenced = report(|it| (it.role, it.has_fencing) = (Role::Secondary, true));
    let away = secondary(ConnectionState::WfConnection, DiskState::UpToDate, 0);
    for (report, line, holding) in [
        (healthy(), "up ready", "health primary read-write uptodate promotable quorum liveness readiness"),
        (
            NodeView { is_ending: true, ..healthy() },
            "up drain",
            "health primary read-write uptodate promotable quorum liveness",
        ),
        (report(|it| it.lacks_lease = true), "ready down", "uptodate quorum liveness"),
        (report(|it| it.suspended.user = true), "ready down", "primary uptodate promotable quorum liveness"),
        (member(false, vec![]), "ready down", "primary read-write uptodate promotable liveness readiness"),
        (
            member(true, vec![starts]),
            "ready down #web",
            "primary read-write uptodate promotable quorum liveness readiness",
        ),
        (report(|it| it.role = Role::Secondary), "up maint", "replica uptodate quorum liveness readiness"),
        (fenced, "up maint", "replica uptodate promotable quorum liveness readiness"),
        (away, "ready down", "uptodate quorum liveness"),
        (NodeView { down: vec!["other".into()], ..healthy() }, "ready down #other", "quorum liveness"),
        (NodeView { silent: vec!["other".into()], ..healthy() }, "ready down #other", "quorum"),
        (NodeView::default(), "ready down", "quorum liveness"),
    ] {
        let held = NAMES.iter().filter(|(check, ..)| evaluate(&report, *check, CheckScope::default()).is_none());
        assert_eq!(held.map(|(_, name, _)| *name).collect::<Vec<_>>().join(" "), holding);
        assert!(agent_reply(&report, None).starts_with(line), "{holding}: {}", agent_reply(&report, None));
    }
}

#[test]
fn replica_check_passes_only_with_a_known_lag_within_the_limit() {
    use {ConnectionState as C, DiskState as D};
    for (state, disk, kib, lag, holds) in [
        (C::SyncTarget, D::Inconsistent, 1024, "1MB", true),
        (C::SyncTarget, D::Inconsistent, 1028, "1048576", false),
        (C::WfBitMapT, D::Outdated, 4, "1GB", false),
        (C::Connected, D::Diskless, 0, "1GiB", false),
        (C::Connected, D::UpToDate, 0, "0", true),
    ] {
        let scope = CheckScope { resource: Some("data"), lag_bytes: Some(lag_bytes(lag).unwrap()) };
        assert_eq!(evaluate(&secondary(state, disk, kib), Check::Replica, scope).is_none(), holds, "{state} {lag}");
    }
    assert!(["", "MB", "-1", "1 MB", "1XB", "99999999999TB"].iter().all(|text| lag_bytes(text).is_err()));
}

#[test]
fn a_name_cannot_forge_a_metric() {
    let text = metrics::render(&report(|it| it.name = "a\"} 1\n\\".into()));
    assert!(text.contains(r#"shimai_resource_copies{name="a\"} 1\n\\"} 2"#), "{text}");
}

#[test]
fn docs_and_alert_rules_match_the_metrics_and_checks() {
    for (name, help) in metrics::FAMILIES {
        assert!(include_str!("../../docs/reference/metrics.md").contains(&format!("| `{name}` | {help} |")), "{name}");
    }
    for (_, name, meaning) in NAMES {
        assert!(
            include_str!("../../docs/reference/metrics.md").contains(&format!("| `/{name}` | {meaning} |")),
            "{name}"
        );
    }
    let users =
        [include_str!("../../packaging/share/grafana.json"), include_str!("../../packaging/share/alerts.yml")].concat();
    let words = users.split(|c: char| !c.is_ascii_lowercase() && c != '_');
    for word in words.filter(|word| word.starts_with("drbd_") || word.starts_with("shimai_")) {
        assert!(metrics::FAMILIES.iter().any(|(name, _)| *name == word), "{word}");
    }
}

#[test]
fn screen_shows_rates_from_the_second_report_on() {
    let mut screen = screen::Screen::default();
    assert!(!screen.draw(&report(|_| ())).concat().contains("writes"));
    let later = report(|it| {
        *it = samples::syncing();
        it.writes = Traffic { requests: 100, errors: 0, bytes: 4 << 20, waited_us: 25_000 };
        it.volumes[0].map = [[0; 4], [1; 4], [100; 4]].concat();
    });
    let text = screen.draw(&NodeView { at_ms: 2000, node: "\x1b[2J".into(), ..later }).join("\n");
    for part in ["2.0 MiB/s █", "250 µs", "18.6 % done at 39.5 MiB/s, 327 min 2 s left", "[·▁█]"] {
        assert!(text.contains(part) && !text.contains('\x1b'), "{part}: {text}");
    }
}

#[test]
fn printed_commands_quote_the_name_of_a_resource() {
    let text = runbook::render(&report(|it| it.name = "a;b".into()));
    assert!(text.contains("shimai why 'a;b'"), "{text}");
    assert_eq!(silent_thread("a;b").advice.to_string(), "shimai why 'a;b'");
}
