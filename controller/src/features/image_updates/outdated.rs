//! Lists the newer images of all services, for `wharf outdated`, `wharf update STACK` and the console. It
//! changes nothing: the caller installs them with an ordinary change of the stack, and with its own rights.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::anyhow;
use futures::future::join_all;
use tokio::time::Instant;
use tonic::Status;

use super::{
    answers::{Inquiry, Lack, report_unexpected},
    check::is_digest,
    shorten,
};
use crate::{
    access::{Call, refuse},
    features::registry_lookup::{NamedBy, find_named_by},
    leader::dispatcher::require_sessions,
};
use wharf_leader::{
    image_updates::{
        HigherTag, Question, RegistryAnswers, Restriction, choose_higher_tags, choose_images,
        find_major_upgrade, find_restriction, list_platforms,
    },
    releases::find_rolled_back_build,
};
use wharf_model::{Exclusion, ImageFindings, ImageParts, ImagePolicy, image_registry, versions::Version};
use wharf_proto::{
    display::strip_digest,
    missing_error,
    v1::{ImageTags, ListNewImagesRequest, NewImages, ProbeImage, ServiceImages, node_images_reply::Reply},
};
use wharf_replicated::{
    access::{Action, check_registry_call},
    state::State,
};
use wharf_units::text::escape_value;

/// Longest wait of one call for the registries.
const WAIT: Duration = Duration::from_secs(2);
/// Age up to which an answer does for those who may only view a stack, so that they cannot use up a limit.
const VIEWER_AGE: Duration = Duration::from_secs(60);

pub(crate) async fn list(call: &Call, request: ListNewImagesRequest) -> Result<NewImages, Status> {
    let ListNewImagesRequest { stack, max_age } = request;
    let rights = call.rights();
    let decision = if stack.is_empty() {
        rights.check_anywhere(Action::Read)
    } else {
        rights.check(Action::Read, &stack)
    };
    decision.map_err(refuse)?;
    let began = Instant::now();
    let state = call.read_latest().await?.state;
    if !stack.is_empty() && state.stack(&stack).is_none() && state.services_of(&stack).next().is_none() {
        return Err(missing_error("stack", &stack));
    }
    let sessions = require_sessions(&call.core)?;
    let deadline = Instant::now() + WAIT;
    let mut rows = Vec::new();
    for service in state.services() {
        let own = &*service.name.stack;
        let has_image = !service.is_run() && !service.spec.template.container.image.is_empty();
        if has_image && (stack.is_empty() || stack == own) && rights.allows(Action::Read, own) {
            let least = if rights.allows(Action::Deploy, own) { Duration::ZERO } else { VIEWER_AGE };
            let inquiry = Inquiry { core: &call.core, sessions: &sessions, service, began, deadline };
            let max_age = Duration::from_millis(max_age).max(least);
            rows.push(Survey { call, state: &state, inquiry, max_age }.describe());
        }
    }
    let mut services = join_all(rows).await;
    services.sort_by(|first, second| first.service.cmp(&second.service));
    Ok(NewImages { services })
}

/// Search for the newer images of one service.
struct Survey<'a> {
    call: &'a Call,
    state: &'a State,
    inquiry: Inquiry<'a>,
    max_age: Duration,
}

/// Versions by image, as far as they are known.
type Versions = BTreeMap<String, String>;

/// Higher tags of a service, by whether they are written like its own.
#[derive(Default)]
struct HigherTags {
    same_form: Vec<HigherTag>,
    other_form: Vec<HigherTag>,
    /// True if its tag seems to name one release, but not in a way that others can be compared with.
    is_incomparable: bool,
}

impl Survey<'_> {
    fn get_image(&self) -> &str {
        &self.inquiry.service.spec.template.container.image
    }

    async fn describe(self) -> ServiceImages {
        let service = self.inquiry.service;
        let restriction = find_restriction(self.state, service);
        let mut row = ServiceImages {
            service: service.name.to_string(),
            image: self.get_image().to_owned(),
            notes: Vec::from_iter(restriction.map(|found| found.describe().to_owned())),
            has_source: self.state.find_source_of(&service.name.stack).is_some(),
            may_be_pinned: service.image_before_pins.as_deref() == Some(self.get_image()),
            ..ServiceImages::default()
        };
        let has_new_step_image = self.check_steps(&mut row).await;
        let is_skipped = restriction.is_some_and(|found| !found.has_tag_to_check());
        if !is_skipped {
            let (own, higher) = tokio::join!(self.find_new_image(), Box::pin(self.find_higher_tags()));
            row.is_pending |= matches!(own, Err(Lack::Pending));
            let mut lacks_tags = matches!(higher, Err(Lack::Pending));
            match own {
                Ok((findings, mut versions)) => {
                    if let Some(new_image) = findings.images.first() {
                        // Names are an extra, so only the wait for them is reported.
                        lacks_tags |= self.name_by_tags(new_image, &mut versions).await == Err(Lack::Pending);
                    }
                    self.add_new_image(&mut row, findings, versions, restriction);
                }
                Err(lack) => row.error = lack.into_reason(),
            }
            match higher {
                Ok(tags) => self.add_higher_tags(&mut row, &tags),
                Err(lack) => row.tags_error = lack.into_reason(),
            }
            row.awaits_tags = lacks_tags && !row.is_pending && row.error.is_empty();
            row.is_pending |= lacks_tags;
        }
        let state = if has_new_step_image || !row.new_image.is_empty() || !row.higher_tags.is_empty() {
            "outdated"
        } else if is_skipped {
            "skipped"
        } else if row.error.is_empty() && row.tags_error.is_empty() {
            "current"
        } else {
            "unchecked"
        };
        ServiceImages { state: state.to_owned(), ..row }
    }

    /// Adds notes about the images that only steps of `pre_start` have. Returns whether a tag of these has a
    /// new image. An update leaves them alone, because it is unknown whether the file names their digests.
    async fn check_steps(&self, row: &mut ServiceImages) -> bool {
        let mut has_new_image = false;
        for image in self.list_step_images() {
            let (name, parts) = (strip_digest(image), ImageParts::split(image));
            if parts.digest.is_some() && name == parts.repository {
                row.notes.push(format!("{name} of its pre_start is not checked: it has a digest and no tag"));
                continue;
            }
            let reason = match self.resolve(name, self.max_age).await {
                Ok(digest) if parts.digest == Some(digest.as_str()) => continue,
                Ok(_) if parts.digest.is_some() => {
                    has_new_image = true;
                    row.notes
                        .push(format!("{name} of its pre_start has a new image; to take it, apply the file"));
                    continue;
                }
                Ok(_) => "it has no digest".to_owned(),
                Err(lack) => {
                    row.is_pending |= lack == Lack::Pending;
                    lack.into_reason()
                }
            };
            row.notes.push(format!("{name} of its pre_start is not checked: {reason}"));
        }
        has_new_image
    }

    fn list_step_images(&self) -> BTreeSet<&str> {
        let service = self.inquiry.service;
        let is_of_service = |image: &str| {
            let mut others = self.state.services_of(&service.name.stack);
            others.any(|other| other.spec.template.container.image == image)
        };
        let steps = service.spec.template.container.hooks.pre_start.iter();
        steps.filter_map(|step| step.image.as_deref()).filter(|image| !is_of_service(image)).collect()
    }

    fn add_new_image(
        &self,
        row: &mut ServiceImages,
        findings: ImageFindings,
        mut versions: Versions,
        restriction: Option<Restriction>,
    ) {
        match findings.excluded.map(|excluded| excluded.reason) {
            Some(Exclusion::MissingPlatform(platform)) => {
                row.notes.push(format!("the new image of its tag lacks {platform}"));
            }
            Some(Exclusion::Older(days)) => {
                row.notes.push(format!("its tag now has an image that is {days} days older"));
            }
            Some(Exclusion::OtherForm) | None => {}
        }
        let Some(new_image) = findings.images.into_iter().next() else { return };
        row.version = versions.remove(self.get_image()).unwrap_or_default();
        row.new_version = versions.remove(&new_image).unwrap_or_default();
        if !self.get_image().contains('@') {
            row.notes.push("it has no digest, so its nodes may have any build".to_owned());
        }
        let name = &self.inquiry.service.name;
        if let Some(build) = find_rolled_back_build(self.state, name, &new_image, /* commit */ None) {
            row.notes.push(format!(
                "the new image of its tag was rolled back with release {}, and an update tries it again",
                build.undone
            ));
        }
        let images =
            [(self.get_image(), row.version.as_str()), (new_image.as_str(), row.new_version.as_str())];
        row.notes.extend(find_major_upgrade(images).map(|upgrade| upgrade.to_string()));
        if restriction == Some(Restriction::Pinned) {
            row.file_images.push(new_image.clone());
        }
        row.is_installable = restriction.is_none();
        row.new_image = new_image;
    }

    fn add_higher_tags(&self, row: &mut ServiceImages, tags: &HigherTags) {
        let repository = ImageParts::split(self.get_image()).repository;
        if tags.is_incomparable {
            row.notes
                .push("its tag cannot be compared with others, so look for higher ones yourself".to_owned());
        }
        for higher in tags.same_form.iter().chain(&tags.other_form) {
            let tag = escape_value(&higher.tag);
            let image = format!("{repository}:{tag}");
            if !higher.is_compared {
                row.notes.push(format!("the image of {tag} could not be read, so it may be an older one"));
            }
            let warning = find_major_upgrade([(self.get_image(), ""), (image.as_str(), "")])
                .map(|upgrade| upgrade.to_string());
            let warning = warning.filter(|warning| !row.notes.contains(warning));
            row.notes.extend(warning);
            // Another form may be another variant, so only a person can choose the line for the file.
            if tags.same_form.contains(higher) {
                row.file_images.push(image);
            } else {
                row.notes.push(format!(
                    "{tag} has another form than its tag, so choose the variant that you need"
                ));
            }
            row.higher_tags.push(tag);
        }
    }

    /// Returns what the service's own tag has now. A new digest is no new image if only other platforms have
    /// changed.
    async fn find_new_image(&self) -> Result<(ImageFindings, Versions), Lack> {
        let service = self.inquiry.service;
        let platforms = list_platforms(self.state, service);
        let (mut answers, mut versions) = (RegistryAnswers::default(), Versions::new());
        loop {
            match choose_images(service, &ImagePolicy::default(), &platforms, &answers) {
                Ok(findings) => return Ok((findings, versions)),
                Err(Question::Digest(name)) => {
                    // An answer from before the service's last change may name an older image than it has.
                    let unchanged = self.call.proposer.now().duration_since(service.updated);
                    let since_change = unchanged.saturating_sub(self.inquiry.began.elapsed());
                    let digest = self.resolve(&name, self.max_age.min(since_change)).await?;
                    answers.digests.insert(name, Some(digest));
                }
                Err(Question::Variants(image)) => {
                    if let Some(version) = self.read_image(&image, &platforms, &mut answers).await? {
                        versions.insert(image, version);
                    }
                }
            }
        }
    }

    /// Adds the variants of an image to `answers`. Returns the version that it names.
    async fn read_image(
        &self,
        image: &str,
        platforms: &[String],
        answers: &mut RegistryAnswers,
    ) -> Result<Option<String>, Lack> {
        if platforms.is_empty() {
            answers.variants.insert(image.to_owned(), None);
            return Ok(None);
        }
        let request =
            ProbeImage { name: image.to_owned(), versions: String::new(), platforms: platforms.to_vec() };
        let variants = match self.ask(request, self.max_age).await {
            Ok(Reply::Variants(reply)) => Some(reply.variants),
            Err(Lack::Pending) => return Err(Lack::Pending),
            // The registry may have deleted the image, or limit pulls. The digests then decide.
            _ => None,
        };
        let first = variants.as_ref().and_then(|variants| variants.values().next());
        let version =
            first.filter(|variant| !variant.version.is_empty()).map(|named| escape_value(&named.version));
        let variants = variants.map(|variants| {
            variants.into_iter().map(|(platform, variant)| (platform, variant.into())).collect()
        });
        answers.variants.insert(image.to_owned(), variants);
        Ok(version)
    }

    async fn find_higher_tags(&self) -> Result<HigherTags, Lack> {
        let tag = ImageParts::split(self.get_image()).tag;
        if Version::parse(tag).is_none_or(|version| version.has_unique_suffix()) {
            // A tag such as `stable` moves on by itself.
            let is_incomparable = tag.contains(|c: char| c.is_ascii_digit());
            return Ok(HigherTags { is_incomparable, ..HigherTags::default() });
        }
        let ImageTags { tags, other_form, other_form_of_major, .. } = self.list_tags().await?;
        let others = [other_form, other_form_of_major].into_iter().filter(|tag| !tag.is_empty()).collect();
        let same_form = self.choose_among(tags).await?;
        let other_form = self.choose_among(others).await?;
        Ok(HigherTags { same_form, other_form, is_incomparable: false })
    }

    /// Returns the tags to offer among `tags`, which begin with the highest.
    async fn choose_among(&self, tags: Vec<String>) -> Result<Vec<HigherTag>, Lack> {
        let service = self.inquiry.service;
        let platforms = list_platforms(self.state, service);
        let mut answers = RegistryAnswers { tags, ..RegistryAnswers::default() };
        loop {
            match choose_higher_tags(service, &platforms, &answers) {
                Ok(chosen) => return Ok(chosen),
                Err(Question::Digest(name)) => {
                    let digest = match self.resolve(&name, self.max_age).await {
                        Err(Lack::Pending) => return Err(Lack::Pending),
                        // One broken tag must not fail every check of the service.
                        result => result.ok(),
                    };
                    answers.digests.insert(name, digest);
                }
                Err(Question::Variants(image)) => {
                    self.read_image(&image, &platforms, &mut answers).await?;
                }
            }
        }
    }

    /// Names the images that name no version themselves after their other tags: `2.4` for the image of `2`.
    async fn name_by_tags(&self, new_image: &str, versions: &mut Versions) -> Result<(), Lack> {
        let mut unnamed = vec![self.get_image(), new_image];
        unnamed.retain(|image| image.contains('@') && !versions.contains_key(*image));
        if unnamed.is_empty() {
            return Ok(());
        }
        let repository = ImageParts::split(new_image).repository;
        for tag in self.list_tags().await?.specific_tags {
            let digest = self.resolve(&format!("{repository}:{tag}"), self.max_age).await?;
            let has_digest = |image: &&str| ImageParts::split(image).digest == Some(digest.as_str());
            if let Some(index) = unnamed.iter().position(has_digest) {
                versions.insert(unnamed.remove(index).to_owned(), escape_value(&tag));
            }
            if unnamed.is_empty() {
                break;
            }
        }
        Ok(())
    }

    async fn list_tags(&self) -> Result<ImageTags, Lack> {
        let name = strip_digest(self.get_image()).to_owned();
        let request = ProbeImage { name, versions: "*".to_owned(), platforms: Vec::new() };
        match self.ask(request, self.max_age).await? {
            Reply::Tags(tags) => Ok(tags),
            _ => Err(report_unexpected()),
        }
    }

    async fn resolve(&self, name: &str, max_age: Duration) -> Result<String, Lack> {
        match self.ask(ProbeImage { name: name.to_owned(), ..ProbeImage::default() }, max_age).await? {
            Reply::Resolved(digest) if is_digest(&digest) => Ok(digest),
            _ => Err(report_unexpected()),
        }
    }

    async fn ask(&self, request: ProbeImage, max_age: Duration) -> Result<Reply, Lack> {
        // A user must not reach more through this call than through a plan.
        if find_named_by(self.inquiry.service) == NamedBy::User {
            let allowed = check_registry_call(self.state, self.call.rights(), image_registry(&request.name));
            allowed.map_err(|refusal| Lack::Failed(refusal.0))?;
        }
        match self.inquiry.ask(request, max_age).await? {
            Reply::Error(reason) => Err(Lack::Failed(shorten(&anyhow!(reason)))),
            reply => Ok(reply),
        }
    }
}
