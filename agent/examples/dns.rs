//! Measures the response times of the DNS server while several containers send queries. Each container is
//! simulated by a loopback address: `cargo run --release -p wharf-agent --example dns -- SECONDS
//! [CONTAINERS]`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use hickory_resolver::proto::op::{Message, MessageType, OpCode, Query};
use hickory_resolver::proto::rr::{Name, RecordType};
use tokio::sync::watch;
use wharf_agent::dns::DnsServer;
use wharf_agent::network::view::{DnsData, Service, ServiceNetwork, TaskEndpoint};
use wharf_model::ids::{NodeId, ServiceId, TaskId};

/// Address of the DNS server.
const SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 64, 0, 1)), 5353);
/// Number (VNI) of the network that all containers and services are in.
const NETWORK: u32 = 300;
const SERVICES: u32 = 200;
/// Number of tasks of each service.
const TASKS: u32 = 10;

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let seconds: u64 = arguments.next().context("the number of seconds is missing")?.parse()?;
    let containers: u8 = arguments.next().map_or(Ok(8), |text| text.parse())?;
    // The agent's DNS server process has the same number of threads.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let clients: Vec<Ipv4Addr> = (1..=containers).map(|last| Ipv4Addr::new(127, 64, 1, last)).collect();
    let (_sender, receiver) = watch::channel(Arc::new(dns_data(&clients)));
    let _server = runtime.block_on(DnsServer::start(&[SERVER], receiver, "/etc/resolv.conf".into()))?;
    let end = Instant::now() + Duration::from_secs(seconds);
    let clients: Vec<_> =
        clients.into_iter().map(|client| std::thread::spawn(move || send_queries(client, end))).collect();
    let mut times = Vec::new();
    for client in clients {
        times.extend(client.join().map_err(|_| anyhow::anyhow!("a client thread panicked"))??);
    }
    times.sort_unstable();
    let percentile =
        |per_mille: usize| times.get(times.len() * per_mille / 1000).copied().unwrap_or_default();
    println!(
        "{containers} containers, {SERVICES} services with {TASKS} tasks each: {} answers a second; half of them within \
         {:?}, 99% within {:?}, 99.9% within {:?}",
        times.len() as u64 / seconds.max(1),
        percentile(500),
        percentile(990),
        percentile(999),
    );
    Ok(())
}

/// Sends one query after another until `end`, and returns the response times.
fn send_queries(client: Ipv4Addr, end: Instant) -> anyhow::Result<Vec<Duration>> {
    let socket = UdpSocket::bind((client, 0))?;
    socket.connect(SERVER)?;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    let queries: Vec<Vec<u8>> = (0..SERVICES).map(encode_query).collect::<Result<_, _>>()?;
    let mut buffer = [0; 512];
    let mut times = Vec::new();
    for query in queries.iter().cycle() {
        let start = Instant::now();
        if start >= end {
            break;
        }
        socket.send(query)?;
        let length = socket.recv(&mut buffer).context("no answer arrived")?;
        times.push(start.elapsed());
        anyhow::ensure!(length > query.len(), "the answer has no address");
    }
    Ok(times)
}

fn encode_query(service: u32) -> anyhow::Result<Vec<u8>> {
    let mut message = Message::new(1, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(format!("service-{service}."))?, RecordType::A));
    Ok(message.to_vec()?)
}

fn dns_data(clients: &[Ipv4Addr]) -> DnsData {
    let mut data = DnsData::default();
    for number in 0..SERVICES {
        let id = ServiceId(number.into());
        let address = Ipv4Addr::from_bits(Ipv4Addr::new(10, 64, 0, 2).to_bits() + number);
        let service = Service {
            stack: "shop".to_owned(),
            name: format!("service-{number}"),
            dnsrr: false,
            networks: [(NETWORK, ServiceNetwork { address, aliases: Vec::new() })].into(),
            ports: BTreeMap::new(),
            local: false,
            near: false,
            is_preview: false,
            fixed_networks: Vec::new(),
            version_ports: BTreeMap::new(),
            route_digest: 0,
            limited_ports: BTreeMap::new(),
            allowed_sources: wharf_model::AllowedSources::default(),
        };
        data.view.services.insert(id, service);
        for slot in 1..=TASKS {
            let task = number * TASKS + slot;
            let address = Ipv4Addr::from_bits(Ipv4Addr::new(10, 64, 16, 0).to_bits() + task);
            let endpoint = TaskEndpoint {
                service: id,
                node: NodeId(1),
                slot,
                hostname: format!("service-{number}.{slot}"),
                addresses: [(NETWORK, address)].into(),
                ipv6: false,
                exposed_port: None,
                version: 0,
                canary: None,
                is_fallback: false,
                holds_requests: false,
                holds_clients: false,
                aliases: Vec::new(),
            };
            data.view.tasks.insert(TaskId(task.into()), endpoint);
        }
    }
    data.client_networks = clients.iter().map(|client| (IpAddr::from(*client), vec![NETWORK])).collect();
    data
}
