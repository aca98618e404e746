//! Encodes and validates Raft messages.
//!
//! raft-rs panics on malformed messages. This module therefore validates everything that raft-rs assumes
//! about messages from peers.

use ::raft::eraftpb::{Entry, EntryType, Message, MessageType};
// raft-rs uses another version of `prost` than the rest of the program.
use protobuf_for_raft::Message as _;

/// Largest message that is accepted from a peer, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 4 << 20;

/// Reasons why a message from a peer is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The message is longer than [`MAX_MESSAGE_BYTES`].
    #[error("raft message of {0} bytes is over the limit of {MAX_MESSAGE_BYTES} bytes")]
    TooLarge(usize),
    /// The bytes are not an encoded message.
    #[error("not a raft message: {0}")]
    Malformed(String),
    /// The message type is not sent between controllers.
    #[error("raft message of a type that peers do not send ({0})")]
    Unexpected(i32),
    /// Fields of the message contradict each other.
    #[error("inconsistent raft message: {0}")]
    Inconsistent(&'static str),
}

/// Encodes a message for the wire.
#[must_use]
pub fn encode(message: &Message) -> Vec<u8> {
    message.encode_to_vec()
}

/// Decodes and validates a message from a peer. Snapshots are rejected, because they are sent in chunks.
///
/// # Errors
/// When the message is too large, malformed, inconsistent, or of an unexpected type.
pub fn decode(bytes: &[u8]) -> Result<Message, MessageError> {
    let message = decode_any(bytes)?;
    if message.msg_type == MessageType::MsgSnapshot as i32 {
        return Err(MessageError::Unexpected(message.msg_type));
    }
    Ok(message)
}

/// Decodes and validates the message that announces a snapshot. It does not contain the snapshot's bytes.
pub(super) fn decode_snapshot_announcement(bytes: &[u8]) -> Result<Message, MessageError> {
    let message = decode_any(bytes)?;
    if message.msg_type != MessageType::MsgSnapshot as i32 {
        return Err(MessageError::Unexpected(message.msg_type));
    }
    if !message.get_snapshot().data.is_empty() {
        return Err(MessageError::Inconsistent("the snapshot's bytes must be sent in chunks"));
    }
    Ok(message)
}

fn decode_any(bytes: &[u8]) -> Result<Message, MessageError> {
    if bytes.len() > MAX_MESSAGE_BYTES {
        return Err(MessageError::TooLarge(bytes.len()));
    }
    let message = Message::decode(bytes).map_err(|error| MessageError::Malformed(error.to_string()))?;
    validate(&message)?;
    Ok(message)
}

fn validate(message: &Message) -> Result<(), MessageError> {
    use MessageType as T;
    let kind = MessageType::from_i32(message.msg_type).ok_or(MessageError::Unexpected(message.msg_type))?;
    // 0 is not a valid id of a member.
    if message.from == 0 || message.to == 0 {
        return Err(MessageError::Inconsistent("the sender or the receiver is missing"));
    }
    // raft-rs passes these only to itself.
    let is_internal =
        matches!(kind, T::MsgHup | T::MsgBeat | T::MsgUnreachable | T::MsgSnapStatus | T::MsgCheckQuorum);
    // In raft-rs, followers can forward these to the leader. Wharf does not use that: its gRPC API forwards
    // the client's request instead, together with the request's id.
    let is_forwarded_by_api = matches!(kind, T::MsgPropose | T::MsgTransferLeader);
    if is_internal || is_forwarded_by_api {
        return Err(MessageError::Unexpected(message.msg_type));
    }
    // raft-rs sends requests for reads without a term, and all other messages with one.
    let has_term = message.term != 0;
    let must_have_term = !matches!(kind, T::MsgReadIndex);
    if has_term != must_have_term {
        return Err(MessageError::Inconsistent("the term does not match the message type"));
    }
    match kind {
        T::MsgAppend => check_entries(message.index, message.term, &message.entries)?,
        T::MsgReadIndex | T::MsgReadIndexResp => {
            // raft-rs sends the id of a read, which it calls the context, as the only entry.
            if message.entries.len() != 1 {
                return Err(MessageError::Inconsistent("a read must have exactly one context"));
            }
        }
        T::MsgSnapshot => {
            let metadata = message.get_snapshot().get_metadata();
            if metadata.index == 0 || metadata.term == 0 || metadata.term > message.term {
                return Err(MessageError::Inconsistent("the snapshot has no valid index and term"));
            }
            if metadata.get_conf_state().voters.is_empty() {
                return Err(MessageError::Inconsistent("the snapshot has no voters"));
            }
        }
        _ => {
            if !message.entries.is_empty() {
                return Err(MessageError::Inconsistent("this message type must not have entries"));
            }
        }
    }
    Ok(())
}

/// Checks that the entries follow the log index `previous` without a gap, and that their terms neither
/// decrease nor exceed `term`, the term of the message.
fn check_entries(previous: u64, term: u64, entries: &[Entry]) -> Result<(), MessageError> {
    let mut expected = previous;
    let mut last_term = 0;
    for entry in entries {
        expected = expected.checked_add(1).ok_or(MessageError::Inconsistent("the index overflows"))?;
        if entry.index != expected {
            return Err(MessageError::Inconsistent("the entries have a gap"));
        }
        if entry.term < last_term || entry.term == 0 || entry.term > term {
            return Err(MessageError::Inconsistent(
                "the terms of the entries are not in order, or later than the message's",
            ));
        }
        if EntryType::from_i32(entry.entry_type).is_none() {
            return Err(MessageError::Inconsistent("an entry has an unknown type"));
        }
        last_term = entry.term;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates an append message of term 3 whose entries have to start at log index 5.
    fn append(entries: Vec<Entry>) -> Message {
        Message {
            msg_type: MessageType::MsgAppend as i32,
            from: 1,
            to: 2,
            term: 3,
            index: 4,
            log_term: 2,
            entries,
            ..Message::default()
        }
    }

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, ..Entry::default() }
    }

    #[test]
    fn an_encoded_message_can_be_decoded() {
        let message = append(vec![entry(5, 2), entry(6, 3)]);
        assert_eq!(decode(&encode(&message)), Ok(message));
    }

    #[test]
    fn messages_that_would_make_raft_panic_are_rejected() {
        for message in [
            // Entry 5 is missing.
            append(vec![entry(6, 3)]),
            // The entry's term is newer than the message's.
            append(vec![entry(5, 4)]),
            // The terms decrease.
            append(vec![entry(5, 3), entry(6, 2)]),
            append(vec![Entry { entry_type: 9, ..entry(5, 3) }]),
            Message { from: 0, ..append(vec![]) },
            Message { term: 0, ..append(vec![]) },
            // Unknown, forwarded by the API instead, and internal to raft-rs.
            Message { msg_type: 77, ..append(vec![]) },
            Message { msg_type: MessageType::MsgPropose as i32, ..append(vec![]) },
            Message { msg_type: MessageType::MsgHup as i32, ..append(vec![]) },
            // Without a snapshot, and without the id of the read.
            Message { msg_type: MessageType::MsgSnapshot as i32, ..append(vec![]) },
            Message { msg_type: MessageType::MsgReadIndex as i32, term: 0, ..append(vec![]) },
            // The index after this one overflows.
            Message { index: u64::MAX, ..append(vec![entry(0, 1)]) },
        ] {
            assert!(decode(&encode(&message)).is_err(), "{message:?}");
        }
        assert!(matches!(decode(&[0xff; 40]), Err(MessageError::Malformed(_))));
        assert!(matches!(decode(&vec![0; MAX_MESSAGE_BYTES + 1]), Err(MessageError::TooLarge(_))));
    }

    proptest::proptest! {
        #[test]
        fn decoding_never_panics(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..200)) {
            let _ = decode(&bytes);
        }
    }
}
