//! The property that the advice of `why` is accepted and helps, and the wording of its reasons.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::report::placement;
use crate::sample::Sample;

const SERVICES: &str = "\
resource create db systemd:db --group site
resource create web systemd:web --group site
resource create mail systemd:mail
constraint colocation add site with Promoted data-clone
constraint order promote data-clone then start site
constraint order site then mail
";

/// Commands, and failed operations as `OPERATION SERVICE NODE`.
const OBSTACLES: &[&str] = &[
    "node standby a",
    "node standby b",
    "node maintenance a",
    "node maintenance b",
    "resource disable data-clone",
    "resource disable db",
    "resource disable site",
    "resource disable mail",
    "resource unmanage web",
    "resource unmanage site",
    "resource meta mail maintenance=true",
    "resource meta data-clone target-role=Unpromoted",
    "resource defaults target-role=Stopped",
    "resource ban site a",
    "resource ban site b",
    "resource ban data-clone a --promoted",
    "resource ban data-clone b",
    "constraint location mail avoids a b",
    "constraint location rule mail score=-INFINITY id=no-rack not_defined rack",
    "constraint location rule site score-attribute=speed id=by-speed defined #uname",
    "constraint colocation add mail with site -INFINITY",
    "property set maintenance-mode=true",
    "property set stop-all-resources=true",
    "property set symmetric-cluster=false",
    "service lock",
    "start web a",
    "start web b",
    "start mail a",
    "start mail b",
    "stop db a",
    "stop mail b",
];

fn split_arguments(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// Applies a command to the replicated state, and fails if it is refused.
fn run(sample: &mut Sample, line: &str) {
    if let [operation @ ("start" | "stop"), service, node] = line.split(' ').collect::<Vec<_>>()[..] {
        sample.result(service, node, operation, 1);
        return;
    }
    match commands::read(&effective::written(&sample.state), &split_arguments(line)) {
        Ok(ParsedCommand::Edit(change)) => sample.configure(change.configuration),
        Ok(ParsedCommand::Admin(AdminOperation::Cleanup { services, node, .. })) => {
            services
                .into_iter()
                .for_each(|it| sample.report(Report::Cleanup { service: Some(it), node: node.clone() }));
        }
        other => panic!("`{line}` is refused or changes nothing: {other:?}"),
    }
}

fn sample_with(obstacles: &[&str]) -> Sample {
    let mut sample = Sample::new(SERVICES);
    obstacles.iter().for_each(|line| run(&mut sample, line));
    sample
}

fn why(sample: &Sample, service: &str) -> String {
    let written = effective::written(&sample.state);
    let configuration = effective::configuration(&sample.state);
    placement::why((&written, &configuration), &effective::status(&sample.state, true), Timestamp(0), service).unwrap()
}

fn advice_for_replica(sample: &Sample, node: &str) -> Option<String> {
    let written = effective::written(&sample.state);
    let configuration = effective::configuration(&sample.state);
    let status = effective::status(&sample.state, true);
    let plan = schedule(&configuration, &status, Timestamp(0));
    start_command((&written, &configuration), &status, Timestamp(0), &plan, ("data", node), false)
        .map(|it| it.to_string())
}

fn apply_advice(sample: &mut Sample, advice: &str) {
    let commands = advice.split("    ").next().unwrap();
    commands.split(" && ").for_each(|command| run(sample, command.strip_prefix("shimai ").unwrap()));
}

fn meets(sample: &Sample, goal: AdviceGoal<'_>, service: &str) -> bool {
    goal.is_met(&effective::configuration(&sample.state), &sample.plan(), service)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn advice_is_accepted_and_gets_the_service_running(
        obstacles in prop::sample::subsequence(OBSTACLES, 1..7),
        service in prop::sample::select(&["data", "db", "web", "mail"][..]),
    ) {
        let mut sample = sample_with(&obstacles);
        let text = why(&sample, service);
        let advice = text.lines().find_map(|line| line.strip_prefix("  next: "));
        prop_assert_eq!(advice.is_none(), meets(&sample, AdviceGoal::Runs, service), "{}", text);
        prop_assert!(!text.replace("-INFINITY", "").contains("INFINITY") && !text.contains("(-INF"), "{}", text);
        advice.into_iter().for_each(|advice| apply_advice(&mut sample, advice));
        prop_assert!(meets(&sample, AdviceGoal::Runs, service), "{}\nafterwards:\n{}", text, why(&sample, service));
    }

    #[test]
    fn advice_for_a_stopped_copy_is_accepted_and_starts_it(obstacles in prop::sample::subsequence(OBSTACLES, 1..7)) {
        let mut sample = sample_with(&obstacles);
        sample.result("data", "b", "stop", 0);
        let advice = advice_for_replica(&sample, "b").unwrap();
        if !meets(&sample, AdviceGoal::RunsOn("b"), "data") {
            apply_advice(&mut sample, &advice);
        }
        prop_assert!(meets(&sample, AdviceGoal::RunsOn("b"), "data"), "{}", advice);
    }
}

#[test]
fn advice_contains_no_command_that_is_not_needed() {
    let text = why(
        &sample_with(&["node standby b", "resource disable mail", "resource disable db", "resource ban site b"]),
        "web",
    );
    assert!(text.ends_with("\n  next: shimai resource enable db"), "{text}");
}

#[test]
fn ban_by_a_rule_names_the_rule() {
    let text =
        why(&sample_with(&["constraint location rule mail score=-INFINITY id=no-rack not_defined rack"]), "mail");
    assert!(text.contains("  a: never: rule no-rack (not_defined rack) bans it\n"), "{text}");
    assert!(text.ends_with("next: shimai constraint remove no-rack"), "{text}");
}

#[test]
fn copy_that_is_out_of_date_is_explained_without_a_score() {
    let mut sample = sample_with(&[]);
    sample.grant(Some("a"), &["a"]);
    let text = why(&sample, "data");
    assert!(
        text.contains("it cannot be promoted there: its copy is not up to date") && !text.contains("INF"),
        "{text}"
    );
}

#[test]
fn copy_on_a_lost_node_needs_its_daemon_and_a_running_copy_needs_nothing() {
    let mut sample = sample_with(&[]);
    sample.report(Report::Lost { node: "b".into(), at: None });
    assert!(advice_for_replica(&sample, "b").unwrap().starts_with("systemctl start shimaid"));
    assert_eq!(advice_for_replica(&sample, "a"), None);
}

#[test]
fn move_is_reported_as_done_only_if_the_service_has_arrived() {
    let settled = |code: u8| {
        let mut sample = Sample::new("resource create web systemd:web\nresource move web b");
        sample.result("web", "b", "start", code);
        if code != 0 {
            sample.result("web", "b", "stop", 0);
        }
        sample.result("web", "a", if code == 0 { "stop" } else { "start" }, 0);
        let written = effective::written(&sample.state);
        let status = effective::status(&sample.state, true);
        service_control::settle(&written, &status, Timestamp(0), &sample.plan()).unwrap().sentence
    };
    assert_eq!(settled(0), "web has moved, and is free again");
    assert_eq!(settled(1), "the move of web has failed: it runs on a; see `shimai why web`");
}

#[test]
fn force_is_not_advised_first_for_a_new_volume_that_runs_nowhere() {
    let new_volume = |obstacles: &[&str]| {
        let mut sample = sample_with(obstacles);
        sample.state.grants = Default::default();
        sample.report(Report::Cleanup { service: None, node: None });
        sample
    };
    let text = why(&new_volume(&["node standby a", "node standby b"]), "data");
    assert!(text.contains("next: shimai node unstandby a    (then, on the node"), "{text}");
    let mut sample = new_volume(&[]);
    for node in ["a", "b"] {
        let (name, value) = volume_definitions::VolumeDefinition::Missing(Vec::new()).attribute("data");
        sample.report(Report::Attribute { node: node.into(), name, value });
    }
    let text = why(&sample, "data");
    assert!(text.ends_with("next: shimai lint    (on a, after defining data in its .res files)"), "{text}");
}
