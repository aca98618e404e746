//! Handles the webhook `POST /hooks/SOURCE` of a *forge* such as GitHub or GitLab.
//!
//! A *source* is a Git repository from which a stack is deployed. The body of a call is neither parsed nor
//! kept. A call that proves the source's secret only makes the leader poll the source's repository. So a
//! replayed call does no harm, and one function serves all forges.

use std::{net::IpAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use ring::hmac;
use tokio::time::timeout;
use tonic::{Status, body::Body};

use super::Forges;
use crate::{core::Core, features::sources::request_poll};
use wharf_model::SourceSecret;
use wharf_proto::v1::{SourceRequest, source_api_client::SourceApiClient};
use wharf_replicated::state::State;

/// Start of the path. The name of the source follows.
pub(crate) const PATH: &str = "/hooks/";
/// Largest body in bytes. GitHub sends no larger one.
const MAX_BODY_BYTES: usize = 25 << 20;
/// Longest duration of a call. GitHub waits no longer.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Headers with the HMAC-SHA256 of the body, each with the prefix of its value. The last header is for
/// Bitbucket. GitHub sends SHA-1 in it, which the prefix excludes.
const SIGNATURE_HEADERS: [(&str, &str); 4] = [
    ("x-hub-signature-256", "sha256="),
    ("x-forgejo-signature", ""),
    ("x-gitea-signature", ""),
    ("x-hub-signature", "sha256="),
];

/// Status and text of a response. Forges show both in their list of deliveries.
type Answer = (StatusCode, &'static str);

/// The answer does not tell whether the source exists.
const REFUSED: Answer =
    (StatusCode::UNAUTHORIZED, "the source or the secret is wrong; to see both: wharf source show NAME\n");
const UNAVAILABLE: Answer =
    (StatusCode::SERVICE_UNAVAILABLE, "the cluster cannot take the call; try again\n");

/// Returns the address that a forge calls under the console's host name, if the console has a host name.
pub(crate) fn format_url(state: &State, source: &str) -> Option<String> {
    state.find_console_url().map(|url| format!("{url}{PATH}{source}"))
}

/// Answers a call from the address `sender`.
pub(crate) async fn answer(core: &Arc<Core>, sender: IpAddr, request: Request<Incoming>) -> Response<Body> {
    let answered = timeout(TIMEOUT, handle(core, sender, request)).await;
    let (status, text) = answered.unwrap_or((StatusCode::REQUEST_TIMEOUT, "the call has taken too long\n"));
    let mut response = Response::new(Body::new(text.to_owned()));
    *response.status_mut() = status;
    response
}

async fn handle(core: &Arc<Core>, sender: IpAddr, request: Request<Incoming>) -> Answer {
    // Refuse a throttled sender at once. A call that waited would keep a connection that other senders need.
    let Some(permit) = core.extension::<Forges>().senders.try_acquire(sender) else {
        return (StatusCode::TOO_MANY_REQUESTS, "too many calls come from your address; try again\n");
    };
    let (request, body) = request.into_parts();
    let name = request.uri.path().strip_prefix(PATH).unwrap_or_default().trim_end_matches('/');
    // The local state is enough, so a stranger causes no call to the leader.
    let secret = {
        let state = core.published.state();
        match state.source(name) {
            Some(source) => core.vault.read_source_secret(&state, source, SourceSecret::WebhookSecret),
            None => Ok(None),
        }
    };
    let Ok(secret) = secret else { return UNAVAILABLE };
    if let Err(refusal) = check_proof(secret.as_deref(), &request.headers, body).await {
        return refusal;
    }
    permit.mark_successful();
    match wake_source(core, name).await {
        Ok(()) => (StatusCode::ACCEPTED, "the source looks at its repository now\n"),
        Err(_) => UNAVAILABLE,
    }
}

/// Has the leader poll the repository of a source soon.
async fn wake_source(core: &Core, name: &str) -> Result<(), Status> {
    let leader = core.leadership.borrow().leader.filter(|leader| *leader != core.id.0);
    let Some(leader) = leader else { return request_poll(core, name) };
    let request = SourceRequest { name: name.to_owned(), ..SourceRequest::default() };
    SourceApiClient::new(core.peers.channel(leader)?).wake_source(request).await.map(drop)
}

/// Checks that the sender knows the secret. If the source does not exist (`secret` is `None`), the body is
/// read all the same, so that the sender cannot tell the difference.
async fn check_proof<B>(secret: Option<&[u8]>, headers: &HeaderMap, body: B) -> Result<(), Answer>
where
    B: http_body::Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let signature = SIGNATURE_HEADERS.iter().find_map(|(name, prefix)| {
        hex::decode(headers.get(*name)?.to_str().ok()?.strip_prefix(*prefix)?).ok()
    });
    // GitLab sends the secret itself.
    let token = headers.get("x-gitlab-token");
    if signature.is_none() && token.is_none() {
        return Err(REFUSED);
    }
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.unwrap_or_default());
    let mut signed = hmac::Context::with_key(&key);
    let mut body = Limited::new(body, MAX_BODY_BYTES);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            if error.is::<LengthLimitError>() {
                (StatusCode::PAYLOAD_TOO_LARGE, "the body is larger than 25 MiB\n")
            } else {
                (StatusCode::BAD_REQUEST, "the body is incomplete\n")
            }
        })?;
        if let Some(data) = frame.data_ref() {
            signed.update(data);
        }
    }
    let secret = secret.ok_or(REFUSED)?;
    // This comparison takes the same time wherever the texts differ.
    let is_equal =
        |given: &[u8], known: &[u8]| hmac::verify(&key, given, hmac::sign(&key, known).as_ref()).is_ok();
    let is_proven = signature.is_some_and(|signature| is_equal(&signature, signed.sign().as_ref()))
        || token.is_some_and(|token| is_equal(token.as_bytes(), secret));
    if is_proven { Ok(()) } else { Err(REFUSED) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::Full;

    async fn check(secret: Option<&str>, headers: &[(&'static str, &str)], body: Vec<u8>) -> u16 {
        let headers: HeaderMap = headers
            .iter()
            .map(|(name, value)| {
                (http::HeaderName::from_static(name), value.parse::<http::HeaderValue>().unwrap())
            })
            .collect();
        let checked = check_proof(secret.map(str::as_bytes), &headers, Full::new(Bytes::from(body))).await;
        checked.map_or_else(|(status, _)| status.as_u16(), |()| 202)
    }

    #[tokio::test]
    async fn each_forge_proves_the_secret_in_its_own_way() {
        // Test case 2 of RFC 4231.
        let secret = Some("Jefe");
        let body = || b"what do ya want for nothing?".to_vec();
        let bare = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
        let signature = format!("sha256={bare}");
        for headers in [
            &[("x-hub-signature", "sha1=00"), ("x-hub-signature-256", signature.as_str())][..],
            &[("x-hub-signature", signature.as_str())],
            &[("x-gitea-signature", bare)],
            &[("x-forgejo-signature", bare)],
            &[("x-gitlab-token", "Jefe")],
        ] {
            assert_eq!(check(secret, headers, body()).await, 202, "{headers:?}");
            assert_eq!(check(Some("other"), headers, body()).await, 401, "{headers:?}");
            assert_eq!(check(None, headers, body()).await, 401, "{headers:?}");
        }
        let signed = [("x-gitea-signature", bare)];
        assert_eq!(check(secret, &signed, b"other".to_vec()).await, 401);
        assert_eq!(check(secret, &signed, vec![0; MAX_BODY_BYTES + 1]).await, 413);
        assert_eq!(check(secret, &[], body()).await, 401);
        assert_eq!(check(secret, &[("x-gitea-signature", "")], body()).await, 401);
        assert_eq!(check(None, &[("x-gitlab-token", "")], body()).await, 401);
    }
}
