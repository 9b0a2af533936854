//! Kills writers, fails their requests, and interleaves two of them.
//!
//! Invariant: after every request, each backup that has reported success restores, unless `keep` backups with higher numbers were
//! finished. The latest backup restores too, and no intact one is called damaged.

use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use hyper::{Method, Request, Response};

use super::bucket::{DAY, refusal};
use super::*;

type Exchange = (Request<Bytes>, Sender<Response<Vec<u8>>>);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    None,
    /// The process ends before the request arrives.
    Kill,
    /// The request has its effect, and the connection breaks.
    LoseReply,
    Refuse(u16, &'static str),
}

const REFUSALS: [Fault; 3] =
    [Fault::Refuse(403, "AccessDenied"), Fault::Refuse(404, "Gateway"), Fault::Refuse(524, "Timeout")];

/// One run of `backup`. Its thread runs only between a reply and its next request, so a seed decides the whole order.
struct Writer {
    requests: Receiver<Exchange>,
    next: Option<Exchange>,
    thread: Option<JoinHandle<bool>>,
    has_succeeded: bool,
}

impl Writer {
    fn start(lab: Lab) -> Self {
        let (sender, requests) = mpsc::channel();
        let transport: Transport = Box::new(move |request| {
            let (reply_to, reply) = mpsc::channel();
            sender.send((request, reply_to)).map_err(io::Error::other)?;
            reply.recv().map_err(io::Error::other)
        });
        let thread = Some(thread::spawn(move || lab.back_up_to(&lab.directory(transport)).is_ok()));
        Self { next: requests.recv().ok(), requests, thread, has_succeeded: false }
    }
}

struct Run {
    lab: Lab,
    /// The lowest `--keep` of any writer.
    keep: usize,
    ever_finished: BTreeSet<BackupId>,
    name: String,
}

impl Run {
    fn new(lab: Lab, name: String) -> Self {
        let ever_finished = lab.state().reported.iter().map(|it| it.0).collect();
        Self { keep: lab.keep.unwrap() as usize, lab, ever_finished, name }
    }

    /// Handles one request. Returns false if the writer had ended.
    fn step(&mut self, writer: &mut Writer, fault: Fault) -> bool {
        let Some((request, reply_to)) = writer.next.take() else { return false };
        let reported = self.lab.state().reported.len();
        let reply = match fault {
            Fault::None | Fault::LoseReply => {
                Some(self.lab.state().bucket.serve(&request)).filter(|_| fault == Fault::None)
            }
            Fault::Refuse(status, code) => Some(refusal(status, code)),
            Fault::Kill => None,
        };
        reply.into_iter().for_each(move |it| reply_to.send(it).unwrap());
        writer.next = writer.requests.iter().find(|_| fault != Fault::Kill);
        if writer.next.is_none() {
            writer.has_succeeded = writer.thread.take().unwrap().join().unwrap();
            let output = &self.lab.state().output;
            assert!(!output.contains("damaged"), "{}: {output}", self.name);
        }
        let is_change = request.method() == Method::DELETE
            || request.method() == Method::PUT && request.uri().path().contains("manifest");
        if is_change || self.lab.state().reported.len() > reported {
            self.check();
        }
        true
    }

    /// Handles up to `count` requests. Returns false if the writer had fewer.
    fn advance(&mut self, writer: &mut Writer, count: usize) -> bool {
        (0..count).all(|_| self.step(writer, Fault::None))
    }

    fn check(&mut self) {
        let lab = self.lab.fork();
        lab.state().bucket.page_keys = None;
        self.ever_finished.extend(lab.directory(lab.transport()).contents().unwrap().finished());
        let restore = |id| lab.restore(id).unwrap_or_else(|error| panic!("{}: {id:?}: {error:#}", self.name));
        let reported = lab.state().reported.clone();
        for &(id, version) in &reported {
            if self.ever_finished.iter().filter(|it| it.number > id.number).count() < self.keep {
                assert_eq!(restore(Some(id)), version, "{}", self.name);
            }
        }
        if !reported.is_empty() {
            restore(None);
        }
    }

    /// Checks that the next backup succeeds, and that the retention leaves nothing of the failed ones.
    fn finish(self) {
        let lab = Lab { keep: None, ..self.lab }.back_up(1);
        let lab = Lab { keep: Some(1), ..lab }.back_up(1);
        let keys = Vec::from_iter(lab.state().bucket.objects.keys().cloned());
        assert!(keys.len() == 2 && lab.restore(None).is_ok(), "{}: {keys:?}", self.name);
    }
}

#[test]
fn backup_and_its_retention_survive_a_kill_at_each_request() {
    let before = Lab { keep: Some(2), uses_parts: true, ..Lab::default() }.back_up(3);
    for at in 0.. {
        let lab = before.fork();
        let mut run = Run::new(lab.clone(), format!("request {at}"));
        let mut writer = Writer::start(lab.clone());
        if !run.advance(&mut writer, at) || !run.step(&mut writer, Fault::Kill) {
            return lab.assert_said("old backups deleted: 2");
        }
        run.finish();
        assert!(lab.state().bucket.uploads.is_empty(), "request {at}");
    }
}

#[test]
fn failed_request_causes_no_full_backup_and_a_passing_one_no_error() {
    let before = Lab { keep: Some(2), ..Lab::default() }.back_up(3);
    for fault in REFUSALS {
        for at in 0.. {
            let mut run = Run::new(before.fork(), format!("{fault:?} at request {at}"));
            let mut writer = Writer::start(run.lab.clone());
            if !run.advance(&mut writer, at) || !run.step(&mut writer, fault) {
                break;
            }
            run.advance(&mut writer, usize::MAX);
            assert!("FiFi".starts_with(&run.lab.state().kinds), "{}", run.name);
            assert!(writer.has_succeeded || !matches!(fault, Fault::Refuse(524, _)), "{}", run.name);
        }
    }
}

#[test]
fn write_once_bucket_takes_a_backup_whichever_reply_is_lost() {
    let before = Lab { keep: Some(9), uses_parts: true, ..Lab::default() }.back_up(1);
    before.state().bucket.is_write_once = true;
    for at in 0.. {
        let mut run = Run::new(before.fork(), format!("request {at}"));
        let mut writer = Writer::start(run.lab.clone());
        if !run.advance(&mut writer, at) || !run.step(&mut writer, Fault::LoseReply) {
            break;
        }
        run.advance(&mut writer, usize::MAX);
        assert!(writer.has_succeeded && run.lab.state().kinds == "Fi", "request {at}");
    }
}

#[test]
fn incremental_backup_fails_or_keeps_its_chain_at_each_request_of_a_full_one() {
    let before = Lab { keep: Some(1), ..Lab::default() }.back_up(1);
    let mut outcomes = BTreeSet::new();
    for at in 0.. {
        let mut run = Run::new(before.fork(), format!("request {at}"));
        let [mut incremental, mut full] = [None, Some(1)].map(|keep| Writer::start(Lab { keep, ..run.lab.clone() }));
        while incremental.next.as_ref().unwrap().0.method() != Method::PUT {
            run.advance(&mut incremental, 1);
        }
        let has_more = run.advance(&mut full, at);
        run.advance(&mut incremental, usize::MAX);
        run.advance(&mut Writer::start(Lab { keep: None, ..run.lab.clone() }), usize::MAX);
        run.advance(&mut full, usize::MAX);
        outcomes.insert(incremental.has_succeeded);
        if !has_more {
            break;
        }
    }
    assert_eq!(outcomes.len(), 2);
}

#[test]
fn upload_of_a_killed_writer_is_aborted_after_a_day() {
    let lab = Lab { keep: Some(9), uses_parts: true, ..Lab::default() };
    let mut run = Run::new(lab.clone(), String::new());
    let mut writer = Writer::start(lab.clone());
    while lab.state().bucket.uploads.is_empty() {
        run.advance(&mut writer, 1);
    }
    run.step(&mut writer, Fault::Kill);
    for (now, uploads) in [(DAY - 1, 1), (DAY + 1, 0)] {
        lab.state().bucket.now = now;
        lab.try_backup().unwrap();
        assert_eq!(lab.state().bucket.uploads.len(), uploads);
    }
}

/// `SHIMAI_S3_SEEDS` sets the number of runs.
#[test]
fn two_writers_with_kills_and_failing_requests_lose_no_reported_backup() {
    for seed in 1..=std::env::var("SHIMAI_S3_SEEDS").map_or(8, |it| it.parse().unwrap()) {
        let mut random = fastrand::Rng::with_seed(seed);
        let keep = random.u32(1..=3);
        let settings = ["", "max_attempts=1"][random.usize(..2)];
        let lab = Lab { keep: Some(keep), uses_parts: random.bool(), settings, ..Lab::default() };
        lab.state().bucket.page_keys = random.bool().then(|| random.usize(2..6));
        let start = |random: &mut fastrand::Rng| {
            let keep = [None, Some(keep), Some(keep), Some(keep + 1)][random.usize(..4)];
            Writer::start(Lab { keep, is_full: random.u8(..5) == 0, ..lab.clone() })
        };
        let mut run = Run::new(lab.clone(), format!("seed {seed}"));
        let mut writers = [(); 2].map(|()| start(&mut random));
        let mut turn = 0;
        let turn_length = random.usize(2..40);
        let fault_interval = random.usize(60..400);
        for _ in 0..350 {
            turn ^= usize::from(random.usize(..turn_length) == 0);
            let fault = match random.usize(..fault_interval) {
                index @ 0..3 => REFUSALS[index],
                3 | 4 => Fault::Kill,
                5 => Fault::LoseReply,
                _ => Fault::None,
            };
            if !run.step(&mut writers[turn], fault) {
                writers[turn] = start(&mut random);
            }
        }
        for writer in &mut writers {
            run.advance(writer, usize::MAX);
        }
        run.finish();
    }
}
