//! Signs the messages to a name server, and verifies its answers, with TSIG (RFC 8945).

use anyhow::{Context, Error, Result, anyhow, bail, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use hickory_resolver::proto::{
    op::{Header, Message, Query},
    rr::{
        Name, RData, Record,
        rdata::tsig::{TSIG, TsigAlgorithm, make_tsig_record, message_tbs},
    },
    serialize::binary::{BinDecodable, BinDecoder, BinEncoder},
};
use ring::hmac;

/// Allowed difference of the clocks in seconds. RFC 8945 recommends it.
const CLOCK_TOLERANCE: u16 = 300;
/// Length of the header of a DNS message. It begins with the id, and ends with the number of additional
/// records. Both have two bytes.
const HEADER_LENGTH: usize = 12;

/// Key that the cluster shares with the name server.
#[derive(Clone)]
pub(in crate::features::proxy) struct UpdateKey {
    pub(super) name: Name,
    algorithm: TsigAlgorithm,
    secret: hmac::Key,
}

impl std::str::FromStr for UpdateKey {
    type Err = Error;

    /// Parses the form of `nsupdate -y`.
    fn from_str(text: &str) -> Result<Self> {
        let (algorithm, name, secret) = match text.split(':').collect::<Vec<_>>()[..] {
            [name, secret] => ("hmac-sha256", name, secret),
            [algorithm, name, secret] => (algorithm, name, secret),
            _ => bail!("rfc2136 needs --dns-credentials-file with ALGORITHM:NAME:SECRET"),
        };
        let (algorithm, hash) = match algorithm.to_ascii_lowercase().as_str() {
            "hmac-sha256" => (TsigAlgorithm::HmacSha256, hmac::HMAC_SHA256),
            "hmac-sha384" => (TsigAlgorithm::HmacSha384, hmac::HMAC_SHA384),
            "hmac-sha512" => (TsigAlgorithm::HmacSha512, hmac::HMAC_SHA512),
            _ => bail!("the key's algorithm must be hmac-sha256, hmac-sha384 or hmac-sha512"),
        };
        let name = Name::from_ascii(format!("{}.", name.trim_end_matches('.')));
        let name = name.ok().filter(|name| !name.is_root()).context("the key's name is no domain name")?;
        let secret = STANDARD.decode(secret).ok().filter(|secret| !secret.is_empty());
        let secret = hmac::Key::new(hash, &secret.context("the key's secret is not in Base64")?);
        Ok(UpdateKey { name: name.to_lowercase(), algorithm, secret })
    }
}

impl UpdateKey {
    /// Adds a signature to a request, and returns its MAC. `now` is the Unix time in seconds.
    pub(super) fn sign(&self, request: &mut Message, now: u64) -> Result<Vec<u8>> {
        let id = request.metadata.id;
        let fields =
            TSIG::new(self.algorithm.clone(), now, CLOCK_TOLERANCE, Vec::new(), id, None, Vec::new());
        let signed = message_tbs(&*request, &fields, &self.name).map_err(|error| anyhow!("{error}"))?;
        let mac = hmac::sign(&self.secret, &signed).as_ref().to_vec();
        request.signature = Some(Box::new(make_tsig_record(self.name.clone(), fields.set_mac(mac.clone()))));
        Ok(mac)
    }

    /// Fails unless this key has recently signed `answer` for the request with this MAC.
    pub(super) fn verify(&self, answer: &[u8], request_mac: &[u8], now: u64) -> Result<()> {
        let (message, fields) = split_signature(answer).context("the answer is not signed")?;
        if let Some(error) = fields.error {
            bail!("it rejects the request's signature with {error:?}");
        }
        let mut variables = Vec::new();
        fields.emit_tsig_for_mac(&mut BinEncoder::new(&mut variables), &self.name)?;
        let mac_length = u16::try_from(request_mac.len())?.to_be_bytes();
        let signed = [&mac_length[..], request_mac, &message[..], &variables[..]].concat();
        ensure!(hmac::verify(&self.secret, &signed, &fields.mac).is_ok(), "the answer's signature is wrong");
        ensure!(now.abs_diff(fields.time) <= u64::from(fields.fudge), "the answer's time is wrong");
        Ok(())
    }
}

/// Returns the bytes that a message had before it was signed, and the signature, which is its last record.
/// Encoding the parsed message again could compress its names differently.
fn split_signature(bytes: &[u8]) -> Option<(Vec<u8>, TSIG)> {
    let mut decoder = BinDecoder::new(bytes);
    let counts = Header::read(&mut decoder).ok()?.counts;
    let additionals = counts.additionals.checked_sub(1)?;
    for _ in 0..counts.queries {
        Query::read(&mut decoder).ok()?;
    }
    for _ in 0..u32::from(counts.answers) + u32::from(counts.authorities) + u32::from(additionals) {
        Record::<RData>::read(&mut decoder).ok()?;
    }
    let mut message = bytes[..decoder.index()].to_vec();
    let RData::TSIG(fields) = Record::<RData>::read(&mut decoder).ok()?.data else { return None };
    message[..2].copy_from_slice(&fields.oid.to_be_bytes());
    message[HEADER_LENGTH - 2..HEADER_LENGTH].copy_from_slice(&additionals.to_be_bytes());
    Some((message, fields))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "wharf:c2VjcmV0IG9mIHRoZSBuYW1lIHNlcnZlciBpbiB0ZXN0cw==";
    /// Answer of BIND 9.18 to a query for an SOA record. It has records in all sections.
    const ANSWER: &str = "AAeEAAABAAEAAQACBHNob3AEdGVzdAAABgABwAwABgABAAAAAQAhAm5zwAwFYWRtaW7ADAAAAAEAAAABAAAAAQAA\
        AAEAAAABwAwAAgABAAAAAQACwCfAJwABAAEAAAABAAQKWAACBXdoYXJmAAD6AP8AAAAAAD0LaG1hYy1zaGEyNTYAAABrOBrfASwAIERz\
        0p0GWSSsCvq9TKiJF/pum1lCCihfReZNi5WSQuedAAcAAAAA";
    const REQUEST_MAC: &str = "jE6rI5v6oEhacITuQvlk8+xvzXntm3n8E8WgNxYjs84=";
    const TIME: u64 = 1_798_839_007;

    #[test]
    fn only_the_unchanged_and_recent_answer_to_a_request_is_accepted() {
        let key: UpdateKey = KEY.parse().unwrap();
        let [answer, mac] = [ANSWER, REQUEST_MAC].map(|text| STANDARD.decode(text).unwrap());
        let reject =
            |answer: &[u8], mac: &[u8], now: u64| key.verify(answer, mac, now).unwrap_err().to_string();
        for now in [TIME - 300, TIME, TIME + 300] {
            key.verify(&answer, &mac, now).unwrap();
        }
        for now in [TIME - 301, TIME + 301] {
            assert_eq!(reject(&answer, &mac, now), "the answer's time is wrong");
        }
        assert_eq!(reject(&answer, &[0; 32], TIME), "the answer's signature is wrong");
        let other_key: UpdateKey = "wharf:d3Jvbmc=".parse().unwrap();
        assert!(other_key.verify(&answer, &mac, TIME).is_err());

        let (unsigned, _) = split_signature(&answer).unwrap();
        assert_eq!(reject(&unsigned, &mac, TIME), "the answer is not signed");
        // The id in the first two bytes may change on the way.
        for position in 2..unsigned.len() {
            let mut changed = answer.clone();
            changed[position] ^= 1;
            assert!(key.verify(&changed, &mac, TIME).is_err(), "{position}");
        }
        for length in 0..answer.len() {
            assert!(key.verify(&answer[..length], &mac, TIME).is_err(), "{length}");
        }
    }
}
