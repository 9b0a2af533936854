//! `events`: what there is, then what becomes of it, and which handlers are called.

use std::time::Duration;

use calendar::OffsetDateTime;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::TryRecvError;

use super::node::Node;
use super::problem::Problem;
use super::server::Out;
use crate::cluster::timeline::words;
use crate::control::status::ResourceStatus;
use crate::control::status::events::{EventOptions, HandlerCall, as_json, changes, initial};
use crate::control::{Options, Request, Response};
use crate::io::clock;

/// How often to look. What comes and goes within that time makes no line, but for handlers; the loops of the resources, which
/// would have to tell each change, do not pay for those who watch.
const INTERVAL: Duration = Duration::from_millis(200);

/// Says lines until the asker goes, or only what there is now. A resource that is configured and not up is waited for.
pub(super) async fn watch(node: &Node, request: &Request, out: &Out) -> Result<(), Problem> {
    let only = request.resource.as_deref();
    if let (Some(name), Some(volume)) = (only, request.volume) {
        let sentence = format!("{} applies to whole resources; name {name} without /{volume}", request.verb);
        return Err(Problem::Unknown { sentence });
    }
    match only.map(|name| node.need(name)) {
        Some(Err(problem)) if !matches!(problem, Problem::NotUp { .. }) => return Err(problem),
        _ => {}
    }
    let Options { statistics, full, diff, .. } = request.options;
    let options = EventOptions { statistics, full, diff };
    let mut calls = node.handler_calls();
    let mut told = None;
    let mut before = statuses(node, only).await;
    say(initial(&before, options), request, out).await;
    if request.options.now {
        return Ok(());
    }
    loop {
        if request.options.json && only.is_none() {
            for line in happenings(node, &mut told) {
                out.say(Response::Text(line)).await;
            }
        }
        tokio::time::sleep(INTERVAL).await;
        let after = statuses(node, only).await;
        // Asked for after the states, so that what has followed a call is never told before it.
        let [known, others] = handler_lines(&mut calls, only, &before);
        say([known, changes(&before, &after, options), others].concat(), request, out).await;
        before = after;
    }
}

/// What has happened to the cluster since the happening that was `told` last; nothing at the first look.
fn happenings(node: &Node, told: &mut Option<u64>) -> Vec<String> {
    let Some(state) = node.manager_now().map(|manager| manager.consensus().latest()) else { return Vec::new() };
    let lines = state.timeline.after(told.replace(state.timeline.last()).unwrap_or(u64::MAX)).map(|it| {
        let mut line: serde_json::Value = serde_json::from_str(&it.json()).expect("it was just encoded");
        (line["event"], line["object"]) = ("happening".into(), "cluster".into());
        line["time"] = timestamp(Duration::from_secs(it.at.0)).into();
        line["sentence"] = words(it).into();
        line.to_string()
    });
    lines.collect()
}

/// How all that is up looks; what ends while it is asked is not up.
async fn statuses(node: &Node, only: Option<&str>) -> Vec<ResourceStatus> {
    let mut statuses = Vec::new();
    for name in node.names().into_iter().filter(|name| only.is_none_or(|only| only == name)) {
        if let Some(running) = node.find(&name) {
            statuses.extend(running.status().await);
        }
    }
    statuses
}

/// Lines about handlers since the last look: of resources that were there then, to be told before what has changed, and of
/// others, which have to be created first.
fn handler_lines(calls: &mut Receiver<HandlerCall>, only: Option<&str>, before: &[ResourceStatus]) -> [Vec<String>; 2] {
    let (mut known, mut others) = (Vec::new(), Vec::new());
    loop {
        match calls.try_recv() {
            Ok(call) if only.is_some_and(|only| only != call.resource) => {}
            Ok(call) if before.iter().any(|status| status.name == call.resource) => known.push(call.to_string()),
            Ok(call) => others.push(call.to_string()),
            // As `drbdsetup` says it.
            Err(TryRecvError::Lagged(skipped)) => known.push(format!("- skipped {skipped}")),
            Err(TryRecvError::Empty | TryRecvError::Closed) => return [known, others],
        }
    }
}

async fn say(lines: Vec<String>, request: &Request, out: &Out) {
    let now = timestamp(clock::time_of_day());
    for line in lines {
        let line = match request.options {
            Options { json: true, .. } => as_json(&line, &now),
            Options { timestamps: true, .. } => format!("{now} {line}"),
            _ => line,
        };
        out.say(Response::Text(line)).await;
    }
}

/// When a line was made, as it stands before the line: `2026-09-29T14:15:11.400926+00:00`.
fn timestamp(since_1970: Duration) -> String {
    let then = OffsetDateTime::UNIX_EPOCH + since_1970;
    let ((year, month, day), (hour, minute, second, micros)) = (then.to_calendar_date(), then.to_hms_micro());
    let month = u8::from(month);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{micros:06}+00:00")
}

#[cfg(test)]
mod tests {
    use tokio::sync::broadcast::Sender;

    use super::*;

    #[test]
    fn calls_are_told_before_changes_but_not_before_their_resource() {
        let status =
            r#"{"name": "old", "node_name": "alpha", "node_id": 0, "role": "Primary", "write_ordering": "flush"}"#;
        let before: Vec<ResourceStatus> = vec![serde_json::from_str(status).expect("a status")];
        let sender = Sender::new(4);
        let call = |resource: &str| {
            let call = HandlerCall {
                resource: resource.into(),
                peer: None,
                volume: None,
                handler: "split-brain",
                status: None,
            };
            sender.send(call).expect("somebody listens");
        };
        let line = |resource: &str| format!("call helper name:{resource} helper:split-brain");
        let (mut all, mut one) = (sender.subscribe(), sender.subscribe());
        ["new", "old"].into_iter().for_each(call);
        assert_eq!(handler_lines(&mut all, None, &before), [vec![line("old")], vec![line("new")]]);
        assert_eq!(handler_lines(&mut one, Some("new"), &before), [vec![], vec![line("new")]]);
        assert!(handler_lines(&mut all, None, &before).concat().is_empty(), "each is told once");
        ["old"; 6].into_iter().for_each(call);
        let told = [vec!["- skipped 2".to_owned()], vec![line("old"); 4]].concat();
        assert_eq!(handler_lines(&mut all, None, &before), [told, vec![]]);
    }

    #[test]
    fn a_time_is_a_date_in_utc() {
        let rows = [
            (0, 0, "1970-01-01T00:00:00.000000+00:00"),
            (951_782_400, 7, "2000-02-29T00:00:00.000007+00:00"),
            (951_868_799, 999_999, "2000-02-29T23:59:59.999999+00:00"),
            (951_868_800, 0, "2000-03-01T00:00:00.000000+00:00"),
            (1_790_691_311, 400_926, "2026-09-29T14:15:11.400926+00:00"),
            (4_107_542_399, 0, "2100-02-28T23:59:59.000000+00:00"),
            (4_107_542_400, 0, "2100-03-01T00:00:00.000000+00:00"),
        ];
        for (seconds, micros, expected) in rows {
            assert_eq!(timestamp(Duration::from_secs(seconds) + Duration::from_micros(micros)), expected);
        }
    }
}
