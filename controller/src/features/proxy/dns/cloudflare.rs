//! Changes DNS records through version 4 of Cloudflare's API. The *mark* that shows which cluster owns an
//! address is stored in the comment of its record.

use std::{net::IpAddr, time::Duration};

use anyhow::{Context, Result, anyhow, bail};
use http::{StatusCode, header::RETRY_AFTER};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use super::{DnsClient, MARK_PREFIX, RECORD_TTL};
use wharf_leader::routing::addresses::{FoundRecords, ManagedHost, RecordPlan};
use wharf_model::DnsApi;
use wharf_tls::http::HttpError;

/// Time for which Cloudflare refuses all requests of a user who has exceeded its limit.
const BLOCK_TIME: Duration = Duration::from_secs(300);
/// Number of records that one request lists.
const PAGE_SIZE: usize = 100;

/// The provider accepts no requests for this time.
#[derive(Debug, thiserror::Error)]
#[error("its rate limit is reached, so the leader waits for {} seconds", .0.as_secs())]
pub(in crate::features::proxy) struct RateLimit(pub(in crate::features::proxy) Duration);

impl DnsClient {
    /// Returns the path of the records of the innermost zone that contains a name.
    async fn find_cloudflare_zone(&self, name: &str) -> Result<String> {
        if let Some(path) = self.zones.lock().get(name) {
            return Ok(path.clone());
        }
        // Try the name itself, which can be the top of a zone, and then its parents: `a.example.org`,
        // `example.org`.
        let mut domain = name;
        while let Some((_, parent)) = domain.split_once('.') {
            let zones = call(self.create_request(Method::GET, "zones").query(&[("name", domain)])).await?;
            // Several accounts can have a zone with this name, but resolvers only ask the active one. A zone
            // that is still pending is used if there is no other, so that its records can be prepared.
            let active = zones.as_array().into_iter().flatten().find(|zone| zone["status"] == "active");
            if let Some(zone) = active.unwrap_or(&zones[0])["id"].as_str() {
                let path = format!("zones/{zone}/dns_records");
                self.zones.lock().insert(name.to_owned(), path.clone());
                return Ok(path);
            }
            domain = parent;
        }
        Err(anyhow!(
            "the token may read no zone with this name; it needs the permissions Zone:Read and DNS:Edit"
        ))
    }

    /// Creates a TXT record, and returns the request that removes it.
    pub(super) async fn add_cloudflare_text(&self, record: &str, value: &str) -> Result<RequestBuilder> {
        let path = self.find_cloudflare_zone(record).await?;
        let body =
            json!({ "type": "TXT", "name": record, "content": format!("\"{value}\""), "ttl": RECORD_TTL });
        // An interrupted attempt leaves its record behind. The authority asks for the same value again, and
        // Cloudflare refuses a second record with it.
        let query = [("type", "TXT"), ("name", record)];
        let listed = call(self.create_request(Method::GET, &path).query(&query)).await?;
        let has_value =
            |found: &&Value| found["content"].as_str().is_some_and(|text| text.trim_matches('"') == value);
        let created = match listed.as_array().into_iter().flatten().find(has_value) {
            Some(existing) => existing.clone(),
            None => call(self.create_request(Method::POST, &path).json(&body)).await?,
        };
        let id = created["id"].as_str().context("its answer has no id")?;
        Ok(self.create_request(Method::DELETE, &format!("{path}/{id}")))
    }

    /// Reads the addresses of a name, and changes them as `decide` says.
    pub(super) async fn change_cloudflare_addresses(
        &self,
        host: &ManagedHost,
        mark: &str,
        decide: impl FnOnce(&FoundRecords) -> RecordPlan,
    ) -> Result<RecordPlan> {
        let path = self.find_cloudflare_zone(&host.domain).await?;
        let query = [("name", host.name.clone()), ("per_page", PAGE_SIZE.to_string())];
        let listed = call(self.create_request(Method::GET, &path).query(&query)).await;
        // The zone may have been created again with another id, so an error clears the cached ids.
        let listed = listed.inspect_err(|_| self.zones.lock().clear())?;
        let records = listed.as_array().context("its answer has no list of records")?;
        if records.len() >= PAGE_SIZE {
            bail!("the name has {PAGE_SIZE} records or more; remove some of them");
        }
        let plan = decide(&read_records(records));
        // A batch does not reach Cloudflare's name servers atomically, so new addresses are added in a batch
        // before the old ones are removed.
        for batch in create_batches(&host.name, mark, records, &plan) {
            call(self.create_request(Method::POST, &format!("{path}/batch")).json(&batch)).await?;
        }
        Ok(plan)
    }
}

fn read_address(record: &Value) -> Option<IpAddr> {
    if record["type"] != "A" && record["type"] != "AAAA" {
        return None;
    }
    record["content"].as_str()?.parse().ok()
}

fn read_records(records: &[Value]) -> FoundRecords {
    let read_mark = |record: &Value| Some(record["comment"].as_str()?.strip_prefix(MARK_PREFIX)?.to_owned());
    let alias = records.iter().find(|record| record["type"] == "CNAME");
    FoundRecords {
        addresses: records
            .iter()
            .filter_map(|record| Some((read_address(record)?, read_mark(record))))
            .collect(),
        alias: alias.and_then(|record| record["content"].as_str()).map(str::to_owned),
    }
}

/// Returns the bodies of the batch requests for a plan: first the additions, then the removals.
fn create_batches(name: &str, mark: &str, records: &[Value], plan: &RecordPlan) -> Vec<Value> {
    let find_id = |address: &IpAddr| {
        records.iter().find(|record| read_address(record) == Some(*address)).map(|record| &record["id"])
    };
    // If any record goes through Cloudflare's proxy, new records do too. Otherwise, replacing the last
    // proxied record would reveal the addresses of the nodes. The TTL 1 means "automatic".
    let is_proxied = records.iter().any(|record| record["proxied"] == true);
    let ttl = if is_proxied { 1 } else { DnsApi::Cloudflare.address_ttl().as_secs() };
    let comment = format!("{MARK_PREFIX}{mark}");
    let mut posts = Vec::new();
    let mut patches = Vec::new();
    for address in &plan.add {
        let kind = if address.is_ipv4() { "A" } else { "AAAA" };
        let mut record = json!({
            "type": kind, "name": name, "content": address.to_string(), "ttl": ttl, "proxied": is_proxied, "comment": comment
        });
        // A record of the address can exist if the cluster takes it over from another owner. It is then
        // updated.
        match find_id(address) {
            Some(id) => {
                record["id"] = id.clone();
                patches.push(record);
            }
            None => posts.push(record),
        }
    }
    let deletes: Vec<Value> = plan.remove.iter().filter_map(find_id).map(|id| json!({ "id": id })).collect();
    let mut batches = Vec::new();
    if !plan.add.is_empty() {
        batches.push(json!({ "patches": patches, "posts": posts }));
    }
    if !deletes.is_empty() {
        batches.push(json!({ "deletes": deletes }));
    }
    batches
}

/// Returns the field `result` of the answer.
async fn call(request: RequestBuilder) -> Result<Value> {
    let response = request.send().await.map_err(HttpError::from)?;
    let status = response.status();
    if status == StatusCode::TOO_MANY_REQUESTS {
        let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        return Err(RateLimit(seconds.map_or(BLOCK_TIME, Duration::from_secs).min(BLOCK_TIME)).into());
    }
    let mut body = response.json::<Value>().await.unwrap_or_default();
    if status.is_success()
        && let Some(result) = body.get_mut("result")
    {
        return Ok(result.take());
    }
    // For an invalid record, `message` only says that it is invalid, and `error_chain` has the reason.
    let error = &body["errors"][0];
    let reason = error["error_chain"][0]["message"].as_str().or(error["message"].as_str());
    Err(anyhow!("it answers with {status}: {}", reason.unwrap_or("no reason")))
}
