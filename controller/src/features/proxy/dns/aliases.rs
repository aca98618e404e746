//! Follows the CNAME records (*aliases*) with which a zone delegates its ACME DNS-01 challenges to another
//! zone.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use anyhow::{Result, anyhow, bail};
use hickory_resolver::{
    TokioResolver,
    config::{NameServerConfig, ResolveHosts, ResolverConfig},
    net::{DnsError, NetError, runtime::TokioRuntimeProvider},
    proto::{
        op::Message,
        rr::{Name, RData, RecordType},
    },
};

use super::DNS_PORT;

/// Largest number of aliases that lead to a record.
const MAX_ALIASES: usize = 8;
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the name to which the aliases of a name lead, or else the name itself. Without `servers`, it asks
/// this machine's name servers.
pub(super) async fn follow_aliases(name: &str, servers: &[SocketAddr]) -> Result<String> {
    let servers = if servers.is_empty() { read_own_servers().await? } else { servers.to_vec() };
    let resolver = create_resolver(&servers).map_err(|error| anyhow!("{error}"))?;
    let mut name = Name::from_ascii(format!("{name}.")).map_err(|error| anyhow!("{error}"))?;
    for _ in 0..=MAX_ALIASES {
        let answers = match resolver.lookup(name.clone(), RecordType::CNAME).await {
            Ok(found) => Message::from(found).answers,
            Err(NetError::Dns(DnsError::NoRecordsFound(_))) => Vec::new(),
            Err(error) => bail!("{error}"),
        };
        let target = answers.into_iter().find_map(|record| match record.data {
            RData::CNAME(target) if record.name == name => Some(target.0),
            _ => None,
        });
        match target {
            Some(target) => name = target,
            None => return Ok(name.to_lowercase().to_ascii().trim_end_matches('.').to_owned()),
        }
    }
    Err(anyhow!("more than {MAX_ALIASES} of them follow each other"))
}

async fn read_own_servers() -> Result<Vec<SocketAddr>> {
    let text = tokio::fs::read_to_string("/etc/resolv.conf").await;
    let text = text.map_err(|error| anyhow!("cannot read /etc/resolv.conf: {error}"))?;
    let addresses = text.lines().filter_map(|line| {
        line.strip_prefix("nameserver")?.split_whitespace().next()?.parse::<IpAddr>().ok()
    });
    Ok(addresses.map(|address| SocketAddr::new(address, DNS_PORT)).collect())
}

fn create_resolver(servers: &[SocketAddr]) -> Result<TokioResolver, NetError> {
    let servers = servers.iter().map(|address| {
        let mut server = NameServerConfig::udp_and_tcp(address.ip());
        for connection in &mut server.connections {
            connection.port = address.port();
        }
        server
    });
    let config = ResolverConfig::from_parts(None, Vec::new(), servers.collect());
    let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
    let options = builder.options_mut();
    options.use_hosts_file = ResolveHosts::Never;
    options.timeout = SERVER_TIMEOUT;
    options.attempts = 1;
    builder.build()
}
