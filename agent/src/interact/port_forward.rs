//! Connects a client to a TCP port of a task, for `wharf port-forward`.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::oneshot;
use tonic::Code;
use wharf_proto::interact::FRAME_DATA_SIZE;
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{EndOfOutput, Ended, PortConnection, Refusal, client_frame};
use wharf_runtime::api::{RuntimeError, Status as ContainerStatus};

use super::frames::{ClientFrames, FrameSender, take_chunk};
use super::{InteractionResult, TaskHandle, invalid_request, refusal};

/// Longest wait for the task to accept. A connection inside a namespace only waits if the task's backlog is
/// full.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest number of addresses that are tried. A task in the node's network has the addresses of all the
/// node's links.
const MAX_ADDRESSES: usize = 16;

/// Function that returns addresses of the network namespace in which it runs.
type ListAddresses = fn() -> io::Result<Vec<IpAddr>>;

/// Connects to the port, and copies both directions until they have ended.
pub(super) async fn forward(
    task: &TaskHandle<'_>,
    request: PortConnection,
    client: &mut ClientFrames,
    sender: &FrameSender,
) -> InteractionResult {
    let port = u16::try_from(request.port).map_err(|error| invalid_request(&error))?;
    let mut stream = connect(task, port).await?;
    // The client's own TCP stack has already batched the data, so Nagle's algorithm is turned off. If that
    // fails, the connection is only slower.
    let _ = stream.set_nodelay(true);
    // If the client has disconnected, the caller notices it.
    let _ = sender.send(Frame::Begun(task.create_begun())).await;
    let (from_task, to_task) = stream.split();
    tokio::try_join!(copy_input(client, to_task), copy_output(task, from_task, sender))?;
    Ok(Ended::default())
}

/// Connects to the first address of the task at which a program listens.
async fn connect(task: &TaskHandle<'_>, port: u16) -> Result<TcpStream, Refusal> {
    let namespace = Arc::new(open_namespace(task).await?);
    let attempts = async {
        // Most servers listen on the loopback address. Listing the others takes longer than connecting.
        let stages: [ListAddresses; 2] = [|| Ok(vec![Ipv4Addr::LOCALHOST.into()]), list_other_addresses];
        for list_addresses in stages {
            for (socket, address) in create_sockets(namespace.clone(), list_addresses).await? {
                if let Ok(stream) = socket.connect(SocketAddr::new(address, port)).await {
                    return Ok(Some(stream));
                }
            }
        }
        io::Result::Ok(None)
    };
    let cause = match tokio::time::timeout(CONNECT_TIMEOUT, attempts).await {
        Ok(Ok(Some(stream))) => return Ok(stream),
        Ok(Err(error)) => {
            let message = format!("cannot enter the network of task {}: {error}", task.name);
            return Err(refusal(Code::Internal, message));
        }
        Ok(Ok(None)) => "no program listens there",
        Err(_) => "its program does not accept the connection",
    };
    let name = &task.name;
    let message = format!(
        "cannot connect to port {port}/tcp of task {name}: {cause}; name the port inside the container, or see: wharf logs {name}"
    );
    Err(refusal(Code::FailedPrecondition, message))
}

/// Opens the network namespace of the task's main process.
pub(super) async fn open_namespace(task: &TaskHandle<'_>) -> Result<File, Refusal> {
    let refuse_stopped = || task.to_refusal(RuntimeError::NotRunning(task.container_id.clone()));
    let read_pid = || async {
        let status = task.worker.runtime().status(&task.container_id).await;
        match status {
            Ok(ContainerStatus::Running(started)) => Ok(started.pid),
            Ok(ContainerStatus::Exited(_) | ContainerStatus::Failed(_)) => Err(refuse_stopped()),
            Err(error) => Err(task.to_refusal(error)),
        }
    };
    let pid = read_pid().await?;
    let namespace = File::open(format!("/proc/{pid}/ns/net"));
    // If the container has ended meanwhile, its process id may have been reused by another user's process. So
    // the namespace is used only if the container still has the same process id.
    let is_same_process = read_pid().await? == pid;
    match namespace {
        Ok(namespace) if is_same_process => Ok(namespace),
        _ => Err(refuse_stopped()),
    }
}

/// Returns a socket in the namespace for each listed address. A socket stays in the network namespace in
/// which it was created, so a short-lived thread enters it.
async fn create_sockets(
    namespace: Arc<File>,
    list_addresses: ListAddresses,
) -> io::Result<Vec<(TcpSocket, IpAddr)>> {
    let create = move || -> io::Result<Vec<(TcpSocket, IpAddr)>> {
        setns(&*namespace, CloneFlags::CLONE_NEWNET)?;
        let mut sockets = Vec::new();
        for address in list_addresses()? {
            if address.is_ipv4() {
                sockets.push((TcpSocket::new_v4()?, address));
            } else if let Ok(socket) = TcpSocket::new_v6() {
                // An error is ignored, because the kernel may have no IPv6.
                sockets.push((socket, address));
            }
        }
        Ok(sockets)
    };
    let (sender, sockets) = oneshot::channel();
    // Sending fails if the client has disconnected.
    std::thread::Builder::new().name("namespace".into()).spawn(move || drop(sender.send(create())))?;
    sockets.await.map_err(io::Error::other)?
}

/// Returns the addresses besides 127.0.0.1. Some servers listen only at the address of their host name.
fn list_other_addresses() -> io::Result<Vec<IpAddr>> {
    let interface_addresses = nix::ifaddrs::getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let ipv4 = address.as_sockaddr_in().map(|address| IpAddr::from(address.ip()));
        ipv4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
    });
    let other_addresses = interface_addresses.filter(|address| !address.is_loopback());
    Ok(std::iter::once(IpAddr::from(Ipv6Addr::LOCALHOST))
        .chain(other_addresses)
        .take(MAX_ADDRESSES)
        .collect())
}

async fn copy_input(client: &mut ClientFrames, mut to_task: WriteHalf<'_>) -> Result<(), Refusal> {
    loop {
        match client.next().await.map_err(|error| invalid_request(&error))? {
            Some(client_frame::Frame::Input(bytes)) => {
                // An error means that the task has closed the connection. This counts as success, so that the
                // client still gets what the task has sent before.
                if to_task.write_all(&bytes).await.is_err() {
                    return Ok(());
                }
            }
            Some(client_frame::Frame::EndOfInput(_)) => {
                // This fails if the task has closed the connection already.
                let _ = to_task.shutdown().await;
                return Ok(());
            }
            // Other frames, such as signals, are for a process.
            Some(_) => {}
            None => return Err(refusal(Code::Cancelled, "the client has disconnected")),
        }
    }
}

async fn copy_output(
    task: &TaskHandle<'_>,
    mut from_task: ReadHalf<'_>,
    sender: &FrameSender,
) -> Result<(), Refusal> {
    let mut buffer = Vec::with_capacity(FRAME_DATA_SIZE);
    loop {
        let count = from_task.read_buf(&mut buffer).await.map_err(|error| {
            refusal(Code::Aborted, format!("the connection to task {} has failed: {error}", task.name))
        })?;
        let frame = match count {
            0 => Frame::EndOfOutput(EndOfOutput {}),
            _ => Frame::Output(take_chunk(&mut buffer)),
        };
        if sender.send(frame).await.is_err() || count == 0 {
            return Ok(());
        }
    }
}
