//! `attach-device`, `detach-device` and `check-device`. Their exit codes are those of an OCF agent.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use shimai_cluster::agents::AgentResult;
use shimai_cluster::status::code;
use shimai_control::private_request::Preview;
use shimai_manager::Device;
use shimai_manager::agents::{DeviceOrigin, FrontEnd, RemovedDevices, ResourceDevices};
use shimai_model::shell;

use super::arguments::{Common, Target, TargetArguments};
use super::configuration::{node, read, resources, volume_configs};

/// Block devices of volumes.
#[derive(Clone, Debug, Subcommand)]
pub enum DeviceCommand {
    /// Create block devices for a Primary's volumes, with the names from the configuration
    #[command(name = "attach-device")]
    Attach {
        /// RESOURCE or RESOURCE/VOLUME
        target: Target,
        /// Use this device path instead; only for a single volume
        #[arg(long, value_name = "PATH")]
        device: Option<PathBuf>,
        /// The kind of device; auto is what shimaid's --device-front-end says
        #[arg(long, value_name = "KIND", default_value_t)]
        #[arg(value_parser = PossibleValuesParser::new(FrontEnd::NAMES).try_map(|name| name.parse::<FrontEnd>()))]
        front_end: FrontEnd,
        /// Continue although the volume is exported for writing, or attached on another node
        #[arg(long)]
        force: bool,
    },
    /// Remove the block devices; this needs neither the daemon nor the configuration
    #[command(name = "detach-device")]
    Detach(TargetArguments),
    /// Read from the block devices; exit with 7 if there are none, or 1 if one fails
    #[command(name = "check-device")]
    Check(TargetArguments),
}

pub(super) fn perform(common: &Common, command: &DeviceCommand) -> anyhow::Result<u8> {
    if let DeviceCommand::Attach { target: Target { resource: Some(name), .. }, force, .. } = command
        && let Some(refusal) =
            super::second_writer::refusal(common, Preview::AttachDevice { resource: name.clone(), is_forced: *force })?
    {
        remark!("{}", refusal.message);
        refusal.advice.iter().for_each(|advice| remark!("next: {advice}"));
        return Ok(code::FAILED);
    }
    let done = block_on(operate(common, &std::path::absolute(&common.run_dir)?, command))?;
    let Err(AgentResult { code, reason, .. }) = done else { return Ok(code::OK) };
    remark!("{}", if reason.is_empty() { "there is no device" } else { &reason });
    Ok(code.unwrap_or(code::FAILED))
}

pub(super) fn block_on<T>(work: impl Future<Output = T>) -> std::io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(work);
    // Do not wait for blocking tasks: a check of a hung device never returns.
    runtime.shutdown_background();
    Ok(done)
}

/// Runs `work`, which needs the volumes for itself, without the automatic devices of a resource. Fails if one is in use.
pub(super) fn without_automatic_devices<T>(
    common: &Common,
    resource: &str,
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let devices = ResourceDevices::find(&common.run_dir, resource, DeviceOrigin::Automatic);
    let removed = block_on(devices.remove_if_unused())??;
    let result = work();
    restore_devices(resource, removed);
    result
}

/// Creates removed devices again, and warns if that fails.
pub(super) fn restore_devices(resource: &str, removed: RemovedDevices) {
    if let Err(why) = block_on(removed.restore()).map_err(anyhow::Error::from).and_then(|done| Ok(done?)) {
        remark!(
            "cannot create the block device again: {why}; run `shimai attach-device {resource}`",
            resource = shell::quote(resource)
        );
    }
}

async fn operate(common: &Common, run_dir: &Path, command: &DeviceCommand) -> Result<(), AgentResult> {
    let (DeviceCommand::Attach { target, .. }
    | DeviceCommand::Detach(TargetArguments { target })
    | DeviceCommand::Check(TargetArguments { target })) = command;
    let resource =
        target.resource.as_deref().ok_or_else(|| AgentResult::because(code::NOT_CONFIGURED, "name one resource"))?;
    let of = |volume| Device::new(run_dir, resource, volume, common.deadline(false).unwrap_or_default());
    let present = target.volume.map_or_else(|| Device::volumes(run_dir, resource), |volume| Ok(vec![volume]));
    let present = present.map_err(|error| AgentResult::because(code::FAILED, error.to_string()))?;
    match command {
        DeviceCommand::Attach { device, front_end, .. } => {
            for (volume, name) in device_paths(common, target, device.as_deref())? {
                of(volume)?.with_front_end(*front_end).attach(&name).await?;
            }
        }
        DeviceCommand::Detach(_) => {
            for volume in present {
                of(volume)?.detach().await?;
            }
        }
        DeviceCommand::Check(_) if present.is_empty() => return Err(AgentResult::of(code::NOT_RUNNING)),
        DeviceCommand::Check(_) => {
            for volume in present {
                of(volume)?.check().await?;
            }
        }
    }
    Ok(())
}

fn device_paths(common: &Common, target: &Target, given: Option<&Path>) -> Result<Vec<(u16, PathBuf)>, AgentResult> {
    let in_catalog = |name: &str| volume_configs(common, Some(name)).pop()?.resolve(name, &node(common).ok()?).ok();
    // The file of an adopted volume comes first, because only that can name the device.
    let is_in_files = |name: &str| read(common).is_ok_and(|config| config.resources().iter().any(|it| it.name == name));
    let selected = match target.resource.as_deref().filter(|name| !is_in_files(name)).and_then(in_catalog) {
        Some(resource) => vec![resource],
        None => resources(common, target).ok().and_then(Result::ok).map(|it| it.resources).unwrap_or_default(),
    };
    let volumes =
        selected.iter().flat_map(|it| &it.volumes).filter(|it| target.volume.is_none_or(|only| only == it.number.0));
    let named = volumes.map(|it| (it.number.0, Device::configured_name(it.device_name.as_deref(), it.minor)));
    match (&named.collect::<Vec<_>>()[..], given) {
        ([], _) => Err(AgentResult::because(code::NOT_INSTALLED, format!("this node's configuration has no {target}"))),
        (all, None) => Ok(all.to_vec()),
        ([(volume, _)], Some(name)) if name.is_absolute() => Ok(vec![(*volume, name.into())]),
        _ => Err(AgentResult::because(
            code::NOT_CONFIGURED,
            "--device needs an absolute path and a single RESOURCE/VOLUME",
        )),
    }
}
