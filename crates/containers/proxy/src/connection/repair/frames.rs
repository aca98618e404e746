//! Reads the frames of HTTP/2 (RFC 9113, 4.1 and 6.2), and repairs the target (`:path`) in the header of a
//! request, by percent-encoding the bytes that hyper would refuse.
//!
//! Headers are compressed with HPACK (RFC 7541). Each field begins with an index into a table of known
//! fields. A *literal* field is followed by its value, and also by its name if the index is 0. A client can
//! ask for a literal to be added to the table, of which both sides keep a copy.

use httlib_huffman::{DecoderSpeed, decode};

use super::repair_target;

/// Length of the part before each frame's payload: length (3 bytes), type, flags, and stream id (4 bytes).
const PREFIX_LENGTH: usize = 9;
/// Largest payload that the proxy accepts.
const MAX_PAYLOAD: usize = 16_384;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// Entries for `:path` in the static table.
const PATH_INDEXES: [usize; 2] = [4, 5];
/// Number of fields in which the path is searched. Only updates of the table's size and other pseudo-headers
/// can precede it.
const LEADING_FIELDS: usize = 7;

/// Properties of a frame that its first bytes tell.
pub(in crate::connection) struct Frame {
    /// Length of the whole frame.
    pub(in crate::connection) length: usize,
    /// True if [`repair_frame`] may change it.
    pub(in crate::connection) may_have_target: bool,
    /// Stream whose header or trailer ends with it.
    pub(in crate::connection) completed_stream: Option<u32>,
}

/// Describes the frame with which the bytes begin. Returns `None` if they are too few.
pub(in crate::connection) fn measure_frame(bytes: &[u8]) -> Option<Frame> {
    let &[high, middle, low, kind, flags, stream @ ..] = bytes.first_chunk::<PREFIX_LENGTH>()?;
    let payload = usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
    let is_last = matches!(kind, HEADERS | CONTINUATION) && flags & END_HEADERS != 0;
    Some(Frame {
        length: PREFIX_LENGTH + payload,
        may_have_target: kind == HEADERS && payload <= MAX_PAYLOAD,
        // The highest bit of the stream id is reserved.
        completed_stream: is_last.then(|| u32::from_be_bytes(stream) & (u32::MAX >> 1)),
    })
}

/// Returns the repaired form of a whole HEADERS frame, or `None` if it needs no repair or cannot be repaired.
#[must_use]
pub fn repair_frame(frame: &[u8]) -> Option<Vec<u8>> {
    let flags = *frame.get(4)?;
    // The payload can begin with the length of the padding (1 byte) and a priority (5 bytes).
    let skipped = usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0);
    let mut rest = frame.get(PREFIX_LENGTH + skipped..)?;
    find_path(&mut rest)?;
    let before = &frame[..frame.len() - rest.len()];
    let is_huffman_coded = rest.first()? & 0x80 != 0;
    let value = take_string(&mut rest)?;
    let mut decoded = Vec::new();
    if is_huffman_coded {
        decode(value, &mut decoded, DecoderSpeed::FiveBits).ok()?;
    }
    let target = repair_target(if is_huffman_coded { &decoded } else { value })?;
    // The new path is written without Huffman coding, and the frame's length is updated.
    let mut repaired = [before, &encode_length(target.len()), &target, rest].concat();
    let payload = Some(repaired.len() - PREFIX_LENGTH).filter(|length| *length <= MAX_PAYLOAD)?;
    repaired[..3].copy_from_slice(&u32::try_from(payload).ok()?.to_be_bytes()[1..]);
    Some(repaired)
}

/// Advances `rest` to the literal value of `:path`. Returns `None` if there is none, or if the client adds it
/// to the table: after a repair, the tables of both sides would differ.
fn find_path(rest: &mut &[u8]) -> Option<()> {
    for _ in 0..LEADING_FIELDS {
        // The highest bits of the first byte select the representation (RFC 7541, 6).
        let (index_bits, is_literal) = match rest.first()? {
            // A field from the table.
            0x80.. => (7, false),
            // A literal that is added to the table.
            0x40.. => (6, true),
            // An update of the table's size.
            0x20.. => (5, false),
            // A literal that is not added to the table.
            _ => (4, true),
        };
        let index = take_integer(rest, index_bits)?;
        if !is_literal {
            continue;
        }
        if PATH_INDEXES.contains(&index) {
            let is_added_to_table = index_bits == 6;
            return (!is_added_to_table).then_some(());
        }
        // Skip the name, if there is one, and the value.
        if index == 0 {
            take_string(rest)?;
        }
        take_string(rest)?;
    }
    None
}

/// Removes an HPACK integer (RFC 7541, 5.1) from `rest`. It begins in the lowest `bits` of the first byte. If
/// these are all 1, each following byte adds 7 more bits, until a byte's highest bit is 0.
fn take_integer(rest: &mut &[u8], bits: u8) -> Option<usize> {
    let mask = (1 << bits) - 1;
    let mut number = usize::from(*rest.split_off_first()?) & mask;
    if number < mask {
        return Some(number);
    }
    for shift in [0, 7, 14] {
        let byte = *rest.split_off_first()?;
        number += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn take_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_integer(rest, 7)?;
    rest.split_off(..length)
}

/// Encodes the length of a string without Huffman coding, as an HPACK integer that begins with 7 bits.
fn encode_length(length: usize) -> Vec<u8> {
    let take_low_byte = |number: usize| number.to_le_bytes()[0];
    let Some(mut rest) = length.checked_sub(0x7f) else { return vec![take_low_byte(length)] };
    let mut bytes = vec![0x7f];
    while rest >= 0x80 {
        bytes.push(take_low_byte(rest) | 0x80);
        rest >>= 7;
    }
    bytes.push(take_low_byte(rest));
    bytes
}
