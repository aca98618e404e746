//! Middleware for HTTP basic authentication. It accepts the password hashes of `htpasswd`: bcrypt, md5crypt
//! and SHA-1.

use std::{collections::HashSet, sync::Arc, time::Duration};

use anyhow::Result;
use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use md5::{Digest, Md5};
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use subtle::ConstantTimeEq;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wharf_routes::step;

use super::{parse_name, parse_value};
use crate::{
    body::ResponseBody,
    request::{Exchange, Refusal, remove_with_lookalikes},
};

/// Largest length of a user's name and password together. The limit bounds the time for md5crypt, which grows
/// with the password.
const MAX_CREDENTIALS_LENGTH: usize = 512;
/// Largest number of cached credentials. The number of users does not bound the cache: bcrypt ignores the end
/// of a long password, so one user can have many valid passwords.
const MAX_REMEMBERED: usize = 1024;
/// Time that a check of a site's password takes. Its digest is fast, so this limits the rate of guesses as
/// bcrypt does for users.
const PASSWORD_DELAY: Duration = Duration::from_millis(50);

pub(crate) struct BasicAuth {
    /// Digest of the password that is valid with any name.
    password_digest: Option<[u8; 32]>,
    /// Pairs of user name and password hash.
    users: Vec<(String, String)>,
    /// Value of `WWW-Authenticate`.
    challenge: HeaderValue,
    removes_header: bool,
    /// Header in which the task receives the user's name.
    user_header: Option<HeaderName>,
    /// Cache with the SHA-256 digests of accepted credentials. Browsers send them with each request, and
    /// password hashes are slow on purpose.
    accepted: Mutex<HashSet<Vec<u8>>>,
    /// Allows one password check at a time. So guessing passwords occupies at most one thread, and delays
    /// only the logins at this route.
    checks: Arc<Semaphore>,
}

impl BasicAuth {
    pub(super) fn new(settings: &step::BasicAuth) -> Result<Self> {
        Ok(BasicAuth {
            password_digest: settings.password_digest,
            users: settings.users.clone(),
            challenge: parse_value(&format!("Basic realm=\"{}\"", settings.realm.replace(['"', '\\'], "")))?,
            removes_header: settings.removes_header,
            user_header: settings.user_header.as_deref().map(parse_name).transpose()?,
            accepted: Mutex::default(),
            checks: Arc::new(Semaphore::new(1)),
        })
    }

    /// Returns a response with the status 401, or `None` if the request has valid credentials.
    pub(super) async fn check(&self, exchange: &mut Exchange<'_>) -> Option<Response<ResponseBody>> {
        let headers = &mut exchange.head.headers;
        let credentials = headers.get(header::AUTHORIZATION).and_then(decode_credentials);
        let cause = if credentials.is_some() {
            "the user or the password is wrong"
        } else {
            "the request has no password"
        };
        let user = match credentials {
            Some(credentials) if self.password_digest.is_some() => {
                self.has_password(&credentials).await.then_some("")
            }
            Some(credentials) => self.find_user(&credentials).await,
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
            if let Ok(value) = parse_value(user) {
                headers.insert(name.clone(), value);
            }
        }
        None
    }

    /// Returns whether `credentials`, which have the form `NAME:PASSWORD`, have the password of the site.
    async fn has_password(&self, credentials: &[u8]) -> bool {
        let check = |permit| async move {
            // The permit moves into the task, so a client that disconnects cannot shorten the delay.
            let delay = tokio::spawn(async move {
                tokio::time::sleep(PASSWORD_DELAY).await;
                drop(permit);
            });
            let password = credentials.splitn(2, |byte| *byte == b':').nth(1).unwrap_or_default();
            let is_right = self
                .password_digest
                .is_some_and(|wanted| digest(&SHA256, password).as_ref().ct_eq(&wanted).into());
            delay.await.is_ok() && is_right
        };
        self.verify(credentials, check).await
    }

    /// Returns the name of the user if `credentials`, which have the form `NAME:PASSWORD`, are valid.
    async fn find_user(&self, credentials: &[u8]) -> Option<&str> {
        let colon = credentials.iter().position(|byte| *byte == b':')?;
        let user = self.users.iter().find(|(name, _)| name.as_bytes() == &credentials[..colon]);
        // For an unknown user, the first user's hash is checked, so that the response time does not reveal
        // which users exist.
        let hash = &user.or(self.users.first())?.1;
        let check = |permit| async move {
            let (password, hash) = (credentials[colon + 1..].to_vec(), hash.clone());
            // The permit moves into the closure, so it is held until the check ends, even if the client
            // disconnects.
            let is_right = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                matches_hash(&password, &hash)
            });
            is_right.await.unwrap_or(false) && user.is_some()
        };
        if self.verify(credentials, check).await { user.map(|(name, _)| name.as_str()) } else { None }
    }

    /// Returns whether `credentials` were accepted before, or else whether `check` accepts them.
    async fn verify<F: Future<Output = bool>>(
        &self,
        credentials: &[u8],
        check: impl FnOnce(OwnedSemaphorePermit) -> F,
    ) -> bool {
        let cache_key = digest(&SHA256, credentials).as_ref().to_vec();
        let is_accepted = || self.accepted.lock().contains(&cache_key);
        if is_accepted() {
            return true;
        }
        let Ok(permit) = self.checks.clone().acquire_owned().await else { return false };
        // Another request with the same credentials may have been checked during the wait for the permit.
        if is_accepted() {
            return true;
        }
        if !check(permit).await {
            return false;
        }
        let mut accepted = self.accepted.lock();
        if accepted.len() >= MAX_REMEMBERED {
            accepted.clear();
        }
        accepted.insert(cache_key);
        true
    }
}

fn decode_credentials(value: &HeaderValue) -> Option<Vec<u8>> {
    let (scheme, encoded) = value.to_str().ok()?.split_once(' ')?;
    BASE64_STANDARD
        .decode(encoded.trim())
        .ok()
        .filter(|decoded| scheme.eq_ignore_ascii_case("basic") && decoded.len() <= MAX_CREDENTIALS_LENGTH)
}

/// Returns whether a password matches a hash of one of these forms: `$apr1$SALT$SUM` or `$1$SALT$SUM`
/// (md5crypt), `{SHA}BASE64`, or otherwise bcrypt.
fn matches_hash(password: &[u8], hash: &str) -> bool {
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

/// Returns the `SUM` of an md5crypt hash `$apr1$SALT$SUM`, which `htpasswd` creates by default. `magic` is
/// `$apr1$` or `$1$`. All steps and constants are fixed by that algorithm. It is implemented here because the
/// libraries for Apache's variant are not maintained.
fn compute_md5_crypt(password: &[u8], magic: &str, salt: &[u8]) -> String {
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const GROUPS: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    // The initial digest covers password, magic and salt, then bytes of a second digest, and then one byte
    // for each bit of the password's length.
    let mut input = [password, magic.as_bytes(), salt].concat();
    input.extend(Md5::digest([password, salt, password].concat()).iter().cycle().take(password.len()));
    let bits = std::iter::successors(Some(password.len()), |length| Some(length >> 1))
        .take_while(|length| *length > 0);
    input.extend(bits.map(|length| if length & 1 == 1 { 0 } else { password[0] }));
    let mut sum = Md5::digest(input);
    // Each round hashes the previous digest with the password and the salt, in an order that depends on the
    // round.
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
    // The 16 bytes of the digest are permuted into groups, and each group is written in base 64, lowest digit
    // first.
    let encode = |group: &[usize]| {
        let number = group.iter().fold(0, |number, index| number << 8 | usize::from(sum[*index]));
        (0..=group.len()).map(move |digit| char::from(ALPHABET[number >> (6 * digit) & 63]))
    };
    GROUPS.into_iter().flat_map(encode).collect()
}
