//! Parses `x-wharf-update`, the policy for automatic image updates. A service follows either the digest of
//! its tag or a range of versions.

use wharf_model::{ImageParts, ImagePolicy, versions::Version};

use super::field::Field;
use crate::report::Report;

/// Parses a mapping, or a text, which is short for `{follow: TEXT}`. `image` is the image of the service.
pub(super) fn parse_image_policy(field: &Field<'_>, image: &str, report: &mut Report) -> Option<ImagePolicy> {
    let mut policy = ImagePolicy::default();
    match field.as_object() {
        Some(section) => {
            policy.report_only = section.parse_flag("report_only", report);
            for key in ["follow", "interval", "min_age", "time_zone", "window"] {
                if let Some(value) = section.field(key) {
                    set_value(&mut policy, key, &value, report);
                }
            }
        }
        None => set_value(&mut policy, "follow", field, report),
    }
    if policy.find_range().is_none() {
        return Some(policy);
    }
    // Updates within a range compare other tags with the present tag, so this tag must be a version.
    let tag = ImageParts::split(image).tag;
    let Some(version) = Version::parse(tag) else {
        let hint = "give the image a tag such as 1.2.3, or follow its digest";
        return field.reject_with_hint(
            report,
            format_args!("has a range, but the tag {tag:?} is no version"),
            hint,
        );
    };
    // Only tags with the same suffix are compared, and no later tag repeats a commit hash or a timestamp.
    if version.has_unique_suffix() {
        let message = "will find no higher versions, because they need the same commit or time in their tags";
        field.warn(
            report,
            message,
            "give the image a tag without it, or follow the digest of a tag such as latest",
        );
    }
    Some(policy)
}

fn set_value(policy: &mut ImagePolicy, key: &str, field: &Field<'_>, report: &mut Report) {
    let Some(text) = field.parse_non_empty_text(report) else { return };
    if let Err(error) = policy.set(key, &text) {
        field.error(report, error);
    }
}
