//! `events2 --poll`. Counter changes produce no events, so the caller requests them with a line `n` on standard input.

use std::collections::BTreeSet;
use std::io::{self, BufRead};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use super::client::{Answer, ClientError, ask};
use crate::control::{Request, Response};

/// The line that ends the initial state dump.
const END_OF_DUMP: &str = "exists -";

/// The number of lines queued for a slow reader before reading from the daemon blocks.
const LINES_MAX: usize = 64;

/// A message to the printing thread.
enum Arrived {
    /// A response from the daemon, or a connection error.
    Line(Result<Response, ClientError>),
    /// Standard input has requested the counters.
    Wanted,
}

/// Yields the daemon's responses. On each poll request, also yields a `change` line for every object that differs from
/// the previous poll. Polls are deferred until the initial dump is complete.
pub(super) fn polled(
    socket: PathBuf,
    request: Request,
    answer: Answer,
) -> impl Iterator<Item = Result<Response, ClientError>> {
    let (sender, arrived) = sync_channel(LINES_MAX);
    let wanted = sender.clone();
    std::thread::spawn(move || pass_on(answer, &sender));
    std::thread::spawn(move || listen(io::stdin().lock(), &wanted));
    Polled {
        arrived,
        look: move || look(&socket, &request),
        known: BTreeSet::new(),
        is_told: false,
        is_wanted: false,
        pending: Vec::new(),
    }
}

/// Forwards the daemon's responses to the printing thread, until either side ends.
fn pass_on(mut answer: Answer, sender: &SyncSender<Arrived>) {
    while let Some(line) = answer.next_response().transpose() {
        let is_last = line.is_err();
        if sender.send(Arrived::Line(line)).is_err() || is_last {
            return;
        }
    }
}

/// Forwards poll requests to the printing thread, until the end of the input.
fn listen(input: impl BufRead, sender: &SyncSender<Arrived>) {
    for line in input.lines() {
        match line {
            Ok(line) if line.trim() == "n" => {
                if sender.send(Arrived::Wanted).is_err() {
                    return;
                }
            }
            Ok(_) => {}
            Err(_) => return,
        }
    }
}

/// Fetches the current state from the daemon, with counters.
fn look(socket: &Path, request: &Request) -> Result<Vec<String>, ClientError> {
    let mut request = request.clone();
    (request.options.now, request.options.statistics) = (true, true);
    let mut answer = ask(socket, request, None)?;
    let mut lines = Vec::new();
    while let Some(response) = answer.next_response()? {
        if let Response::Text(line) = response {
            lines.push(line);
        }
    }
    Ok(lines)
}

struct Polled<F> {
    arrived: Receiver<Arrived>,
    look: F,
    /// The lines of the previous poll, without timestamps.
    known: BTreeSet<String>,
    is_told: bool,
    is_wanted: bool,
    pending: Vec<Response>,
}

impl<F: FnMut() -> Result<Vec<String>, ClientError>> Iterator for Polled<F> {
    type Item = Result<Response, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(response) = self.pending.pop() {
                return Some(Ok(response));
            }
            if self.is_told && std::mem::take(&mut self.is_wanted) {
                if let Err(error) = self.look() {
                    return Some(Err(error));
                }
                continue;
            }
            match self.arrived.recv().ok()? {
                Arrived::Wanted => self.is_wanted = true,
                Arrived::Line(line) => {
                    self.is_told |= matches!(&line, Ok(Response::Text(text)) if text.ends_with(END_OF_DUMP));
                    return Some(line);
                }
            }
        }
    }
}

impl<F: FnMut() -> Result<Vec<String>, ClientError>> Polled<F> {
    /// Polls the daemon, and stores the changed lines in `pending` in reverse order.
    fn look(&mut self) -> Result<(), ClientError> {
        let mut known = BTreeSet::new();
        for line in (self.look)()? {
            // The line may start with a timestamp.
            let Some((time, object)) = line.split_once("exists ").filter(|_| !line.ends_with(END_OF_DUMP)) else {
                continue;
            };
            if !self.known.contains(object) {
                self.pending.push(Response::Text(format!("{time}change {object}")));
            }
            known.insert(object.to_owned());
        }
        self.known = known;
        self.pending.reverse();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(line: &str) -> Arrived {
        Arrived::Line(Ok(Response::Text(line.into())))
    }

    #[test]
    fn poll_prints_only_changed_counters_and_only_after_the_dump() {
        let (sender, arrived) = sync_channel(LINES_MAX);
        let asked = ["n\nx\n", "n\n", "n"];
        listen(asked[0].as_bytes(), &sender);
        for line in ["exists resource name:r", "exists -"] {
            sender.send(text(line)).unwrap();
        }
        listen(asked[1].as_bytes(), &sender);
        sender.send(text("change resource name:r role:Primary")).unwrap();
        listen(asked[2].as_bytes(), &sender);
        drop(sender);
        let mut dumps = vec![
            vec!["exists resource name:r", "exists device name:r read:8", "exists -"],
            vec!["T exists resource name:r", "T exists device name:r read:4", "T exists -"],
            vec!["exists resource name:r", "exists device name:r read:4", "exists -"],
        ];
        let polled = Polled {
            arrived,
            look: || Ok(dumps.pop().unwrap().into_iter().map(str::to_owned).collect()),
            known: BTreeSet::new(),
            is_told: false,
            is_wanted: false,
            pending: Vec::new(),
        };
        let told: Vec<String> = polled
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
        assert_eq!(told, expected);
    }
}
