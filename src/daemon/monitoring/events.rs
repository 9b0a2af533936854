//! The `events` verb: streams the initial state, then state changes and handler calls.

use std::time::Duration;

use calendar::OffsetDateTime;
use shimai_cluster::state::timeline::format_event;
use shimai_control::status::ResourceStatus;
use shimai_control::status::events::{EventLine, EventOptions, HandlerCall, changes, initial};
use shimai_control::{Options, Request, Response};
use shimai_io::clock;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::TryRecvError;

use super::collector::EventFilter;
use super::node::Node;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;

/// The polling interval. A state that lasts less than this may produce no line, but handler calls always do. Polling
/// means that the resources' event loops need not report every change to watchers.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Streams event lines until the client disconnects, or sends only the current state with `--now`. Waits for a resource
/// that is configured but not up.
pub(crate) async fn watch(
    node: &Node,
    request: &Request,
    filter: EventFilter,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let only = request.resource.as_deref();
    if let (Some(name), Some(volume)) = (only, request.volume) {
        let message = format!("{} applies to whole resources; name {name} without /{volume}", request.verb);
        return Err(RequestError::Unknown { message });
    }
    match only.map(|name| node.require(name)) {
        Some(Err(error)) if !matches!(error, RequestError::NotUp { .. }) => return Err(error),
        _ => {}
    }
    let Options { statistics, full, diff, .. } = request.options;
    let options = EventOptions { statistics, full, diff };
    let mut calls = node.handler_calls();
    let mut last_sent = None;
    let mut before = statuses(node, only).await;
    send_lines(initial(&before, options), request, out).await;
    if request.options.now {
        return Ok(());
    }
    loop {
        if request.options.json && only.is_none() {
            for line in timeline_lines(node, filter, &mut last_sent) {
                out.send(Response::Text(line)).await;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let after = statuses(node, only).await;
        // Collect handler calls after the states, so that the effect of a call is never printed before the call.
        let [known, others] = handler_lines(&mut calls, only, &before);
        send_lines([known, changes(&before, &after, options), others].concat(), request, out).await;
        before = after;
    }
}

/// Returns the cluster timeline events after number `last_sent` as JSON lines, and advances `last_sent`. The first call returns
/// none.
fn timeline_lines(node: &Node, filter: EventFilter, last_sent: &mut Option<u64>) -> Vec<String> {
    let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) else { return Vec::new() };
    let lines = state.timeline.after(last_sent.replace(state.timeline.last()).unwrap_or(u64::MAX)).map(|it| {
        let it = &filter(it);
        let mut line = serde_json::json!(it.json_keys());
        (line["event"], line["object"]) = ("happening".into(), "cluster".into());
        line["time"] = timestamp(Duration::from_secs(it.at.0)).into();
        line["sentence"] = format_event(it).into();
        line.to_string()
    });
    lines.collect()
}

/// Returns the status of every running resource, or of `only`. Skips a resource that stops during the query.
async fn statuses(node: &Node, only: Option<&str>) -> Vec<ResourceStatus> {
    let mut statuses = Vec::new();
    for name in node.names().into_iter().filter(|name| only.is_none_or(|only| only == name)) {
        if let Some(running) = node.find(&name) {
            statuses.extend(running.status().await);
        }
    }
    statuses
}

/// Returns the handler lines since the last poll, in two lists. The first is for resources in `before`, and is printed
/// before the state changes. The second is for new resources, whose `create` lines must come first.
fn handler_lines(
    calls: &mut Receiver<HandlerCall>,
    only: Option<&str>,
    before: &[ResourceStatus],
) -> [Vec<EventLine>; 2] {
    let mut known = Vec::new();
    let mut others = Vec::new();
    loop {
        match calls.try_recv() {
            Ok(call) if only.is_some_and(|only| only != call.resource) => {}
            Ok(call) if before.iter().any(|status| status.name == call.resource) => known.push(call.line()),
            Ok(call) => others.push(call.line()),
            Err(TryRecvError::Lagged(skipped)) => known.push(EventLine::skipped(skipped)),
            Err(TryRecvError::Empty | TryRecvError::Closed) => return [known, others],
        }
    }
}

async fn send_lines(lines: Vec<EventLine>, request: &Request, out: &ReplySink) {
    let now = timestamp(clock::time_of_day());
    for line in lines {
        let line = match request.options {
            Options { json: true, .. } => line.json(&now),
            Options { timestamps: true, .. } => format!("{now} {line}"),
            _ => line.to_string(),
        };
        out.send(Response::Text(line)).await;
    }
}

/// Formats the timestamp that prefixes an event line: `2026-09-29T14:15:11.400926+00:00`.
fn timestamp(since_1970: Duration) -> String {
    let then = OffsetDateTime::UNIX_EPOCH + since_1970;
    let (year, month, day) = then.to_calendar_date();
    let (hour, minute, second, micros) = then.to_hms_micro();
    let month = u8::from(month);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{micros:06}+00:00")
}

#[cfg(test)]
mod tests {
    use tokio::sync::broadcast::Sender;

    use super::*;

    #[test]
    fn handler_lines_precede_changes_but_follow_resource_creation() {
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
            sender.send(call).expect("the receiver is alive");
        };
        let line = |resource: &str| format!("call helper name:{resource} helper:split-brain");
        let handler_lines = |calls: &mut Receiver<HandlerCall>, only: Option<&str>, before: &[ResourceStatus]| {
            handler_lines(calls, only, before).map(|lines| Vec::from_iter(lines.iter().map(EventLine::to_string)))
        };
        let mut all = sender.subscribe();
        let mut one = sender.subscribe();
        ["new", "old"].into_iter().for_each(call);
        assert_eq!(handler_lines(&mut all, None, &before), [vec![line("old")], vec![line("new")]]);
        assert_eq!(handler_lines(&mut one, Some("new"), &before), [vec![], vec![line("new")]]);
        assert!(handler_lines(&mut all, None, &before).concat().is_empty(), "each event is reported once");
        ["old"; 6].into_iter().for_each(call);
        let last_sent = [vec!["- skipped 2".to_owned()], vec![line("old"); 4]].concat();
        assert_eq!(handler_lines(&mut all, None, &before), [last_sent, vec![]]);
    }

    #[test]
    fn timestamp_is_formatted_in_utc() {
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
