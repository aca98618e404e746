//! TUN device, through which the kernel and the encryption process exchange IP packets. This process
//! implements WireGuard if the kernel has none. UDP packets for the kernel are merged, because it handles one
//! large packet faster than many small ones.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;

/// Length in bytes of the header before each packet (`struct virtio_net_hdr`). All its bytes are zero, except
/// before packets that are merged into one.
const VIRTIO_HEADER: usize = 10;
/// Length of the IPv6 header in bytes.
const IPV6_HEADER: usize = 40;
/// Length of the IPv6 and UDP headers together in bytes.
const HEADERS: usize = IPV6_HEADER + 8;
/// Maximum number of packets that are merged into one, as limited by the kernel.
const MAX_PACKETS: usize = 64;
/// Maximum length of a merged packet in bytes, as limited by the kernel.
const MAX_BYTES: usize = 65_000;
/// Header flag: the kernel must complete the checksum (`VIRTIO_NET_HDR_F_NEEDS_CSUM`).
const NEEDS_CHECKSUM: u8 = 1;
/// Header type of merged UDP packets (`VIRTIO_NET_HDR_GSO_UDP_L4`).
const GSO_UDP: u8 = 5;

/// Network device for IP packets, which is deleted when this value is dropped.
#[derive(Debug)]
pub(super) struct TunDevice {
    file: File,
    buffer: Vec<u8>,
    merged: MergedPackets,
    /// Set if the kernel accepts merged packets, as Linux does from version 6.2 on.
    supports_merging: bool,
}

impl TunDevice {
    /// Creates the device.
    pub(super) fn open(name: &str) -> io::Result<Self> {
        let file =
            OpenOptions::new().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
        // SAFETY: the structure consists of integers, for which zero is a valid value.
        let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
        // The name must end with a zero byte.
        let max_length = libc::IFNAMSIZ - 1;
        for (to, byte) in request.ifr_name[..max_length].iter_mut().zip(name.bytes()) {
            *to = byte as libc::c_char;
        }
        let kind = libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_VNET_HDR;
        request.ifr_ifru.ifru_flags = kind as libc::c_short;
        // SAFETY: TUNSETIFF takes a pointer to such a request, which lives until the call returns.
        if unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &mut request) } < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(TunDevice {
            file,
            buffer: vec![0; 1 << 16],
            merged: MergedPackets::default(),
            supports_merging: true,
        })
    }

    /// Returns the next packet that was sent through the device, without waiting for one.
    pub(super) fn read_packet(&mut self) -> io::Result<&[u8]> {
        let length = self.file.read(&mut self.buffer)?;
        Ok(self.buffer.get(VIRTIO_HEADER..length).unwrap_or_default())
    }

    /// Writes a packet to the device. It may be merged with others until [`TunDevice::flush`] is called.
    pub(super) fn write_packet(&mut self, packet: &[u8]) {
        let is_merged = self.supports_merging && self.merged.add(packet);
        if !is_merged {
            self.flush();
            self.merged.start(packet);
        }
    }

    /// Writes the remaining packets to the device. Packets that cannot be written are dropped; IP does not
    /// guarantee delivery.
    pub(super) fn flush(&mut self) {
        if self.merged.packets > 1 {
            let written = self.file.write(self.merged.finish());
            // An older kernel refuses merged packets with `EINVAL`. These packets are lost, and later ones
            // are written singly.
            let is_refused = written.is_err_and(|error| error.raw_os_error() == Some(libc::EINVAL));
            self.supports_merging = !is_refused;
        } else if self.merged.packets == 1 {
            // The device may be down. The agent detects and repairs that.
            let _ = self.file.write(&self.merged.bytes);
        }
        self.merged.packets = 0;
    }
}

impl AsFd for TunDevice {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// UDP packets over IPv6 that are merged into one. They have equal headers and equal lengths, except that the
/// last one may be shorter.
#[derive(Debug, Default)]
struct MergedPackets {
    /// The header for the device, the headers of the first packet, and the payloads of all packets.
    bytes: Vec<u8>,
    /// Number of merged packets.
    packets: usize,
    /// Length of the first packet's payload in bytes.
    length: usize,
}

impl MergedPackets {
    fn start(&mut self, packet: &[u8]) {
        self.bytes.clear();
        self.bytes.resize(VIRTIO_HEADER, 0);
        self.bytes.extend(packet);
        self.packets = 1;
        self.length = packet.len().saturating_sub(HEADERS);
    }

    /// Adds a packet if it can be merged with the previous ones. Returns whether it was added.
    fn add(&mut self, packet: &[u8]) -> bool {
        let payload_length = self.bytes.len().saturating_sub(VIRTIO_HEADER + HEADERS);
        let is_equal =
            |range: std::ops::Range<usize>| packet[range.clone()] == self.bytes[VIRTIO_HEADER..][range];
        // More packets may follow if all packets so far have the full length. A shorter packet must be the
        // last one.
        let is_open = (1..MAX_PACKETS).contains(&self.packets)
            && self.length > 0
            && payload_length == self.packets * self.length;
        let has_room = self.bytes.len() + packet.len() < MAX_BYTES;
        let has_matching_size = packet.len() > HEADERS && packet.len() <= HEADERS + self.length;
        // Byte 6 is the protocol that follows the IPv6 header. All header fields must be equal, except the
        // lengths and the checksum. Bytes 0 to 3 are the version, traffic class and flow label. Bytes 6 to 43
        // are the protocol, hop limit, addresses and UDP ports.
        let has_matching_headers =
            || packet[6] == libc::IPPROTO_UDP as u8 && is_equal(0..4) && is_equal(6..IPV6_HEADER + 4);
        let fits = is_open && has_room && has_matching_size && has_matching_headers();
        if fits {
            self.bytes.extend(&packet[HEADERS..]);
            self.packets += 1;
        }
        fits
    }

    /// Completes the headers of the merged packet.
    fn finish(&mut self) -> &[u8] {
        let (header, packet) = self.bytes.split_at_mut(VIRTIO_HEADER);
        // The total is limited to `MAX_BYTES`, so the lengths fit into 16 bits.
        let length = (packet.len() - IPV6_HEADER) as u16;
        let size = self.length as u16;
        // The payload length of IPv6, and the length of UDP.
        packet[4..6].copy_from_slice(&length.to_be_bytes());
        packet[IPV6_HEADER + 4..IPV6_HEADER + 6].copy_from_slice(&length.to_be_bytes());
        // Checksum of the pseudo header: both addresses, the length and the protocol. The kernel adds the
        // payload and complements the result.
        let words = packet[8..IPV6_HEADER]
            .chunks_exact(2)
            .map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]])));
        let mut sum = words.sum::<u32>() + u32::from(length) + libc::IPPROTO_UDP as u32;
        while sum > 0xffff {
            sum = (sum >> 16) + (sum & 0xffff);
        }
        packet[IPV6_HEADER + 6..HEADERS].copy_from_slice(&(sum as u16).to_be_bytes());
        header[..2].copy_from_slice(&[NEEDS_CHECKSUM, GSO_UDP]);
        // Fields `hdr_len`, `gso_size`, `csum_start` and `csum_offset` of the header. The checksum is at
        // offset 6 of the UDP header.
        let fields = [HEADERS as u16, size, IPV6_HEADER as u16, 6];
        for (to, field) in header[2..].chunks_exact_mut(2).zip(fields) {
            to.copy_from_slice(&field.to_ne_bytes());
        }
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a UDP packet over IPv6 with this source port.
    fn packet(port: u8, payload: &[u8]) -> Vec<u8> {
        let length = 8 + payload.len() as u8;
        let mut packet = vec![0x60, 0, 0, 0, 0, length, 17, 64];
        packet.extend([7; 32]);
        packet.extend([0, port, 0, 2, 0, length, 9, 9]);
        packet.extend(payload);
        packet
    }

    #[test]
    fn packets_with_equal_headers_are_merged() {
        let mut merged = MergedPackets::default();
        assert!(!merged.add(&packet(1, b"aaa")), "there is no first packet yet");
        merged.start(&packet(1, b"aaa"));
        assert!(!merged.add(&packet(2, b"bbb")), "another port");
        assert!(!merged.add(&packet(1, b"bbbb")), "longer");
        assert!(!merged.add(b""));
        assert!(merged.add(&packet(1, b"bbb")) && merged.add(&packet(1, b"c")));
        assert!(!merged.add(&packet(1, b"d")), "a shorter packet must be the last one");
        let bytes = merged.finish();
        // Flag, type, and four fields of 16 bits: length of the headers, length of each payload, and the
        // start and the offset of the checksum.
        assert_eq!(bytes[..VIRTIO_HEADER], [1, 5, 48, 0, 3, 0, 40, 0, 6, 0]);
        assert!(bytes.ends_with(b"aaabbbc"));
        // Lengths, and the sum of addresses, length and protocol: 16 * 0x0707 + 15 + 17.
        assert_eq!(bytes[VIRTIO_HEADER + 4..VIRTIO_HEADER + 6], [0, 15]);
        assert_eq!(bytes[VIRTIO_HEADER + IPV6_HEADER + 4..VIRTIO_HEADER + HEADERS], [0, 15, 0x70, 0x90]);
    }
}
