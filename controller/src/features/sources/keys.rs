//! Creates the SSH deploy keys and the webhook secrets for sources, the Git repositories from which stacks
//! are deployed.

use base64::{Engine, prelude::BASE64_STANDARD};
use ring::{
    rand::{SecureRandom, SystemRandom},
    signature::{Ed25519KeyPair, KeyPair},
};
use tonic::Status;

const KEY_TYPE: &str = "ssh-ed25519";

/// Key for SSH, in the formats of OpenSSH.
pub(super) struct DeployKey {
    pub(super) private: String,
    /// Line of `authorized_keys`.
    pub(super) public: String,
}

fn draw_bytes() -> Result<[u8; 32], Status> {
    let mut bytes = [0; 32];
    SystemRandom::new().fill(&mut bytes).map_err(|_| Status::internal("the system has no random numbers"))?;
    Ok(bytes)
}

/// Joins fields in the encoding of SSH: each after its length.
fn encode_fields(fields: &[&[u8]]) -> Vec<u8> {
    fields
        .iter()
        .flat_map(|field| (field.len() as u32).to_be_bytes().into_iter().chain(field.iter().copied()))
        .collect()
}

pub(super) fn create_webhook_secret() -> Result<String, Status> {
    Ok(hex::encode(draw_bytes()?))
}

/// Creates a key. The format of the private one is described in the file `PROTOCOL.key` of OpenSSH.
pub(super) fn create_deploy_key(source: &str) -> Result<DeployKey, Status> {
    let seed = draw_bytes()?;
    let comment = format!("wharf-{source}");
    let pair =
        Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|error| Status::internal(error.to_string()))?;
    let point: &[u8] = pair.public_key().as_ref();
    let public = encode_fields(&[KEY_TYPE.as_bytes(), point]);
    // The private part begins with two equal 32-bit numbers, which show that the right passphrase was used.
    // This key has no passphrase, so both can be zero.
    let mut private = vec![0_u8; 8];
    private.extend(encode_fields(&[
        KEY_TYPE.as_bytes(),
        point,
        &[seed.as_slice(), point].concat(),
        comment.as_bytes(),
    ]));
    // Pad to a multiple of 8 bytes with 1, 2, 3 and so on.
    let padding = private.len().next_multiple_of(8) - private.len();
    private.extend((1..8_u8).take(padding));
    let mut file = b"openssh-key-v1\0".to_vec();
    // No cipher, no key derivation and no options for it. Then the number of keys.
    file.extend(encode_fields(&[b"none", b"none", b""]));
    file.extend(1_u32.to_be_bytes());
    file.extend(encode_fields(&[&public, &private]));
    // 51 bytes make a line of 68 characters without padding.
    let lines: Vec<String> = file.chunks(51).map(|chunk| BASE64_STANDARD.encode(chunk)).collect();
    Ok(DeployKey {
        private: format!(
            "-----BEGIN OPENSSH PRIVATE KEY-----\n{}\n-----END OPENSSH PRIVATE KEY-----\n",
            lines.join("\n")
        ),
        public: format!("{KEY_TYPE} {} {comment}", BASE64_STANDARD.encode(public)),
    })
}
