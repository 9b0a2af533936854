//! An HTTP request by hand: enough to see whether a server answers, and what. Over TLS (1.3) any certificate will do.

use std::io;

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::identity::unjudged;
use shimai_cluster::agent::Answer;
use shimai_cluster::status::code;

/// Bytes that are read of an answer. What is looked for stands near the beginning, or on a page made for the purpose.
const ANSWER_MAX: usize = 1 << 20;

/// What an URL names.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Target<'a> {
    is_secure: bool,
    host: &'a str,
    port: u16,
    path: &'a str,
    /// Host and port as they were written.
    authority: &'a str,
}

/// Asks for a page. `status` is a number or a range like `200-399`, which is the default; `contains` must stand on the page.
pub(super) async fn check(url: &str, status: Option<&str>, contains: Option<&str>) -> Result<(), Answer> {
    let wrong = |what: String| Answer::because(code::NOT_CONFIGURED, what);
    let target =
        target(url).ok_or_else(|| wrong(format!("url={url:?}: http://HOST[:PORT][/PATH] or https://… is expected")))?;
    let range = status.unwrap_or("200-399");
    let (first, last) = range_of(range)
        .ok_or_else(|| wrong(format!("status={range:?}: a number or a range like 200-399 is expected")))?;
    let failed = |error: io::Error| Answer::because(code::FAILED, format!("{url}: {error}"));
    let answer = ask(&target, contains.is_some()).await.map_err(failed)?;
    let no = |what: String| Err(Answer::because(code::FAILED, format!("{url}: {what}")));
    let Some((found, body)) = read(&answer) else { return no("the answer is no HTTP".into()) };
    if !(first..=last).contains(&found) {
        return no(format!("the status is {found}, not {range}"));
    }
    match contains {
        Some(text) if !String::from_utf8_lossy(&body).contains(text) => no(format!("{text:?} does not stand there")),
        _ => Ok(()),
    }
}

async fn ask(target: &Target<'_>, needs_body: bool) -> io::Result<Vec<u8>> {
    let stream = TcpStream::connect((target.host, target.port)).await?;
    if !target.is_secure {
        return converse(stream, target, needs_body).await;
    }
    let name = ServerName::try_from(target.host.to_owned()).map_err(io::Error::other)?;
    let connector = TlsConnector::from(unjudged().map_err(io::Error::other)?);
    converse(connector.connect(name, stream).await?, target, needs_body).await
}

async fn converse(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    target: &Target<'_>,
    needs_body: bool,
) -> io::Result<Vec<u8>> {
    let Target { path, authority, .. } = target;
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {authority}\r\nUser-Agent: shimai\r\nAccept: */*\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    let mut buffer = vec![0; 8192];
    loop {
        if !needs_body && answer.windows(4).any(|bytes| bytes == b"\r\n\r\n") {
            return Ok(answer);
        }
        match stream.read(&mut buffer).await {
            Ok(count @ 1..) if answer.len() < ANSWER_MAX => answer.extend_from_slice(&buffer[..count]),
            Ok(_) => return Ok(answer),
            // Some servers close roughly once they have said everything.
            Err(_) if !answer.is_empty() => return Ok(answer),
            Err(error) => return Err(error),
        }
    }
}

fn target(url: &str) -> Option<Target<'_>> {
    let (is_secure, rest) = match url.strip_prefix("https://") {
        Some(rest) => (true, rest),
        None => (false, url.strip_prefix("http://")?),
    };
    let at = rest.find(['/', '?']).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(at);
    let (host, port) = match authority.strip_prefix('[') {
        Some(six) => six.split_once(']')?,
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
    (is_plain && path.starts_with('/')).then_some(Target { is_secure, host, port, path, authority })
}

fn range_of(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some((first.trim().parse().ok()?, last.trim().parse().ok()?)).filter(|(first, last)| first <= last)
}

/// Status and body of an answer.
fn read(answer: &[u8]) -> Option<(u16, Vec<u8>)> {
    let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n")?;
    let head = String::from_utf8_lossy(&answer[..end]).to_ascii_lowercase();
    let status = head.strip_prefix("http/1.")?.split_whitespace().nth(1)?.parse().ok()?;
    let body = &answer[end + 4..];
    let is_chunked = head.lines().any(|line| line.starts_with("transfer-encoding:") && line.contains("chunked"));
    Some((status, if is_chunked { joined(body) } else { body.to_vec() }))
}

/// The pieces of a body, as far as they have come.
fn joined(mut body: &[u8]) -> Vec<u8> {
    let mut whole = Vec::new();
    while let Some(end) = body.windows(2).position(|bytes| bytes == b"\r\n") {
        let size = String::from_utf8_lossy(&body[..end]);
        let size = usize::from_str_radix(size.split(';').next().unwrap_or_default().trim(), 16).unwrap_or(0);
        let piece = &body[end + 2..];
        whole.extend_from_slice(&piece[..size.min(piece.len())]);
        match piece.get(size.saturating_add(2)..) {
            Some(rest) if size > 0 => body = rest,
            _ => break,
        }
    }
    whole
}

#[cfg(test)]
mod tests {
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
    fn a_page_is_asked_for_over_tls_whoever_has_signed_the_certificate() {
        let own = rcgen::generate_simple_self_signed(vec!["somebody.else".to_owned()]).unwrap();
        let key = rustls::pki_types::PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
        let provider = std::sync::Arc::clone(unjudged().unwrap().crypto_provider());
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
                let mut asked = vec![0; 4096];
                let length = stream.read(&mut asked).await.unwrap();
                assert!(asked[..length].starts_with(b"GET /health HTTP/1.1\r\n"));
                stream.write_all(b"HTTP/1.1 200 OK\r\n\r\nwell").await.unwrap();
                stream.shutdown().await.unwrap();
            };
            let (answer, ()) = tokio::join!(check(&url, None, Some("well")), serve);
            assert_eq!(answer, Ok(()));
        });
    }

    #[test]
    fn answers_are_read_whole_or_in_pieces() {
        let plain = b"HTTP/1.1 200 OK\r\nServer: x\r\n\r\nhello";
        assert_eq!(read(plain), Some((200, b"hello".to_vec())));
        let pieces = b"HTTP/1.0 503 No\r\nTransfer-Encoding: chunked\r\n\r\n3;x=y\r\nhel\r\n2\r\nlo\r\n0\r\n\r\n";
        assert_eq!(read(pieces), Some((503, b"hello".to_vec())));
        for length in 0..pieces.len() {
            let _ = read(&pieces[..length]);
        }
        assert_eq!(read(b"SSH-2.0-OpenSSH\r\n\r\n"), None);
        assert_eq!(
            read(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\nx"),
            Some((200, b"x".to_vec()))
        );
    }
}
