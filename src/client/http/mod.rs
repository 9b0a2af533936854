//! Opens HTTP connections to one server, with or without TLS, for buckets, webhooks and OTLP. It uses no proxy.

mod tls;

use std::error::Error;
use std::io;
use std::path::Path;
use std::time::Duration;

use hyper::body::Body;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use shimai_io::task::spawn;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

pub use self::tls::NoTrustedCertificate;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// The address of a server, and the certificates that it may present.
pub struct Server {
    host: String,
    port: u16,
    tls: Option<TlsConnector>,
}

impl Server {
    /// A server without TLS. `host` is spelled as in a URL.
    #[must_use]
    pub fn new(host: &str, port: u16) -> Self {
        Self { host: host.trim_matches(['[', ']']).to_owned(), port, tls: None }
    }

    /// Requires TLS. It trusts the certificates in `ca_bundle`, or else those of the system, and blocks while it reads them.
    ///
    /// # Errors
    /// The file cannot be read, or there is [no certificate](NoTrustedCertificate).
    pub fn with_tls(self, ca_bundle: Option<&Path>) -> anyhow::Result<Self> {
        Ok(Self { tls: Some(tls::connector(ca_bundle)?), ..self })
    }

    /// Opens a connection, which a task of the current runtime serves until its sender and its responses are dropped.
    ///
    /// # Errors
    /// The server is unreachable, or its certificate is not trusted.
    pub async fn connect<B>(&self) -> io::Result<SendRequest<B>>
    where
        B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        let tcp = timeout(CONNECT_TIMEOUT, TcpStream::connect((self.host.as_str(), self.port))).await??;
        tcp.set_nodelay(true)?;
        let socket: Box<dyn Socket> = match &self.tls {
            Some(tls) => {
                let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
                Box::new(tls.connect(name, tcp).await.map_err(tls::add_advice)?)
            }
            None => Box::new(tcp),
        };
        let (connection, driver) = handshake(TokioIo::new(socket)).await.map_err(io::Error::other)?;
        // The request gets the error.
        spawn(async move { drop(driver.await) });
        Ok(connection)
    }
}
