//! The `http` check: one GET request, judged by its status and its body. Over TLS (1.3) any certificate is accepted.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use hyper::Request;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONNECTION, HOST, USER_AGENT};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::identity::unverified_client_config;
use shimai_cluster::agents::AgentResult;
use shimai_cluster::status::code;

/// The most bytes to read from a response body. The expected text is near the beginning, or on a dedicated health page.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Header fields that a response may have; hyper's own limit is 100.
const HEADERS_MAX: usize = 1000;

/// The ASCII characters that a request target must not contain.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'"').add(b'<').add(b'>').add(b'`');

/// The parts of a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ParsedUrl<'a> {
    is_secure: bool,
    host: &'a str,
    port: u16,
    path: &'a str,
    /// The host and port as written in the URL.
    authority: &'a str,
}

/// Fetches a URL and checks the response. `status` is a number or a range, by default `200-399`. The body must include
/// `contains`.
pub(super) async fn check(url: &str, status: Option<&str>, contains: Option<&str>) -> Result<(), AgentResult> {
    let invalid = |what: String| AgentResult::because(code::NOT_CONFIGURED, what);
    let target = target(url)
        .ok_or_else(|| invalid("invalid url: expected http:// or https://, and then HOST[:PORT][/PATH]".into()))?;
    let range = status.unwrap_or("200-399");
    let (first, last) = parse_status_range(range)
        .ok_or_else(|| invalid(format!("invalid status={range:?}: expected a number, or a range such as 200-399")))?;
    let failed = |error: io::Error| AgentResult::because(code::FAILED, format!("{url}: {error}"));
    let (found, body) = fetch(&target, contains).await.map_err(failed)?;
    let no = |what: String| Err(AgentResult::because(code::FAILED, format!("{url}: {what}")));
    if !(first..=last).contains(&found) {
        return no(format!("the status is {found}, not {range}"));
    }
    match contains {
        Some(text) if !String::from_utf8_lossy(&body).contains(text) => {
            no(format!("the response does not contain {text:?}"))
        }
        _ => Ok(()),
    }
}

/// Returns the final status, and the body as far as it was needed to find `wanted`.
async fn fetch(target: &ParsedUrl<'_>, wanted: Option<&str>) -> io::Result<(u16, Vec<u8>)> {
    let stream = TcpStream::connect((target.host, target.port)).await?;
    if !target.is_secure {
        return exchange(Box::new(stream), target, wanted).await;
    }
    let name = ServerName::try_from(target.host.to_owned()).map_err(io::Error::other)?;
    let connector = TlsConnector::from(unverified_client_config().map_err(io::Error::other)?);
    exchange(Box::new(connector.connect(name, stream).await?), target, wanted).await
}

async fn exchange(
    stream: Box<dyn HttpStream>,
    target: &ParsedUrl<'_>,
    wanted: Option<&str>,
) -> io::Result<(u16, Vec<u8>)> {
    let request = Request::get(utf8_percent_encode(target.path, ESCAPED).to_string())
        .header(HOST, target.authority)
        .header(USER_AGENT, "shimai")
        .header(ACCEPT, "*/*")
        .header(CONNECTION, "close")
        .body(String::new())
        .map_err(io::Error::other)?;
    // A health check must not fail a service for sloppy headers that browsers accept.
    let mut options = http1::Builder::new();
    options.title_case_headers(true).max_headers(HEADERS_MAX).ignore_invalid_headers_in_responses(true);
    options.allow_spaces_after_header_name_in_responses(true).allow_obsolete_multiline_headers_in_responses(true);
    let stream = TokioIo::new(WriteFirst { stream, has_written: false, reader: None });
    let (mut sender, connection) = options.handshake(stream).await.map_err(io::Error::other)?;
    let response = async {
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        let status = response.status().as_u16();
        let Some(text) = wanted else { return Ok((status, Vec::new())) };
        Ok((status, read_until(response.into_body(), text.as_bytes()).await))
    };
    // An error of the connection also reaches the response, so only that decides the result.
    let drive = async {
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        result = response => result,
        result = drive => result,
    }
}

/// Reads a body until it contains `wanted`. An error counts as its end, because some servers reset the connection there.
async fn read_until(mut body: Incoming, wanted: &[u8]) -> Vec<u8> {
    let mut read = Vec::new();
    while let Some(Ok(frame)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        let searched = read.len().saturating_sub(wanted.len());
        read.extend_from_slice(&frame.into_data().unwrap_or_default());
        if read.len() >= BODY_BYTES_MAX || read[searched..].windows(wanted.len().max(1)).any(|bytes| bytes == wanted) {
            break;
        }
    }
    read
}

trait HttpStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> HttpStream for T {}

/// A stream that is read only after the first write.
///
/// Minimal health responders send their response without waiting for the request, and hyper rejects such early data.
struct WriteFirst {
    stream: Box<dyn HttpStream>,
    has_written: bool,
    reader: Option<Waker>,
}

impl AsyncRead for WriteFirst {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.has_written {
            self.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for WriteFirst {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.has_written = true;
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

fn target(url: &str) -> Option<ParsedUrl<'_>> {
    let (is_secure, rest) = match url.strip_prefix("https://") {
        Some(rest) => (true, rest),
        None => (false, url.strip_prefix("http://")?),
    };
    let at = rest.find(['/', '?']).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(at);
    let (host, port) = match authority.strip_prefix('[') {
        Some(ipv6) => ipv6.split_once(']')?,
        None => authority.split_at(authority.find(':').unwrap_or(authority.len())),
    };
    let port = match port.strip_prefix(':') {
        Some(port) => port.parse().ok()?,
        None if port.is_empty() => {
            if is_secure {
                443
            } else {
                80
            }
        }
        None => return None,
    };
    let is_plain = !host.is_empty() && !url.contains(|c: char| c.is_whitespace() || c.is_control());
    let path = if path.is_empty() { "/" } else { path };
    (is_plain && path.starts_with('/')).then_some(ParsedUrl { is_secure, host, port, path, authority })
}

fn parse_status_range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some((first.trim().parse().ok()?, last.trim().parse().ok()?)).filter(|(first, last)| first <= last)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[test]
    fn urls_name_host_port_and_path() {
        let case = |url: &str, expected: Option<(&str, u16, &str)>| {
            let found = target(url);
            assert_eq!(found.map(|target| (target.host, target.port, target.path)), expected, "{url}");
        };
        case("http://web/health?x=1", Some(("web", 80, "/health?x=1")));
        case("http://127.0.0.1:8080", Some(("127.0.0.1", 8080, "/")));
        case("http://[::1]:81/", Some(("::1", 81, "/")));
        case("https://web/", Some(("web", 443, "/")));
        for url in
            ["ftp://web/", "web", "http://", "http://:80/", "http://a:b/", "http://a/ b", "http://a?x", "http://[::1]x"]
        {
            case(url, None);
        }
    }

    #[test]
    fn https_check_accepts_any_certificate() {
        let own = rcgen::generate_simple_self_signed(vec!["somebody.else".to_owned()]).unwrap();
        let key = rustls::pki_types::PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
        let provider = std::sync::Arc::clone(unverified_client_config().unwrap().crypto_provider());
        let server = rustls::ServerConfig::builder_with_provider(provider);
        let server = server.with_protocol_versions(&[&rustls::version::TLS13]).unwrap().with_no_client_auth();
        let server = server.with_single_cert(vec![own.cert.der().clone()], key).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("https://{}/health", listener.local_addr().unwrap());
            let serve = async {
                let (socket, _) = listener.accept().await.unwrap();
                let acceptor = tokio_rustls::TlsAcceptor::from(std::sync::Arc::new(server));
                let mut stream = acceptor.accept(socket).await.unwrap();
                let mut request_bytes = vec![0; 4096];
                let length = stream.read(&mut request_bytes).await.unwrap();
                assert!(request_bytes[..length].starts_with(b"GET /health HTTP/1.1\r\n"));
                stream.write_all(b"HTTP/1.1 200 OK\r\n\r\nwell").await.unwrap();
                stream.shutdown().await.unwrap();
            };
            let (result, ()) = tokio::join!(check(&url, None, Some("well")), serve);
            assert_eq!(result, Ok(()));
        });
    }

    /// The server replies before it has read the request, and keeps the connection open.
    #[tokio::test]
    async fn final_response_is_judged_without_waiting_for_the_connection_to_close() {
        let cases = [
            ("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello", Some(200)),
            (
                "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\nhello",
                Some(200),
            ),
            ("HTTP/1.1 503 No\r\nTransfer-Encoding: chunked\r\n\r\n3;x=y\r\nhel\r\n2\r\nlo\r\n0\r\n\r\n", Some(503)),
            ("HTTP/1.0 200 OK\nServer : sloppy\nno colon\n\nhello", Some(200)),
            ("SSH-2.0-OpenSSH\r\n\r\n", None),
        ];
        for (response, status) in cases {
            let (client, mut server) = tokio::io::duplex(4096);
            server.write_all(response.as_bytes()).await.unwrap();
            let found = exchange(Box::new(client), &target("http://web/ä?a=<").unwrap(), Some("hello")).await;
            assert_eq!(found.ok(), status.map(|status| (status, b"hello".to_vec())), "{response}");
            let mut request = String::new();
            server.read_to_string(&mut request).await.unwrap();
            assert!(request.starts_with("GET /%C3%A4?a=%3C HTTP/1.1\r\nHost: web\r\n"), "{request}");
        }
    }
}
