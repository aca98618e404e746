//! Flow control of gRPC connections.
//!
//! A stream carries at most one window in each round trip, and a receiver that does not read keeps one window
//! in memory. So windows are large only where few streams share a connection. Each connection's own window
//! has room for all of them, so that stalled streams do not block the others. The adaptive windows of hyper
//! lack this room: they give a connection the window of a single stream.

use std::time::Duration;

use tonic::transport::{Endpoint, Server};

use crate::role::Role;

/// Largest number of streams that an agent puts on its connection for transfers.
pub const MAX_TRANSFERS: u32 = 16;

/// Interval between keepalive messages on idle connections. Without them, a client does not notice a network
/// partition.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Longest wait for the response to a keepalive message.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for such a response from a user's program. On a slow line, the message can wait in a tunnel
/// behind a large window of output.
const USER_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Window in bytes of a stream that is one among hundreds.
const SMALL_WINDOW: u32 = 512 << 10;
/// Window in bytes that keeps a distant line as busy as TCP does, whose send buffer grows to 4 MiB. It is
/// twice that size, because HTTP/2 returns credit in large steps.
const LARGE_WINDOW: u32 = 8 << 20;
/// Largest number of bytes that wait in a server for one connection. It has room for the 512 streams of a
/// node, or for the 32 connections of `wharf port-forward`, and for other calls beside them.
const SHARED_WINDOW: u32 = (512 + 1) * SMALL_WINDOW;
/// Largest window that HTTP/2 allows.
const MAX_WINDOW: u32 = (1 << 31) - 1;
/// Largest size of an HTTP/2 frame in bytes. A message with bulk data fits into one.
const MAX_FRAME_SIZE: u32 = 128 << 10;
/// Bytes that TLS encrypts before it writes them, so that a frame takes one system call.
pub(crate) const TLS_BUFFER_SIZE: usize = MAX_FRAME_SIZE as usize;

/// Use of a connection to a controller, which decides its windows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionKind {
    /// Connection of an agent or a controller, which many streams share with heartbeats.
    Shared,
    /// Connection of a user's program.
    User,
    /// Second connection of an agent, for up to [`MAX_TRANSFERS`] streams with bulk data.
    Transfers,
}

impl ConnectionKind {
    /// Returns the kind of the ordinary connections of a client with this role.
    pub(crate) fn from_role(role: Role) -> Self {
        if matches!(role, Role::Controller | Role::Agent | Role::Registry) {
            Self::Shared
        } else {
            Self::User
        }
    }

    /// Returns a gRPC server for such connections. Its keepalive detects vanished clients.
    pub fn create_server(self) -> Server {
        let timeout = if self == Self::User { USER_KEEPALIVE_TIMEOUT } else { KEEPALIVE_TIMEOUT };
        // An agent can open the next transfer before the end of the previous one has arrived.
        let max_streams = (self == Self::Transfers).then_some(2 * MAX_TRANSFERS);
        Server::builder()
            .max_concurrent_streams(max_streams)
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(timeout))
            .initial_stream_window_size(self.stream_window())
            .initial_connection_window_size(self.connection_window())
            .max_frame_size(MAX_FRAME_SIZE)
    }

    /// Adds the settings of the client's side of such a connection.
    pub(crate) fn configure(self, endpoint: Endpoint) -> Endpoint {
        // A user's program decides itself how many responses it leaves unread.
        let connection_window = if self == Self::User { MAX_WINDOW } else { self.connection_window() };
        endpoint
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(self.stream_window())
            .initial_connection_window_size(connection_window)
            .max_frame_size(MAX_FRAME_SIZE)
    }

    fn stream_window(self) -> u32 {
        match self {
            Self::Shared => SMALL_WINDOW,
            Self::User | Self::Transfers => LARGE_WINDOW,
        }
    }

    fn connection_window(self) -> u32 {
        match self {
            Self::Shared | Self::User => SHARED_WINDOW,
            // The number of its streams bounds the memory.
            Self::Transfers => MAX_WINDOW,
        }
    }
}
