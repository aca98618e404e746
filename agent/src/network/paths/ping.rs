//! Checks a path to another node with ICMP echo requests (RFC 792) through its tunnel, and measures the
//! path's MTU. The requests take the same way as the containers' packets, and the other node's kernel answers
//! them, also without an agent.
//!
//! A request of the largest size comes first. If it gets no reply, a search finds the largest size that does:
//! each step sends several sizes at once, and narrows the range between the largest answered and the smallest
//! unanswered size.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::sys::socket::sockopt::IpMtu;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, getsockopt, socket};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

use super::forwarding::is_forwarded;
use super::{PathFault, ProbeTarget};

/// Size of packets that every IPv4 host accepts (RFC 791). A path that carries less counts as broken.
const MIN_SIZE: u32 = 576;
/// Time after which requests are sent again. Later replies still count.
pub(super) const INTERVAL: Duration = Duration::from_millis(500);
/// Number of attempts without any reply after which a path is broken.
pub(super) const ATTEMPTS: u32 = 6;
/// Number of attempts in which only smaller packets get replies, after which a size is too large.
const ATTEMPTS_PER_SIZE: u32 = 3;
/// Number of sizes that a step of the search tries together.
const SIZES_PER_STEP: u32 = 12;
pub(super) const IP_HEADER: u32 = 20;
const UDP_HEADER: u32 = 8;
const ECHO_REQUEST: u8 = 8;
const ECHO_REPLY: u8 = 0;
/// Identifier of the requests. The sequence number of a request is its size, so a reply tells which size got
/// through.
const IDENTIFIER: [u8; 2] = *b"wh";

/// Returns the fault of a path, if it has one. A working path costs one request and one refused connection.
///
/// # Errors
/// If the node cannot open a socket.
pub(in crate::network) async fn check_path(target: ProbeTarget) -> io::Result<Option<PathFault>> {
    let discovery_socket = start_mtu_discovery(&target);
    let socket = open_socket()?;
    let (answered_size, is_forwarding) =
        tokio::join!(find_largest_size(&socket, &target), is_forwarded(target.unused_address));
    if !is_forwarding? {
        return Ok(Some(PathFault::Broken));
    }
    let Some(answered_size) = answered_size else { return Ok(Some(PathFault::Broken)) };
    // Routers fragment tunnel packets that are too large, so the pings do not reveal a smaller MTU between
    // the nodes. Fragments are costly, and some firewalls drop them, so the discovered MTU also limits the
    // size. If it is 100 bytes below the MTU of this node's link, the containers' packets must be 100 bytes
    // smaller too.
    let route_mtu = discovery_socket.and_then(|socket| u32::try_from(getsockopt(&socket, IpMtu).ok()?).ok());
    let shortfall = route_mtu.map_or(0, |mtu| target.link_mtu.saturating_sub(mtu));
    let unfragmented_size = target.max_size.saturating_sub(shortfall);
    let size = answered_size.min(unfragmented_size).max(MIN_SIZE);
    Ok((size < target.max_size).then_some(PathFault::Narrow(size)))
}

/// Starts path MTU discovery (RFC 1191) outside of the tunnel: sends a datagram of the largest size, which
/// routers must not fragment. A router that cannot forward it reports its MTU, which the returned socket then
/// shows. The other node ignores the datagram.
fn start_mtu_discovery(target: &ProbeTarget) -> Option<std::net::UdpSocket> {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.set_nonblocking(true).ok()?;
    socket.connect(target.endpoint?).ok()?;
    let size = u32::try_from(getsockopt(&socket, IpMtu).ok()?).ok()?.min(target.link_mtu);
    socket.send(&vec![0; size.saturating_sub(IP_HEADER + UDP_HEADER) as usize]).ok()?;
    Some(socket)
}

/// Opens a socket for ICMP whose packets are neither fragmented nor limited by the MTU of a route. The agent
/// lowers the MTU of the route on a narrow path, and the check must still notice when larger packets get
/// through again.
pub(super) fn open_socket() -> io::Result<UdpSocket> {
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let raw = socket(AddressFamily::Inet, SockType::Raw, flags, SockProtocol::Icmp)?;
    let mode = libc::IP_PMTUDISC_PROBE;
    let length = size_of::<libc::c_int>() as libc::socklen_t;
    // SAFETY: the option takes an integer, to which the pointer refers until the call returns.
    let result = unsafe {
        libc::setsockopt(
            raw.as_raw_fd(),
            libc::IPPROTO_IP,
            libc::IP_MTU_DISCOVER,
            (&raw const mode).cast(),
            length,
        )
    };
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    // Tokio has no type for raw sockets. `UdpSocket` serves, because both kinds of sockets send and receive
    // with the same system calls.
    UdpSocket::from_std(raw.into())
}

/// Returns the size of the largest request that gets a reply, or `None` if a step of the search gets no reply
/// at all.
async fn find_largest_size(socket: &UdpSocket, target: &ProbeTarget) -> Option<u32> {
    // A connected socket gets no packets from other machines. Connecting fails if there is no route, and then
    // every request would fail as well.
    socket.connect((target.address, 0)).await.ok()?;
    let max = target.max_size;
    if ping_once(socket, &[max].into()).await == Some(max) {
        return Some(max);
    }
    let mut sizes = BTreeSet::from([MIN_SIZE.min(max), max]);
    // If the previous result still holds, `size` gets a reply and `size + 1` does not, so the search ends
    // after one step.
    if let Some(PathFault::Narrow(size)) = target.fault {
        sizes.extend([size.min(max), max.min(size + 1)]);
    }
    loop {
        let largest_answered = ping(socket, &sizes).await?;
        // There is no larger size if `max` itself got a reply.
        let Some(&smallest_unanswered) = sizes.range(largest_answered + 1..).next() else {
            return Some(largest_answered);
        };
        let gap = smallest_unanswered - largest_answered;
        if gap == 1 {
            return Some(largest_answered);
        }
        // Spread the next sizes evenly over the gap, including both of its ends. `max` is tried again too, so
        // that lost packets do not look like a small MTU.
        let steps = (0..=SIZES_PER_STEP).map(|step| largest_answered + gap * step / SIZES_PER_STEP);
        sizes = steps.chain([max]).collect();
    }
}

/// Sends requests of these sizes repeatedly, and returns the largest size that got a reply. It stops when the
/// largest of all sizes gets a reply, when `ATTEMPTS_PER_SIZE` attempts have got replies, or after `ATTEMPTS`
/// attempts.
async fn ping(socket: &UdpSocket, sizes: &BTreeSet<u32>) -> Option<u32> {
    let mut largest = None;
    let mut answered_attempts = 0;
    for _ in 0..ATTEMPTS {
        if let Some(size) = ping_once(socket, sizes).await {
            largest = Some(size.max(largest.unwrap_or(0)));
            answered_attempts += 1;
        }
        if largest.as_ref() == sizes.last() || answered_attempts == ATTEMPTS_PER_SIZE {
            break;
        }
    }
    largest
}

/// Sends one request of each size. Returns the largest of these sizes that got a reply in time.
async fn ping_once(socket: &UdpSocket, sizes: &BTreeSet<u32>) -> Option<u32> {
    for size in sizes {
        // A request that this node cannot send is lost like any other.
        let _ = socket.send(&build_request(*size)).await;
    }
    wait_for_replies(socket, sizes).await
}

/// Returns the largest of these sizes whose request gets a reply within [`INTERVAL`].
pub(super) async fn wait_for_replies(socket: &UdpSocket, sizes: &BTreeSet<u32>) -> Option<u32> {
    let deadline = Instant::now() + INTERVAL;
    let mut largest = None;
    // Enough for the longest IP header (60 bytes) and the ICMP header (8 bytes). The rest of a reply is cut
    // off.
    let mut packet = [0; 68];
    while largest.as_ref() != sizes.last()
        && let Ok(received) = timeout_at(deadline, socket.recv(&mut packet)).await
    {
        // An error means that a router has rejected one of the requests. The others may still get replies.
        let Ok(length) = received else { continue };
        // Late replies to an earlier step can have other sizes.
        if let Some(size) = packet.get(..length).and_then(read_reply)
            && sizes.contains(&size)
        {
            largest = Some(size.max(largest.unwrap_or(0)));
        }
    }
    largest
}

/// Builds a request whose IP packet has this size.
pub(super) fn build_request(size: u32) -> Vec<u8> {
    // The 16-bit words of the ICMP header without the checksum: type and code, identifier, sequence number.
    let header = [u16::from(ECHO_REQUEST) << 8, u16::from_be_bytes(IDENTIFIER), size as u16];
    // The rest consists of zeros, which add nothing to the checksum.
    let checksum = calculate_checksum(&header.map(u16::to_be_bytes).concat());
    let mut request = [header[0], checksum, header[1], header[2]].map(u16::to_be_bytes).concat();
    request.resize(size.saturating_sub(IP_HEADER) as usize, 0);
    request
}

/// Returns the internet checksum (RFC 1071) of a header with an even length.
pub(super) fn calculate_checksum(header: &[u8]) -> u16 {
    let (words, _) = header.as_chunks::<2>();
    let sum: u32 = words.iter().map(|word| u32::from(u16::from_be_bytes(*word))).sum();
    let fold = |sum: u32| (sum >> 16) + (sum & 0xffff);
    !(fold(fold(sum)) as u16)
}

/// Returns the size of the request that an IP packet answers, if it answers one.
fn read_reply(packet: &[u8]) -> Option<u32> {
    // The low four bits of the first byte are the length of the IP header, in words of four bytes.
    let header_length = usize::from(packet.first()? & 0x0f) * 4;
    match *packet.get(header_length..)?.first_chunk()? {
        // Type, code, checksum (2 bytes), identifier (2 bytes), sequence number (2 bytes).
        [ECHO_REPLY, _, _, _, id_high, id_low, size_high, size_low] if [id_high, id_low] == IDENTIFIER => {
            Some(u16::from_be_bytes([size_high, size_low]).into())
        }
        _ => None,
    }
}
