//! The gRPC services and their sockets.
//!
//! The HTTP/2 library refuses a request whose `:authority` is a path. CSI clients send `localhost`, as gRPC prescribes for
//! Unix sockets, but the kubelet's registration client sends the percent-encoded path. An `@` in the socket's name makes
//! that valid, because the directories then count as user information.

mod controller;
mod identity;
mod node;
mod registration;
mod socket;

use std::path::{Path, PathBuf};

use tokio::sync::watch;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::Server;
use tonic::{Response, Status};

use self::registration::{Plugin, until_failed};
use self::socket::{SocketFile, listen, parse_endpoint};
use crate::Driver;
use crate::proto::csi::controller_server::ControllerServer;
use crate::proto::csi::identity_server::IdentityServer;
use crate::proto::csi::node_server::NodeServer;
use crate::proto::registration::registration_server::RegistrationServer;

/// The name of the socket in the kubelet's registration directory.
const REGISTRATION_SOCKET: &str = "csi@shimai.sock";

/// Where the driver listens.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct Sockets {
    /// Socket for the CSI services, as PATH or unix://PATH
    #[arg(long, env = "CSI_ENDPOINT", value_name = "PATH", value_parser = parse_endpoint)]
    pub endpoint: PathBuf,
    /// Register with the kubelet through its directory plugins_registry; it must see the endpoint at the same path
    #[arg(long, value_name = "DIR")]
    pub registration_dir: Option<PathBuf>,
}

/// Why the driver cannot serve.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// A socket cannot be created.
    #[error("cannot listen on {0}: {1}")]
    Listen(PathBuf, std::io::Error),
    /// The server has stopped.
    #[error("the gRPC server has failed: {0}")]
    Transport(#[from] tonic::transport::Error),
}

/// The three CSI services.
#[derive(Clone)]
struct Services(Driver);

type Reply<T> = Result<Response<T>, Status>;

/// Serves until the future is dropped, which removes the sockets.
///
/// # Errors
/// A socket cannot be created, or another process listens on it.
pub async fn serve(sockets: &Sockets, driver: Driver) -> Result<(), ServeError> {
    let socket = listen(&sockets.endpoint).await?;
    tracing::info!("serving the node {} on {}", driver.node(), sockets.endpoint.display());
    let csi = serve_csi(&sockets.endpoint, socket, Services(driver.clone()));
    tokio::spawn(async move { driver.reopen_published_devices().await });
    tokio::try_join!(csi, serve_registration(sockets)).map(drop)
}

/// Serves on `socket`, and creates it again at `path` after each deletion.
async fn serve_csi(
    path: &Path,
    mut socket: (SocketFile, UnixListenerStream),
    services: Services,
) -> Result<(), ServeError> {
    loop {
        let (file, connections) = socket;
        let server = Server::builder()
            .add_service(IdentityServer::new(services.clone()))
            .add_service(ControllerServer::new(services.clone()))
            .add_service(NodeServer::new(services.clone()))
            .serve_with_incoming(connections);
        tokio::select! {
            result = server => return result.map_err(ServeError::Transport),
            () = file.until_deleted() => {}
        }
        // A later drop would remove the new socket.
        drop(file);
        socket = listen(path).await?;
    }
}

/// Creates the socket again after each deletion and each failed registration. A kubelet may try only once for each socket.
async fn serve_registration(sockets: &Sockets) -> Result<(), ServeError> {
    let Some(directory) = &sockets.registration_dir else { return Ok(()) };
    loop {
        let (file, connections) = listen(&directory.join(REGISTRATION_SOCKET)).await?;
        let (has_failed, outcome) = watch::channel(false);
        let service = RegistrationServer::new(Plugin { endpoint: sockets.endpoint.display().to_string(), has_failed });
        let server = Server::builder().add_service(service).serve_with_incoming(connections);
        tokio::select! {
            result = server => return result.map_err(ServeError::Transport),
            () = until_failed(outcome) => {}
            () = file.until_deleted() => {}
        }
    }
}
