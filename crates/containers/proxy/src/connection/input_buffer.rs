//! Buffers a client's bytes, and passes them to hyper one HTTP/1 header or HTTP/2 frame at a time, so that
//! the module `repair` can first correct requests that hyper would refuse.
//!
//! Bytes are *released* when hyper may read them. In HTTP/1, the buffer alternates between two steps:
//!
//! 1. It waits for a complete header, repairs it, and releases it.
//! 2. hyper parses that header, and the request handler stores the length of the body in
//!    `Client::body_length`. The buffer releases that many bytes unchanged.
//!
//! Only hyper determines the length of a body. So two parsers cannot disagree about the end of a request
//! (request smuggling), and no body is changed.

use std::sync::atomic::Ordering::Relaxed;

use bytes::{Buf, BytesMut};
use tokio::io::ReadBuf;

use super::{
    Client, MAX_HEADER_BYTES,
    repair::{Frame, HeadSearch, Search, measure_frame, repair_frame, repair_head},
};

/// Length of a part whose end is unknown: a chunked body, an upgraded connection, or bytes that hyper will
/// refuse. Releasing it lets all further bytes pass.
pub(super) const ENDLESS: u64 = u64::MAX;
/// Length of the text with which a client begins HTTP/2.
const PREFACE_LENGTH: u64 = 24;

/// Bytes that have arrived, and how many of them hyper may read.
#[derive(Default)]
pub(super) struct InputBuffer {
    unread: BytesMut,
    /// Number of bytes that hyper may read next. They may not have arrived yet.
    released: u64,
    /// Part that follows the released bytes.
    next: Part,
}

enum Part {
    /// Header of an HTTP/1 request.
    Head(HeadSearch),
    /// Body of an HTTP/1 request.
    Body,
    /// HTTP/2 frame, with the id of the last stream that the client has opened.
    Frame(u32),
}

impl Default for Part {
    fn default() -> Self {
        Part::Head(HeadSearch::default())
    }
}

impl InputBuffer {
    pub(super) fn unread(&self) -> &[u8] {
        &self.unread
    }

    pub(super) fn add(&mut self, bytes: &[u8]) {
        self.unread.extend_from_slice(bytes);
    }

    /// Resets the buffer to expect an HTTP/1 header. `bytes` are those that hyper has read but not used, and
    /// are put before the unread bytes. If there are no bytes at all, the memory is freed.
    pub(super) fn restart(&mut self, bytes: &[u8]) {
        let mut unread = BytesMut::from(bytes);
        unread.extend_from_slice(&self.unread);
        *self = InputBuffer { unread, ..InputBuffer::default() };
    }

    pub(super) fn begin_http2(&mut self) {
        self.released = PREFACE_LENGTH;
        self.next = Part::Frame(0);
    }

    /// Lets all further bytes pass unchanged.
    pub(super) fn release_all(&mut self) {
        self.released = ENDLESS;
    }

    /// Releases the next part if all released bytes were read. Returns whether hyper may read; otherwise the
    /// next part is still incomplete.
    pub(super) fn release(&mut self, client: &Client) -> bool {
        if self.released == 0 && matches!(self.next, Part::Body) {
            self.released = client.body_length.swap(ENDLESS, Relaxed);
            self.next = Part::default();
        }
        if self.released == 0 {
            self.released = self.prepare_head().or_else(|| self.prepare_frame(client)).unwrap_or(0);
        }
        self.released > 0
    }

    /// Repairs the next header if it is complete, and returns its length. Returns `None` if more bytes are
    /// needed, or if no header is expected.
    fn prepare_head(&mut self) -> Option<u64> {
        let Part::Head(search) = &mut self.next else { return None };
        // Some clients send an empty line after a body.
        let line_ends = self.unread.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
        self.unread.advance(line_ends);
        match search.resume(&self.unread) {
            Search::Found(length) => {
                self.next = Part::Body;
                Some(self.repair(length, repair_head))
            }
            Search::Incomplete if self.unread.len() <= MAX_HEADER_BYTES as usize => None,
            // The header is too large or invalid. hyper receives it unchanged, and refuses it.
            Search::Incomplete | Search::Invalid => Some(ENDLESS),
        }
    }

    /// Returns the length of the next HTTP/2 frame, or `None` if more bytes are needed. A frame that may
    /// contain a request's path is repaired first, and so must be complete.
    fn prepare_frame(&mut self, client: &Client) -> Option<u64> {
        let Part::Frame(last_stream) = self.next else { return None };
        let Frame { length, may_have_target, completed_stream } = measure_frame(&self.unread)?;
        if may_have_target && self.unread.len() < length {
            return None;
        }
        // A complete header with a higher stream id is a new request, and not the trailers of an earlier one.
        if let Some(stream) = completed_stream.filter(|stream| *stream > last_stream) {
            self.next = Part::Frame(stream);
            client.unhandled_streams.fetch_add(1, Relaxed);
        }
        Some(if may_have_target { self.repair(length, repair_frame) } else { length as u64 })
    }

    /// Repairs the first `length` bytes, and returns their new number.
    fn repair(&mut self, length: usize, repair: fn(&[u8]) -> Option<Vec<u8>>) -> u64 {
        let Some(repaired) = repair(&self.unread[..length]) else { return length as u64 };
        self.unread = bytes::Bytes::from([&repaired, &self.unread[length..]].concat()).into();
        repaired.len() as u64
    }

    /// Moves released bytes to a buffer.
    pub(super) fn move_to(&mut self, buffer: &mut ReadBuf<'_>) {
        let count = self.take_released(self.unread.len().min(buffer.remaining()));
        buffer.put_slice(&self.unread[..count]);
        self.unread.advance(count);
        // An idle connection keeps no memory.
        if self.unread.is_empty() {
            self.unread = BytesMut::new();
        }
    }

    /// Handles bytes that were read from the socket straight into hyper's `buffer`, from `start` on. The
    /// released bytes stay there, and the rest is moved into this buffer.
    pub(super) fn keep_excess(&mut self, buffer: &mut ReadBuf<'_>, start: usize) {
        let end = start + self.take_released(buffer.filled().len() - start);
        self.add(&buffer.filled()[end..]);
        buffer.set_filled(end);
    }

    fn take_released(&mut self, available: usize) -> usize {
        let count = available.min(usize::try_from(self.released).unwrap_or(usize::MAX));
        self.released -= count as u64;
        count
    }
}
