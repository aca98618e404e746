//! Replicated data of the built-in reverse proxies, which serve HTTP routes by host name.
//!
//! It consists of the admin's settings, the TLS certificates of the routes with the keys to obtain them, and
//! the state of the DNS records that the leader maintains for the routes. "Authority" means a CA.

use super::{Blob, is_default};
use crate::ids::{Millis, Timestamp};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use wharf_routes::table::Options;

/// Directory of the ACME authority that a cluster uses by default.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Directory of Let's Encrypt for trials. No client trusts its certificates.
pub const LETS_ENCRYPT_STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";

/// Part of the state that belongs to the proxies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProxyRecord {
    /// The settings.
    Settings(Arc<ProxySettings>),
    /// A certificate.
    Certificate(Arc<SiteCertificate>),
    /// A key with which the leader gets certificates.
    Key(Arc<IssuerKey>),
    /// The A and AAAA records of a name.
    Addresses {
        /// Host name or wildcard.
        host: Arc<str>,
        /// `None` removes the name from the state.
        records: Option<Arc<HostRecords>>,
    },
}

/// Settings of the proxies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxySettings {
    /// Settings that the proxies get.
    pub options: Options,
    /// True if Traefik's labels declare no routes, because a real Traefik reads them. Only Wharf's own
    /// declarations count then.
    pub ignores_traefik_labels: bool,
    /// True if routers in Traefik's labels inherit settings that they do not state: TLS and a redirect to
    /// HTTPS, or the options of a Traefik in their stack.
    #[serde(skip_serializing_if = "super::is_default")]
    pub prefers_https: bool,
    /// Settings of Traefik's files, in the form of labels.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub traefik_file: BTreeMap<String, String>,
    /// Label of the nodes that run a proxy, as `KEY` or `KEY=VALUE`; empty for all nodes.
    pub node_label: String,
    /// Address in the local network that one healthy node holds at a time, and that moves when this node
    /// fails.
    #[serde(skip_serializing_if = "is_default")]
    pub floating_address: Option<Ipv4Addr>,
    /// Host name of the console; empty for none.
    #[serde(skip_serializing_if = "is_default")]
    pub console_host: String,
    /// Settings for public certificates.
    pub acme: AcmeSettings,
    /// Domains in which the leader keeps the A and AAAA records of routes.
    #[serde(skip_serializing_if = "is_default")]
    pub record_domains: BTreeSet<String>,
    /// Names whose existing DNS records the leader may replace once, even if it has not created them.
    #[serde(skip_serializing_if = "is_default")]
    pub takeovers: BTreeSet<String>,
}

/// A and AAAA records of a host name, as the leader has last seen them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRecords {
    /// Addresses of the records that belong to this cluster.
    pub addresses: BTreeSet<IpAddr>,
    /// Result of the last check.
    pub status: RecordStatus,
    /// Set if the name belongs to a user's route, so that it ends after that route.
    #[serde(default, skip_serializing_if = "is_default")]
    pub owner: Option<RecordOwner>,
}

/// Stack of a non-admin user, or preview, whose route has caused [`HostRecords`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordOwner {
    /// Name of the stack.
    pub stack: String,
    /// Time since which the name has no route.
    pub route_ended: Option<Timestamp>,
}

/// Result of a check of [`HostRecords`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordStatus {
    /// The records point to the nodes whose proxies serve requests.
    Kept,
    /// The name is a CNAME with this target, which the cluster never changes.
    Alias(String),
    /// The name has only records that no cluster has made.
    Foreign,
    /// The name has records of another cluster.
    OtherCluster,
    /// No node with a public address serves at present.
    NoServingNode,
    /// No node with a proxy has a public address.
    NoPublicAddress,
    /// The provider has failed, for this reason.
    Failed(String),
}

impl RecordStatus {
    /// Returns whether the leader has nothing left to do for the name.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        matches!(self, RecordStatus::Kept | RecordStatus::Alias(_))
    }
}

impl fmt::Display for RecordStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordStatus::Kept => Ok(()),
            RecordStatus::Alias(target) => write!(f, "it is a CNAME for {target}"),
            RecordStatus::Foreign => f.write_str("it has records that Wharf has not made"),
            RecordStatus::OtherCluster => f.write_str("it has records of another cluster"),
            RecordStatus::NoServingNode => {
                f.write_str("no node with a public address serves, so the records stay")
            }
            RecordStatus::NoPublicAddress => f.write_str("no node with a proxy has a public address"),
            RecordStatus::Failed(reason) => write!(f, "the DNS provider has failed: {reason}"),
        }
    }
}

/// Settings for certificates of an authority that speaks ACME.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AcmeSettings {
    /// URL of the authority's directory; empty if the cluster issues all certificates itself.
    pub directory: String,
    /// Certificate for the connection to a private authority, as PEM. Such an authority is also asked for
    /// certificates of internal host names.
    pub ca_pem: String,
    /// Contact for the account.
    pub email: String,
    /// Challenges that may be used, in the order in which they are tried.
    pub challenges: Vec<ChallengeKind>,
    /// Service that creates the records for DNS-01.
    pub dns: Option<DnsProvider>,
    /// Name servers that are asked for the CNAMEs of the DNS-01 records; empty for the name servers of the
    /// leader.
    #[serde(skip_serializing_if = "is_default")]
    pub resolvers: Vec<SocketAddr>,
    /// Customer account to which the authority binds the ACME account.
    #[serde(skip_serializing_if = "is_default")]
    pub external_account: Option<ExternalAccount>,
}

impl AcmeSettings {
    /// Returns whether a setting needs feature level 6.
    #[must_use]
    pub fn needs_sixth_level(&self) -> bool {
        !self.resolvers.is_empty()
            || self.external_account.is_some()
            || self.dns.as_ref().is_some_and(|dns| dns.api == DnsApi::Rfc2136)
    }
}

/// Credentials for an external account binding (RFC 8555, 7.3.4).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalAccount {
    /// Id of the key.
    pub id: String,
    /// Encrypted key.
    pub key: Blob,
}

impl Default for AcmeSettings {
    fn default() -> Self {
        AcmeSettings {
            directory: LETS_ENCRYPT.to_owned(),
            ca_pem: String::new(),
            email: String::new(),
            challenges: vec![ChallengeKind::Http, ChallengeKind::TlsAlpn, ChallengeKind::Dns],
            dns: None,
            resolvers: Vec::new(),
            external_account: None,
        }
    }
}

/// ACME challenge, with which the cluster proves that it controls a host name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChallengeKind {
    /// HTTP-01: the proof is an HTTP response on port 80.
    Http,
    /// TLS-ALPN-01: the proof is a special certificate on port 443.
    TlsAlpn,
    /// DNS-01: the proof is a TXT record.
    Dns,
}

/// Server that creates and removes DNS records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsProvider {
    /// Its API.
    pub api: DnsApi,
    /// URL under which it has this API.
    pub url: String,
    /// Encrypted credentials.
    pub credentials: Option<Blob>,
    /// Time until all name servers have a new record.
    pub delay: Millis,
}

/// API of a [`DnsProvider`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DnsApi {
    /// `POST /present` and `POST /cleanup`, as the provider `httpreq` of Traefik and lego sends them.
    Httpreq,
    /// Version 4 of Cloudflare's API.
    Cloudflare,
    /// Dynamic updates of DNS.
    Rfc2136,
}

impl DnsApi {
    /// Returns the time for which resolvers may cache an A or AAAA record. Cloudflare allows less than 60
    /// seconds only in its enterprise plan.
    #[must_use]
    pub fn address_ttl(self) -> Duration {
        Duration::from_secs(if self == DnsApi::Cloudflare { 60 } else { 30 })
    }
}

/// Source of a [`SiteCertificate`], in the order of preference, the highest last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Issuer {
    /// The cluster's authority for host names. It is not the one for the identities of machines and users.
    Cluster,
    /// An authority that speaks ACME.
    Acme,
    /// An admin has added it.
    User,
}

/// Certificate for host names, or the failed attempts to get one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteCertificate {
    /// Its source.
    pub issuer: Issuer,
    /// Host name or wildcard; for an admin's certificate any name.
    pub name: Arc<str>,
    /// The certificate; `None` until an attempt has succeeded.
    pub issued: Option<IssuedCertificate>,
    /// Earliest time of the next attempt.
    pub due: Timestamp,
    /// Number of failed attempts since the last success.
    pub failures: u32,
    /// Number of these attempts that the authority has put off, because it was busy or a limit was reached.
    #[serde(default, skip_serializing_if = "is_default")]
    pub postponements: u32,
    /// Reason for the last failure.
    pub problem: String,
}

/// Certificate with its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// Names and wildcards that it is valid for.
    pub names: Vec<String>,
    /// The certificate and the certificates of its issuers, as PEM.
    pub chain: String,
    /// Encrypted private key.
    pub key: Blob,
    /// Hash of the certificate.
    pub fingerprint: String,
    /// End of its validity.
    pub expires: Timestamp,
    /// Directory of its ACME authority; empty if it has none.
    pub directory: String,
}

/// Key of the cluster's authority for host names, or of an ACME account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuerKey {
    /// Directory of the account's authority, with `#ID` for an external account, or [`IssuerKey::AUTHORITY`].
    pub name: Arc<str>,
    /// Certificate of the authority as PEM; empty for an account.
    pub public: String,
    /// Encrypted key.
    pub secret: Blob,
}

impl IssuerKey {
    /// Name of the key of the cluster's authority for host names.
    pub const AUTHORITY: &'static str = "authority";
}
