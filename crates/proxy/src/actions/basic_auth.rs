//! HTTP's basic authentication, with the hashes of `htpasswd`.

use std::{collections::HashSet, sync::Arc};

use anyhow::Result;
use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use md5::{Digest, Md5};
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use subtle::ConstantTimeEq;
use tokio::sync::Semaphore;
use wharf_routes::step;

use super::{parse_name, parse_value};
use crate::{
    body::ResponseBody,
    request::{Exchange, Refusal, remove_with_lookalikes},
};

/// Largest length of a user's name and password together. The time for MD5 grows with it.
const MAX_CREDENTIALS_LENGTH: usize = 512;
/// Largest number of remembered credentials. bcrypt ignores the end of a long password, so a user can have
/// many.
const MAX_REMEMBERED: usize = 1024;

pub(crate) struct BasicAuth {
    users: Vec<(String, String)>,
    challenge: HeaderValue,
    removes_header: bool,
    user_header: Option<HeaderName>,
    /// Hashes of accepted credentials. Browsers send them with each request, and the check is slow on
    /// purpose.
    accepted: Mutex<HashSet<Vec<u8>>>,
    /// Guessed passwords get one thread, and delay only clients who log in at this route.
    checks: Arc<Semaphore>,
}

impl BasicAuth {
    pub(super) fn new(settings: &step::BasicAuth) -> Result<Self> {
        Ok(BasicAuth {
            users: settings.users.clone(),
            challenge: parse_value(&format!("Basic realm=\"{}\"", settings.realm.replace(['"', '\\'], "")))?,
            removes_header: settings.removes_header,
            user_header: settings.user_header.as_deref().map(parse_name).transpose()?,
            accepted: Mutex::default(),
            checks: Arc::new(Semaphore::new(1)),
        })
    }

    /// Returns the response that asks for a password, unless the request has a right one.
    pub(super) async fn check(&self, exchange: &mut Exchange<'_>) -> Option<Response<ResponseBody>> {
        let headers = &mut exchange.head.headers;
        let credentials = headers.get(header::AUTHORIZATION).and_then(decode_credentials);
        let cause = if credentials.is_some() {
            "the user or the password is wrong"
        } else {
            "the request has no password"
        };
        let user = match credentials {
            Some(credentials) => self.find_user(credentials).await,
            None => None,
        };
        let Some(user) = user else {
            let mut response = Refusal::new(StatusCode::UNAUTHORIZED, cause).into_response(exchange.record);
            response.headers_mut().insert(header::WWW_AUTHENTICATE, self.challenge.clone());
            return Some(response);
        };
        if self.removes_header {
            headers.remove(header::AUTHORIZATION);
        }
        if let Some(name) = &self.user_header {
            remove_with_lookalikes(headers, name.as_str());
            headers.extend(parse_value(user).map(|user| (name.clone(), user)));
        }
        None
    }

    async fn find_user(&self, mut credentials: Vec<u8>) -> Option<&str> {
        let key = digest(&SHA256, &credentials).as_ref().to_vec();
        let password = credentials.split_off(credentials.iter().position(|byte| *byte == b':')?).split_off(1);
        let user = self.users.iter().find(|(name, _)| name.as_bytes() == credentials);
        if !self.accepted.lock().contains(&key) {
            // The turn lasts until the check has ended, even if the client leaves.
            let turn = self.checks.clone().acquire_owned().await;
            // An unknown user takes as long as a known one. An earlier request may have had the same
            // credentials.
            let hash = user.or(self.users.first())?.1.clone();
            if !self.accepted.lock().contains(&key)
                && !tokio::task::spawn_blocking(move || turn.is_ok_and(|_turn| is_password(&password, &hash)))
                    .await
                    .ok()?
            {
                return None;
            }
            let mut accepted = self.accepted.lock();
            accepted.extend(user.is_some().then_some(key));
            if accepted.len() > MAX_REMEMBERED {
                accepted.clear();
            }
        }
        user.map(|(name, _)| name.as_str())
    }
}

fn decode_credentials(value: &HeaderValue) -> Option<Vec<u8>> {
    let (scheme, encoded) = value.to_str().ok()?.split_once(' ')?;
    BASE64_STANDARD
        .decode(encoded.trim())
        .ok()
        .filter(|decoded| scheme.eq_ignore_ascii_case("basic") && decoded.len() <= MAX_CREDENTIALS_LENGTH)
}

fn is_password(password: &[u8], hash: &str) -> bool {
    let (computed, stored) = match hash.split('$').collect::<Vec<_>>()[..] {
        ["", kind @ ("apr1" | "1"), salt, stored] => {
            (compute_md5_crypt(password, &format!("${kind}$"), salt.as_bytes()), stored)
        }
        [only] => {
            (format!("{{SHA}}{}", BASE64_STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password))), only)
        }
        _ => return bcrypt::verify(password, hash).unwrap_or(false),
    };
    computed.as_bytes().ct_eq(stored.as_bytes()).into()
}

/// Returns the last part of a hash of md5crypt, which `htpasswd` uses by default. The libraries with Apache's
/// variant are not maintained.
fn compute_md5_crypt(password: &[u8], magic: &str, salt: &[u8]) -> String {
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const GROUPS: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let mut input = [password, magic.as_bytes(), salt].concat();
    input.extend(Md5::digest([password, salt, password].concat()).iter().cycle().take(password.len()));
    let bits = std::iter::successors(Some(password.len()), |length| Some(length >> 1))
        .take_while(|length| *length > 0);
    input.extend(bits.map(|length| if length & 1 == 1 { 0 } else { password[0] }));
    let mut sum = Md5::digest(input);
    for round in 0..1000 {
        let (first, last) = if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        sum = Md5::digest(
            [
                first,
                if round % 3 == 0 { &[] } else { salt },
                if round % 7 == 0 { &[] } else { password },
                last,
            ]
            .concat(),
        );
    }
    let encode = |group: &[usize]| {
        let number = group.iter().fold(0, |number, index| number << 8 | usize::from(sum[*index]));
        (0..=group.len()).map(move |digit| char::from(ALPHABET[number >> (6 * digit) & 63]))
    };
    GROUPS.into_iter().flat_map(encode).collect()
}
