//! Parses `x-wharf-update`: which new images a service gets, and when.

use wharf_cluster::model::{ImageParts, ImagePolicy};
use wharf_cluster::versions::Version;

use super::field::Field;
use crate::report::Report;

/// Parses a text, which is short for `follow`, or a mapping. `image` is the image of the service.
pub(super) fn parse_image_policy(field: &Field<'_>, image: &str, report: &mut Report) -> Option<ImagePolicy> {
    let section = field.as_object();
    let find = |key: &str| section.as_ref()?.field(key);
    let mut policy = ImagePolicy::default();
    match &section {
        Some(section) => policy.report_only = section.parse_flag("report_only", report),
        None => set_value(&mut policy, "follow", field, report),
    }
    for key in ["follow", "interval", "min_age", "time_zone", "window"] {
        if let Some(value) = find(key) {
            set_value(&mut policy, key, &value, report);
        }
    }
    let tag = ImageParts::split(image).tag;
    if policy.find_range().is_some() && Version::parse(tag).is_none() {
        let hint = "give the image a tag such as 1.2.3, or follow its digest";
        return field.reject_with_hint(
            report,
            format_args!("has a range, but the tag {tag:?} is no version"),
            hint,
        );
    }
    if policy.find_range().is_some() && Version::parse(tag).is_some_and(|version| version.has_unique_suffix())
    {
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
    if let Some(Err(error)) = field.parse_non_empty_text(report).map(|text| policy.set(key, &text)) {
        field.error(report, error);
    }
}
