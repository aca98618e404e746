//! Messages between a build and the SSH agent of its client: a length, a type and data.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};

/// Largest size of a message in bytes, as in OpenSSH.
const MAX_SIZE: usize = 256 << 10;
/// Size of the length at the start of a message.
const LENGTH_SIZE: usize = 4;
/// Request for the list of public keys.
const REQUEST_IDENTITIES: u8 = 11;
/// Request for a signature.
const SIGN_REQUEST: u8 = 13;

/// Reply to a request that is not allowed or has failed: the length 1 in four bytes, and the type 5.
pub(super) const FAILURE: [u8; 5] = [0, 0, 0, 1, 5];

/// Returns whether a build may send this request. It may use the keys, but neither add, remove nor lock them.
pub(super) fn is_allowed(request: &[u8]) -> bool {
    matches!(request.get(LENGTH_SIZE), Some(&(REQUEST_IDENTITIES | SIGN_REQUEST)))
}

/// Removes the first message from the received bytes. Returns `None` if it is incomplete.
pub(super) fn take_message(received: &mut Vec<u8>) -> io::Result<Option<Vec<u8>>> {
    let Some(length) = received.first_chunk() else { return Ok(None) };
    let end = LENGTH_SIZE + check_length(*length)?;
    if received.len() < end {
        return Ok(None);
    }
    let rest = received.split_off(end);
    Ok(Some(std::mem::replace(received, rest)))
}

/// Reads a complete message.
pub(super) async fn read_message(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut length = [0; LENGTH_SIZE];
    from.read_exact(&mut length).await?;
    let mut message = vec![0; LENGTH_SIZE + check_length(length)?];
    let (start, rest) = message.split_at_mut(LENGTH_SIZE);
    start.copy_from_slice(&length);
    from.read_exact(rest).await?;
    Ok(message)
}

fn check_length(length: [u8; LENGTH_SIZE]) -> io::Result<usize> {
    let length = u32::from_be_bytes(length) as usize;
    if length > MAX_SIZE {
        let message = format!("a message of an SSH agent has {length} bytes, at most {MAX_SIZE} are allowed");
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_separated() {
        let mut received = vec![0, 0, 0, 1, REQUEST_IDENTITIES, 0, 0, 0, 2, 17];
        let first = take_message(&mut received).unwrap().unwrap();
        assert!(is_allowed(&first));
        assert_eq!(take_message(&mut received).unwrap(), None, "the second message is incomplete");
        received.push(1);
        let second = take_message(&mut received).unwrap().unwrap();
        assert_eq!(second, [0, 0, 0, 2, 17, 1]);
        assert!(!is_allowed(&second), "a build cannot add keys");
        assert!(!is_allowed(&[0, 0, 0, 0]) && received.is_empty());
        assert!(take_message(&mut vec![255; 4]).is_err());
    }
}
