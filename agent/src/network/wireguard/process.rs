//! Encryption process: WireGuard in user space. It runs on nodes whose kernel has no WireGuard, and on relays
//! and their clients. A relay forwards datagrams between nodes that cannot reach each other.
//!
//! The agent starts the process, and the process keeps running when the agent stops, so that traffic
//! continues. It has no privileges except access to its device and its sockets. It generates the keys, and
//! the private keys never leave it.

use std::io::{self, BufRead, BufReader, ErrorKind, IoSliceMut, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use clap::Args;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl::set_dumpable;
use nix::sys::socket::sockopt::{RcvBuf, RcvBufForce, SndBuf, SndBufForce, UdpGroSegment};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, setsockopt};
use nix::unistd::{chdir, chroot, setsid};
use parking_lot::Mutex;

use super::batch::Batch;
use super::sessions::Sessions;
use super::tun::TunDevice;
use super::{Request, SOCKET, WIREGUARD_DEVICE, WIREGUARD_PORT};
use crate::host::subprocess::{drop_privileges, open_null, report_ready};

/// User and group id that no account has: systemd leaves this range unassigned.
const UNUSED_ID: u32 = 1_900_007_482;
/// Size in bytes of the largest packet, and of the largest batch of datagrams that the kernel returns in one
/// call.
const BUFFER_SIZE: usize = 1 << 16;
/// Maximum number of packets to read from the device before the socket is checked.
const PACKETS_PER_READ: usize = 64;
/// Interval between calls of [`Sessions::run_timers`], which repeat handshakes and renew sessions, in
/// milliseconds.
const TIMER_INTERVAL: u8 = 250;
/// Size of the socket buffers in bytes: enough for a few milliseconds of a fast link.
const SOCKET_BUFFER_SIZE: usize = 4 << 20;
/// Size limit of a request in bytes, enough for thousands of nodes.
const MAX_REQUEST_SIZE: u64 = 16 << 20;
/// Timeout for reading a request. A client sends it at once, or connects only to check that the process runs.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of the encryption process.
#[derive(Debug, Clone, Args)]
pub struct WireguardArgs {
    /// Directory for the process's socket
    directory: PathBuf,
    /// Address that other nodes reach this one at
    node_address: Ipv4Addr,
    /// This node's address on the WireGuard device
    tunnel_address: Ipv6Addr,
}

/// Creates the WireGuard device and encrypts its traffic until the process is told to exit.
///
/// # Errors
/// If the kernel refuses an operation.
pub fn run_wireguard(args: &WireguardArgs) -> Result<()> {
    // The process leaves the agent's session, so that it survives the agent.
    setsid().context("cannot create a session")?;
    // This file is opened now, because the process has no access to files later.
    let null = open_null()?;
    // The agent includes this error in its own message, so all causes are joined into one line.
    let (mut device, socket, listener) =
        open_sockets_and_drop_privileges(args).map_err(|error| anyhow!("{error:#}"))?;
    let sessions = Mutex::new(
        Sessions::new(args.tunnel_address)
            .map_err(|_| anyhow!("the system's random number generator failed"))?,
    );
    // The agent no longer reads the output of this process, so from now on it goes to the null device.
    report_ready(&null)?;
    thread::scope(|scope| {
        let builder = thread::Builder::new().name("requests".into());
        builder.spawn_scoped(scope, || handle_requests(&listener, args, &sessions, &socket))?;
        let result = forward_packets(&mut device, &socket, &sessions);
        // Exits without waiting for the other thread. The agent starts a new process.
        std::process::exit(i32::from(result.is_err()));
    })
}

/// Opens the device and the sockets, and then drops all privileges.
fn open_sockets_and_drop_privileges(args: &WireguardArgs) -> Result<(TunDevice, UdpSocket, UnixListener)> {
    let device = TunDevice::open(WIREGUARD_DEVICE)
        .with_context(|| format!("cannot create the device {WIREGUARD_DEVICE} through /dev/net/tun"))?;
    let socket = UdpSocket::bind((args.node_address, WIREGUARD_PORT))
        .with_context(|| format!("cannot use port {WIREGUARD_PORT}/udp of {}", args.node_address))?;
    // With privileges, the size may exceed the system's limit.
    if setsockopt(&socket, RcvBufForce, &SOCKET_BUFFER_SIZE).is_err() {
        setsockopt(&socket, RcvBuf, &SOCKET_BUFFER_SIZE)?;
    }
    if setsockopt(&socket, SndBufForce, &SOCKET_BUFFER_SIZE).is_err() {
        setsockopt(&socket, SndBuf, &SOCKET_BUFFER_SIZE)?;
    }
    setsockopt(&socket, UdpGroSegment, &true).context("cannot receive several datagrams at once")?;
    let path = args.directory.join(SOCKET);
    let listener =
        UnixListener::bind(&path).with_context(|| format!("cannot listen on {}", path.display()))?;
    restrict_process(&args.directory).context("cannot drop privileges")?;
    Ok((device, socket, listener))
}

/// Confines the process to `directory`, which has its socket, and drops its privileges. Files that are open
/// already stay usable. Capabilities are dropped only for this thread and the threads that it starts, so no
/// other thread may exist yet.
fn restrict_process(directory: &Path) -> Result<()> {
    chroot(directory)?;
    chdir("/")?;
    drop_privileges(UNUSED_ID)?;
    // Prevents other processes of the user from reading the keys in memory.
    set_dumpable(false)?;
    Ok(())
}

/// Handles requests from agents.
fn handle_requests(
    listener: &UnixListener,
    args: &WireguardArgs,
    sessions: &Mutex<Sessions>,
    socket: &UdpSocket,
) {
    for mut stream in listener.incoming().flatten() {
        // If the agent was killed meanwhile, the next agent process sends the request again.
        let _ = handle_request(&mut stream, args, sessions, socket);
    }
}

/// Handles one request. The process exits here if it is told to, or if the node has another address now.
fn handle_request(
    stream: &mut UnixStream,
    args: &WireguardArgs,
    sessions: &Mutex<Sessions>,
    socket: &UdpSocket,
) -> io::Result<()> {
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
    let mut line = String::new();
    BufReader::new((&mut *stream).take(MAX_REQUEST_SIZE)).read_line(&mut line)?;
    let (peers, key_lifetime) = match serde_json::from_str(&line)? {
        Request::SetPeers { tunnel_address, node_address, peers, key_lifetime }
            if (tunnel_address, node_address) == (args.tunnel_address, args.node_address) =>
        {
            (peers, key_lifetime)
        }
        Request::ConfirmNatSupport => {
            let key = sessions.lock().public_key();
            return writeln!(stream, "{}", serde_json::to_string(&key)?);
        }
        // `SetPeers` with other addresses means that the node's address has changed, and the agent will start
        // a new process. `Stop` means that there is nothing to encrypt any more.
        Request::SetPeers { .. } | Request::Stop => std::process::exit(0),
    };
    let mut out = Batch::default();
    let key = {
        let mut sessions = sessions.lock();
        sessions
            .renew_key(key_lifetime)
            .map_err(|_| io::Error::other("the system's random number generator failed"))?;
        sessions.set_peers(&peers, &mut out);
        sessions.public_key()
    };
    out.send(socket);
    writeln!(stream, "{}", serde_json::to_string(&key)?)
}

/// Transfers packets between the device and the other nodes until the device is deleted.
fn forward_packets(device: &mut TunDevice, socket: &UdpSocket, sessions: &Mutex<Sessions>) -> io::Result<()> {
    let mut out = Batch::default();
    let mut buffer = vec![0; BUFFER_SIZE];
    let mut datagrams = vec![0; BUFFER_SIZE];
    // The kernel reports the length of the received datagrams here.
    let mut control_buffer = nix::cmsg_space!(i32);
    let mut last_timer_run = Instant::now();
    loop {
        let mut ready = [device.as_fd(), socket.as_fd()].map(|file| PollFd::new(file, PollFlags::POLLIN));
        match poll(&mut ready, PollTimeout::from(TIMER_INTERVAL)) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        let [from_device, from_socket] = ready.map(|file| file.revents().unwrap_or(PollFlags::empty()));
        // The device was deleted.
        if from_device.contains(PollFlags::POLLERR) {
            return Ok(());
        }
        let mut sessions = sessions.lock();
        if !from_device.is_empty() {
            for _ in 0..PACKETS_PER_READ {
                match device.read_packet() {
                    Ok(packet) => sessions.encrypt(packet, &mut out),
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    Err(error) => return Err(error),
                }
            }
        }
        // An error is ignored, because it doesn't affect the next datagram.
        if !from_socket.is_empty()
            && let Ok(received) = receive(socket, &mut datagrams, &mut control_buffer)
        {
            let Received { from, total_length, datagram_length } = received;
            for datagram in datagrams[..total_length].chunks_mut(datagram_length) {
                if let Some(packet) = sessions.decrypt(datagram, from, &mut buffer, &mut out) {
                    device.write_packet(packet);
                }
            }
            device.flush();
        }
        if last_timer_run.elapsed() >= Duration::from_millis(TIMER_INTERVAL.into()) {
            last_timer_run = Instant::now();
            sessions.run_timers(last_timer_run, &mut out);
        }
        drop(sessions);
        out.send(socket);
    }
}

/// Datagrams of one sender, which the kernel has put into the buffer one after the other.
struct Received {
    from: SocketAddrV4,
    total_length: usize,
    /// Length of each datagram except the last one, which may be shorter. It is at least 1.
    datagram_length: usize,
}

/// Receives one or several datagrams from one node, without waiting.
fn receive(socket: &UdpSocket, buffer: &mut [u8], control_buffer: &mut [u8]) -> nix::Result<Received> {
    let mut parts = [IoSliceMut::new(buffer)];
    let flags = MsgFlags::MSG_DONTWAIT;
    let received = recvmsg::<SockaddrIn>(socket.as_raw_fd(), &mut parts, Some(control_buffer), flags)?;
    let datagram_length = received.cmsgs()?.find_map(|message| match message {
        ControlMessageOwned::UdpGroSegments(length) => usize::try_from(length).ok(),
        _ => None,
    });
    let from = received.address.ok_or(Errno::EINVAL)?;
    // The kernel reports no length if there is only one datagram. That one may be empty, but `chunks_mut`
    // panics on 0.
    let datagram_length = datagram_length.unwrap_or(received.bytes).max(1);
    Ok(Received { from: from.into(), total_length: received.bytes, datagram_length })
}
