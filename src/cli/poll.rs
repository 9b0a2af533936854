//! `events2 --poll`. Counter changes produce no events, so the caller requests them with a line `n` on standard input.

use std::collections::BTreeSet;
use std::io::{self, BufRead};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use shimai_control::{Request, Response};

use super::client::{ClientError, ResponseStream, send_request};

/// The line that ends the initial state dump.
const END_OF_DUMP: &str = "exists -";

/// The number of lines queued for a slow reader before reading from the daemon blocks.
const LINES_MAX: usize = 64;

/// A message to the printing thread.
enum PollMessage {
    /// A response from the daemon, or a connection error.
    Line(Result<Response, ClientError>),
    /// Standard input has requested the counters.
    PollRequest,
}

/// Yields the daemon's responses. On each poll request, also yields a `change` line for every object that differs from
/// the previous poll. Polls are deferred until the initial dump is complete.
pub(super) fn poll_responses(
    socket: PathBuf,
    request: Request,
    replies: ResponseStream,
) -> impl Iterator<Item = Result<Response, ClientError>> {
    let (sender, messages) = sync_channel(LINES_MAX);
    let input_sender = sender.clone();
    std::thread::spawn(move || forward_responses(replies, &sender));
    std::thread::spawn(move || forward_poll_requests(io::stdin().lock(), &input_sender));
    PollResponses {
        messages,
        fetch_state: move || fetch_state(&socket, &request),
        previous_lines: BTreeSet::new(),
        has_initial_dump: false,
        is_poll_requested: false,
        pending: Vec::new(),
    }
}

/// Forwards the daemon's responses to the printing thread, until either side ends.
fn forward_responses(mut replies: ResponseStream, sender: &SyncSender<PollMessage>) {
    while let Some(line) = replies.next_response().transpose() {
        let is_last = line.is_err();
        if sender.send(PollMessage::Line(line)).is_err() || is_last {
            return;
        }
    }
}

/// Forwards poll requests to the printing thread, until the end of the input.
fn forward_poll_requests(input: impl BufRead, sender: &SyncSender<PollMessage>) {
    for line in input.lines() {
        match line {
            Ok(line) if line.trim() == "n" => {
                if sender.send(PollMessage::PollRequest).is_err() {
                    return;
                }
            }
            Ok(_) => {}
            Err(_) => return,
        }
    }
}

/// Fetches the current state from the daemon, with counters.
fn fetch_state(socket: &Path, request: &Request) -> Result<Vec<String>, ClientError> {
    let mut request = request.clone();
    (request.options.now, request.options.statistics) = (true, true);
    let mut replies = send_request(socket, request, None)?;
    let mut lines = Vec::new();
    while let Some(response) = replies.next_response()? {
        if let Response::Text(line) = response {
            lines.push(line);
        }
    }
    Ok(lines)
}

struct PollResponses<F> {
    messages: Receiver<PollMessage>,
    fetch_state: F,
    /// The lines of the previous poll, without timestamps.
    previous_lines: BTreeSet<String>,
    has_initial_dump: bool,
    is_poll_requested: bool,
    pending: Vec<Response>,
}

impl<F: FnMut() -> Result<Vec<String>, ClientError>> Iterator for PollResponses<F> {
    type Item = Result<Response, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(response) = self.pending.pop() {
                return Some(Ok(response));
            }
            if self.has_initial_dump && std::mem::take(&mut self.is_poll_requested) {
                if let Err(error) = self.fetch_state() {
                    return Some(Err(error));
                }
                continue;
            }
            match self.messages.recv().ok()? {
                PollMessage::PollRequest => self.is_poll_requested = true,
                PollMessage::Line(line) => {
                    self.has_initial_dump |= matches!(&line, Ok(Response::Text(text)) if text.ends_with(END_OF_DUMP));
                    return Some(line);
                }
            }
        }
    }
}

impl<F: FnMut() -> Result<Vec<String>, ClientError>> PollResponses<F> {
    /// Polls the daemon, and stores the changed lines in `pending` in reverse order.
    fn fetch_state(&mut self) -> Result<(), ClientError> {
        let mut previous_lines = BTreeSet::new();
        for line in (self.fetch_state)()? {
            // The line may start with a timestamp.
            let Some((time, object)) = line.split_once("exists ").filter(|_| !line.ends_with(END_OF_DUMP)) else {
                continue;
            };
            if !self.previous_lines.contains(object) {
                self.pending.push(Response::Text(format!("{time}change {object}")));
            }
            previous_lines.insert(object.to_owned());
        }
        self.previous_lines = previous_lines;
        self.pending.reverse();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(line: &str) -> PollMessage {
        PollMessage::Line(Ok(Response::Text(line.into())))
    }

    #[test]
    fn poll_prints_only_changed_counters_and_only_after_the_dump() {
        let (sender, messages) = sync_channel(LINES_MAX);
        let inputs = ["n\nx\n", "n\n", "n"];
        forward_poll_requests(inputs[0].as_bytes(), &sender);
        for line in ["exists resource name:r", "exists -"] {
            sender.send(text(line)).unwrap();
        }
        forward_poll_requests(inputs[1].as_bytes(), &sender);
        sender.send(text("change resource name:r role:Primary")).unwrap();
        forward_poll_requests(inputs[2].as_bytes(), &sender);
        drop(sender);
        let mut dumps = vec![
            vec!["exists resource name:r", "exists device name:r read:8", "exists -"],
            vec!["T exists resource name:r", "T exists device name:r read:4", "T exists -"],
            vec!["exists resource name:r", "exists device name:r read:4", "exists -"],
        ];
        let responses_seen = PollResponses {
            messages,
            fetch_state: || Ok(dumps.pop().unwrap().into_iter().map(str::to_owned).collect()),
            previous_lines: BTreeSet::new(),
            has_initial_dump: false,
            is_poll_requested: false,
            pending: Vec::new(),
        };
        let printed: Vec<String> = responses_seen
            .map(|line| match line.unwrap() {
                Response::Text(line) => line,
                other => panic!("{other:?}"),
            })
            .collect();
        let expected = [
            "exists resource name:r",
            "exists -",
            "change resource name:r",
            "change device name:r read:4",
            // The second poll prints nothing: only the timestamps differ from the first.
            "change resource name:r role:Primary",
            "change device name:r read:8",
        ];
        assert_eq!(printed, expected);
    }
}
