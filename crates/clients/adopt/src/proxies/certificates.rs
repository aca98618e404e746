//! Takes Traefik's certificates, and checks that the cluster can renew those of ACME.

use anyhow::{Context, Result};
use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::Value;
use wharf_routes::{host::ADOPTED_SUFFIX, labels::Labels};
use wharf_units::text::quote_word;

use super::{
    Review,
    configuration::{Source, list_storages},
};
use crate::{Certificate, Content};

/// Adds the certificates of all resolvers, and the contact of their accounts.
pub(super) fn take_automatic(source: Source<'_>, options: &Labels, cluster: &Labels, review: &mut Review) {
    let of_cluster = |name: &str| cluster.get(name).map_or("", String::as_str);
    for (resolver, path) in list_storages(options) {
        let prefix = format!("certificatesresolvers.{resolver}.");
        let has = |part: &str| options.keys().any(|key| key.starts_with(&format!("{prefix}{part}")));
        let server = options.get(&format!("{prefix}acme.caserver"));
        if !has("acme") {
            review.obstacles.insert(format!("the resolver {resolver} does not use ACME"));
        } else if of_cluster("acme") == "off" {
            review.differences.insert(format!(
                "the certificates of the resolver {resolver} are not renewed, because ACME is off; to turn \
                 it on: wharf proxy set --acme AUTHORITY"
            ));
        } else if let Some(server) = server.filter(|server| *server != of_cluster("acme")) {
            review.obstacles.insert(format!(
                "the resolver {resolver} asks another authority than the cluster; to change that: wharf \
                 proxy set --acme {}",
                quote_word(server)
            ));
        } else if has("acme.dnschallenge") && of_cluster("dns-url").is_empty() {
            review.obstacles.insert(format!(
                "the resolver {resolver} uses the challenge DNS-01; to give the cluster a provider: wharf \
                 proxy set --dns-provider NAME"
            ));
        }
        if let Some(email) = options.get(&format!("{prefix}acme.email"))
            && of_cluster("email").is_empty()
        {
            review.settings.insert("email".to_owned(), email.clone());
        }
        if source.is_missing(path) {
            continue;
        }
        match source.read_text(path).and_then(|text| parse_storage(&text, resolver)) {
            Ok(certificates) => review.certificates.extend(certificates),
            Err(cause) => {
                review.obstacles.insert(format!("the certificates in {path} cannot be taken: {cause:#}"));
            }
        }
    }
}

/// Returns the certificates of one resolver in an `acme.json`.
fn parse_storage(text: &str, resolver: &str) -> Result<Vec<Certificate>> {
    if text.trim().is_empty() {
        return Ok(Vec::new());
    }
    let storage: Value = serde_json::from_str(text).context("the file is no JSON")?;
    let mut certificates = Vec::new();
    for entry in get(get(&storage, resolver), "certificates").as_array().into_iter().flatten() {
        let host = get(get(entry, "domain"), "main").as_str().context("a certificate has no domain")?;
        let decode = |field: &str| {
            let bytes = get(entry, field).as_str().and_then(|text| BASE64_STANDARD.decode(text).ok());
            bytes
                .and_then(|bytes| String::from_utf8(bytes).ok())
                .with_context(|| format!("the {field} of {host} is invalid"))
        };
        // Certificates with the same main name differ in their other names, and must not replace each other.
        let base = host.to_ascii_lowercase();
        let mut name = format!("{base}{ADOPTED_SUFFIX}");
        if certificates.iter().any(|other: &Certificate| other.name == name) {
            name = format!("{base}.{}{ADOPTED_SUFFIX}", certificates.len());
        }
        let key = Content(decode("key")?.into_bytes());
        certificates.push(Certificate { name, chain: decode("certificate")?, key });
    }
    Ok(certificates)
}

/// Returns a field in any case, as Go reads JSON.
fn get<'a>(object: &'a Value, name: &str) -> &'a Value {
    let found = object.as_object().into_iter().flatten().find(|(key, _)| key.eq_ignore_ascii_case(name));
    found.map_or(&Value::Null, |(_, value)| value)
}

/// Adds the certificates that the dynamic files name.
pub(super) fn take_manual(source: Source<'_>, dynamic: &Labels, review: &mut Review) {
    let read = |value: &str| {
        if value.contains("-----BEGIN") { Ok(value.to_owned()) } else { source.read_text(value) }
    };
    for (key, chain) in dynamic {
        let key = key.to_ascii_lowercase();
        let Some(entry) = key.strip_suffix(".certfile").filter(|_| key.starts_with("tls.")) else { continue };
        let partner = format!("{entry}.keyfile");
        let private = dynamic.iter().find(|(other, _)| other.eq_ignore_ascii_case(&partner));
        let private = private.context("it has no keyFile").and_then(|(_, private)| read(private));
        match (read(chain), private) {
            (Ok(chain), Ok(key)) => {
                review.certificates.push(Certificate {
                    name: String::new(),
                    chain,
                    key: Content(key.into_bytes()),
                });
                review.differences.insert(
                    "the certificates of Traefik's files are copied; after each renewal, run wharf \
                     certificate add"
                        .to_owned(),
                );
            }
            (Err(cause), _) | (_, Err(cause)) => {
                review.obstacles.insert(format!("a certificate of its files cannot be taken: {cause:#}"));
            }
        }
    }
}
