//! Tries a TCP connection from the network namespace of a task, for `wharf doctor TASK HOST:PORT`. All
//! packets come from that namespace, so the result shows only what a program of the task could find out.

mod lookup;

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use tonic::Code;
use wharf_files::run_blocking;
use wharf_proto::v1::probed_connection::Outcome;
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{ConnectionProbe, Ended, ProbedConnection};

use super::frames::FrameSender;
use super::port_forward::open_namespace;
use super::{InteractionResult, TaskHandle, invalid_request, refusal};
use crate::network::address::DOCKER_DNS_ADDRESS;
use crate::network::ports::Socket;

/// Longest wait for one address to accept. The kernel repeats a lost first packet after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Largest number of addresses that are tried.
const MAX_ADDRESSES: usize = 3;
/// Largest number of listeners that are reported.
const MAX_LISTENERS: usize = 1024;
/// Number of bytes that are read of `hosts` and `resolv.conf`, to which the container can write.
const MAX_FILE_SIZE: u64 = 1 << 20;

/// Sends the result of the attempt, and the task's listeners.
pub(super) async fn probe(
    task: &TaskHandle<'_>,
    request: ConnectionProbe,
    sender: &FrameSender,
) -> InteractionResult {
    let port = u16::try_from(request.port).map_err(|error| invalid_request(&error))?;
    let namespace = open_namespace(task).await?;
    let container = task.worker.prepared(task.task).map(|prepared| prepared.container).unwrap_or_default();
    let (hosts_file, resolv_conf_file) = (container.hosts_file, container.resolv_conf_file);
    let name = task.name.clone();
    let probed = run_blocking(move || {
        let (hosts, resolv_conf) = (read_file(hosts_file), read_file(resolv_conf_file));
        // The thread stays in the namespace. That of `run_on_new_thread` has too small a stack to parse DNS.
        let thread = std::thread::Builder::new().spawn(move || -> io::Result<ProbedConnection> {
            setns(&namespace, CloneFlags::CLONE_NEWNET)?;
            let mut probed = ProbedConnection { listeners: list_listeners(), ..ProbedConnection::default() };
            if !request.host.is_empty() {
                let (outcome, address) = match lookup::resolve(&request.host, &hosts, &resolv_conf) {
                    Some(addresses) => connect(&addresses, port),
                    None => (Outcome::LookupFailed, None),
                };
                probed.set_outcome(outcome);
                probed.address = address.map(|address| address.to_string()).unwrap_or_default();
                let source = address.and_then(|address| find_source(SocketAddr::new(address, port)).ok());
                probed.source_address = source.map(|source| source.to_string()).unwrap_or_default();
            }
            Ok(probed)
        });
        let probed = thread.and_then(|thread| {
            thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread panicked")))
        });
        probed.map_err(|error| {
            refusal(Code::Internal, format!("cannot enter the network of task {name}: {error}"))
        })
    })
    .await?;
    // If the client has disconnected, the caller notices it.
    let _ = sender.send(Frame::Begun(task.create_begun())).await;
    let _ = sender.send(Frame::Probed(probed)).await;
    Ok(Ended::default())
}

/// Returns the start of a file. A file that cannot be read counts as empty, as it does for the task.
fn read_file(path: Option<PathBuf>) -> String {
    let mut bytes = Vec::new();
    if let Some(Ok(file)) = path.map(File::open) {
        let _ = file.take(MAX_FILE_SIZE).read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the address that accepts a connection, or else the failure of the first one.
fn connect(addresses: &[IpAddr], port: u16) -> (Outcome, Option<IpAddr>) {
    let mut first_failure = None;
    for &address in addresses.iter().take(MAX_ADDRESSES) {
        match TcpStream::connect_timeout(&SocketAddr::new(address, port), CONNECT_TIMEOUT) {
            Ok(_) => return (Outcome::Connected, Some(address)),
            Err(error) => first_failure = first_failure.or(Some((classify(&error), Some(address)))),
        }
    }
    first_failure.unwrap_or((Outcome::UnknownName, None))
}

/// Returns the address that the kernel chooses for packets to a destination. It sends nothing.
fn find_source(destination: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr =
        if destination.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(destination)?;
    Ok(socket.local_addr()?.ip())
}

fn classify(error: &io::Error) -> Outcome {
    match error.kind() {
        ErrorKind::ConnectionRefused => Outcome::Refused,
        ErrorKind::TimedOut => Outcome::TimedOut,
        _ => Outcome::Unreachable,
    }
}

/// Lists the TCP listeners in the network namespace of this thread, without the name server for containers.
fn list_listeners() -> Vec<String> {
    // A kernel without IPv6 has no table for it.
    let tables = ["tcp", "tcp6"]
        .into_iter()
        .filter_map(|name| File::open(format!("/proc/thread-self/net/{name}")).ok());
    let listeners = tables.flat_map(|table| {
        let lines = BufReader::new(table).lines().map_while(Result::ok);
        // The kernel lists the listening sockets first.
        lines.filter_map(|line| Socket::parse(&line)).take_while(|socket| socket.state == Socket::LISTENING)
    });
    let addresses = listeners.map(|socket| socket.local).filter(|address| address.ip() != DOCKER_DNS_ADDRESS);
    addresses.take(MAX_LISTENERS).map(|address| address.to_string()).collect()
}
