//! The address of an OpenTelemetry collector, and the request that delivers metrics to it.

use anyhow::{Context, ensure};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Request, Uri};
use shimai_client::http::Server;

/// The metrics endpoint of an OpenTelemetry collector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtlpEndpoint {
    /// The OTLP collector's address, as `HOST:PORT`.
    pub(crate) address: String,
    path: String,
}

impl OtlpEndpoint {
    /// Parses the collector's base URL, which all OTLP signals share, and appends `/v1/metrics`.
    pub(crate) fn parse(url: &str) -> anyhow::Result<Self> {
        let is_plain = |it: &Uri| it.scheme_str() == Some("http") && it.port().is_some() && !url.contains(['@', '?']);
        let url = url.parse().ok().filter(is_plain).context(
            "expected http://HOST:PORT[/PATH], such as http://localhost:4318; for TLS or passwords, use a \
             collector on this machine",
        )?;
        let address = url.authority().expect("the URL has a host and port").to_string();
        Ok(Self { address, path: format!("{}/v1/metrics", url.path().trim_end_matches('/')) })
    }

    pub(crate) async fn post(&self, body: String) -> anyhow::Result<()> {
        let request = Request::post(&self.path).header(HOST, &self.address).header(CONTENT_TYPE, "application/json");
        let (host, port) = self.address.rsplit_once(':').expect("the address has a port");
        let mut connection = Server::new(host, port.parse()?).connect().await?;
        let status = connection.send_request(request.body(body)?).await?.status();
        ensure!(status.is_success(), "the collector replied {status}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_plain_http_with_a_port() {
        let expected = OtlpEndpoint { address: "[::1]:9090".into(), path: "/otlp/v1/metrics".into() };
        assert_eq!(OtlpEndpoint::parse("http://[::1]:9090/otlp/").unwrap(), expected);
        for url in ["https://a:1", "a:1", "http://a", "http://a:99999", "http://me:secret@a:1", "http://a:1/?b", ""] {
            assert!(OtlpEndpoint::parse(url).unwrap_err().to_string().starts_with("expected http://"), "{url}");
        }
    }
}
