//! Serves the shim's socket. Clients send requests as lines of JSON, and the shim replies to each with a line
//! of JSON.

use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};

use super::attach::{AttachMode, Attachment};
use crate::layout::{Reply, Request};
use wharf_files::descriptors;

/// Largest number of connected clients. The agent needs two or three; further clients are rejected and have
/// to retry.
const MAX_CLIENTS: usize = 64;
/// Largest request, in bytes.
const MAX_REQUEST: usize = 1024;
/// Largest number of descriptors sent with a request.
const MAX_DESCRIPTORS: usize = 3;

/// Connected clients.
pub(crate) struct Clients {
    listener: UnixListener,
    clients: Vec<Client>,
}

/// Connected client, with the data and descriptors that it has sent for its next request.
struct Client {
    stream: UnixStream,
    pending: Vec<u8>,
    fds: Vec<OwnedFd>,
    /// The client waits for [`Clients::reply_to_waiting`].
    is_waiting: bool,
}

/// Result of a request.
pub(crate) enum Response {
    /// Send this reply.
    Send(Reply),
    /// Send the reply later, with [`Clients::reply_to_waiting`].
    Later,
    /// Send this reply and attach the client.
    Attach(Reply, AttachMode),
}

/// State of a client after its requests were handled.
enum ClientState {
    Connected,
    Disconnected,
    Attached(AttachMode),
}

impl Clients {
    pub(crate) fn new(listener: UnixListener) -> Self {
        Self { listener, clients: Vec::new() }
    }

    /// Returns the descriptors to poll for input: the listener, then each client.
    pub(crate) fn poll_fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        std::iter::once(self.listener.as_fd()).chain(self.clients.iter().map(|c| c.stream.as_fd()))
    }

    /// Accepts new connections.
    pub(crate) fn accept(&mut self) {
        while let Ok((stream, _)) = self.listener.accept() {
            if self.clients.len() < MAX_CLIENTS && stream.set_nonblocking(true).is_ok() {
                self.clients.push(Client { stream, pending: Vec::new(), fds: Vec::new(), is_waiting: false });
            }
        }
    }

    /// Reads requests and handles them with `handle`. Requests without an immediate reply wait for
    /// [`Self::reply_to_waiting`]. Returns newly attached clients.
    pub(crate) fn handle_requests(&mut self, mut handle: impl FnMut(Request) -> Response) -> Vec<Attachment> {
        let mut attached = Vec::new();
        let clients = std::mem::take(&mut self.clients);
        for mut client in clients {
            match client.handle_requests(&mut handle).unwrap_or(ClientState::Disconnected) {
                ClientState::Connected => self.clients.push(client),
                ClientState::Disconnected => {}
                ClientState::Attached(mode) => {
                    // This fails if the client has sent no pipes for the output. It is then disconnected.
                    if let Ok(attachment) = Attachment::new(client.stream, client.fds, mode) {
                        attached.push(attachment);
                    }
                }
            }
        }
        attached
    }

    /// Sends a reply to all waiting clients.
    pub(crate) fn reply_to_waiting(&mut self, reply: &Reply) {
        for client in self.clients.iter_mut().filter(|c| c.is_waiting) {
            // Fails if the client has disconnected.
            let _ = client.send(reply);
            client.is_waiting = false;
        }
    }
}

impl Client {
    /// Receives all available data, and replies to each complete line. An incomplete line stays in `pending`.
    fn handle_requests(&mut self, handle: &mut impl FnMut(Request) -> Response) -> io::Result<ClientState> {
        loop {
            match descriptors::receive(self.stream.as_raw_fd()) {
                Ok((bytes, _)) if bytes.is_empty() => return Ok(ClientState::Disconnected),
                Ok((bytes, fds)) => {
                    self.pending.extend_from_slice(&bytes);
                    self.fds.extend(fds);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            if self.pending.len() > MAX_REQUEST || self.fds.len() > MAX_DESCRIPTORS {
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
        while let Some(end) = self.pending.iter().position(|b| *b == b'\n') {
            let line: Vec<u8> = self.pending.drain(..=end).collect();
            let response = match serde_json::from_slice::<Request>(&line) {
                Ok(request) => handle(request),
                Err(error) => Response::Send(Reply::Error { error: format!("bad request: {error}") }),
            };
            match response {
                Response::Send(reply) => self.send(&reply)?,
                Response::Later => self.is_waiting = true,
                Response::Attach(reply, mode) => {
                    self.send(&reply)?;
                    return Ok(ClientState::Attached(mode));
                }
            }
        }
        Ok(ClientState::Connected)
    }

    /// Sends a reply. Replies are smaller than the socket's buffer, so a failed write means that the client
    /// does not read.
    fn send(&mut self, reply: &Reply) -> io::Result<()> {
        let mut line = serde_json::to_vec(reply)?;
        line.push(b'\n');
        self.stream.write_all(&line)
    }
}
