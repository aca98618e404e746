//! Verifies that a machine is the member that it claims to be. Ids and certificates are not secret, so the
//! machine has to sign a random challenge with its private key (proof of possession).
//!
//! The signature has the format of `ssh-keygen -Y sign`, which `PROTOCOL.sshsig` of OpenSSH describes.

use crate::{
    client::Client,
    facts::{AGENT, Facts},
    failure::{Failure, Result},
    shell::Shell,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use ring::{
    digest::{SHA512, digest},
    signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey},
};
use wharf_identity::{Credentials, Leaf};

const MAGIC: &[u8] = b"SSHSIG";
/// As in `sign_text` of `actions.sh`.
const NAMESPACE: &[u8] = b"wharf-machine";
/// Size of each of the integers `r` and `s` of an ECDSA P-256 signature.
const SCALAR_BYTES: usize = 32;

/// Node whose private key a machine has. Only [`prove_node`] creates one, and whatever gives a machine the
/// rights of its node takes one.
pub(super) struct ProvenNode(String);

impl ProvenNode {
    pub(super) fn id(&self) -> &str {
        &self.0
    }
}

/// Returns the node that a machine claims to be in `facts`, if it proves that.
pub(super) async fn prove_node(client: &Client, shell: &Shell, facts: &Facts) -> Result<ProvenNode> {
    verify(shell, facts, AGENT, &client.credentials.get()).await?;
    Ok(ProvenNode(facts.find_id(AGENT).unwrap_or_default().to_owned()))
}

/// Fails unless the cluster has issued the certificate for `role`, and the machine has the private key.
pub(super) async fn verify(shell: &Shell, facts: &Facts, role: &str, trusted: &Credentials) -> Result<()> {
    let fail = |text: &str| Failure::failed(format!("{}: {text} its {role}", shell.name));
    let certificate = STANDARD.decode(facts.get(&format!("{role}.certificate"))).unwrap_or_default();
    let key = find_key(&certificate, role, trusted).map_err(fail)?;
    let text = uuid::Uuid::new_v4().to_string();
    let signature = shell.call(&["sign_text", role, &text]).await?;
    if is_signed(&text, &signature, &key) {
        Ok(())
    } else {
        Err(fail("it lacks the key for the certificate of"))
    }
}

/// Returns the public key of a certificate that the cluster has issued for `role`.
fn find_key(
    certificate: &[u8],
    role: &str,
    trusted: &Credentials,
) -> std::result::Result<Vec<u8>, &'static str> {
    let key = trusted
        .find_member_key(certificate)
        .ok_or("the CA of the cluster has not signed the certificate of")?;
    // Ids are unique only within a role, and a registry chooses its own.
    if !Leaf::from_der(certificate).is_ok_and(|leaf| leaf.identity.role.as_str() == role) {
        return Err("it shows the certificate of another role for");
    }
    Ok(key)
}

fn is_signed(text: &str, signature: &str, key: &[u8]) -> bool {
    // SSHSIG signs the magic and four SSH strings: namespace, reserved field, hash algorithm and message
    // hash.
    let mut signed = MAGIC.to_vec();
    for field in [NAMESPACE, b"", b"sha512", digest(&SHA512, text.as_bytes()).as_ref()] {
        signed.extend((field.len() as u32).to_be_bytes().iter().chain(field));
    }
    let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, key);
    parse_signature(signature).is_some_and(|numbers| key.verify(&signed, &numbers).is_ok())
}

/// Returns `r` and `s` of an armored SSH signature in the fixed-width form that `ring` expects.
fn parse_signature(text: &str) -> Option<Vec<u8>> {
    let encoded: String = text.lines().filter(|line| !line.starts_with("-----")).collect();
    let blob = STANDARD.decode(encoded).ok()?;
    // A version of four bytes precedes the key, the namespace, a reserved field, the hash's name and the
    // signature.
    let signature = split_fields(blob.strip_prefix(MAGIC)?.get(4..)?).nth(4)?;
    let mut numbers = Vec::new();
    // The signature has two fields: the algorithm's name, and a blob with `r` and `s` as mpints.
    for number in split_fields(split_fields(signature).nth(1)?) {
        // An mpint has a variable length, and a leading zero byte if its top bit would be set.
        let number = number.strip_prefix(&[0]).unwrap_or(number);
        numbers.extend(std::iter::repeat_n(&0, SCALAR_BYTES.checked_sub(number.len())?).chain(number));
    }
    Some(numbers)
}

/// Splits bytes into SSH strings, each prefixed by its length as a big-endian `u32` (RFC 4251, section 5).
fn split_fields(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = bytes.split_first_chunk()?;
        let (field, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        bytes = rest;
        Some(field)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ring::{
        rand::SystemRandom,
        signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
    };
    use std::time::{Duration, SystemTime};
    use wharf_identity::{Authority, Identity, KeyAndRequest, Role};

    fn issue(authority: &Authority, role: Role) -> Credentials {
        let key = KeyAndRequest::generate().unwrap();
        let identity = Identity::new(authority.cluster(), role, "7").unwrap();
        let lifetime = Duration::from_secs(3600);
        let certificate = authority.issue(&key.csr_pem, &identity, &[], SystemTime::now(), lifetime).unwrap();
        Credentials::from_pem(authority.certificate_pem(), &certificate, &key.key_pem).unwrap()
    }

    fn decode_pem(text: &str) -> Vec<u8> {
        let lines = text.lines().skip(1).take_while(|line| !line.starts_with("-----"));
        STANDARD.decode(lines.collect::<String>()).unwrap()
    }

    fn join_fields(fields: &[&[u8]]) -> Vec<u8> {
        fields.iter().flat_map(|field| [&(field.len() as u32).to_be_bytes()[..], *field].concat()).collect()
    }

    /// Signs as `ssh-keygen -Y sign` does.
    fn sign(holder: &Credentials, text: &str) -> String {
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::from_pkcs8(
            &ECDSA_P256_SHA256_FIXED_SIGNING,
            &decode_pem(holder.key_pem()),
            &random,
        )
        .unwrap();
        let hash = digest(&SHA512, text.as_bytes());
        let signed = [MAGIC.to_vec(), join_fields(&[NAMESPACE, b"", b"sha512", hash.as_ref()])].concat();
        let numbers = key.sign(&random, &signed).unwrap();
        let (first, second) = numbers.as_ref().split_at(SCALAR_BYTES);
        let signature = join_fields(&[b"ecdsa-sha2-nistp256", &join_fields(&[first, second])]);
        let fields = join_fields(&[b"key", NAMESPACE, b"", b"sha512", &signature]);
        STANDARD.encode([MAGIC.to_vec(), vec![0, 0, 0, 1], fields].concat())
    }

    #[test]
    fn a_borrowed_certificate_proves_no_node() {
        let authority = Authority::create("c1", SystemTime::now()).unwrap();
        let admin = issue(&authority, Role::Admin);
        let find = |shown: &Credentials| find_key(&decode_pem(shown.cert_pem()), AGENT, &admin);
        let [owner, borrower] = [issue(&authority, Role::Agent), issue(&authority, Role::Agent)];
        let key = find(&owner).unwrap();
        assert!(is_signed("challenge", &sign(&owner, "challenge"), &key));
        assert!(!is_signed("challenge", &sign(&borrower, "challenge"), &key));
        assert!(!is_signed("challenge", &sign(&owner, "earlier challenge"), &key));
        assert!(find(&issue(&authority, Role::Registry)).unwrap_err().contains("another role"));
        let forger = Authority::create("c1", SystemTime::now()).unwrap();
        assert!(find(&issue(&forger, Role::Agent)).unwrap_err().contains("has not signed"));
    }
}
