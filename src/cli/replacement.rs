//! The commands around a restart of the daemon: `replace-daemon`, `wait-resume`, `ready` and `guard-devices`.

use std::time::{Duration, Instant};

use anyhow::Context;
use shimai_cluster::controller::REPLACEMENT_TIMEOUT;
use shimai_control::private_request::{PrivateRequest, ReplacementStep};
use shimai_control::{HANDOVER_FILE, Response};
use shimai_io::clock;
use shimai_manager::agents::{KernelDevice, check_devices_outlive_daemon, guard_devices, local_devices};

use super::administer::print_failure;
use super::arguments::Common;
use super::client::{ClientError, request_text};

/// How long `wait-resume` waits for a daemon that has crashed to be started again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of a request that does not wait. It is short, because Pacemaker's agent sends one before each action.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The default timeout of `ready`.
const READY_TIMEOUT: Duration = Duration::from_secs(4);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn request(
    common: &Common,
    step: &ReplacementStep,
    timeout: Option<Duration>,
) -> Result<Result<String, Response>, ClientError> {
    request_text(&common.socket(), PrivateRequest::Replacement(step.clone()).encode(), timeout)
}

fn exit_code(failure: Response) -> u8 {
    print_failure(&mut std::io::stderr(), "shimai", failure)
}

pub(super) fn replace_daemon(common: &Common, is_dry_run: bool) -> anyhow::Result<u8> {
    super::daemon_release::check(common)?;
    // An unprivileged daemon may be unable to read the state files of the devices that root has attached.
    if let Err(why) = check_devices_outlive_daemon(&common.run_dir) {
        anyhow::bail!("cannot replace the daemon: {why}");
    }
    let step = if is_dry_run { ReplacementStep::Check } else { ReplacementStep::Start };
    if let Err(failure) = request(common, &step, common.deadline(true))? {
        return Ok(exit_code(failure));
    }
    if is_dry_run {
        tell!("the daemon can be replaced");
        return Ok(0);
    }
    match wait(common, &ReplacementStep::Wait { resource: None }, |_| is_handover_pending(common)) {
        Ok(Ok(_)) => tell!("the new daemon has taken over"),
        Ok(Err(failure)) => return Ok(exit_code(failure)),
        Err(error) => {
            anyhow::bail!("the old daemon has exited, but the new one has not taken over; see its log: {error}")
        }
    }
    Ok(0)
}

pub(super) fn wait_resume(common: &Common, resource: Option<&str>) -> anyhow::Result<u8> {
    let step = ReplacementStep::Wait { resource: resource.map(str::to_owned) };
    let has_waiting_device = || -> anyhow::Result<bool> {
        let mut devices = local_devices(&common.run_dir)?.into_iter();
        Ok(devices.any(|device| device.promotion_id.is_some() && resource.is_none_or(|name| name == device.resource)))
    };
    let failed_devices = || -> anyhow::Result<Vec<KernelDevice>> {
        let mut devices = KernelDevice::all(&common.run_dir)?;
        devices.retain(|device| device.has_failed && resource.is_none_or(|name| name == device.target.resource));
        Ok(devices)
    };
    if !is_handover_pending(common) && !has_waiting_device()? {
        // Nothing is left to wait for, but a running daemon knows whether its takeover has failed.
        let is_known = matches!(request(common, &ReplacementStep::Probe, Some(QUERY_TIMEOUT)), Ok(Ok(_)));
        let failure = is_known.then(|| request(common, &step, Some(QUERY_TIMEOUT)).ok()?.err()).flatten();
        return failure.map_or_else(|| report_failed(failed_devices()?.first()), |failure| Ok(exit_code(failure)));
    }
    let failed_earlier = failed_devices()?;
    match wait(common, &step, |waited| is_handover_pending(common) || waited < RESTART_TIMEOUT)? {
        Ok(true) => {
            // Pacemaker's agent must learn of the takeover, which a device that had failed before it was no part of.
            report_failed(failed_devices()?.iter().find(|device| !failed_earlier.contains(device)))?;
            tell!("the new daemon has taken over");
            Ok(0)
        }
        Ok(false) => report_failed(failed_devices()?.first()),
        Err(failure) => Ok(exit_code(failure)),
    }
}

pub(super) fn ready(common: &Common) -> u8 {
    match request(common, &ReplacementStep::Ready, Some(common.timeout.map_or(READY_TIMEOUT, Duration::from_secs))) {
        Ok(Ok(_)) => return 0,
        Ok(Err(failure)) => tell!("{}", failure.complaint().unwrap_or_default()),
        Err(error) => tell!("{error}"),
    }
    1
}

pub(super) fn guard(common: &Common, limit: Duration) -> anyhow::Result<u8> {
    let guarded = guard_devices(&common.run_dir, limit).map(|()| 0);
    guarded.with_context(|| format!("cannot guard the block devices in the run directory {}", common.run_dir.display()))
}

/// Fails if there is a device. The daemon does not report one that was failed before it started.
fn report_failed(device: Option<&KernelDevice>) -> anyhow::Result<u8> {
    let Some(device) = device else { return Ok(0) };
    let resource = &device.target.resource;
    let volume = device.target.volume;
    anyhow::bail!("the block device of {resource}/{volume} has failed; unmount it and attach it again")
}

/// Whether a daemon has handed over recently, and its successor has not finished.
fn is_handover_pending(common: &Common) -> bool {
    let written = common.run_dir.join(HANDOVER_FILE).metadata().and_then(|file| file.modified());
    written.is_ok_and(|written| written.elapsed().unwrap_or_default() < REPLACEMENT_TIMEOUT)
}

/// Repeats a wait request while no daemon replies and `may_return` holds for the time spent. Returns whether there was any wait.
fn wait(
    common: &Common,
    step: &ReplacementStep,
    may_return: impl Fn(Duration) -> bool,
) -> Result<Result<bool, Response>, ClientError> {
    let began = Instant::now();
    let limit = common.deadline(true);
    let mut has_waited = false;
    let mut was_expected = true;
    loop {
        let left = limit.map(|limit| limit.saturating_sub(began.elapsed()).max(POLL_INTERVAL));
        match request(common, step, left) {
            Ok(reply) => return Ok(reply.map(|text| has_waited || !text.is_empty())),
            Err(error) if !was_expected || limit.is_some_and(|limit| began.elapsed() >= limit) => return Err(error),
            // Ask once more afterwards, because the new daemon may have finished in between.
            Err(_) => (has_waited, was_expected) = (true, may_return(began.elapsed())),
        }
        clock::pause(POLL_INTERVAL);
    }
}
