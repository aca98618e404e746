//! Minimal netlink client for netfilter, which `filter/nftables.rs` and `conntrack.rs` share. A message is a
//! netlink header, a netfilter header, and attributes in type-length-value format, which can be nested. The
//! callers know the meaning of the attributes.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, setsockopt, socket, sockopt,
};
use rtnetlink::packet_core::{
    DefaultNla, Emitable, NLA_F_NESTED, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer, NlasIterator,
};

/// Sizes of three headers: of a netlink message, of netfilter (which follows it), and of an attribute.
const NETLINK_HEADER_BYTES: usize = 16;
const NETFILTER_HEADER_BYTES: usize = 4;
const ATTRIBUTE_HEADER_BYTES: usize = 4;
/// Size of the largest datagram that the kernel sends.
const MAX_ANSWER_BYTES: usize = 32 << 10;
/// Size of a request that fits into the default buffer of a socket.
const SMALL_REQUEST_BYTES: usize = 64 << 10;

/// Request to the kernel.
#[derive(Debug)]
pub(super) struct Message {
    /// Type of the message. Its upper byte is the subsystem.
    pub(super) kind: u16,
    pub(super) flags: u16,
    pub(super) family: u8,
    /// Subsystem to which the beginning or the end of a transaction applies; 0 in other messages.
    pub(super) resource: u16,
    pub(super) attributes: Vec<u8>,
}

impl Message {
    pub(super) fn new(subsystem: i32, command: i32, family: u8, attributes: &[Vec<u8>]) -> Self {
        let kind = (subsystem << 8 | command) as u16;
        Message { kind, flags: 0, family, resource: 0, attributes: attributes.concat() }
    }

    pub(super) fn with_flags(self, flags: u16) -> Self {
        Message { flags: self.flags | flags, ..self }
    }

    fn encode(&self) -> Vec<u8> {
        // The netfilter header has the family, the version (0) and the resource. The netlink header is filled
        // in below.
        let [high, low] = self.resource.to_be_bytes();
        let mut bytes =
            [&[0; NETLINK_HEADER_BYTES][..], &[self.family, 0, high, low], &self.attributes].concat();
        let length = bytes.len() as u32;
        let mut header = NetlinkBuffer::new(&mut bytes[..]);
        header.set_length(length);
        header.set_message_type(self.kind);
        header.set_flags(NLM_F_REQUEST | self.flags);
        bytes
    }
}

/// Connection to the network namespace of the thread that opens it. The kernel does its work while a request
/// is sent or an answer is read. So the socket is non-blocking, and `EAGAIN` means that all answers were
/// read.
#[derive(Debug)]
pub(super) struct Socket {
    socket: OwnedFd,
    buffer: Vec<u8>,
}

impl Socket {
    pub(super) fn open() -> io::Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let socket = socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkNetFilter)?;
        Ok(Socket { socket, buffer: vec![0; MAX_ANSWER_BYTES] })
    }

    /// Sends messages together, and passes the address family and the attributes of each answer to `receive`.
    /// Fails with the kernel's first error, or if it neither answers nor acknowledges anything.
    pub(super) fn exchange(
        &mut self,
        messages: &[Message],
        mut receive: impl FnMut(u8, &[u8]),
    ) -> nix::Result<()> {
        let request: Vec<u8> = messages.iter().map(Message::encode).collect::<Vec<_>>().concat();
        if request.len() > SMALL_REQUEST_BYTES {
            // A rootless agent may not enlarge the buffer. Sending then fails if the buffer is really too
            // small.
            let _ =
                setsockopt(&self.socket, sockopt::SndBufForce, &request.len().max(4 * SMALL_REQUEST_BYTES));
        }
        send(self.socket.as_raw_fd(), &request, MsgFlags::empty())?;
        let mut is_answered = false;
        let mut failure = None;
        // All answers are read, so that none is left for the next request.
        loop {
            let mut rest = match recv(self.socket.as_raw_fd(), &mut self.buffer, MsgFlags::empty()) {
                Ok(length) => &self.buffer[..length],
                Err(Errno::EAGAIN) => break,
                // There were too many errors for the socket's buffer. The answers that did fit are still
                // read.
                Err(Errno::ENOBUFS) if failure != Some(Errno::ENOBUFS) => {
                    failure = Some(Errno::ENOBUFS);
                    continue;
                }
                Err(error) => return Err(error),
            };
            // One datagram can contain several messages.
            while let Ok(answer) = NetlinkBuffer::new_checked(rest) {
                is_answered = true;
                match (answer.message_type(), answer.payload().split_first_chunk::<NETFILTER_HEADER_BYTES>())
                {
                    // These messages have an error code of four bytes in place of the netfilter header. It is
                    // a negative errno, or 0 for an acknowledgement.
                    (NLMSG_ERROR | NLMSG_DONE, Some((code, _))) => {
                        let code = i32::from_ne_bytes(*code);
                        if code < 0 && failure.is_none() {
                            failure = Some(Errno::from_raw(-code));
                        }
                    }
                    (_, Some((header, attributes))) => receive(header[0], attributes),
                    (_, None) => {}
                }
                // Messages are aligned to four bytes.
                rest = rest.get((answer.length() as usize).next_multiple_of(4)..).unwrap_or_default();
            }
        }
        match failure {
            Some(error) => Err(error),
            None if is_answered => Ok(()),
            None => Err(Errno::ENOMSG),
        }
    }
}

pub(super) fn encode_bytes(kind: u16, value: &[u8]) -> Vec<u8> {
    let attribute = DefaultNla::new(kind, value.to_vec());
    let mut bytes = vec![0; attribute.buffer_len()];
    attribute.emit(&mut bytes);
    bytes
}

pub(super) fn encode_number(kind: u16, value: u32) -> Vec<u8> {
    encode_bytes(kind, &value.to_be_bytes())
}

pub(super) fn encode_text(kind: u16, value: &str) -> Vec<u8> {
    encode_bytes(kind, &[value.as_bytes(), &[0]].concat())
}

pub(super) fn encode_nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    encode_bytes(kind | NLA_F_NESTED, &attributes.concat())
}

/// Returns the value of an attribute. `path` has its type, after the types of the attributes that it is
/// nested in.
pub(super) fn find_attribute<'a>(attributes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(attributes, |attributes, kind| {
        let found =
            NlasIterator::new(attributes).map_while(Result::ok).find(|found| found.kind() == *kind)?;
        let end = usize::from(found.length());
        found.into_inner().get(ATTRIBUTE_HEADER_BYTES..end)
    })
}
