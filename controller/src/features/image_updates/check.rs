//! Asks the registry of a service for new images.
//!
//! `choose_images` is a pure function. When it lacks a fact, it returns a `Question`: the digest of a tag, or
//! the *variants* of an image (its manifests for each platform). `Check` gets the answer from the registry
//! and calls the function again, until it has a result. [`crate::features::registry_lookup`] chooses the node
//! that sends the requests.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow, bail, ensure};
use parking_lot::Mutex;

use crate::{core::Core, features::registry_lookup::probe, leader::dispatcher::Sessions};
use wharf_leader::image_updates::{Question, RegistryAnswers, Variants, choose_images, list_platforms};
use wharf_model::{ImageFindings, ImageParts, ImagePolicy, Service};
use wharf_proto::v1::{ImageTags, ProbeImage, node_images_reply::Reply};

/// Largest number of images whose variants are cached.
const MAX_CACHED_IMAGES: usize = 20_000;
/// A list of tags that takes longer than this is cached for [`LIST_LIFETIME`], because it costs the registry
/// hundreds of requests.
const SLOW_LIST: Duration = Duration::from_secs(60);
const LIST_LIFETIME: Duration = Duration::from_secs(6 * 3600);

pub(super) const UNEXPECTED: &str = "the node has sent an unexpected answer";

/// Name of an image with its digest, and the platforms whose variants were requested.
type VariantsKey = (String, Vec<String>);

/// Expensive answers of registries, which one leader keeps between checks.
#[derive(Default)]
pub(super) struct AnswerCache {
    /// The variants of a digest never change, and registries count each request for them as a pull.
    variants: Mutex<BTreeMap<VariantsKey, Variants>>,
    /// Lists of tags that were slow to fetch, with their arrival time, by image and range of versions.
    tags: Mutex<BTreeMap<(String, String), (Instant, ImageTags)>>,
}

/// Result of asking for the variants of an image.
enum VariantsReply {
    Variants(Variants),
    /// The registry has no such image for the cluster.
    Refused(String),
    /// No platform is known.
    Unsupported,
}

/// One check of a service.
pub(super) struct Check<'a> {
    pub(super) core: &'a Core,
    pub(super) sessions: &'a Sessions,
    pub(super) cache: &'a AnswerCache,
    pub(super) service: &'a Service,
}

impl Check<'_> {
    /// Returns the new images of the service with their digests.
    ///
    /// If the registry does not list its tags, the check continues with the tags that are already known. The
    /// error of the listing is returned only if that finds no usable image.
    pub(super) async fn find_new_images(&self, policy: &ImagePolicy) -> Result<ImageFindings> {
        let history = &self.service.image_history;
        let listing_error = match self.list_tags(policy).await {
            Ok(ImageTags { tags, other_form, .. }) => {
                let other_form = Some(other_form).filter(|tag| !tag.is_empty());
                return self.choose(policy, RegistryAnswers { tags, other_form, ..Default::default() }).await;
            }
            Err(error) => error,
        };
        // Without the list, the present tag and the tags of known candidates can still have an update.
        let tags = history.candidates.iter().map(|known| ImageParts::split(&known.image).tag.to_owned());
        match self.choose(policy, RegistryAnswers { tags: tags.collect(), ..Default::default() }).await {
            Ok(found) if found.images.iter().any(|image| !history.skips(image)) => Ok(found),
            _ => Err(listing_error),
        }
    }

    /// Calls `choose_images`, and answers its questions until it has a result.
    async fn choose(&self, policy: &ImagePolicy, mut answers: RegistryAnswers) -> Result<ImageFindings> {
        let platforms = list_platforms(&self.core.published.state(), self.service);
        // The registry's reason for the last tag that it does not have.
        let mut missing_reason = None;
        loop {
            match choose_images(self.service, policy, &platforms, &answers) {
                Err(Question::Digest(name)) => {
                    let reply = self.ask(ProbeImage { name: name.clone(), ..ProbeImage::default() }).await?;
                    let digest = match reply {
                        Reply::Resolved(digest) => Some(digest),
                        Reply::Error(reason) => {
                            missing_reason = Some(reason);
                            None
                        }
                        _ => bail!(UNEXPECTED),
                    };
                    ensure!(
                        digest.as_deref().is_none_or(is_digest),
                        "the node has reported an invalid digest"
                    );
                    answers.digests.insert(name, digest);
                }
                Err(Question::Variants(image)) => {
                    // `image` is `NAME@DIGEST`. It is offered if the registry has just resolved `NAME` to
                    // this digest, so the registry must also serve its variants.
                    let is_offered = image.split_once('@').is_some_and(|(name, digest)| {
                        answers.digests.get(name).and_then(Option::as_deref) == Some(digest)
                    });
                    let variants = match self.find_variants(&image, &platforms).await? {
                        VariantsReply::Variants(variants) => Some(variants),
                        VariantsReply::Refused(reason) if is_offered => bail!(reason),
                        // The registry may have deleted the running image, or an earlier candidate.
                        VariantsReply::Refused(_) | VariantsReply::Unsupported => None,
                    };
                    answers.variants.insert(image, variants);
                }
                Ok(findings) => {
                    // The check fails if the registry has none of the tags.
                    return match missing_reason {
                        Some(reason) if answers.digests.values().all(Option::is_none) => Err(anyhow!(reason)),
                        _ => Ok(findings),
                    };
                }
            }
        }
    }

    /// Returns the tags in the policy's range of versions. A policy without a range follows only the present
    /// tag, and needs no list.
    async fn list_tags(&self, policy: &ImagePolicy) -> Result<ImageTags> {
        if policy.find_range().is_none() {
            return Ok(ImageTags::default());
        }
        let key = (self.service.spec.template.container.image.clone(), policy.follow.clone());
        self.cache.tags.lock().retain(|_, (arrival, _)| arrival.elapsed() < LIST_LIFETIME);
        if let Some((_, tags)) = self.cache.tags.lock().get(&key) {
            return Ok(tags.clone());
        }
        let began = Instant::now();
        let request = ProbeImage { name: key.0.clone(), versions: key.1.clone(), platforms: Vec::new() };
        let tags = match self.ask(request).await? {
            Reply::Tags(tags) => tags,
            Reply::Error(reason) => bail!(reason),
            _ => bail!(UNEXPECTED),
        };
        if began.elapsed() > SLOW_LIST {
            self.cache.tags.lock().insert(key, (Instant::now(), tags.clone()));
        }
        Ok(tags)
    }

    async fn find_variants(&self, image: &str, platforms: &[String]) -> Result<VariantsReply> {
        if platforms.is_empty() {
            return Ok(VariantsReply::Unsupported);
        }
        let key = (image.to_owned(), platforms.to_vec());
        if let Some(known) = self.cache.variants.lock().get(&key) {
            return Ok(VariantsReply::Variants(known.clone()));
        }
        let request = ProbeImage { name: key.0.clone(), versions: String::new(), platforms: key.1.clone() };
        let variants = match self.ask(request).await? {
            Reply::Variants(reply) => {
                reply.variants.into_iter().map(|(platform, variant)| (platform, variant.into())).collect()
            }
            Reply::Error(reason) => return Ok(VariantsReply::Refused(reason)),
            _ => bail!(UNEXPECTED),
        };
        let mut cached = self.cache.variants.lock();
        if cached.len() >= MAX_CACHED_IMAGES {
            cached.clear();
        }
        Ok(VariantsReply::Variants(cached.entry(key).or_insert(variants).clone()))
    }

    /// Returns the registry's answer. `Reply::Error` means that the registry has no such image for the
    /// cluster.
    async fn ask(&self, request: ProbeImage) -> Result<Reply> {
        let reply = probe(self.core, self.sessions, self.service, request).await?;
        reply.reply.ok_or_else(|| anyhow!(UNEXPECTED))
    }
}

pub(super) fn is_digest(text: &str) -> bool {
    let digits = text.strip_prefix("sha256:").or_else(|| text.strip_prefix("sha512:")).unwrap_or_default();
    matches!(digits.len(), 64 | 128) && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}
