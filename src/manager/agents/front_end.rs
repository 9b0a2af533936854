//! The kinds of local block device, and the requests with which their users ask the daemon for one.
//!
//! The daemon chooses the front end for all users: `attach-device`, the OCF agents, `disk` and `mount`. A request and its
//! reply are one line of JSON each, on a connection of their own to [`DEVICE_SOCKET`].

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

/// The name of the daemon's socket for device requests, in its run directory.
pub const DEVICE_SOCKET: &str = "devices.sock";

/// The kernel driver that presents a volume as a block device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FrontEnd {
    /// The daemon's default.
    #[default]
    Auto,
    /// A ublk device, which the resource's thread serves directly.
    Ublk,
    /// The kernel's NBD client.
    Nbd,
    /// A loop device over nbdfuse, which does not outlive the daemon.
    Fuse,
}

impl FrontEnd {
    /// The values of the parameter, in the order of the variants.
    pub const NAMES: [&str; 4] = ["auto", "ublk", "nbd", "fuse"];
}

impl fmt::Display for FrontEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAMES[*self as usize])
    }
}

impl FromStr for FrontEnd {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = [Self::Auto, Self::Ublk, Self::Nbd, Self::Fuse].into_iter().find(|it| it.to_string() == name);
        found.ok_or_else(|| format!("invalid front_end={name:?}: expected auto, ublk, nbd or fuse"))
    }
}

/// The volume that a device presents, and the device's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceTarget {
    /// The resource's name.
    pub resource: String,
    /// The volume's number.
    pub volume: u16,
    /// The volume's NBD export name, which may name a tenure.
    pub export: String,
    /// The symbolic link through which services use the device.
    pub link: Option<PathBuf>,
}

/// A request to the daemon.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceRequest {
    /// Create a device.
    Attach {
        /// The path for the device's record.
        record: PathBuf,
        /// What the device presents.
        target: DeviceTarget,
        /// The front end that the user has asked for.
        front_end: FrontEnd,
    },
    /// Whether the daemon serves the device with this token.
    IsServed(u64),
    /// Stop serving the device with this token, and fail it.
    Release(u64),
    /// Create the devices of the configuration for this resource if it is Primary, or for every Primary.
    CreateAutomatic(Option<String>),
}

/// The daemon's reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceReply {
    /// The device is served.
    Served,
    /// The device is not served.
    NotServed,
    /// The daemon cannot create a device of this front end, but the caller may be able to.
    Declined(FrontEnd),
    /// This node lacks what the front end needs.
    Unavailable(String),
    /// The request has failed for this reason.
    Failed(String),
    /// The automatic devices exist, except for those that these messages name.
    Created(Vec<String>),
}

/// Asks the daemon to create the automatic devices of a resource, or of all. Returns a message for each one that is missing.
///
/// # Errors
/// The daemon has not replied within `limit`, or does not know the request.
pub async fn create_automatic_devices(
    run_dir: &Path,
    resource: Option<&str>,
    limit: Duration,
) -> io::Result<Vec<String>> {
    match ask(run_dir, &DeviceRequest::CreateAutomatic(resource.map(str::to_owned)), limit).await? {
        Some(DeviceReply::Created(problems)) => Ok(problems),
        _ => Err(io::Error::other("shimaid is not running, or is too old")),
    }
}

/// Sends a request. Returns `None` if no daemon listens, or if it exits before it replies.
pub(super) async fn ask(run_dir: &Path, request: &DeviceRequest, limit: Duration) -> io::Result<Option<DeviceReply>> {
    let exchange = async {
        let mut stream = UnixStream::connect(run_dir.join(DEVICE_SOCKET)).await?;
        let mut line = serde_json::to_string(request)? + "\n";
        stream.write_all(line.as_bytes()).await?;
        line.clear();
        let bytes = BufReader::new(stream).read_line(&mut line).await?;
        io::Result::Ok((bytes > 0).then(|| serde_json::from_str(&line)).transpose()?)
    };
    use ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound};
    match timeout(limit, exchange).await? {
        Err(error) if matches!(error.kind(), NotFound | ConnectionRefused | ConnectionReset | BrokenPipe) => Ok(None),
        reply => reply,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn front_end_has_the_same_name_in_parameters_and_in_json() {
        for name in FrontEnd::NAMES {
            assert_eq!(serde_json::to_value(name.parse::<FrontEnd>().unwrap()).unwrap(), name);
        }
        assert!("loop".parse::<FrontEnd>().unwrap_err().contains("expected auto, ublk, nbd or fuse"));
    }
}
