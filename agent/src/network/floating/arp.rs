//! Probes and announces an IPv4 address on a link, with the packets of RFC 5227.

use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, SockaddrLike, bind, recv, sendto, socket,
};

/// Start of a packet: the hardware type Ethernet (1), the protocol IPv4 (0x0800), and the sizes of their
/// addresses (6 and 4 bytes).
const FORMAT: [u8; 6] = [0, 1, 8, 0, 6, 4];
/// Operation code of a request.
const REQUEST: [u8; 2] = [0, 1];
/// Size of a packet, and the positions of the sender's addresses in it.
const PACKET_BYTES: usize = 28;
const SENDER_MAC_OFFSET: usize = 8;
const SENDER_IP: std::ops::Range<usize> = 14..18;
/// Largest number of packets that are read at once, so that a flood cannot occupy the agent.
const MAX_PACKETS: usize = 1000;

/// Socket for the ARP packets of one link.
#[derive(Debug)]
pub(super) struct ArpSocket {
    socket: OwnedFd,
    broadcast: LinkAddr,
}

impl ArpSocket {
    pub(super) fn open(link: u32) -> nix::Result<Self> {
        let raw = libc::sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: (libc::ETH_P_ARP as u16).to_be(),
            sll_ifindex: link.cast_signed(),
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 6,
            sll_addr: [0xff; 8],
        };
        // SAFETY: the pointer refers to a whole `sockaddr_ll`, which is copied.
        let broadcast = unsafe { LinkAddr::from_raw((&raw const raw).cast(), None) }.ok_or(Errno::EINVAL)?;
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let socket = socket(AddressFamily::Packet, SockType::Datagram, flags, None)?;
        bind(socket.as_raw_fd(), &broadcast)?;
        Ok(ArpSocket { socket, broadcast })
    }

    /// Asks who has `target`. With `target` as the sender, this is an announcement, which corrects the tables
    /// of all neighbours. With the unspecified address, it is a probe, which changes none.
    pub(super) fn ask(&self, mac_address: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr) -> nix::Result<()> {
        let packet =
            [&FORMAT[..], &REQUEST, &mac_address, &sender.octets(), &[0; 6], &target.octets()].concat();
        match sendto(self.socket.as_raw_fd(), &packet, &self.broadcast, MsgFlags::empty()) {
            // A busy link loses the packet, and another packet follows.
            Ok(_) | Err(Errno::EAGAIN | Errno::ENOBUFS) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Reads the waiting packets. Returns the hardware address of another machine that has sent one with
    /// `address` as its sender, and so uses that address. `own` is the hardware address of this machine.
    pub(super) fn find_other_user(&self, own: [u8; 6], address: Ipv4Addr) -> Option<[u8; 6]> {
        let mut found = None;
        for _ in 0..MAX_PACKETS {
            let mut packet = [0; PACKET_BYTES];
            // Besides an empty queue, the only error is that the link was down, which the caller checks
            // itself.
            let Ok(length) = recv(self.socket.as_raw_fd(), &mut packet, MsgFlags::empty()) else { break };
            let sender: [u8; 6] = std::array::from_fn(|index| packet[SENDER_MAC_OFFSET + index]);
            let is_valid = length == packet.len() && packet[..FORMAT.len()] == FORMAT;
            if is_valid && packet[SENDER_IP] == address.octets() && sender != own {
                found = Some(sender);
            }
        }
        found
    }
}
