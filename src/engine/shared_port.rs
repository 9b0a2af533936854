//! One TCP port that serves every resource by export name: that of `--nbd-shared-listen`, or the export port.
//!
//! A task on the control threads negotiates with each client, and asks the resources about their exports as it goes.
//! When the client opens an export, the socket moves to that resource's thread with its TLS session and the options
//! agreed so far. Requests never pass through here, so they cost the same as on a resource's own port.
//!
//! On the export port, an [`ExportCluster`] admits each client, and takes those of volumes whose Primary is another node.
//!
//! Invariants: the port has no default export, so a client reaches only the volume that it names; the resource answers
//! the option that opens the export itself, and applies its own limits and access rules to it.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nix::sys::socket::{setsockopt, sockopt};
use rustls::ServerConnection;
use rustls::pki_types::CertificateDer;
use shimai_io::descriptor_limit::percent_in_use;
use shimai_io::random::random_u64;
use shimai_io::task::spawn;
use shimai_io::tcp::{self, StreamOptions};
use shimai_io::watched::Watched;
use shimai_nbd::terms::Suffix;
use shimai_nbd::wire::{OptionHeader, OptionKind};
use shimai_nbd::{Export, ExportLookup, Limits, Output, Session, Tls};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::handle::{Control, EngineError, ResourceMailbox};
use super::nbd::access::{NbdTls, Origin, not_exported};
use super::nbd::client::NEGOTIATION_TIMEOUT;
use super::nbd::export_connections::{ExportConnection, ExportPeer};
use super::nbd::listener::EXPORT_CLIENT_OPTIONS;
use super::nbd::registry::SessionGuard;
use super::nbd::server::RESERVED_PERCENT;

/// Clients that may negotiate at once. Beyond that the oldest is closed, so silent connections keep nobody out.
const NEGOTIATING_MAX: usize = 1024;
/// How long a resource may take to describe its exports. One that hangs must not hide the others.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed accept, which would fail again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);
/// How long the export port waits for a promotion to finish, or for a client's previous connection to drain. QEMU pauses for a second
/// after a refusal.
const REFUSAL_DELAY: Duration = Duration::from_millis(750);
const REFUSAL_POLL_INTERVAL: Duration = Duration::from_millis(25);
const CLIENT_FLAGS_BYTES: usize = 4;

/// A running resource, as the shared port reaches it.
#[derive(Clone)]
pub struct ExportSource {
    pub(super) resource: String,
    pub(super) mailbox: ResourceMailbox,
    /// Whether the daemon restarts the resource. A client that names one of its exports then waits for the next thread.
    pub is_restarting: bool,
}

impl std::fmt::Debug for ExportSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExportSource").field("resource", &self.resource).finish_non_exhaustive()
    }
}

/// Lists the running resources that a client with this certificate may ask about.
pub type Sources = Arc<dyn Fn(Option<&CertificateDer<'static>>) -> Vec<ExportSource> + Send + Sync>;

/// The result of a method of [`ExportCluster`].
pub type Decision<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The decisions of the export port that need the cluster, which the engine does not know.
pub trait ExportCluster: std::fmt::Debug + Send + Sync {
    /// The IP address by which the cluster knows a client that has connected from `client` to `server`.
    fn client_address(&self, client: IpAddr, server: IpAddr) -> IpAddr;

    /// Resets the connections to a volume that the host of `peer` has lost in a restart, and that would keep `peer` out.
    fn reset_dead_writers<'a>(&'a self, volume: &'a str, peer: &'a ExportPeer) -> Decision<'a, ()>;

    /// Whether this node must forward the client to the Primary of a volume.
    fn is_remote<'a>(&'a self, volume: &'a str, peer: &'a ExportPeer) -> Decision<'a, bool>;

    /// Connects a client with the Primary, which calls [`serve_forwarded`].
    fn forward(&self, client: RemoteClient);

    /// Records a connection that is about to open a volume. The error is the refusal for the client.
    fn admit<'a>(
        &'a self,
        volume: &'a str,
        connection: ExportConnection,
    ) -> Decision<'a, Result<SessionGuard, Box<dyn std::error::Error + Send + Sync>>>;
}

/// A client of the export port whose volume has its Primary on another node.
#[derive(Debug)]
pub struct RemoteClient {
    pub volume: String,
    pub peer: ExportPeer,
    pub stream: TlsStream<TcpStream>,
    /// The client's flags and the options that have been answered.
    pub replayed: Vec<u8>,
    /// The option that names the volume. It has not been answered.
    pub option: Vec<u8>,
}

/// A message to a resource's thread.
pub(super) enum SharedPortMessage {
    /// Serve the connection of a forwarded attachment.
    Forwarded(Box<crate::ForwardedClient>),
    /// Describe the export of that name, or all exports, as a client with this certificate sees them.
    Describe {
        name: Option<String>,
        origin: Origin,
        certificate: Option<CertificateDer<'static>>,
        peer: Option<Box<ExportPeer>>,
        reply: oneshot::Sender<Vec<Export>>,
    },
    /// Serve this client from here on.
    Client { socket: OwnedFd, negotiated: Box<Negotiated> },
}

/// What a resource needs to continue a negotiation.
pub(super) struct Negotiated {
    pub(super) origin: Origin,
    pub(super) tls: Option<ServerConnection>,
    pub(super) peer: Option<Box<ExportPeer>>,
    pub(super) session: Option<SessionGuard>,
    /// The client's flags and the options that affect the session. They have been answered.
    pub(super) replayed: Bytes,
    /// The option that opens the export, and whatever has been received behind it.
    pub(super) unprocessed: Bytes,
}

/// A TCP listener that several resources share.
#[derive(Debug)]
pub struct SharedPort {
    listener: TcpListener,
    /// Set on the export port.
    cluster: Option<Arc<dyn ExportCluster>>,
    /// With the port that the kernel chose, if 0 was asked for.
    pub address: SocketAddr,
}

impl SharedPort {
    /// Must be called on a tokio runtime.
    pub fn open(address: SocketAddr) -> Result<Self, EngineError> {
        let socket = tcp::listener(address, &StreamOptions::default())?;
        tcp::set_nonblocking(&socket, true)?;
        let address = tcp::local_address(&socket)?;
        let listener = TcpListener::from_std(socket.into())
            .map_err(|source| EngineError::System { action: "listen on --nbd-shared-listen", source })?;
        Ok(Self { listener, cluster: None, address })
    }

    /// Like [`Self::open`], for a port on which a client opens only the volumes that are exported to its certificate.
    pub fn open_for_exports(address: SocketAddr, cluster: Arc<dyn ExportCluster>) -> Result<Self, EngineError> {
        let port = Self { cluster: Some(cluster), ..Self::open(address)? };
        // Connections inherit the keepalive, so it also covers those that a hung daemon never accepts.
        tcp::configure(&port.listener, &EXPORT_CLIENT_OPTIONS)?;
        // A client can connect just before its virtual IP is removed. Only a transparent socket can still send from that address, so
        // that the client does not wait forever. A daemon that may not set the option cannot have a virtual IP either.
        let _ = setsockopt(&port.listener, sockopt::IpTransparent, &true);
        Ok(port)
    }

    /// Accepts clients until the future is dropped.
    pub async fn serve(self, tls: Option<NbdTls>, sources: Sources) {
        let mut negotiating: VecDeque<JoinHandle<()>> = VecDeque::new();
        loop {
            let (stream, from) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "a connection to the shared NBD port was not accepted");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            negotiating.retain(|task| !task.is_finished());
            if negotiating.len() >= NEGOTIATING_MAX || percent_in_use(&stream) >= RESERVED_PERCENT {
                // With no silent client to close, the new one is closed.
                let Some(oldest) = negotiating.pop_front() else { continue };
                oldest.abort();
            }
            let client = timeout(
                NEGOTIATION_TIMEOUT,
                negotiate(stream, self.cluster.clone(), tls.clone(), Arc::clone(&sources)),
            );
            negotiating.push_back(spawn(async move {
                if let Err(error) = client.await.unwrap_or_else(|late| Err(late.into())) {
                    tracing::debug!(%from, %error, "a client of the shared NBD port opened no export");
                }
            }));
        }
    }
}

/// Negotiates with one client and hands it to its resource.
async fn negotiate(
    mut stream: TcpStream,
    cluster: Option<Arc<dyn ExportCluster>>,
    tls: Option<NbdTls>,
    sources: Sources,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let [client, server] =
        [stream.peer_addr()?, stream.local_addr()?].map(|it| SocketAddr::new(it.ip().to_canonical(), it.port()));
    let mut negotiation = SharedNegotiation::new(NbdTls::offer(tls.as_ref()), cluster, sources);
    negotiation.send_greeting(&mut stream).await?;
    if let NegotiationEnd::Open(source, option) = negotiation.handle_options(&mut stream).await? {
        return negotiation.hand_over(&source, stream, None, option);
    }
    let config = tls.ok_or(io::ErrorKind::Unsupported)?.config.current();
    let stream = TlsAcceptor::from(config).accept(stream).await?;
    negotiation.certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
    if let Some((certificate, cluster)) = negotiation.certificate.clone().zip(negotiation.cluster.clone()) {
        let client = SocketAddr::new(cluster.client_address(client.ip(), server.ip()), client.port());
        negotiation.peer =
            Some(Box::new(ExportPeer { session: random_u64()?, certificate, client, server, via: None }));
    }
    // Nothing that was agreed in plain text counts behind STARTTLS.
    negotiation.options_to_replay.clear();
    negotiation.finish(stream).await
}

/// Continues the negotiation of a [`RemoteClient`] that another member has forwarded, and hands it to its resource.
pub async fn serve_forwarded(
    stream: TlsStream<TcpStream>,
    peer: ExportPeer,
    replayed: Vec<u8>,
    cluster: Arc<dyn ExportCluster>,
    sources: Sources,
) -> io::Result<()> {
    let mut negotiation = SharedNegotiation::new(Tls::Started, Some(cluster), sources);
    negotiation.feed(Bytes::copy_from_slice(&replayed), &DescribedExports::default());
    negotiation.certificate = Some(peer.certificate.clone());
    (negotiation.peer, negotiation.prefix) = (Some(Box::new(peer)), replayed);
    timeout(NEGOTIATION_TIMEOUT, negotiation.finish(stream)).await?
}

/// How a run of options ends, unless the connection does.
enum NegotiationEnd {
    StartTls,
    /// This option, which has not been answered, opens an export of this resource.
    Open(ExportSource, Vec<u8>),
    /// This option, which has not been answered, is about this volume of another node.
    Forward(String, Vec<u8>),
}

struct SharedNegotiation {
    session: Session,
    cluster: Option<Arc<dyn ExportCluster>>,
    sources: Sources,
    certificate: Option<CertificateDer<'static>>,
    peer: Option<Box<ExportPeer>>,
    admitted: Option<SessionGuard>,
    /// The client's flags, and the options that a forwarding member has answered.
    prefix: Vec<u8>,
    /// The options that the resource's session has to replay, in order.
    options_to_replay: Vec<(OptionKind, Vec<u8>)>,
}

impl SharedNegotiation {
    fn new(tls: Tls, cluster: Option<Arc<dyn ExportCluster>>, sources: Sources) -> Self {
        Self {
            session: Session::with_tls(Limits::default(), tls),
            cluster,
            sources,
            certificate: None,
            peer: None,
            admitted: None,
            prefix: vec![0; CLIENT_FLAGS_BYTES],
            options_to_replay: Vec::new(),
        }
    }

    fn origin(&self) -> Origin {
        if self.cluster.is_some() { Origin::ExportPort } else { Origin::Network }
    }

    fn replayed(&self) -> Vec<u8> {
        self.prefix.iter().chain(self.options_to_replay.iter().flat_map(|(_, option)| option)).copied().collect()
    }

    /// Handles the options behind STARTTLS, and passes the client on.
    async fn finish(mut self, mut stream: TlsStream<TcpStream>) -> io::Result<()> {
        match self.handle_options(&mut stream).await? {
            NegotiationEnd::StartTls => Err(io::ErrorKind::InvalidData.into()),
            NegotiationEnd::Open(source, mut unprocessed) => {
                let (stream, mut connection) = stream.into_inner();
                // This ends with `WouldBlock` when all that was decrypted has been taken.
                let _ = connection.reader().read_to_end(&mut unprocessed);
                self.hand_over(&source, stream, Some(connection), unprocessed)
            }
            NegotiationEnd::Forward(volume, option) => {
                let replayed = self.replayed();
                let (cluster, peer) = self.cluster.zip(self.peer).expect("only the export port forwards");
                cluster.forward(RemoteClient { volume, peer: *peer, stream, replayed, option });
                Ok(())
            }
        }
    }

    /// The volume of an export name, if its Primary is another node. A connection is forwarded only once.
    async fn remote_volume(&self, name: Option<&str>) -> Option<String> {
        let volume = name?.split('/').next()?;
        let peer = self.peer.as_ref().filter(|peer| peer.via.is_none())?;
        self.cluster.as_ref()?.is_remote(volume, peer).await.then(|| volume.to_owned())
    }

    /// The resource that has an export. If that resource is restarting, it waits for the end of the restart.
    async fn owner_of(&self, export: &str) -> Option<ExportSource> {
        loop {
            let source = owner((self.sources)(self.certificate.as_ref()), export)?;
            if !source.is_restarting {
                return Some(source);
            }
            sleep(REFUSAL_POLL_INTERVAL).await;
        }
    }

    /// Only the member to which the client has connected has the sockets of its earlier connections.
    async fn reset_dead_writers(&self, name: Option<&str>) {
        let (Some(cluster), Some(peer)) = (&self.cluster, &self.peer) else { return };
        if let Some(volume) = name.and_then(|name| name.split('/').next()).filter(|_| peer.via.is_none()) {
            cluster.reset_dead_writers(volume, peer).await;
        }
    }

    /// Asks the cluster about a client that the resource would admit, and puts a refusal into `export`.
    async fn admit(&mut self, volume: &str, export: &mut Export, name: &str) {
        let (Some(cluster), Some(peer), None) = (&self.cluster, &self.peer, &export.refusal) else { return };
        let connection = ExportConnection::new(peer, export, Suffix::split(name).1.client.as_deref());
        match cluster.admit(volume, connection).await {
            Ok(session) => self.admitted = Some(session),
            Err(refusal) => export.refusal = Some(refusal.to_string()),
        }
    }

    async fn send_greeting(&mut self, stream: &mut TcpStream) -> io::Result<()> {
        let mut outputs = Vec::new();
        self.session.greeting(&mut outputs);
        send_outputs(outputs, stream).await?;
        stream.read_exact(&mut self.prefix).await?;
        let outputs = self.feed(Bytes::copy_from_slice(&self.prefix), &DescribedExports::default());
        send_outputs(outputs, stream).await
    }

    /// Reads exactly one option at a time, so no byte that belongs to TLS or to the resource is taken from the socket.
    async fn handle_options(
        &mut self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> io::Result<NegotiationEnd> {
        loop {
            let mut option = vec![0; OptionHeader::BYTES];
            stream.read_exact(&mut option).await?;
            let OptionHeader { kind, bytes } = OptionHeader::decode(&mut &option[..]).map_err(io::Error::other)?;
            if bytes > Limits::default().option_bytes_max {
                return Err(io::ErrorKind::InvalidData.into());
            }
            option.resize(OptionHeader::BYTES + bytes as usize, 0);
            stream.read_exact(&mut option[OptionHeader::BYTES..]).await?;

            let name = export_name(kind, &option[OptionHeader::BYTES..]);
            let opens_export = self.peer.is_some() && matches!(kind, OptionKind::GO | OptionKind::EXPORT_NAME);
            self.reset_dead_writers(name).await;
            let deadline = Instant::now() + REFUSAL_DELAY;
            let (mut sources, mut described) = loop {
                if let Some(volume) = self.remote_volume(name).await {
                    return Ok(NegotiationEnd::Forward(volume, option));
                }
                let sources = match name {
                    Some(name) => self.owner_of(name).await.into_iter().collect(),
                    None if kind == OptionKind::LIST => (self.sources)(self.certificate.as_ref()),
                    None => Vec::new(),
                };
                let described = self.describe(&sources, name).await;
                let is_refused = !sources.is_empty() && described.0.iter().any(|export| export.refusal.is_some());
                if !(opens_export && is_refused) || Instant::now() >= deadline {
                    break (sources, described);
                }
                sleep(REFUSAL_POLL_INTERVAL).await;
            };
            if let (true, [source], [export], Some(name)) = (opens_export, &sources[..], &mut described.0[..], name) {
                self.admit(&source.resource, export, name).await;
            }
            let outputs = self.feed(Bytes::copy_from_slice(&option), &described);
            if outputs.iter().any(|output| matches!(output, Output::Opened(_)))
                && let Some(source) = sources.pop()
            {
                // A restart may have begun while the client was being admitted.
                let current = self.owner_of(name.unwrap_or_default()).await;
                let source = current.filter(|it| it.resource == source.resource).unwrap_or(source);
                return Ok(NegotiationEnd::Open(source, option));
            }
            let starts_tls = outputs.contains(&Output::StartTls);
            send_outputs(outputs, stream).await?;
            if starts_tls {
                return Ok(NegotiationEnd::StartTls);
            }
            self.record_option(kind, option);
        }
    }

    fn feed(&mut self, bytes: Bytes, exports: &DescribedExports) -> Vec<Output> {
        let mut outputs = Vec::new();
        self.session.push(bytes);
        self.session.handle(exports, &mut outputs);
        outputs
    }

    fn record_option(&mut self, kind: OptionKind, option: Vec<u8>) {
        match kind {
            // Each one takes back the one before.
            OptionKind::SET_META_CONTEXT => self.options_to_replay.retain(|(earlier, _)| *earlier != kind),
            // With data they were refused.
            OptionKind::STRUCTURED_REPLY | OptionKind::EXTENDED_HEADERS if option.len() == OptionHeader::BYTES => {}
            _ => return,
        }
        self.options_to_replay.push((kind, option));
    }

    /// Asks all of these resources at once.
    async fn describe(&self, sources: &[ExportSource], name: Option<&str>) -> DescribedExports {
        let request_exports = |source: &ExportSource| {
            let (reply, replayed) = oneshot::channel();
            let name = name.map(str::to_owned);
            let certificate = self.certificate.clone();
            source
                .mailbox
                .try_send(Control::SharedPort(SharedPortMessage::Describe {
                    name,
                    origin: self.origin(),
                    peer: self.peer.clone(),
                    certificate,
                    reply,
                }))
                .ok()?;
            Some(replayed)
        };
        let receivers: Vec<_> = sources.iter().filter_map(request_exports).collect();
        let deadline = Instant::now() + DESCRIBE_TIMEOUT;
        let mut exports = Vec::new();
        for replayed in receivers {
            if let Ok(Ok(found)) = timeout_at(deadline, replayed).await {
                exports.extend(found);
            }
        }
        if self.origin() == Origin::ExportPort && sources.is_empty() {
            exports.extend(name.map(|name| not_exported(Suffix::split(name).0)));
        }
        DescribedExports(exports)
    }

    fn hand_over(
        self,
        source: &ExportSource,
        stream: TcpStream,
        tls: Option<ServerConnection>,
        unprocessed: Vec<u8>,
    ) -> io::Result<()> {
        let stream = stream.into_std()?;
        // The resource's ring wants a blocking socket.
        stream.set_nonblocking(false)?;
        let origin = self.origin();
        let replayed = self.replayed().into();
        let unprocessed = unprocessed.into();
        let negotiated =
            Box::new(Negotiated { origin, tls, peer: self.peer, session: self.admitted, replayed, unprocessed });
        let client = SharedPortMessage::Client { socket: stream.into(), negotiated };
        source.mailbox.try_send(Control::SharedPort(client)).map_err(io::Error::other)
    }
}

/// Sends the session's replies. The end of the session is an error.
async fn send_outputs(outputs: Vec<Output>, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    for output in outputs {
        match output {
            Output::Send(bytes) => stream.write_all(&bytes).await?,
            Output::Close(reason) => {
                if reason.is_silent_refusal() {
                    tracing::info!(%reason, "a client of the shared NBD port is closed");
                }
                stream.shutdown().await?;
                return Err(io::Error::other(reason));
            }
            Output::StartTls | Output::Opened(_) | Output::Command(_) => {}
        }
    }
    stream.flush().await
}

/// The export name in an option, with its suffix. If the data is malformed there is none, and the session refuses the option.
fn export_name(kind: OptionKind, data: &[u8]) -> Option<&str> {
    let name = match kind {
        OptionKind::EXPORT_NAME => data,
        OptionKind::INFO | OptionKind::GO | OptionKind::LIST_META_CONTEXT | OptionKind::SET_META_CONTEXT => {
            let (length, rest) = data.split_first_chunk()?;
            rest.get(..u32::from_be_bytes(*length) as usize)?
        }
        _ => return None,
    };
    std::str::from_utf8(name).ok()
}

/// Whether an export name is the resource's name, alone or followed by `/…` or `@TENURE`.
fn belongs_to(export: &str, resource: &str) -> bool {
    export.strip_prefix(resource).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '@']))
}

fn owner(sources: Vec<ExportSource>, export: &str) -> Option<ExportSource> {
    sources.into_iter().filter(|source| belongs_to(export, &source.resource)).max_by_key(|source| source.resource.len())
}

/// The exports that the resources have described for one option.
#[derive(Default)]
struct DescribedExports(Vec<Export>);

impl ExportLookup for DescribedExports {
    fn exports(&self) -> Vec<Export> {
        self.0.clone()
    }

    fn find(&self, name: &str) -> Option<Export> {
        self.0.iter().find(|export| export.name == name).cloned()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn export_belongs_only_to_the_resource_that_it_names() {
        for export in ["db", "db/1", "db@7", "db/0/before-split-brain"] {
            assert!(belongs_to(export, "db"), "{export}");
        }
        for export in ["", "d", "db2", "db2/0", "web/db", "@7"] {
            assert!(!belongs_to(export, "db"), "{export}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn export_name_is_found_only_within_the_option(name in "[a-z/0-9]{0,9}", length in 0_u32..12, tail: [u8; 2]) {
            let data = [&length.to_be_bytes()[..], name.as_bytes(), &tail].concat();
            let found = export_name(OptionKind::GO, &data);
            if length as usize <= name.len() {
                prop_assert_eq!(found, Some(&name[..length as usize]));
            } else if length as usize > name.len() + tail.len() {
                prop_assert_eq!(found, None);
            }
        }
    }
}
