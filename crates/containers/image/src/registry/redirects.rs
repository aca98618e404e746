//! Follows a registry's redirects to other hosts. These never get the registry's password or token, but may
//! demand tokens of their own.

use reqwest::header::LOCATION;
use reqwest::{Method, Response, StatusCode, Url, redirect};

use crate::formats::reference::ImageName;
use crate::registry::auth::Access;
use crate::registry::error::{Failure, PermanentFailure};
use crate::registry::http::{Http, RequestSpec};

/// Maximum number of redirects that a request follows.
const MAX_REDIRECTS: usize = 10;

/// Returns the rules by which the HTTP client follows redirects.
pub(super) fn create_policy() -> redirect::Policy {
    redirect::Policy::custom(|attempt| {
        let previous = attempt.previous();
        let from_tls = previous.iter().any(|url| url.scheme() == "https");
        if previous.len() > MAX_REDIRECTS {
            attempt.error("too many redirects")
        } else if from_tls && attempt.url().scheme() != "https" {
            attempt.error("it redirects from HTTPS to plain HTTP")
        } else if previous.first().map(Url::origin) != previous.last().map(Url::origin) {
            // The HTTP client removes the credentials only for the step that changes the host. It would send
            // them again if that host redirects to itself. So `follow_redirects` begins a new request.
            attempt.stop()
        } else {
            attempt.follow()
        }
    })
}

impl Http {
    /// Continues a download from the `response` of another host than the registry, and returns the last
    /// response. Requests that change something are not continued.
    pub(super) async fn follow_redirects(
        &self,
        name: &ImageName,
        spec: &RequestSpec,
        mut response: Response,
    ) -> Result<Response, Failure> {
        if spec.method != Method::GET && spec.method != Method::HEAD {
            return Ok(response);
        }
        for _ in 0..MAX_REDIRECTS {
            if response.status() == StatusCode::UNAUTHORIZED {
                response = self.answer_challenge(name, spec, response).await?;
            }
            let Some(location) = find_location(&response) else { return Ok(response) };
            response =
                self.transmit(spec, location.as_str(), /* image */ None, /* authorization */ None).await?;
        }
        Err(Failure::Permanent(PermanentFailure::Protocol("invalid redirect: too many redirects".to_owned())))
    }

    /// Repeats a request at the URL that has refused it, with an anonymous token of that host.
    async fn answer_challenge(
        &self,
        name: &ImageName,
        spec: &RequestSpec,
        mut response: Response,
    ) -> Result<Response, Failure> {
        let url = response.url().clone();
        let access = Access::Redirected(url.origin().ascii_serialization());
        if let Some(cached) = self.tokens.get(name, &access, /* credentials */ None) {
            response = self.transmit(spec, url.as_str(), /* image */ None, Some(&cached)).await?;
            if response.status() != StatusCode::UNAUTHORIZED || *response.url() != url {
                return Ok(response);
            }
        }
        match self.authorize(name, &access, /* credentials */ None, response.headers()).await? {
            Some(token) => self.transmit(spec, url.as_str(), /* image */ None, Some(&token)).await,
            None => Ok(response),
        }
    }
}

/// Returns the URL to which a response redirects.
fn find_location(response: &Response) -> Option<Url> {
    // The policy has checked the URLs of these responses.
    if !matches!(response.status().as_u16(), 301..=303 | 307 | 308) {
        return None;
    }
    response.url().join(response.headers().get(LOCATION)?.to_str().ok()?).ok()
}
