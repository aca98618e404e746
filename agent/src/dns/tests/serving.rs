//! Tests the DNS server over loopback addresses.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hickory_resolver::proto::op::{Edns, Message, MessageType, OpCode, ResponseCode};
use hickory_resolver::proto::rr::{RData, Record};
use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::super::DnsServer;
use super::super::message::Transport;
use super::super::responder::{Reply, Responder};
use super::super::sockets::ServerSockets;
use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a random loopback address, so that parallel tests can all use port 53.
fn random_loopback_address() -> IpAddr {
    [127, fastrand::u8(1..255), fastrand::u8(..), fastrand::u8(1..255)].into()
}

/// Server, and a container that queries it. The container is in the network `back`, where the service `db`
/// has the address 10.64.0.2.
struct TestServer {
    server: SocketAddr,
    client: IpAddr,
    data: watch::Sender<Arc<DnsData>>,
    /// Directory of the `resolv.conf` with the name servers for external names.
    upstream: tempfile::TempDir,
    dns_server: Option<DnsServer>,
}

impl TestServer {
    async fn new() -> TestServer {
        let server = SocketAddr::new(random_loopback_address(), 53);
        let client = random_loopback_address();
        let (sender, receiver) = watch::channel(Arc::new(dns_data(&[(client, &[BACK])])));
        let upstream = tempfile::tempdir().unwrap();
        let dns_server =
            DnsServer::start(&[server], receiver, upstream.path().join("resolv.conf")).await.unwrap();
        TestServer { server, client, data: sender, upstream, dns_server: Some(dns_server) }
    }

    fn set_name_servers(&self, servers: &[IpAddr]) {
        let lines: String = servers.iter().map(|server| format!("nameserver {server}\n")).collect();
        let new_file = self.upstream.path().join("new");
        std::fs::write(&new_file, lines).unwrap();
        std::fs::rename(new_file, self.upstream.path().join("resolv.conf")).unwrap();
    }

    async fn query_udp(&self, message: &Message) -> Message {
        let socket = UdpSocket::bind((self.client, 0)).await.unwrap();
        socket.connect(self.server).await.unwrap();
        let mut buffer = vec![0; 65535];
        // Like any resolver, this one repeats its query: a server that is being replaced may lose it.
        let query_until_answered = async {
            loop {
                socket.send(&message.to_vec().unwrap()).await.unwrap();
                if let Ok(length) = timeout(Duration::from_secs(1), socket.recv(&mut buffer)).await {
                    return length.unwrap();
                }
            }
        };
        let length = timeout(TIMEOUT, query_until_answered).await.unwrap();
        Message::from_vec(&buffer[..length]).unwrap()
    }

    async fn query_tcp(&self, message: &Message) -> Message {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((self.client, 0).into()).unwrap();
        let mut stream = socket.connect(self.server).await.unwrap();
        let bytes = message.to_vec().unwrap();
        stream.write_u16(bytes.len().try_into().unwrap()).await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        let length = timeout(TIMEOUT, stream.read_u16()).await.unwrap().unwrap();
        let mut answer = vec![0; length.into()];
        timeout(TIMEOUT, stream.read_exact(&mut answer)).await.unwrap().unwrap();
        Message::from_vec(&answer).unwrap()
    }

    async fn resolve(&self, name: &str) -> String {
        describe_response(&self.query_udp(&query_message(name)).await)
    }
}

fn query_message(name: &str) -> Message {
    let mut message = Message::new(fastrand::u16(..), MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(query(name, RecordType::A));
    message
}

fn describe_response(answer: &Message) -> String {
    let data: Vec<String> = answer.answers.iter().map(|record| record.data.to_string()).collect();
    if data.is_empty() { format!("{:?}", answer.metadata.response_code) } else { data.join(" ") }
}

/// Name server that answers with the same address (`first_address`) for every name, except that
/// `gone.example` doesn't exist and `long.example` has 200 addresses, from `first_address` on. It counts the
/// datagrams that it receives.
struct ExternalServer {
    address: IpAddr,
    query_count: Arc<AtomicUsize>,
    _loops: JoinSet<()>,
}

impl ExternalServer {
    async fn new(first_address: Ipv4Addr) -> ExternalServer {
        let address = random_loopback_address();
        let (socket, listener) = ServerSockets::bind((address, 53).into()).unwrap().into_async().unwrap();
        let query_count = Arc::new(AtomicUsize::new(0));
        let mut loops = JoinSet::new();
        let count = query_count.clone();
        loops.spawn(async move {
            let mut buffer = [0; 4096];
            loop {
                let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
                count.fetch_add(1, Ordering::Relaxed);
                let mut answer = Self::answer(&buffer[..length], first_address);
                if answer.answers.len() > 1 {
                    answer.answers.clear();
                    answer.metadata.truncation = true;
                }
                socket.send_to(&answer.to_vec().unwrap(), from).await.unwrap();
            }
        });
        loops.spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                while let Ok(length) = stream.read_u16().await {
                    let mut bytes = vec![0; length.into()];
                    stream.read_exact(&mut bytes).await.unwrap();
                    let answer = Self::answer(&bytes, first_address).to_vec().unwrap();
                    stream.write_u16(answer.len().try_into().unwrap()).await.unwrap();
                    stream.write_all(&answer).await.unwrap();
                }
            }
        });
        ExternalServer { address, query_count, _loops: loops }
    }

    fn answer(bytes: &[u8], first_address: Ipv4Addr) -> Message {
        let mut message = Message::from_vec(bytes).unwrap().into_response();
        let name = message.queries[0].name.clone();
        let count = match name.to_string().as_str() {
            "gone.example." => 0,
            "long.example." => 200,
            _ => 1,
        };
        if count == 0 {
            message.metadata.response_code = ResponseCode::NXDomain;
        }
        let record = |last: u32| {
            let address = Ipv4Addr::from_bits(first_address.to_bits() + last);
            Record::from_rdata(name.clone(), 300, RData::A(address.into()))
        };
        message.add_answers((0..count).map(record));
        message
    }
}

#[tokio::test]
async fn every_answer_uses_the_latest_data() {
    let test = TestServer::new().await;
    assert_eq!(test.resolve("db").await, "10.64.0.2");
    assert_eq!(describe_response(&test.query_tcp(&query_message("db")).await), "10.64.0.2");
    for last in 10..20 {
        let mut data = dns_data(&[(test.client, &[BACK])]);
        let db = data.view.services.get_mut(&ServiceId(1)).unwrap();
        db.networks.get_mut(&BACK).unwrap().address = Ipv4Addr::new(10, 64, 0, last);
        test.data.send(Arc::new(data)).unwrap();
        assert_eq!(test.resolve("db").await, format!("10.64.0.{last}"));
    }
    // Without data, the client is not a known container of this node, so its queries are refused.
    test.data.send(Arc::default()).unwrap();
    assert_eq!(test.resolve("db").await, "Refused");
}

#[tokio::test]
async fn answers_that_exceed_a_datagram_are_sent_over_tcp() {
    let test = TestServer::new().await;
    let mut data = dns_data(&[(test.client, &[BACK])]);
    // These tasks belong to service 4, `idle-dnsrr`, whose name resolves to the addresses of its tasks.
    let tasks = (1..=200).map(|slot| {
        let address = Ipv4Addr::new(10, 64, 3, u8::try_from(slot).unwrap());
        (TaskId(100 + u64::from(slot)), task(4, slot, "idle-dnsrr", &[(BACK, address)]))
    });
    data.view.tasks.extend(tasks);
    test.data.send(Arc::new(data)).unwrap();
    let plain = query_message("idle-dnsrr");
    let mut with_edns = plain.clone();
    let mut edns = Edns::new();
    edns.set_max_payload(1000);
    with_edns.set_edns(edns);
    let short = test.query_udp(&plain).await;
    let longer = test.query_udp(&with_edns).await;
    let whole = test.query_tcp(&plain).await;
    assert!(short.metadata.truncation && short.to_vec().unwrap().len() <= 512);
    assert!(longer.metadata.truncation && longer.to_vec().unwrap().len() <= 1000);
    assert!(short.answers.len() > 20 && longer.answers.len() > short.answers.len());
    assert!(!whole.metadata.truncation && whole.answers.len() == 200);
}

#[tokio::test]
async fn external_names_are_forwarded_and_cached() {
    let test = TestServer::new().await;
    let first = ExternalServer::new(Ipv4Addr::new(192, 0, 2, 1)).await;
    let second = ExternalServer::new(Ipv4Addr::new(198, 51, 100, 1)).await;
    // The server skips its own address in the list, because it would forward queries to itself.
    test.set_name_servers(&[test.server.ip(), first.address, second.address]);
    for _ in 0..3 {
        assert_eq!(test.resolve("www.example").await, "192.0.2.1");
    }
    assert_eq!(first.query_count.load(Ordering::Relaxed), 1);
    // The answer of the first server counts, even if it says that the name doesn't exist.
    assert_eq!(test.resolve("gone.example").await, "NXDomain");
    assert_eq!(test.query_tcp(&query_message("long.example")).await.answers.len(), 200);
    assert!(test.query_udp(&query_message("long.example")).await.metadata.truncation);
    assert_eq!(second.query_count.load(Ordering::Relaxed), 0);
    // The node's list changes.
    test.set_name_servers(&[second.address]);
    assert_eq!(test.resolve("www.example").await, "198.51.100.1");
    // The container has name servers of its own, and one of them doesn't respond.
    let mut data = dns_data(&[(test.client, &[BACK])]);
    data.client_name_servers.insert(test.client, vec![random_loopback_address(), first.address]);
    // Names without a dot are searched in its domains, unless the cluster knows them. `gone.example` does not
    // exist.
    data.client_search_domains.insert(test.client, vec!["example".to_owned(), "lan".to_owned()]);
    test.data.send(Arc::new(data)).unwrap();
    assert_eq!(test.resolve("other.example").await, "192.0.2.1");
    assert_eq!(test.resolve("printer").await, "printer.example. 192.0.2.1");
    assert_eq!(test.resolve("gone").await, "gone.lan. 192.0.2.1");
    assert_eq!(test.resolve("db").await, "10.64.0.2");
    // Some programs append a search domain to the names of services as well.
    let mut data = DnsData::clone(&test.data.borrow());
    let db = data.view.services.get_mut(&ServiceId(1)).unwrap();
    db.networks.get_mut(&BACK).unwrap().aliases.push("gone".to_owned());
    test.data.send(Arc::new(data)).unwrap();
    assert_eq!(test.resolve("gone.example").await, "gone. 10.64.0.2");
}

#[tokio::test]
async fn a_successor_takes_over_the_address() {
    let mut test = TestServer::new().await;
    for _ in 0..3 {
        let file = test.upstream.path().join("resolv.conf");
        let addresses = [test.server];
        let predecessor = test.dns_server.take();
        let next = DnsServer::start(&addresses, test.data.subscribe(), file);
        // The successor begins to bind the address before the predecessor releases it.
        let (next, ()) = tokio::join!(next, async move {
            tokio::task::yield_now().await;
            drop(predecessor);
        });
        test.dns_server = Some(next.unwrap());
        assert_eq!(test.resolve("db").await, "10.64.0.2");
    }
}

#[tokio::test]
async fn an_address_of_another_machine_is_reported() {
    let (_sender, receiver) = watch::channel(Arc::default());
    let address = "192.0.2.1:53".parse().unwrap();
    let error =
        DnsServer::start(&[address], receiver, Path::new("/etc/resolv.conf").to_owned()).await.unwrap_err();
    assert!(error.to_string().starts_with("cannot answer DNS queries on 192.0.2.1:53: "), "{error}");
}

/// Returns random bytes, or a query with some bytes changed.
fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let name = prop::sample::select(vec!["db", "_80._tcp.web", "1.1.64.10.in-addr.arpa", "tasks.web"]);
    let changes = prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6);
    let changed = (name, changes).prop_map(|(name, changes)| {
        let mut message = query_message(name);
        message.set_edns(Edns::new());
        let mut bytes = message.to_vec().unwrap();
        for (position, byte) in changes {
            let position = position.index(bytes.len());
            bytes[position] = byte;
        }
        bytes
    });
    prop_oneof![prop::collection::vec(any::<u8>(), 0..600), changed]
}

proptest! {
    #[test]
    fn any_message_gets_a_matching_response_or_none(bytes in bytes(), tcp: bool) {
        let client: IpAddr = [10, 64, 1, 9].into();
        let (_sender, receiver) = watch::channel(Arc::new(dns_data(&[(client, &[BACK, FRONT])])));
        let responder = Responder::new(vec![[10, 64, 1, 1].into()], receiver, "/none".into());
        let transport = if tcp { Transport::Tcp } else { Transport::Udp };
        if let Reply::Send(answer) = responder.handle_message(&bytes, client, transport) {
            let answer = Message::from_vec(&answer).unwrap();
            prop_assert_eq!(answer.metadata.id.to_be_bytes(), [bytes[0], bytes[1]]);
            prop_assert_eq!(answer.metadata.message_type, MessageType::Response);
            // The first bit of the third byte marks a response. Responses are never answered: two servers
            // would keep sending messages to each other.
            prop_assert!(bytes[2] < 0x80);
        }
    }
}
