//! Arguments of `wharf proxy`.

use super::Format;
use clap::{Args, Subcommand};
use std::{path::PathBuf, time::Duration};
use wharf_proto::v1::StatusRange;

#[derive(Debug, Subcommand)]
pub enum ProxyCommand {
    /// Show the settings, the ports at which each node listens, and the DNS records
    #[command(after_help = "\
Examples:
  wharf proxy show
  wharf proxy show -o json")]
    Show {
        /// Output format
        #[arg(short, long, default_value = "table", value_name = "FORMAT")]
        output: Format,
    },
    /// Change settings of all proxies; their connections stay open
    #[command(
        arg_required_else_help = true,
        after_help = "\
Examples:
  wharf proxy set --email admin@example.org
  wharf proxy set --traefik-file dynamic.yml
  wharf proxy set --node-label edge=true --max-body 2g
  wharf proxy set --dns-provider cloudflare --dns-credentials-file token.txt"
    )]
    Set(Box<ProxySettings>),
    /// Show the last requests of your stacks, with the tasks that got them
    #[command(after_help = "\
Examples:
  wharf proxy logs --problems
  wharf proxy logs --since 12h --status 5xx shop
  wharf proxy logs --slower-than 1s shop/web.2
  wharf proxy logs --node a1 -n 1000 -o json")]
    Logs(Box<ProxyLogs>),
}

#[derive(Debug, Args)]
pub struct ProxyLogs {
    /// Only show the requests of these stacks, routes, services or tasks
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    /// Only show the requests of this node
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// Only show requests that a proxy has refused or could not pass on
    #[arg(long)]
    pub problems: bool,
    /// Only show requests since a time (2026-01-31T12:00:00Z) or a duration ago (10m)
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Only show requests until a time or a duration ago
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Only show requests with these statuses, such as 404,5xx
    #[arg(long, value_name = "STATUS", value_delimiter = ',', value_parser = parse_status)]
    pub status: Vec<StatusRange>,
    /// Only show requests that took at least this long, such as 500ms
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub slower_than: Option<Duration>,
    /// Number of most recent requests to show [default: 50, and 5000 with --since]
    #[arg(long, short = 'n', value_name = "REQUESTS", value_parser = clap::value_parser!(u32).range(1..=5000))]
    pub tail: Option<u32>,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub output: super::AuditFormat,
}

/// Parses a status such as `404`, or a class such as `5xx`.
fn parse_status(text: &str) -> anyhow::Result<StatusRange> {
    match (text.strip_suffix("xx").map(str::parse::<u32>), text.parse::<u32>()) {
        (Some(Ok(class @ 1..=9)), _) => Ok(StatusRange { first: class * 100, last: class * 100 + 99 }),
        (_, Ok(status @ (0 | 100..=999))) => Ok(StatusRange { first: status, last: status }),
        _ => anyhow::bail!("give a status such as 404, or a class such as 5xx"),
    }
}

#[derive(Debug, Args)]
pub struct ProxySettings {
    /// Port for HTTP; 0 for none
    #[arg(long, value_name = "PORT")]
    pub http_port: Option<u16>,
    /// Port for HTTPS; 0 for none
    #[arg(long, value_name = "PORT")]
    pub https_port: Option<u16>,
    /// Only nodes with this label run a proxy; "" for all nodes
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub node_label: Option<String>,
    /// Free address of the nodes' network that one healthy node has at a time, for routes and published
    /// ports; "" for none
    #[arg(long, value_name = "IPV4")]
    pub floating_address: Option<String>,
    /// Host name under which the proxies serve the web console, with HTTPS; "" for none
    #[arg(long, value_name = "NAME")]
    pub console_host: Option<String>,
    /// Serve the routes in Traefik's labels
    #[arg(long, value_name = "SWITCH", value_parser = ["on", "off"])]
    pub traefik_labels: Option<String>,
    /// Scheme of Traefik's routers whose labels choose none: https adds a redirect, http serves both
    #[arg(long, value_name = "SCHEME", value_parser = ["https", "http"])]
    pub default_scheme: Option<String>,
    /// File or directory of Traefik with middlewares, tls.options or entryPoints; can be repeated; replaces
    /// all earlier ones; "" for none
    #[arg(long, value_name = "PATH")]
    pub traefik_file: Vec<String>,
    /// Load balancers whose X-Forwarded-* headers are believed, separated by commas
    #[arg(long, value_name = "RANGES")]
    pub trusted_proxies: Option<String>,
    /// Load balancers that begin each connection with the PROXY protocol, separated by commas
    #[arg(long, value_name = "RANGES")]
    pub proxy_protocol: Option<String>,
    /// Largest body of a request, such as 100m; 0 for no limit
    #[arg(long, value_name = "SIZE", value_parser = wharf_units::parse_bytes)]
    pub max_body: Option<u64>,
    /// Requests to log
    #[arg(long, value_name = "WHICH", value_parser = ["all", "problems", "off"])]
    pub access_log: Option<String>,
    /// Authority for certificates: letsencrypt, letsencrypt-staging, off, or the URL of an ACME directory
    #[arg(long, value_name = "AUTHORITY")]
    pub acme: Option<String>,
    /// File with the certificate of a private authority's server; such an authority also gets internal names
    #[arg(long, value_name = "FILE")]
    pub acme_ca_file: Option<PathBuf>,
    /// Id of the key for an external account binding, which some authorities demand; "" for none
    #[arg(long, value_name = "ID")]
    pub eab_kid: Option<String>,
    /// File with the HMAC key of that binding
    #[arg(long, value_name = "FILE", requires = "eab_kid")]
    pub eab_key_file: Option<PathBuf>,
    /// Contact for the account at the authority
    #[arg(long, value_name = "ADDRESS")]
    pub email: Option<String>,
    /// Challenges in the order in which they are tried: http, tls-alpn and dns, separated by commas
    #[arg(long, value_name = "LIST")]
    pub challenges: Option<String>,
    /// Service that creates the records for the challenge dns, which wildcards need
    #[arg(long, value_name = "NAME", value_parser = ["cloudflare", "httpreq", "rfc2136", "none"])]
    pub dns_provider: Option<String>,
    /// URL of that service; for rfc2136, dns://HOST[:PORT]
    #[arg(long, value_name = "URL", requires = "dns_provider")]
    pub dns_url: Option<String>,
    /// File with Cloudflare's API token, USER:PASSWORD for httpreq, or ALGORITHM:NAME:SECRET for rfc2136
    #[arg(long, value_name = "FILE", requires = "dns_provider")]
    pub dns_credentials_file: Option<PathBuf>,
    /// Domains in which that service keeps the A and AAAA records of routes on the nodes that serve,
    /// separated by commas; "" for none
    #[arg(long, value_name = "DOMAINS")]
    pub dns_records: Option<String>,
    /// Host names of routes whose existing A and AAAA records are replaced, separated by commas
    #[arg(long, value_name = "NAMES")]
    pub dns_take_over: Option<String>,
    /// Name servers to ask for a CNAME of _acme-challenge, separated by commas; "" for those of the leader
    #[arg(long, value_name = "ADDRESSES")]
    pub dns_resolvers: Option<String>,
    /// Time until all name servers have a new record [default: 1m]
    #[arg(long, value_name = "DURATION")]
    pub dns_delay: Option<String>,
}
