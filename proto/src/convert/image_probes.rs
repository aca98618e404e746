//! Builds the results of checking a registry for new images. The leader and the agents both make such checks,
//! and use these functions so that their results are equal.

use crate::v1;
use std::collections::BTreeMap;
use wharf_model::{
    ImageParts, ImageVariant,
    ids::Timestamp,
    versions::{Version, VersionRange, list_specific_tags},
};
use wharf_replicated::update_policy::WATCHTOWER_PREFIX;

/// Largest number of tags in an answer.
const MAX_TAGS: usize = 1000;
/// Largest number of more specific tags in an answer. Each may cost a request.
const MAX_SPECIFIC_TAGS: usize = 8;
/// Largest number of an image's labels in an answer, and the number of characters that are kept of each name
/// and value.
const MAX_LABELS: usize = 32;
const MAX_LABEL_LENGTH: usize = 100;

impl v1::ImageTags {
    /// Selects, from `all` tags of a repository, the updates for `image`: the tags in `range` that are higher
    /// than its tag and have the same form, highest first.
    ///
    /// The *form* is the way in which a tag is written: `1.2-alpine` and `1.3-alpine` have the same form, and
    /// `v1.4` has another. `other_form` of the result is the highest version that is newer still but has
    /// another form, or empty.
    #[must_use]
    pub fn select(range: &VersionRange, image: &str, all: &[String]) -> Self {
        let current = ImageParts::split(image).tag;
        let all = all.iter().map(String::as_str);
        let higher = range.list_successors(current, all.clone());
        let specific = list_specific_tags(current, all.clone());
        let find_major = |tag: &str| Version::parse(tag).map(|version| version.major());
        let major = find_major(current);
        let of_major = all.clone().filter(|tag| find_major(tag) == major);
        v1::ImageTags {
            other_form_of_major: range.find_other_form(current, of_major).unwrap_or_default().to_owned(),
            tags: higher.into_iter().take(MAX_TAGS).map(str::to_owned).collect(),
            specific_tags: specific.into_iter().take(MAX_SPECIFIC_TAGS).map(str::to_owned).collect(),
            other_form: range.find_other_form(current, all).unwrap_or_default().to_owned(),
        }
    }
}

impl v1::ImageVariant {
    /// Describes the image of one platform. Only Watchtower's labels are kept, because they configure
    /// updates. `is_native` is false for an architecture that the platform can merely run, such as 386 on
    /// amd64.
    #[must_use]
    pub fn new(
        id: String,
        is_native: bool,
        created: Option<u64>,
        labels: &BTreeMap<String, String>,
        version: String,
    ) -> Self {
        let shorten = |text: &String| text.chars().take(MAX_LABEL_LENGTH).collect::<String>();
        let labels = labels.iter().filter(|(name, _)| name.starts_with(WATCHTOWER_PREFIX)).take(MAX_LABELS);
        let labels = labels.map(|(name, value)| (shorten(name), shorten(value))).collect();
        v1::ImageVariant { id, is_native, created: created.unwrap_or_default(), labels, version }
    }
}

impl From<v1::ImageVariant> for ImageVariant {
    fn from(message: v1::ImageVariant) -> Self {
        let v1::ImageVariant { id, is_native, created, labels, .. } = message;
        ImageVariant { id, is_native, created: Timestamp(created), labels }
    }
}
