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

use std::path::PathBuf;

use tokio::sync::watch;
use tonic::transport::Server;
use tonic::{Response, Status};

use self::registration::{Plugin, until_failed};
use self::socket::{listen, parse_endpoint};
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
    let (_file, connections) = listen(&sockets.endpoint).await?;
    tracing::info!("serving the node {} on {}", driver.node(), sockets.endpoint.display());
    let services = Services(driver.clone());
    let csi = Server::builder()
        .add_service(IdentityServer::new(services.clone()))
        .add_service(ControllerServer::new(services.clone()))
        .add_service(NodeServer::new(services))
        .serve_with_incoming(connections);
    tokio::spawn(async move { driver.reopen_published_devices().await });
    tokio::try_join!(async { Ok(csi.await?) }, serve_registration(sockets)).map(drop)
}

/// Creates the socket again after each failed registration, because a kubelet may try only once for each socket.
async fn serve_registration(sockets: &Sockets) -> Result<(), ServeError> {
    let Some(directory) = &sockets.registration_dir else { return Ok(()) };
    loop {
        let (_file, connections) = listen(&directory.join(REGISTRATION_SOCKET)).await?;
        let (has_failed, outcome) = watch::channel(false);
        let service = RegistrationServer::new(Plugin { endpoint: sockets.endpoint.display().to_string(), has_failed });
        let server = Server::builder().add_service(service).serve_with_incoming(connections);
        tokio::select! {
            result = server => return result.map_err(ServeError::Transport),
            () = until_failed(outcome) => {}
        }
    }
}
