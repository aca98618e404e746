//! Forwards DNS queries for names outside the cluster to other name servers, and caches their answers.

use std::collections::HashMap;
use std::fs::Metadata;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError, NoRecords};
use hickory_resolver::proto::op::{Message, Query, ResponseCode};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::message::Answer;

/// Maximum number of name servers to try for one query, as in the C library.
const MAX_ATTEMPTS: usize = 3;
/// Timeout for each name server. Programs usually wait for 5 s in total, which is enough for two servers that
/// don't respond.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which a name server is tried after all others, because it did not respond although another server
/// did.
const DEMOTION_TIME: Duration = Duration::from_secs(10);
/// Maximum number of cached answers for each name server.
const CACHE_SIZE: u64 = 1024;
/// Maximum number of name servers with a cache. All caches are dropped when another server would exceed it.
const MAX_SERVERS: usize = 32;

/// Forwards queries to other name servers.
#[derive(Debug)]
pub struct Forwarder {
    /// File that lists the node's name servers.
    file: PathBuf,
    /// Addresses of this server, which are skipped to avoid loops.
    own_addresses: Vec<IpAddr>,
    cache: Mutex<ServerCache>,
}

#[derive(Debug, Default)]
struct ServerCache {
    /// Modification time (seconds and nanoseconds), inode and size of the file when it was read.
    file_version: Option<(i64, i64, u64, u64)>,
    /// Name servers that the file lists.
    configured_servers: Vec<IpAddr>,
    servers: HashMap<IpAddr, UpstreamServer>,
}

/// Resolver for one name server. A resolver for several servers could not keep the given order, which matters
/// because the first server may know names that the others don't.
#[derive(Debug, Clone)]
struct UpstreamServer {
    resolver: TokioResolver,
    /// Time of the last query that this server did not answer although another server did.
    unresponsive_since: Option<Instant>,
}

impl Forwarder {
    /// Creates a forwarder for the name servers in a file like `/etc/resolv.conf`, except those with an
    /// address in `own_addresses`.
    pub fn new(file: PathBuf, own_addresses: Vec<IpAddr>) -> Self {
        Forwarder { file, own_addresses, cache: Mutex::default() }
    }

    /// Returns the answer of the first name server that responds. Tries `servers`, or the node's own name
    /// servers if `servers` is `None`.
    pub async fn forward(&self, query: &Query, servers: Option<&[IpAddr]>) -> Answer {
        let mut unresponsive = Vec::new();
        for (address, server) in self.select_servers(servers) {
            let lookup = server.resolver.lookup(query.name.clone(), query.query_type);
            let answer = match timeout(SERVER_TIMEOUT, lookup).await.unwrap_or(Err(NetError::Timeout)) {
                Ok(found) => convert_response(found.into()),
                Err(NetError::Dns(DnsError::NoRecordsFound(no_records))) => {
                    convert_missing_records(no_records)
                }
                Err(error) => {
                    tracing::debug!(server = %address, name = %query.name, %error, "a name server did not answer");
                    // Only a transport error counts against the server. Other errors come from the query or
                    // the records.
                    if error.is_transport_error() {
                        unresponsive.push(address);
                    }
                    continue;
                }
            };
            // This server has responded, so the fault lies with the servers that were tried before it. If no
            // server responds, none is marked, because the cause may be the connection of this node.
            self.cache.lock().mark_unresponsive(&unresponsive);
            return answer;
        }
        Answer::without_records(ResponseCode::ServFail)
    }

    /// Returns the name servers to try, in their configured order, but with recently unresponsive ones last.
    fn select_servers(&self, servers: Option<&[IpAddr]>) -> Vec<(IpAddr, UpstreamServer)> {
        let mut cache = self.cache.lock();
        let addresses = match servers {
            Some(servers) => servers.to_vec(),
            None => cache.read_servers(&self.file),
        };
        let addresses =
            addresses.into_iter().filter(|address| !self.own_addresses.contains(address)).take(MAX_ATTEMPTS);
        let mut servers: Vec<_> =
            addresses.filter_map(|address| Some((address, cache.get_server(address)?))).collect();
        servers.sort_by_key(|(_, server)| {
            server.unresponsive_since.is_some_and(|since| since.elapsed() < DEMOTION_TIME)
        });
        servers
    }
}

impl ServerCache {
    /// Returns the node's name servers, and reads the file again if it has changed.
    fn read_servers(&mut self, file: &Path) -> Vec<IpAddr> {
        let version = |file: Metadata| (file.mtime(), file.mtime_nsec(), file.ino(), file.size());
        let file_version = std::fs::metadata(file).ok().map(version);
        if file_version.is_none() || file_version != self.file_version {
            // A missing file counts as empty, for which `parse_name_servers` returns the default.
            self.configured_servers = parse_name_servers(&std::fs::read_to_string(file).unwrap_or_default());
            self.file_version = file_version;
        }
        self.configured_servers.clone()
    }

    fn mark_unresponsive(&mut self, servers: &[IpAddr]) {
        for address in servers {
            if let Some(server) = self.servers.get_mut(address) {
                server.unresponsive_since = Some(Instant::now());
            }
        }
    }

    /// Returns the resolver for a name server, and creates it if needed. Returns `None` if that fails.
    fn get_server(&mut self, address: IpAddr) -> Option<UpstreamServer> {
        if !self.servers.contains_key(&address) {
            if self.servers.len() >= MAX_SERVERS {
                self.servers.clear();
            }
            match create_resolver(address) {
                Ok(resolver) => {
                    let server = UpstreamServer { resolver, unresponsive_since: None };
                    self.servers.insert(address, server);
                }
                Err(error) => tracing::warn!(server = %address, %error, "cannot use a name server"),
            }
        }
        self.servers.get(&address).cloned()
    }
}

fn create_resolver(address: IpAddr) -> Result<TokioResolver, NetError> {
    // Clients send complete names, so the resolver has neither a domain nor a search list.
    let config = ResolverConfig::from_parts(None, Vec::new(), vec![NameServerConfig::udp_and_tcp(address)]);
    let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
    let options = builder.options_mut();
    options.use_hosts_file = ResolveHosts::Never;
    options.cache_size = CACHE_SIZE;
    options.timeout = SERVER_TIMEOUT;
    // In hickory, `attempts` is the number of retries. There is time for a retry only if the query fails
    // early, because the forwarder tries the next server after `SERVER_TIMEOUT`.
    options.attempts = 1;
    builder.build()
}

fn convert_response(found: Message) -> Answer {
    Answer {
        code: found.metadata.response_code,
        authoritative: false,
        answers: found.answers,
        keeps_first_record: false,
        authorities: found.authorities,
        additionals: found.additionals,
    }
}

/// Converts a negative answer. Its SOA record is kept, because it tells clients how long they may cache it.
fn convert_missing_records(no_records: NoRecords) -> Answer {
    let authorities = no_records.soa.map(|soa| soa.into_record_of_rdata()).into_iter().collect();
    Answer { authorities, ..Answer::without_records(no_records.response_code) }
}

/// Returns the name servers in the text of a `resolv.conf`. If it names none, returns the loopback address,
/// as resolv.conf(5) specifies.
fn parse_name_servers(resolv_conf: &str) -> Vec<IpAddr> {
    let address = |line: &str| {
        let mut words = line.split_whitespace();
        if words.next()? == "nameserver" { words.next()?.parse().ok() } else { None }
    };
    let servers: Vec<IpAddr> = resolv_conf.lines().filter_map(address).collect();
    if servers.is_empty() { vec![Ipv4Addr::LOCALHOST.into()] } else { servers }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_servers_are_listed_in_order() {
        let text = "# nameserver 1.2.3.4\nsearch lan\nnameserver 9.9.9.9\nnameserver fe80::1%eth0\nnameserver  ::1 \n";
        assert_eq!(
            parse_name_servers(text),
            ["9.9.9.9", "::1"].map(|address| address.parse::<IpAddr>().unwrap())
        );
        assert_eq!(parse_name_servers("search lan\n"), [IpAddr::from([127, 0, 0, 1])]);
    }
}
