//! Reads the frames of HTTP/2 (RFC 9113, 4.1 and 6.2), and repairs the target in the compressed header of a
//! request (RFC 7541).

use httlib_huffman::{DecoderSpeed, decode};

use super::repair_target;

/// Length of the part before each frame's payload.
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
/// Number of fields among which the path is expected: changes of the table's size, and pseudo-headers.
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
        completed_stream: is_last.then(|| u32::from_be_bytes(stream) & u32::MAX >> 1),
    })
}

/// Returns the repaired form of a whole HEADERS frame, or `None` if it needs no repair or cannot be repaired.
#[must_use]
pub fn repair_frame(frame: &[u8]) -> Option<Vec<u8>> {
    let flags = *frame.get(4)?;
    let skipped = usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0);
    let mut rest = frame.get(PREFIX_LENGTH + skipped..)?;
    find_path(&mut rest)?;
    let before = &frame[..frame.len() - rest.len()];
    let is_compressed = rest.first()? & 0x80 != 0;
    let value = take_string(&mut rest)?;
    let mut decoded = Vec::new();
    if is_compressed {
        decode(value, &mut decoded, DecoderSpeed::FiveBits).ok()?;
    }
    let target = repair_target(if is_compressed { &decoded } else { value })?;
    let mut repaired = [before, &encode_length(target.len()), &target, rest].concat();
    let payload = Some(repaired.len() - PREFIX_LENGTH).filter(|length| *length <= MAX_PAYLOAD)?;
    repaired[..3].copy_from_slice(&u32::try_from(payload).ok()?.to_be_bytes()[1..]);
    Some(repaired)
}

/// Advances to the value of `:path`. Returns `None` if the client adds it to its table of fields, because
/// with a longer value, both sides would disagree about that table.
fn find_path(rest: &mut &[u8]) -> Option<()> {
    for _ in 0..LEADING_FIELDS {
        let (index_bits, has_value) = match rest.first()? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = take_integer(rest, index_bits)?;
        if has_value && PATH_INDEXES.contains(&index) {
            return (index_bits == 4).then_some(());
        }
        // Without an index, the name precedes the value.
        for _ in 0..usize::from(has_value) + usize::from(has_value && index == 0) {
            take_string(rest)?;
        }
    }
    None
}

/// Removes a number that begins in the last `bits` of the first byte.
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

/// Returns the bytes that precede a string without compression.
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
