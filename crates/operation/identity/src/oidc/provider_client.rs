//! HTTP requests to an OpenID Connect provider. They use TLS unless the provider is on this machine, follow
//! no redirects, and are limited in time and size.

use std::time::Duration;

use reqwest::{Client, RequestBuilder, Url, header, redirect};
use serde_json::Value;
use wharf_tls::http::{self, is_loopback};
use wharf_tls::{MachineRoots, configure_anonymous_client, parse_authorities};

use super::KeySet;
use crate::explain::find_cause;

/// Timeout of a request. Two of them fit into the default timeout of `wharf`.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Largest response in bytes.
const MAX_RESPONSE_SIZE: usize = 1 << 20;

/// Reason why a provider cannot be used. The text contains no secret.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct ProviderError(String);

/// Client of one provider.
pub struct ProviderClient {
    http: Client,
    /// True if the provider is on this machine. Only such a provider needs no TLS.
    is_local: bool,
}

/// URLs of a provider, from its discovery document.
#[derive(Debug)]
pub struct Endpoints {
    /// JSON Web Key Set with the provider's public signing keys.
    pub keys: Url,
    /// Page on which people log in. Providers that only issue tokens to CI jobs have none.
    pub authorization: Option<Url>,
    /// Endpoint that exchanges codes for tokens.
    pub token: Option<Url>,
    /// Endpoint that starts the device flow (RFC 8628).
    pub device_authorization: Option<Url>,
    /// Endpoint that returns claims about the holder of an access token.
    pub user_info: Option<Url>,
}

/// Response with JSON.
pub struct Reply {
    /// True if the status is 2xx.
    pub is_success: bool,
    /// Parsed body.
    pub body: Value,
}

impl ProviderClient {
    /// Returns a client for the provider at `url`. `ca_pem` contains the CAs to trust, or is empty for the
    /// machine's CAs.
    pub fn new(url: &str, ca_pem: &str) -> Result<Self, ProviderError> {
        let is_local = Url::parse(url).is_ok_and(|url| is_loopback(&url));
        let roots = parse_authorities(ca_pem).map_err(|_| {
            ProviderError("the provider's authorities contain no certificate in PEM form".to_owned())
        })?;
        let tls = if ca_pem.is_empty() {
            MachineRoots::new(roots).configure_client()
        } else {
            configure_anonymous_client(roots)
        };
        let builder = http::prepare_client(tls.map_err(|error| ProviderError(error.to_string()))?)
            .user_agent(concat!("wharf/", env!("CARGO_PKG_VERSION")))
            .redirect(redirect::Policy::none())
            .timeout(TIMEOUT);
        let builder = if is_local { builder.no_proxy() } else { builder };
        Ok(Self { http: builder.build().map_err(|error| ProviderError(describe_error(error)))?, is_local })
    }

    /// Parses a URL, and checks that requests to it cannot be read or changed in transit. It must use https.
    /// Only a provider on this machine may use http, and only with a loopback address.
    pub fn parse_url(&self, text: &str) -> Result<Url, ProviderError> {
        let url =
            Url::parse(text).map_err(|error| ProviderError(format!("{text:.200?} is no URL: {error}")))?;
        match url.scheme() {
            "https" => Ok(url),
            "http" if self.is_local && is_loopback(&url) => Ok(url),
            _ => Err(ProviderError(format!(
                "{} does not use https, which only providers on this machine may omit",
                redact_url(&url)
            ))),
        }
    }

    /// Reads the discovery document of an issuer.
    pub async fn discover(&self, issuer: &str) -> Result<Endpoints, ProviderError> {
        let url =
            self.parse_url(&format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/')))?;
        let document = self.get(&url, /* bearer */ None).await?;
        if document["issuer"] != issuer {
            let named = document["issuer"].as_str().unwrap_or_default();
            return Err(ProviderError(format!(
                "{url} names the issuer {named:.200?}, not {issuer:?}; the provider's settings need the exact text"
            )));
        }
        let read_url = |field: &str| document[field].as_str().map(|text| self.parse_url(text)).transpose();
        Ok(Endpoints {
            keys: read_url("jwks_uri")?.ok_or_else(|| ProviderError(format!("{url} has no jwks_uri")))?,
            authorization: read_url("authorization_endpoint")?,
            token: read_url("token_endpoint")?,
            device_authorization: read_url("device_authorization_endpoint")?,
            // An invalid URL is ignored here, because not every login needs this endpoint.
            user_info: read_url("userinfo_endpoint").unwrap_or_default(),
        })
    }

    /// Reads the current keys of an issuer.
    pub async fn fetch_keys(&self, issuer: &str) -> Result<KeySet, ProviderError> {
        let endpoints = self.discover(issuer).await?;
        Ok(KeySet::from_json(&self.get(&endpoints.keys, /* bearer */ None).await?))
    }

    /// Reads a JSON document, with a bearer token if there is one.
    pub async fn get(&self, url: &Url, bearer: Option<&str>) -> Result<Value, ProviderError> {
        let mut request = self.http.get(url.clone());
        if let Some(token) = bearer {
            request = request.bearer_auth(token);
        }
        match send(request, url).await? {
            Reply { is_success: true, body } => Ok(body),
            Reply { is_success: false, body } => Err(ProviderError(format!(
                "{} refuses the request: {:.200}",
                redact_url(url),
                body.to_string()
            ))),
        }
    }

    /// Posts a form. OAuth describes errors in the body, so a response with JSON is `Ok` whatever its status.
    pub async fn post(&self, url: &Url, fields: &[(&str, &str)]) -> Result<Reply, ProviderError> {
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let request =
            self.http.post(url.clone()).header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        send(request.body(form), url).await
    }
}

/// Sends a request, and reads a JSON response of limited size. `url` is only used in error messages.
async fn send(request: RequestBuilder, url: &Url) -> Result<Reply, ProviderError> {
    let place = redact_url(url);
    let failed = |error| ProviderError(format!("cannot read {place}: {}", describe_error(error)));
    let mut response = request.header(header::ACCEPT, "application/json").send().await.map_err(failed)?;
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        if bytes.len() + chunk.len() > MAX_RESPONSE_SIZE {
            return Err(ProviderError(format!(
                "the response of {place} is larger than {MAX_RESPONSE_SIZE} bytes"
            )));
        }
        bytes.extend_from_slice(&chunk);
    }
    let status = response.status();
    let body = serde_json::from_slice(&bytes)
        .map_err(|_| ProviderError(format!("{place} responds with {status} and no JSON")))?;
    Ok(Reply { is_success: status.is_success(), body })
}

/// Returns a URL without its query and password, which may be secret.
fn redact_url(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}

/// Returns the innermost cause of an error. The outer ones only say that a request failed.
fn describe_error(error: reqwest::Error) -> String {
    let error = error.without_url();
    let cause = http::find_cause(&error);
    // If the provider's certificate has an unknown CA, the message also says how to configure that CA.
    match find_cause::<rustls::Error>(&error) {
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
            format!("{cause}; an admin names the authority of its certificate with --ca-file")
        }
        _ => cause,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_providers_may_omit_tls() {
        let local = ProviderClient::new("http://127.0.0.1:9400", "").unwrap();
        for url in ["http://127.0.0.1:1/a", "http://[::1]/", "http://localhost/", "https://id.invalid/"] {
            assert!(local.parse_url(url).is_ok(), "{url}");
        }
        for url in [
            "http://id.invalid/",
            "http://127.0.0.1@id.invalid/",
            "http://localhost.invalid/",
            "file:///a",
            "a",
        ] {
            assert!(local.parse_url(url).is_err(), "{url}");
        }
        assert!(
            ProviderClient::new("https://id.invalid", "").unwrap().parse_url("http://127.0.0.1/").is_err()
        );
    }
}
