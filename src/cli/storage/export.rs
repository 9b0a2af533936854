//! `volume export`: creates the client's credentials, sends its certificate to the cluster, and prints how the client connects.
//!
//! Invariant: the client's key is durable before the request is sent, and never reaches the daemon.

mod credentials;
mod instructions;

use std::path::PathBuf;

use clap::{Args, ValueHint};
use serde::Serialize;
use shimai_api::action::ExportVolume;
use shimai_api::{Action, ApiError, Change, ErrorKind, Reply, build};
use shimai_cluster::catalog::check_name;
use shimai_watch::storage_view::api_error;

use self::credentials::Credentials;
use self::instructions::Instructions;
use super::flags::{Invocation, VolumeFlags};
use super::{call, fetch_view, output};
use crate::arguments::Common;

// The arguments of `volume export`. clap would show a doc comment as the help of the command.
#[derive(Clone, Debug, Args)]
pub struct ExportArguments {
    /// Name of the volume
    name: String,
    /// Name of the client; one client uses the same credentials for all its volumes
    #[arg(long, value_name = "NAME")]
    client: String,
    /// The directory with the client's credentials, which are created for a new client; by default ./CLIENT
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    credentials: Option<PathBuf>,
    /// Let the client only read; without an option, an export keeps its access
    #[arg(long)]
    read_only: bool,
    /// Let the client of a read-only export write
    #[arg(long, conflicts_with = "read_only")]
    read_write: bool,
    /// Let several connections write at once, as a live migration needs
    #[arg(long, conflicts_with = "read_only")]
    shared: bool,
    /// Let only one connection of a shared export write, as after a live migration
    #[arg(long, conflicts_with = "shared")]
    exclusive: bool,
    /// An IP address or DNS name that leads to any node, such as another volume's virtual IP; by default the volume's own
    #[arg(long, value_name = "HOST")]
    address: Option<String>,
    /// The TCP port; by default 10808
    #[arg(long)]
    port: Option<u16>,
    #[command(flatten)]
    flags: VolumeFlags,
}

/// What the command prints.
#[derive(Serialize)]
struct Output {
    #[serde(flatten)]
    change: Box<Change>,
    #[serde(flatten)]
    instructions: Instructions,
    #[serde(skip)]
    credentials_note: String,
}

/// Runs the command and returns its exit code.
pub(super) fn perform(common: &Common, arguments: ExportArguments) -> u8 {
    let format = arguments.flags.format();
    if arguments.flags.is_dry_run() {
        return match prepare(common, arguments) {
            Ok((invocation, _)) => super::run(common, &invocation),
            Err(error) => output::print_error(&error, format),
        };
    }
    match export(common, arguments) {
        Err(error) => return output::print_error(&error, format),
        Ok(output) if format.json => output::print_json(&output),
        Ok(Output { change, instructions, credentials_note }) => {
            change.lines().chain([credentials_note.as_str()]).for_each(|line| tell!("{line}"));
            tell!(
                "libvirt before 9.2 drops <reconnect> without a message, so its guests get I/O errors at each move and grow"
            );
            emit!("\n{instructions}");
        }
    }
    0
}

/// Opens or creates the credentials, and builds the request with their certificate.
fn prepare(common: &Common, arguments: ExportArguments) -> Result<(Invocation, Credentials), ApiError> {
    let ExportArguments { name, client, credentials, read_only, read_write, shared, exclusive, address, port, flags } =
        arguments;
    check_name("client", &client).map_err(api_error)?;
    let view = fetch_view(&common.socket(), common.deadline(false))?;
    let is_known = view.export_clients.contains(&client);
    let directory = credentials.unwrap_or_else(|| client.clone().into());
    let credentials = match flags.is_dry_run() {
        true => Credentials::open_without_writing(&directory, &client, !is_known)?,
        false => Credentials::open(&directory, &client, !is_known)?,
    };
    let certificate = credentials.certificate();
    // A daemon of release 0.5.0 makes an export writable unless the request says otherwise.
    let mut exports = view.volumes.iter().filter(|volume| volume.name == name).flat_map(|volume| &volume.exports);
    let stays_read_only = !read_write && !shared && exports.any(|it| it.client == client && it.is_read_only);
    let read_only = (read_only || stays_read_only).then_some(true).or(read_write.then_some(false));
    let shared = shared.then_some(true).or(exclusive.then_some(false));
    let action = build!(ExportVolume { volume: name, client, certificate, read_only, shared, address, port });
    Ok((flags.invoke(Action::ExportVolume(action)), credentials))
}

fn export(common: &Common, arguments: ExportArguments) -> Result<Output, ApiError> {
    let ExportArguments { name, client, .. } = arguments.clone();
    let (Invocation { request, .. }, credentials) = prepare(common, arguments)?;
    let credentials_note = credentials.note(&client);
    let reply = call(&common.socket(), &request, common.deadline(true), &mut drop).inspect_err(|error| {
        use ErrorKind::{Busy, Conflict, InUse, Invalid, NotFound, Refused, Unsupported};
        // After any other error the export may exist.
        if [Busy, Conflict, InUse, Invalid, NotFound, Refused, Unsupported].contains(&error.kind)
            && error.operation.is_none()
        {
            credentials.remove_if_new();
        }
    })?;
    let missing =
        || ApiError::new(ErrorKind::Conflict, format!("the export of {name} has been removed in the meantime"));
    let Reply::Change(change) = reply else { return Err(missing()) };
    let (export, authority) = change.export.as_ref().zip(change.authority.as_ref()).ok_or_else(missing)?;
    credentials.trust(authority)?;
    let instructions = Instructions::new(&name, export, &credentials.directory().to_string_lossy());
    Ok(Output { change, instructions, credentials_note })
}
