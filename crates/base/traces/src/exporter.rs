//! Reads the address of the collector from OpenTelemetry's environment variables, and sends spans there.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, Result, bail};
use percent_encoding::percent_decode_str;
use reqwest::{
    Client, Url,
    header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue},
};
use tokio::sync::OnceCell;
use wharf_tls::http::{create_delivery_client, deliver};

use crate::{Span, otlp::encode_request};

/// Longest duration of a request. `wharf` waits for it before it exits.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Largest number of spans in a request.
const BATCH_SIZE: usize = 512;

/// Client of a collector.
pub struct Exporter {
    url: Url,
    headers: HeaderMap,
    ca_pem: String,
    /// Attributes of this program.
    resource: Vec<(String, String)>,
    /// Created for the first request, because it reads the machine's certificates.
    client: OnceCell<Client>,
}

/// The URL and the headers can contain keys.
impl std::fmt::Debug for Exporter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Exporter").finish_non_exhaustive()
    }
}

impl Exporter {
    /// Returns the exporter of `program`, or `None` if the environment names no collector.
    ///
    /// # Errors
    /// If a variable is invalid.
    pub fn from_environment(program: &str) -> Result<Option<Self>> {
        Self::from_variables(program, &|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
    }

    /// Does the work of [`Self::from_environment`]. `read` returns the value of a variable.
    fn from_variables(program: &str, read: &dyn Fn(&str) -> Option<String>) -> Result<Option<Self>> {
        let has_value = |name, value| read(name).is_some_and(|found| found.eq_ignore_ascii_case(value));
        if has_value("OTEL_SDK_DISABLED", "true") || has_value("OTEL_TRACES_EXPORTER", "none") {
            return Ok(None);
        }
        // The variable for traces is a complete URL. The general one is only the base.
        let url = read("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").or_else(|| {
            Some(format!("{}/v1/traces", read("OTEL_EXPORTER_OTLP_ENDPOINT")?.trim_end_matches('/')))
        });
        let Some(url) = url else { return Ok(None) };
        let url = Url::parse(&url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.context("OTEL_EXPORTER_OTLP_ENDPOINT: must be a URL such as http://collector:4318")?;
        // Each option has a variable for traces, which overrides the general one.
        let read_option = |name| {
            read(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
                .or_else(|| read(&format!("OTEL_EXPORTER_OTLP_{name}")))
        };
        if let Some(protocol) = read_option("PROTOCOL").filter(|protocol| protocol != "http/protobuf") {
            bail!(
                "OTEL_EXPORTER_OTLP_PROTOCOL: {protocol} is not supported; use http/protobuf, usually at port 4318"
            );
        }
        let mut headers = HeaderMap::new();
        for (name, value) in parse_pairs(read_option("HEADERS")) {
            let header = HeaderName::try_from(name).ok().zip(HeaderValue::try_from(value).ok());
            let (name, value) =
                header.context("OTEL_EXPORTER_OTLP_HEADERS: must have the form name=value,name=value")?;
            headers.insert(name, value);
        }
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        let read_file = |path: String| {
            std::fs::read_to_string(&path)
                .with_context(|| format!("OTEL_EXPORTER_OTLP_CERTIFICATE: cannot read {path}"))
        };
        let ca_pem = read_option("CERTIFICATE").map(read_file).transpose()?.unwrap_or_default();
        // Later sources override earlier ones.
        let mut resource = BTreeMap::new();
        resource.insert("service.name".to_owned(), program.to_owned());
        resource.insert("service.version".to_owned(), env!("CARGO_PKG_VERSION").to_owned());
        resource.extend(parse_pairs(read("OTEL_RESOURCE_ATTRIBUTES")));
        if let Some(name) = read("OTEL_SERVICE_NAME") {
            resource.insert("service.name".to_owned(), name);
        }
        Ok(Some(Exporter {
            url,
            headers,
            ca_pem,
            resource: resource.into_iter().collect(),
            client: OnceCell::new(),
        }))
    }

    /// Sends spans that have ended.
    ///
    /// # Errors
    /// If the collector does not accept them.
    pub async fn export(&self, spans: &[Span]) -> Result<()> {
        let create_client = async || {
            let ca_pem = self.ca_pem.clone();
            anyhow::Ok(tokio::task::spawn_blocking(move || create_delivery_client(&ca_pem, TIMEOUT)).await??)
        };
        for batch in spans.chunks(BATCH_SIZE) {
            let request = self.client.get_or_try_init(create_client).await?.post(self.url.clone());
            let sent =
                deliver(request.headers(self.headers.clone()).body(encode_request(&self.resource, batch)))
                    .await;
            sent.with_context(|| {
                format!("cannot send a trace to {}", self.url.origin().ascii_serialization())
            })?;
        }
        Ok(())
    }
}

/// Parses `key=value,key=value` with percent encoding.
fn parse_pairs(text: Option<String>) -> Vec<(String, String)> {
    let decode = |text: &str| percent_decode_str(text.trim()).decode_utf8_lossy().into_owned();
    let text = text.unwrap_or_default();
    text.split(',')
        .filter_map(|pair| pair.split_once('='))
        .map(|(key, value)| (decode(key), decode(value)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> Result<Option<Exporter>> {
        let find = |name: &str| {
            variables.iter().find(|(known, _)| name.ends_with(known)).map(|(_, value)| (*value).to_owned())
        };
        Exporter::from_variables("wharf", &find)
    }

    #[test]
    fn variables_have_their_standard_meaning() {
        let base = ("OTLP_ENDPOINT", "http://localhost:4318/otlp/");
        let exporter = read(&[
            base,
            ("OTLP_HEADERS", "Authorization=Basic%20a=, x=1"),
            ("RESOURCE_ATTRIBUTES", "service.name=a,b=c"),
            ("SERVICE_NAME", "ci"),
        ]);
        let exporter = exporter.unwrap().unwrap();
        assert_eq!(exporter.url.as_str(), "http://localhost:4318/otlp/v1/traces");
        assert_eq!(exporter.headers["authorization"], "Basic a=");
        assert!(exporter.resource.contains(&("service.name".to_owned(), "ci".to_owned())));
        assert_eq!(
            read(&[base, ("TRACES_ENDPOINT", "http://localhost/a")]).unwrap().unwrap().url.path(),
            "/a"
        );
        assert!(read(&[]).unwrap().is_none() && read(&[base, ("SDK_DISABLED", "TRUE")]).unwrap().is_none());
        assert!(
            read(&[base, ("OTLP_PROTOCOL", "grpc")]).unwrap_err().to_string().contains("use http/protobuf")
        );
        assert!(
            read(&[("OTLP_ENDPOINT", "localhost:4318")]).unwrap_err().to_string().contains("must be a URL")
        );
    }
}
