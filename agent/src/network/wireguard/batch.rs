//! Buffer for the encrypted datagrams that the encryption process sends to other nodes if the kernel has no
//! WireGuard. Consecutive datagrams of equal length for the same node are sent in one system call, and the
//! kernel splits them again (UDP generic segmentation offload).

use std::io::IoSlice;
use std::net::{SocketAddrV4, UdpSocket};
use std::os::fd::AsRawFd;

use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrIn, sendmsg};

/// Maximum numbers of datagrams and bytes in one system call, within the kernel's limits.
const MAX_DATAGRAMS: usize = 64;
const MAX_BYTES: usize = 60_000;

/// Datagrams that are yet to be sent.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// Contents of the datagrams, one after the other. The buffer is reused after they are sent.
    buffer: Vec<u8>,
    /// Number of bytes of the buffer that are in use.
    length: usize,
    groups: Vec<Group>,
}

/// Consecutive datagrams in the buffer. All have the same length, except that the last one may be shorter.
#[derive(Debug)]
struct Group {
    to: SocketAddrV4,
    start: usize,
    end: usize,
    /// Length of the first datagram in bytes.
    length: usize,
}

impl Batch {
    /// Adds a datagram. `fill` writes it into a buffer of `max_length` bytes and returns its length. If this
    /// is 0, nothing is added.
    pub(super) fn push(
        &mut self,
        to: SocketAddrV4,
        max_length: usize,
        fill: impl FnOnce(&mut [u8]) -> usize,
    ) {
        let start = self.length;
        if self.buffer.len() < start + max_length {
            self.buffer.resize(start + max_length, 0);
        }
        let length = fill(&mut self.buffer[start..start + max_length]);
        if length == 0 {
            return;
        }
        self.length += length;
        match self.groups.last_mut() {
            Some(group) if group.accepts(to, length) => group.end = self.length,
            _ => self.groups.push(Group { to, start, end: self.length, length }),
        }
    }

    /// Adds a datagram that is complete.
    pub(super) fn push_copy(&mut self, to: SocketAddrV4, datagram: &[u8]) {
        self.push(to, datagram.len(), |buffer| {
            buffer.copy_from_slice(datagram);
            datagram.len()
        });
    }

    /// Returns each datagram with its destination.
    #[cfg(test)]
    pub(super) fn datagrams(&self) -> impl Iterator<Item = (SocketAddrV4, &[u8])> {
        self.groups.iter().flat_map(|group| {
            self.buffer[group.start..group.end].chunks(group.length).map(|datagram| (group.to, datagram))
        })
    }

    /// Sends all datagrams. Datagrams that cannot be sent are dropped; UDP does not guarantee delivery.
    pub(super) fn send(&mut self, socket: &UdpSocket) {
        for group in self.groups.drain(..) {
            let bytes = &self.buffer[group.start..group.end];
            if bytes.len() > group.length {
                // The conversion cannot fail, because the length of a datagram fits into 16 bits.
                let length = u16::try_from(group.length).unwrap_or(u16::MAX);
                let to = SockaddrIn::from(group.to);
                let parts = [IoSlice::new(bytes)];
                let segments = [ControlMessage::UdpGsoSegments(&length)];
                if sendmsg(socket.as_raw_fd(), &parts, &segments, MsgFlags::empty(), Some(&to)).is_ok() {
                    continue;
                }
            }
            // The group has only one datagram, or the kernel cannot split it.
            for datagram in bytes.chunks(group.length) {
                let _ = socket.send_to(datagram, group.to);
            }
        }
        self.length = 0;
    }
}

impl Group {
    /// Returns whether a datagram with this destination and length can be appended to the group.
    fn accepts(&self, to: SocketAddrV4, length: usize) -> bool {
        let bytes = self.end - self.start;
        // Only the last datagram of a group may be shorter than the first, so a shorter one closes the group.
        let has_only_full_datagrams = bytes.is_multiple_of(self.length);
        self.to == to
            && length <= self.length
            && has_only_full_datagrams
            && bytes < self.length * MAX_DATAGRAMS
            && bytes + length <= MAX_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grouped_and_single_datagrams_arrive_unchanged() {
        let receivers = [0, 1].map(|_| UdpSocket::bind("127.0.0.1:0").unwrap());
        let addresses = receivers.each_ref().map(|receiver| match receiver.local_addr().unwrap() {
            std::net::SocketAddr::V4(address) => address,
            std::net::SocketAddr::V6(other) => panic!("{other}"),
        });
        let mut batch = Batch::default();
        // Receiver and length of each datagram. A new group starts after a shorter datagram, for another
        // receiver, and with a longer datagram. The empty datagram is left out.
        let sent = [(0, 300), (0, 300), (0, 200), (0, 200), (1, 200), (1, 0), (0, 300), (0, 301)];
        for (n, (to, length)) in sent.iter().enumerate() {
            batch.push(addresses[*to], 1500, |buffer| {
                buffer[..*length].fill(n as u8);
                *length
            });
        }
        assert_eq!((batch.groups.len(), batch.datagrams().count()), (5, 7));
        batch.send(&UdpSocket::bind("127.0.0.1:0").unwrap());
        let mut buffer = [0; 1500];
        for (n, (to, length)) in sent.iter().enumerate().filter(|(_, (_, length))| *length > 0) {
            assert_eq!(receivers[*to].recv(&mut buffer).unwrap(), *length);
            assert!(buffer[..*length].iter().all(|byte| usize::from(*byte) == n));
        }
    }
}
