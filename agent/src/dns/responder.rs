//! Handles a DNS message that was received over UDP or TCP: answers it from the cluster's data, or forwards
//! it to other name servers.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use hickory_resolver::proto::op::{Query, ResponseCode};
use hickory_resolver::proto::rr::rdata::CNAME;
use hickory_resolver::proto::rr::{Name, RData, Record};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::watch;

use super::answer::answer;
use super::forward::Forwarder;
use super::index::NameIndex;
use super::limiter::Limiter;
use super::message::{self, Answer, DnsQuery, ParsedMessage, Transport};
use crate::network::view::DnsData;

/// Maximum number of queries that wait for other name servers.
const MAX_FORWARDED: usize = 1024;
/// Maximum number of such queries of one container.
const MAX_FORWARDED_PER_CLIENT: usize = 128;

/// TTL in seconds of the CNAME records that connect a short name with the same name in a search domain.
const ALIAS_TTL: u32 = 0;

/// Answers DNS queries.
#[derive(Debug)]
pub struct Responder {
    /// Addresses at which containers reach the node.
    node_addresses: Vec<IpAddr>,
    data: watch::Receiver<Arc<DnsData>>,
    /// Lookup tables, which may be older than `data` until the next query.
    index: RwLock<NameIndex>,
    forwarder: Forwarder,
    /// Limits the forwarded queries to [`MAX_FORWARDED`].
    limiter: Arc<Limiter>,
}

/// Result of handling a message.
#[derive(Debug)]
pub enum Reply {
    /// Send this response.
    Send(Vec<u8>),
    /// Forward the query to other name servers.
    Forward(DnsQuery),
    /// Send no response.
    None,
}

impl Responder {
    /// Creates a responder that uses the latest data, and the name servers that are listed in the file
    /// `upstream`.
    pub fn new(node_addresses: Vec<IpAddr>, data: watch::Receiver<Arc<DnsData>>, upstream: PathBuf) -> Self {
        let index = RwLock::new(NameIndex::new(data.borrow().clone()));
        let forwarder = Forwarder::new(upstream, node_addresses.clone());
        let limiter = Limiter::new(MAX_FORWARDED, MAX_FORWARDED_PER_CLIENT);
        Responder { node_addresses, data, index, forwarder, limiter }
    }

    /// Handles a message, answering from the cluster's data if possible.
    pub fn handle_message(&self, bytes: &[u8], client: IpAddr, transport: Transport) -> Reply {
        match message::parse(bytes) {
            ParsedMessage::Query(query) => {
                let found = answer(&self.current_index(), &self.node_addresses, client, &query.query);
                match found {
                    Some(answer) => Reply::Send(query.encode_response(shuffle_records(answer), transport)),
                    None => Reply::Forward(query),
                }
            }
            ParsedMessage::Rejected(bytes) => Reply::Send(bytes),
            ParsedMessage::Ignored => Reply::None,
        }
    }

    /// Forwards a query and returns the response. If too many queries are waiting, of this container or in
    /// total, the response is a failure, and the container has to retry.
    pub async fn forward(&self, query: &DnsQuery, client: IpAddr, transport: Transport) -> Vec<u8> {
        let data = self.data.borrow().clone();
        // Name servers from the container's `dns` key. Without them, the name servers of the node are used.
        let servers = data.client_name_servers.get(&client).map(Vec::as_slice);
        let domains = data.client_search_domains.get(&client).map(Vec::as_slice).unwrap_or_default();
        let mut answer = match self.limiter.acquire(client) {
            Some(_permit) => self.search(&query.query, servers, domains).await,
            None => Answer::without_records(ResponseCode::ServFail),
        };
        if answer.code != ResponseCode::NoError
            && let Some(found) = self.answer_without_domain(client, &query.query, domains)
        {
            answer = found;
        }
        query.encode_response(answer, transport)
    }

    /// Forwards a query. A name without a dot is first searched in `domains`, which are the container's
    /// search domains. If it is found there, the answer starts with a CNAME record from the short to the full
    /// name.
    ///
    /// The server searches on behalf of the container. Containers have the option `ndots:0`, so that names of
    /// services are never sent outside, and with this option, musl (the C library of Alpine) ignores the
    /// search domains. Other programs, such as BusyBox's `nslookup`, ignore the option and append a domain to
    /// every short name; [`Self::answer_without_domain`] handles these.
    async fn search(&self, query: &Query, servers: Option<&[IpAddr]>, domains: &[String]) -> Answer {
        let is_short = query.name.num_labels() == 1;
        // In Docker, a single dot means no search domains.
        for domain in domains.iter().filter(|domain| is_short && *domain != ".") {
            let appended =
                Name::from_ascii(domain).and_then(|domain| query.name.clone().append_domain(&domain));
            let Ok(mut full_name) = appended else { continue };
            full_name.set_fqdn(true);
            let mut full_query = query.clone();
            full_query.name = full_name.clone();
            let mut answer = self.forwarder.forward(&full_query, servers).await;
            match answer.code {
                ResponseCode::NXDomain => continue,
                // The name exists, maybe without records of the requested type.
                ResponseCode::NoError => {
                    let alias = RData::CNAME(CNAME(full_name));
                    answer.answers.insert(0, Record::from_rdata(query.name.clone(), ALIAS_TTL, alias));
                }
                _ => {}
            }
            return answer;
        }
        self.forwarder.forward(query, servers).await
    }

    /// Strips one of the container's search domains from a name that the external name servers could not
    /// resolve, and answers from the cluster's data. With the domain `example.com`, a query for
    /// `db.example.com` is answered like a query for `db`.
    fn answer_without_domain(&self, client: IpAddr, query: &Query, domains: &[String]) -> Option<Answer> {
        let short_name = domains.iter().find_map(|domain| strip_domain(&query.name, domain))?;
        let mut short_query = query.clone();
        short_query.name = short_name.clone();
        let mut found = answer(&self.current_index(), &self.node_addresses, client, &short_query)?;
        let alias = RData::CNAME(CNAME(short_name));
        found.answers.insert(0, Record::from_rdata(query.name.clone(), ALIAS_TTL, alias));
        Some(found)
    }

    /// Returns the lookup tables for the latest data. They are updated for the first query after a change, so
    /// that changes without queries in between cost nothing.
    fn current_index(&self) -> RwLockReadGuard<'_, NameIndex> {
        let index = self.index.read();
        if Arc::ptr_eq(&index.data, &self.data.borrow()) {
            return index;
        }
        drop(index);
        let mut index = self.index.write();
        let data = self.data.borrow().clone();
        index.update(data);
        RwLockWriteGuard::downgrade(index)
    }
}

/// Returns `name` without the suffix `domain`: `db.` for `db.example.com.` and `example.com`. Returns `None`
/// if the name is not below the domain, or if the domain is invalid or the root.
fn strip_domain(name: &Name, domain: &str) -> Option<Name> {
    let domain = Name::from_ascii(domain).ok()?;
    let is_inside = !domain.is_root() && domain.zone_of(name);
    let kept_labels = name.num_labels().checked_sub(domain.num_labels())?;
    if !is_inside || kept_labels == 0 {
        return None;
    }
    let mut short_name = Name::from_labels(name.iter().take(usize::from(kept_labels))).ok()?;
    short_name.set_fqdn(true);
    Some(short_name)
}

/// Shuffles the records. Most programs use the first address, so this spreads their connections over all
/// addresses.
fn shuffle_records(mut answer: Answer) -> Answer {
    if let Some(records) = answer.answers.get_mut(usize::from(answer.keeps_first_record)..) {
        fastrand::shuffle(records);
    }
    answer
}
