//! Changes records at the cluster's DNS provider: the TXT records of ACME's DNS-01 challenge (`add_record`),
//! and the A and AAAA records of routes (`change_addresses`).
//!
//! `DnsClient` dispatches each operation by the provider's API:
//!
//! * Cloudflare: its HTTP API, in `cloudflare`
//! * RFC 2136: dynamic updates at a name server, in `updates`
//! * `httpreq`: `POST /present` and `POST /cleanup` to a server of the user, only for TXT records
//!
//! Each address that the cluster adds gets a *mark* with the cluster's id, which shows who owns it.

mod aliases;
mod cloudflare;
mod updates;

pub(super) use cloudflare::RateLimit;
pub(super) use updates::UpdateKey;

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use anyhow::{Error, Result, anyhow};
use parking_lot::Mutex;
use reqwest::{Client, Method, RequestBuilder};
use serde_json::json;

use crate::core::{Core, vault::ProxySecret};
use aliases::follow_aliases;
use updates::AddedRecord;
use wharf_leader::routing::addresses::{FoundRecords, ManagedHost, RecordPlan};
use wharf_model::{AcmeSettings, DnsApi, DnsProvider};
use wharf_tls::http::{create_internet_client, deliver};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Lifetime of a challenge's record in caches, in seconds.
const RECORD_TTL: u32 = 120;
pub(super) const DNS_PORT: u16 = 53;
/// Beginning of the text that marks an address as the address of a cluster. The id of the cluster follows.
const MARK_PREFIX: &str = "wharf-cluster=";

/// Way to remove a created record.
enum Removal {
    Request(Box<RequestBuilder>),
    Update(Box<AddedRecord>),
}

/// Client for the provider. It remembers the TXT records that it has created, until `remove_records`, so each
/// request for a certificate uses its own client.
pub(super) struct DnsClient {
    client: Client,
    provider: DnsProvider,
    /// Cloudflare's API token, `USER:PASSWORD` for `httpreq`, or the TSIG key for RFC 2136. Empty if there
    /// are none.
    credentials: String,
    resolvers: Vec<SocketAddr>,
    /// Paths of Cloudflare's zones, by the names for which they were looked up.
    zones: Mutex<BTreeMap<String, String>>,
    removals: Vec<Removal>,
    /// Name of the last created record.
    record: String,
    /// Error of the last CNAME lookup that has failed.
    alias_error: Option<Error>,
}

impl DnsClient {
    pub(super) async fn open(core: &Core, provider: &DnsProvider, settings: &AcmeSettings) -> Result<Self> {
        let purpose = ProxySecret::DnsCredentials(&provider.url);
        let credentials = provider
            .credentials
            .as_ref()
            .map(|stored| core.vault.decrypt_for_proxy(&core.published.state(), purpose, stored.bytes()));
        let credentials =
            credentials.transpose().map_err(|status| anyhow!("{}", status.message()))?.unwrap_or_default();
        let url = provider.url.clone();
        let ca_pem = settings.ca_pem.clone();
        let client =
            tokio::task::spawn_blocking(move || create_internet_client(&url, &ca_pem, REQUEST_TIMEOUT))
                .await??;
        Ok(DnsClient {
            client,
            provider: provider.clone(),
            credentials: String::from_utf8_lossy(&credentials).into_owned(),
            resolvers: settings.resolvers.clone(),
            zones: Mutex::default(),
            removals: Vec::new(),
            record: String::new(),
            alias_error: None,
        })
    }

    /// Returns the time until all name servers have a new record.
    pub(super) fn delay(&self) -> Duration {
        self.provider.delay.to_duration()
    }

    /// Returns advice for the user, for the case that the CA has not found the TXT record.
    pub(super) fn advise(&self) -> String {
        format!(
            "check that the public name servers have {}, or raise --dns-delay{}",
            self.record,
            self.describe_alias_error()
        )
    }

    /// Returns a hint to append to an error message, if a CNAME lookup has failed.
    fn describe_alias_error(&self) -> String {
        self.alias_error.as_ref().map_or_else(String::new, |cause| {
            format!("; the leader cannot look for a CNAME of it ({cause:#}), see --dns-resolvers")
        })
    }

    /// Creates the challenge's TXT record for a name or wildcard, and waits until all name servers should
    /// have it. If the record's name is a CNAME, the record is created at its target.
    pub(super) async fn add_record(&mut self, name: &str, value: &str) -> Result<()> {
        let challenge_name = format!("_acme-challenge.{}", name.trim_start_matches("*."));
        let record = match follow_aliases(&challenge_name, &self.resolvers).await {
            Ok(target) => target,
            // If the CNAME lookup fails, assume that there is no CNAME. The error is kept for later messages.
            Err(cause) => {
                self.alias_error = Some(cause);
                challenge_name
            }
        };
        let created = match self.provider.api {
            DnsApi::Httpreq => {
                let body = json!({ "fqdn": format!("{record}."), "value": value });
                match deliver(self.create_request(Method::POST, "present").json(&body)).await {
                    Ok(()) => Ok(Removal::Request(Box::new(
                        self.create_request(Method::POST, "cleanup").json(&body),
                    ))),
                    Err(error) => Err(Error::from(error)),
                }
            }
            DnsApi::Cloudflare => self
                .add_cloudflare_text(&record, value)
                .await
                .map(|request| Removal::Request(Box::new(request))),
            DnsApi::Rfc2136 => {
                let added =
                    AddedRecord::add(&self.provider.url, self.credentials.parse()?, &record, value).await;
                added.map(|added| Removal::Update(Box::new(added)))
            }
        };
        let removal = created.map_err(|cause| {
            anyhow!("the DNS provider has not created {record}: {cause:#}{}", self.describe_alias_error())
        })?;
        self.removals.push(removal);
        self.record = record;
        tokio::time::sleep(self.delay()).await;
        Ok(())
    }

    /// Reads the A and AAAA records of a name, and changes them as `decide` says. New records get the `mark`.
    pub(super) async fn change_addresses(
        &self,
        host: &ManagedHost,
        mark: &str,
        decide: impl FnOnce(&FoundRecords) -> RecordPlan,
    ) -> Result<RecordPlan> {
        match self.provider.api {
            DnsApi::Cloudflare => self.change_cloudflare_addresses(host, mark, decide).await,
            DnsApi::Rfc2136 => {
                let key = self.credentials.parse()?;
                updates::change_addresses(&self.provider.url, key, &host.name, mark, decide).await
            }
            DnsApi::Httpreq => Err(anyhow!("httpreq can only create TXT records")),
        }
    }

    fn create_request(&self, method: Method, path: &str) -> RequestBuilder {
        let request =
            self.client.request(method, format!("{}/{path}", self.provider.url.trim_end_matches('/')));
        match (self.provider.api, self.credentials.split_once(':')) {
            (DnsApi::Cloudflare, _) => request.bearer_auth(&self.credentials),
            (DnsApi::Httpreq, Some((user, password))) => request.basic_auth(user, Some(password)),
            _ => request,
        }
    }

    pub(super) async fn remove_records(self) {
        for removal in self.removals {
            let result = match removal {
                Removal::Request(request) => deliver(*request).await.map_err(Error::from),
                Removal::Update(added) => added.remove().await,
            };
            if let Err(problem) = result {
                tracing::warn!(
                    problem = format!("{problem:#}"),
                    "cannot remove the TXT record of a challenge; it does no harm"
                );
            }
        }
    }
}
