//! Posts a message to a webhook. The URL is a secret, so no error has its user, password, path or query.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Request, StatusCode, Uri};
use percent_encoding::percent_decode_str;
use shimai_client::http::Server;
use shimai_io::task::spawn_blocking;
use tokio::time::timeout;

/// Why a webhook has not accepted a message.
#[derive(Debug, thiserror::Error)]
pub(super) enum WebhookError {
    #[error("the URL of the webhook is invalid")]
    Url,
    #[error("cannot load the certificates for the webhook: {0:#}")]
    Certificates(anyhow::Error),
    #[error("cannot connect to the webhook: {0}")]
    Connect(io::Error),
    #[error("the request to the webhook has failed: {0}")]
    Request(hyper::Error),
    #[error("the webhook has replied with the status {0}")]
    Status(StatusCode),
    #[error("the webhook has replied with a redirection; configure its final URL")]
    Redirected,
    #[error("the webhook has not replied within {0:?}")]
    TimedOut(Duration),
}

pub(super) async fn post(
    url: &str,
    ca_bundle: Option<PathBuf>,
    json: String,
    limit: Duration,
) -> Result<(), WebhookError> {
    let url: Uri = url.parse().map_err(|_| WebhookError::Url)?;
    let request = request(&url, json).ok_or(WebhookError::Url)?;
    let exchange = async {
        let mut connection = server(&url, ca_bundle).await?.connect().await.map_err(WebhookError::Connect)?;
        // The body of the reply is not read, because it may quote the URL.
        match connection.send_request(request).await.map_err(WebhookError::Request)?.status() {
            status if status.is_success() => Ok(()),
            status if status.is_redirection() => Err(WebhookError::Redirected),
            status => Err(WebhookError::Status(status)),
        }
    };
    timeout(limit, exchange).await.unwrap_or(Err(WebhookError::TimedOut(limit)))
}

async fn server(url: &Uri, ca_bundle: Option<PathBuf>) -> Result<Server, WebhookError> {
    let host = url.host().ok_or(WebhookError::Url)?;
    if url.scheme_str() == Some("http") {
        return Ok(Server::new(host, url.port_u16().unwrap_or(80)));
    }
    let server = Server::new(host, url.port_u16().unwrap_or(443));
    let loaded = spawn_blocking(move || server.with_tls(ca_bundle.as_deref())).await;
    loaded.map_err(anyhow::Error::from).flatten().map_err(WebhookError::Certificates)
}

/// A user and a password in the URL become basic authentication.
fn request(url: &Uri, json: String) -> Option<Request<String>> {
    let authority = url.authority()?.as_str();
    let (credentials, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let target = url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()));
    let mut request = Request::post(target).header(HOST, host).header(CONTENT_TYPE, "application/json");
    request = request.header(USER_AGENT, concat!("shimai/", env!("CARGO_PKG_VERSION")));
    if !credentials.is_empty() {
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let pair = Vec::from_iter(percent_decode_str(user).chain([b':']).chain(percent_decode_str(password)));
        request = request.header(AUTHORIZATION, ["Basic", &STANDARD.encode(pair)].join(" "));
    }
    request.body(json).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_has_the_credentials_of_the_url_only_in_its_authorization() {
        for (url, target, host, authorization) in [
            ("https://me:p%40ss@a.example:8443/x?y=z#part", "/x?y=z", "a.example:8443", Some("Basic bWU6cEBzcw==")),
            ("http://token@[::1]", "/", "[::1]", Some("Basic dG9rZW46")),
            ("http://a?key=b", "/?key=b", "a", None),
        ] {
            let request = request(&url.parse().unwrap(), String::new()).unwrap();
            let header = |name| request.headers().get(name).map(|value| value.to_str().unwrap());
            assert_eq!(request.uri().to_string(), target);
            assert_eq!((header(HOST), header(AUTHORIZATION)), (Some(host), authorization), "{url}");
        }
    }
}
