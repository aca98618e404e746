//! Manages the images in a registry: lists repositories and tags, deletes manifests, and checks credentials.

use std::collections::HashSet;

use futures::{FutureExt, StreamExt, TryStreamExt};
use reqwest::header::HeaderMap;
use reqwest::{Method, Url, header};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::formats::digest::Digest;
use crate::formats::reference::ImageName;
use crate::registry::auth::Access;
use crate::registry::error::{Failure, PermanentFailure};
use crate::registry::http::{RequestSpec, read_body};
use crate::registry::{Credentials, RegistryClient, RegistryError};

/// Numbers of repositories and of tags per page. Amazon's registry refuses more than 1,000 tags.
const REPOSITORIES_PER_PAGE: usize = 500;
const TAGS_PER_PAGE: usize = 1000;
/// Number of tags that are resolved in parallel.
const MAX_PARALLEL_REQUESTS: usize = 8;
/// Maximum size of one page, in bytes.
const MAX_PAGE_BYTES: u64 = 4 << 20;
/// Maximum number of listed names, in case a registry returns pages without end.
const MAX_NAMES: usize = 1_000_000;
/// Maximum number of pages. Some pages may be empty.
const MAX_PAGES: usize = 100_000;

#[derive(Deserialize)]
struct Repositories {
    repositories: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Tags {
    tags: Option<Vec<String>>,
}

impl RegistryClient {
    /// Lists all repositories of a registry (`HOST` or `HOST:PORT`).
    pub async fn list_repositories(
        &self,
        registry: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Vec<String>, RegistryError> {
        let name = build_registry_name(registry)?;
        let list_url = add_page_size(&self.http.api_url(registry, "_catalog").await, REPOSITORIES_PER_PAGE);
        let extract_names = |page: Repositories| page.repositories;
        self.fetch_pages(&name, &list_url, &Access::Catalog, credentials, extract_names).await.map_err(|e| {
            match e {
                RegistryError::NotFound { registry, .. } => RegistryError::Protocol {
                    registry,
                    what: "it does not support listing its repositories".to_owned(),
                },
                e => e,
            }
        })
    }

    /// Lists all tags in a name's repository. A missing repository has no tags.
    pub async fn list_tags(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Result<Vec<String>, RegistryError> {
        let list_url = add_page_size(&self.http.repository_url(name, "tags/list").await, TAGS_PER_PAGE);
        match self.fetch_pages(name, &list_url, &Access::Pull, credentials, |page: Tags| page.tags).await {
            Err(RegistryError::NotFound { .. }) => Ok(Vec::new()),
            other => other,
        }
    }

    /// Deletes the tag of a name, or with a digest, the manifest. If the registry cannot delete tags, deletes
    /// the manifest that the tag refers to, unless other tags refer to it too.
    pub async fn delete(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Result<(), RegistryError> {
        let tag_error = match self.delete_reference(name, credentials).await {
            Err(error) if name.digest().is_none() && may_reject_tags(&error) => error,
            result => return result,
        };
        // The registry may only delete by digest. If the tag cannot be resolved to one, it may simply not
        // exist, so the error of the first request is returned.
        let Ok(digest) = self.resolve_without_mirrors(name, credentials).await else { return Err(tag_error) };
        let tags = self.find_other_tags(name, &digest, credentials).await?;
        if !tags.is_empty() {
            let registry = name.registry().to_owned();
            let image = name.with_digest(digest).without_tag();
            return Err(RegistryError::SharedManifest { registry, tags, image: image.familiar() });
        }
        self.delete_reference(&name.with_digest(digest), credentials).await
    }

    /// Returns the other tags in the repository that refer to a manifest.
    async fn find_other_tags(
        &self,
        name: &ImageName,
        digest: &Digest,
        credentials: Option<&Credentials>,
    ) -> Result<Vec<String>, RegistryError> {
        let tags = self.list_tags(name, credentials).await?;
        let others = tags.into_iter().filter(|tag| Some(tag.as_str()) != name.tag());
        let checks = others.map(|tag| async move {
            // An invalid tag cannot be requested, so it is skipped.
            let Ok(other) = name.with_tag(&tag) else { return Ok(None) };
            match self.resolve_without_mirrors(&other, credentials).await {
                Ok(found) => Ok((found == *digest).then_some(tag)),
                Err(RegistryError::NotFound { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        });
        let checks = futures::stream::iter(checks.collect::<Vec<_>>()).buffered(MAX_PARALLEL_REQUESTS);
        let found: Vec<Option<String>> = checks.try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }

    async fn delete_reference(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
    ) -> Result<(), RegistryError> {
        let path = format!("manifests/{}", name.manifest_reference());
        let mut spec = RequestSpec::new(Method::DELETE, self.http.repository_url(name, &path).await);
        spec.access = Access::Delete;
        self.http.send(name, credentials, &spec).await.map(drop)
    }

    /// Checks whether a registry accepts these credentials.
    pub async fn check_credentials(
        &self,
        registry: &str,
        credentials: Option<&Credentials>,
    ) -> Result<(), RegistryError> {
        let mut spec = RequestSpec::new(Method::GET, self.http.api_url(registry, "").await);
        spec.access = Access::Login;
        self.http.send(&build_registry_name(registry)?, credentials, &spec).await.map(drop)
    }

    /// Requests all pages of a list that starts at `list_url`. `extract_names` returns the names in a page,
    /// which have another key in each kind of list.
    async fn fetch_pages<T: DeserializeOwned>(
        &self,
        name: &ImageName,
        list_url: &str,
        access: &Access,
        credentials: Option<&Credentials>,
        extract_names: impl Fn(T) -> Option<Vec<String>>,
    ) -> Result<Vec<String>, RegistryError> {
        // `into_error` takes the number of attempts, but does not use it for a protocol error.
        let protocol_error =
            |what: String| Failure::Permanent(PermanentFailure::Protocol(what)).into_error(name, 1);
        let mut all: Vec<String> = Vec::new();
        let mut next = Some(list_url.to_owned());
        let mut requested = HashSet::new();
        while let Some(url) = next
            && all.len() < MAX_NAMES
        {
            // A URL that was requested before means that the links form a cycle.
            if requested.len() >= MAX_PAGES || !requested.insert(url.clone()) {
                return Err(protocol_error("it sent a list of names without end".to_owned()));
            }
            let mut spec = RequestSpec::new(Method::GET, url);
            spec.access = access.clone();
            let (body, link) = self
                .http
                .with_retries(name, || {
                    async {
                        let response = self.http.send_once(name, credentials, &spec).await?;
                        let link = find_next_page(response.headers());
                        Ok((read_body(response, MAX_PAGE_BYTES).await?, link))
                    }
                    .boxed()
                })
                .await?;
            let page = serde_json::from_slice(&body)
                .map_err(|_| protocol_error("it sent an invalid list of names".to_owned()))?;
            let names = extract_names(page).unwrap_or_default();
            // The names are printed to terminals, so they must not contain control characters.
            if let Some(bad) = names.iter().find(|name| !name.bytes().all(is_valid_character)) {
                return Err(protocol_error(format!("it sent the invalid name {bad:?}")));
            }
            all.extend(names);
            next = link.and_then(|link| resolve_link(&spec.url, &link));
        }
        Ok(all)
    }
}

/// Appends the page size to a URL. A URL for a pull-through cache already has a query (`?ns=`).
fn add_page_size(url: &str, size: usize) -> String {
    format!("{url}{}n={size}", if url.contains('?') { '&' } else { '?' })
}

/// Returns whether a registry may respond with this error because it only deletes manifests by digest.
fn may_reject_tags(error: &RegistryError) -> bool {
    match error {
        RegistryError::Refused { status, .. } => matches!(status, 400 | 405 | 501),
        RegistryError::NotFound { .. } => true,
        _ => false,
    }
}

/// Returns the target of the link to the next page (RFC 8288). For example, the header
/// `Link: </v2/_catalog?last=b>; rel="next"` gives `/v2/_catalog?last=b`.
fn find_next_page(headers: &HeaderMap) -> Option<String> {
    for value in headers.get_all(header::LINK).iter().filter_map(|value| value.to_str().ok()) {
        // A header can contain several links, separated by commas. A target can contain commas too, but no
        // angle brackets, so the header is split at those.
        for link in value.split('<').skip(1) {
            if let Some((target, parameters)) = link.split_once('>')
                && has_relation_next(parameters)
            {
                return Some(target.to_owned());
            }
        }
    }
    None
}

/// Returns whether the parameters of a link, such as `; rel="next last"`, contain the relation `next`.
fn has_relation_next(parameters: &str) -> bool {
    let mut pairs = parameters.split([';', ',']).filter_map(|parameter| parameter.split_once('='));
    pairs.any(|(key, value)| {
        let mut relations = value.trim().trim_matches('"').split(' ');
        key.trim().eq_ignore_ascii_case("rel") && relations.any(|r| r.eq_ignore_ascii_case("next"))
    })
}

/// Resolves a link in the response of `url`. Only the path and the query are taken from the link. Its scheme
/// and host are ignored for two reasons: a registry behind a proxy may not know its public ones, and
/// credentials must only be sent to the registry.
fn resolve_link(url: &str, link: &str) -> Option<String> {
    let mut next = Url::parse(url).ok()?;
    let target = next.join(link).ok()?;
    next.set_path(target.path());
    next.set_query(target.query());
    Some(next.into())
}

/// Returns a dummy image name for requests that concern the whole registry, because the functions that send
/// requests take an image name. The repository `all` has no meaning.
pub(super) fn build_registry_name(registry: &str) -> Result<ImageName, RegistryError> {
    format!("{registry}/all")
        .parse::<ImageName>()
        .map_err(|e| RegistryError::Protocol { registry: registry.to_owned(), what: e.to_string() })
}

fn is_valid_character(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._-/".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_link_to_the_next_page() {
        let next = |values: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append(header::LINK, value.parse().unwrap());
            }
            find_next_page(&headers)
        };
        assert_eq!(
            next(&["</v2/_catalog?last=a,b&n=5>; rel=\"next\""]).unwrap(),
            "/v2/_catalog?last=a,b&n=5"
        );
        assert_eq!(next(&["<a>; rel=prev, <b>; title=x; rel=next"]).unwrap(), "b");
        assert_eq!(next(&["<a>; rel=\"first\"", "<b>; REL=\"last next\""]).unwrap(), "b");
        assert_eq!(next(&["<a>; rel=\"prev\""]), None);
        assert_eq!(next(&[]), None);
    }

    #[test]
    fn links_stay_in_the_registry() {
        let resolve = |link: &str| resolve_link("https://r.io/v2/_catalog?n=5", link).unwrap();
        assert_eq!(resolve("/v2/_catalog?page=2"), "https://r.io/v2/_catalog?page=2");
        assert_eq!(resolve("?page=2"), "https://r.io/v2/_catalog?page=2");
        assert_eq!(resolve("http://internal:5000/v2/_catalog?page=2"), "https://r.io/v2/_catalog?page=2");
    }
}
