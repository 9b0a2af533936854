//! The limit on volumes, and the probes of a cluster with learners.

use super::*;
use crate::commands::limits;
use crate::configuration::ServiceKind;
use crate::scheduler::{bans, effective, schedule};
use crate::state::voting::VotingChange;
use crate::status::plan::Task;

const BLANK: Origin<'static> = Origin::Blank { size: 8 * MIB };

/// A name of the greatest length.
fn name(number: usize) -> String {
    format!("v{number:062}")
}

/// A cluster with `count` volumes. Only the first is created step by step.
pub(super) fn with_volumes(count: usize) -> Cluster {
    let mut cluster = Cluster::with_volume(request("data"));
    let first = cluster.volume("data").clone();
    let revision = std::sync::Arc::make_mut(cluster.state.revisions.last_mut().unwrap());
    for number in 1..count {
        let mut clone = revision.configuration.services[0].clone();
        let ServiceKind::Clone(primitive) = &mut clone.kind else { panic!("a volume is a clone") };
        (clone.id, primitive.id) = (format!("{}-clone", name(number)), name(number));
        revision.configuration.services.push(clone);
        let port = first.port + u16::try_from(number).unwrap();
        std::sync::Arc::make_mut(&mut cluster.state.catalog)
            .volumes
            .insert(name(number), Volume { port, ..first.clone() });
    }
    cluster
}

#[test]
fn last_volume_fits_every_limit_and_the_next_is_refused() {
    let mut cluster = with_volumes(VOLUMES_MAX - 1);
    cluster.plan(&request("last"), BLANK).unwrap();
    cluster.settle("last");
    assert_eq!((cluster.volume("last").port, cluster.in_sync("last").len()), (17_999, 2));
    assert_eq!(limits::check_change(None, cluster.state.configuration().unwrap()), Ok(()));
    let refusal = cluster.plan(&request("beyond"), BLANK).unwrap_err();
    assert_eq!(refusal.message, "cannot add beyond: the cluster has 1000 volumes, which is the limit");
}

#[test]
fn cluster_with_learners_probes_a_volume_only_on_its_hosts_and_where_it_may_be_left() {
    let nodes = |cluster: &Cluster| {
        let configuration = effective::configuration(&cluster.state);
        let status = effective::status(&cluster.state, true);
        let actions = schedule(&configuration, &status, Timestamp(0)).actions;
        [Task::Probe, Task::Start].map(|task| {
            let has_task = |node: &&str| actions.iter().any(|it| it.task == task && it.node == *node);
            NODES.into_iter().filter(has_task).collect::<String>()
        })
    };
    let mut cluster = Cluster::with_volume(NewVolume { nodes: vec!["b".into(), "c".into()], ..request("data") });
    assert_eq!(nodes(&cluster), ["abc", "bc"]);
    VotingChange::Limit(Some(3)).apply(&mut cluster.state);
    assert_eq!(nodes(&cluster), ["bc", "bc"]);
    let name = bans::STRAY_ATTRIBUTE.into();
    let value = Some("true".into());
    cluster.apply(&Entry::Report(Report::Attribute { node: "a".into(), name, value }));
    assert_eq!(nodes(&cluster), ["abc", "bc"]);
}
