//! `wharf proxy`: the settings and the access log of the proxies. These are the HTTP reverse proxies on the
//! nodes, which route requests to services by host name.

mod logs;

use crate::{
    cli::{Format, ProxyCommand, ProxySettings},
    client::{Client, request_id},
    failure::Result,
    output::{Table, print_line, print_value},
    steps::routes::fetch_proxy,
    stored_files::read_text,
};
use wharf_proto::v1::{DnsRecords, ProxyDescription, ProxyNode, SetProxyRequest};

/// Runs a subcommand.
///
/// # Errors
/// If a file cannot be read, or a request fails.
pub(crate) async fn run(client: &Client, command: ProxyCommand) -> Result<()> {
    match command {
        ProxyCommand::Show { output } => show(client, output).await,
        ProxyCommand::Set(settings) => set(client, *settings).await,
        ProxyCommand::Logs(args) => logs::print_requests(client, *args).await,
    }
}

async fn show(client: &Client, format: Format) -> Result<()> {
    let proxy = fetch_proxy(client).await?;
    match format {
        Format::Json | Format::Yaml => return print_value(&proxy, format),
        Format::Name => {
            let mut listening = proxy.nodes.iter().filter(|node| !node.ports.is_empty());
            return listening.try_for_each(|node| print_line(&node.name));
        }
        Format::Table | Format::Wide => {}
    }
    // The floating address is an IP address that one healthy node holds at a time.
    let floating = proxy.settings.get("floating-address").cloned().unwrap_or_default();
    if !floating.is_empty() && !proxy.nodes.iter().any(|node| node.has_floating_address) {
        eprintln!(
            "warning: no node has {floating}; it must be free, and in the subnet of a node that runs a proxy. The agents' logs \
             say more"
        );
    }
    let mut settings = Table::new(&["SETTING", "VALUE"]);
    for (name, value) in
        proxy.settings.into_iter().filter(|(_, value)| format == Format::Wide || !value.is_empty())
    {
        settings.add_row(vec![name, value]);
    }
    let records = render_records(&proxy.dns_records, &proxy.nodes);
    let mut nodes = Table::new(&["NODE", "ADDRESS", "PORTS", "NOTE"]);
    for node in proxy.nodes {
        let ports: Vec<String> = node.ports.iter().map(u32::to_string).collect();
        nodes.add_row(vec![
            node.name,
            if node.has_floating_address { format!("{},{floating}", node.address) } else { node.address },
            if ports.is_empty() { "none".to_owned() } else { ports.join(",") },
            node.problem,
        ]);
    }
    print_line(format!("{}\n{}\n{records}", settings.render(), nodes.render()).trim_end())
}

fn render_records(all: &[DnsRecords], nodes: &[ProxyNode]) -> String {
    if all.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["HOST", "STACK", "DNS RECORDS", "NODES", "NOTE"]);
    for DnsRecords { host, stack, addresses, note, .. } in all {
        let listed =
            nodes.iter().filter(|node| node.public_addresses.iter().any(|own| addresses.contains(own)));
        table.add_row(vec![
            host.clone(),
            if stack.is_empty() { "(no route)".to_owned() } else { stack.clone() },
            addresses.join(","),
            Vec::from_iter(listed.map(|node| node.name.as_str())).join(","),
            note.clone(),
        ]);
    }
    table.render()
}

async fn set(client: &Client, args: ProxySettings) -> Result<()> {
    let traefik_file = if args.traefik_file.is_empty() {
        None
    } else {
        Some(super::traefik_file::read_files(&args.traefik_file)?)
    };
    // The request contains only the options that were given. For an option that names a file, it contains the
    // content.
    let settings = [
        ("http-port", args.http_port.map(|port| port.to_string())),
        ("https-port", args.https_port.map(|port| port.to_string())),
        ("node-label", args.node_label),
        ("floating-address", args.floating_address),
        ("console-host", args.console_host),
        ("traefik-labels", args.traefik_labels),
        ("default-scheme", args.default_scheme),
        ("traefik-file", traefik_file),
        ("trusted-proxies", args.trusted_proxies),
        ("proxy-protocol", args.proxy_protocol),
        ("max-body", args.max_body.map(|bytes| bytes.to_string())),
        ("access-log", args.access_log),
        ("acme", args.acme),
        ("acme-ca-file", args.acme_ca_file.as_deref().map(read_text).transpose()?),
        ("eab-kid", args.eab_kid),
        ("eab-key-file", args.eab_key_file.as_deref().map(read_text).transpose()?),
        ("email", args.email),
        ("challenges", args.challenges),
        ("dns-provider", args.dns_provider),
        ("dns-url", args.dns_url),
        ("dns-credentials-file", args.dns_credentials_file.as_deref().map(read_text).transpose()?),
        ("dns-records", args.dns_records),
        ("dns-take-over", args.dns_take_over),
        ("dns-resolvers", args.dns_resolvers),
        ("dns-delay", args.dns_delay),
    ];
    let settings = settings.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
    let request = SetProxyRequest { request_id: request_id(), settings };
    let changes_acme_server = request.settings.contains_key("acme");
    let before = if changes_acme_server { Some(fetch_proxy(client).await?) } else { None };
    client.call_proxy(async |mut api| api.set_proxy(request.clone()).await).await?;
    if let Some(before) = before {
        warn_about_dropped_settings(&request, &before, &fetch_proxy(client).await?);
    }
    print_line("settings changed; to see them: wharf proxy show")
}

/// Warns about settings that have changed although the request did not name them. When the ACME server
/// changes, the cluster drops the settings that belonged to the former one.
fn warn_about_dropped_settings(
    request: &SetProxyRequest,
    before: &ProxyDescription,
    after: &ProxyDescription,
) {
    for name in ["acme-ca-file", "eab-kid"] {
        if !request.settings.contains_key(name) && before.settings.get(name) != after.settings.get(name) {
            eprintln!(
                "--{name} belonged to the former authority, and was removed; give it again if the new one needs it"
            );
        }
    }
}
