//! Tickets for sharing images between nodes. A node serves a blob to another node only with a ticket from the
//! leader. A ticket is an HMAC of the reader's id and the blob, under a key of the serving node.

use ring::hmac;

use crate::v1::ImageBlob;

/// Largest number of keys in [`crate::v1::OfferedImages`].
pub const MAX_OFFERED_KEYS: usize = 2000;
/// Length of a ticket key in bytes.
pub const TICKET_KEY_LENGTH: usize = 32;

/// Returns the ticket for the node with the id `reader`. `key` is the key of the node with the blob.
#[must_use]
pub fn sign_ticket(key: &[u8], reader: &str, blob: &ImageBlob) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &encode_claim(reader, blob)).as_ref().to_vec()
}

/// Returns whether a ticket is the result of [`sign_ticket`] for the other arguments.
#[must_use]
pub fn is_valid_ticket(key: &[u8], reader: &str, blob: &ImageBlob, ticket: &[u8]) -> bool {
    hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, key), &encode_claim(reader, blob), ticket).is_ok()
}

/// Returns the bytes that a ticket signs: the reader, the image's name, the digest that this name refers to
/// (`target`), and the blob's digest. Each part begins with its length, so that different parts cannot give
/// the same bytes.
fn encode_claim(reader: &str, blob: &ImageBlob) -> Vec<u8> {
    let parts = [reader, blob.image.as_str(), blob.target.as_str(), blob.digest.as_str()];
    parts.map(|part| format!("{}:{part}", part.len())).concat().into_bytes()
}
