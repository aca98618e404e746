//! Checks the settings of a *source*, a Git repository from which the cluster deploys, when a user changes
//! them.

use super::{Remote, previews::MAX_NAME_WITH_PREVIEWS};
use wharf_model::{FORGES, RUN_STACK, SourceSpec, error::InvalidValue, ids::Millis, versions::VersionRange};

/// Longest name, path or pattern, in bytes.
pub(super) const MAX_TEXT_LENGTH: usize = 255;
/// Longest name of a branch or tag, in bytes. Git stores it as a path.
const MAX_REFERENCE_LENGTH: usize = 4096;
/// Largest number of files or profiles.
const MAX_ENTRIES: usize = 32;
/// Largest limit for the number of previews.
const MAX_PREVIEWS: u32 = 100;
/// Shortest and longest interval or timeout.
const TIMES: std::ops::RangeInclusive<Millis> = Millis::from_secs(1)..=Millis::from_days(1);

/// Returns whether a text can be the name of a reference. `git` would read other texts as options or
/// patterns.
pub(super) fn is_reference(text: &str) -> bool {
    text.len() <= MAX_REFERENCE_LENGTH
        && !text.starts_with('-')
        && !text.contains("..")
        && !text.contains(|c: char| c.is_control() || " ~^:?*[\\".contains(c))
}

/// Checks the name and the settings of a source.
///
/// # Errors
/// For the first invalid setting, with its name.
pub fn check_source(name: &str, spec: &SourceSpec) -> Result<(), InvalidValue> {
    let require = |is_valid: bool, field: &str, reason: &str| {
        if is_valid { Ok(()) } else { Err(InvalidValue(format!("{field}: {reason}"))) }
    };
    let is_lowercase_or_digit = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    require(
        name.len() <= 63
            && name.starts_with(is_lowercase_or_digit)
            && name.chars().all(|c| is_lowercase_or_digit(c) || "-_".contains(c)),
        "name",
        "must be the name of a stack: up to 63 small letters, digits, '-' and '_'",
    )?;
    require(name != RUN_STACK, "name", "is reserved for the tasks of wharf run")?;
    Remote::parse(&spec.url).map_err(|error| InvalidValue(format!("url: {error}")))?;
    let SourceSpec { files, env_files, profiles, .. } = spec;
    let are_few = [files, env_files, profiles].iter().all(|list| list.len() <= MAX_ENTRIES);
    require(are_few, "files and profiles", &format!("there are more than {MAX_ENTRIES}"))?;
    let texts = [&spec.branch, &spec.previews, &spec.tags, &spec.directory, &spec.user, &spec.forge_url];
    let mut texts = texts.into_iter().chain(files).chain(env_files).chain(profiles);
    require(
        texts.all(|text| text.len() <= MAX_TEXT_LENGTH && !text.contains(char::is_control)),
        "settings",
        &format!("a text is longer than {MAX_TEXT_LENGTH} bytes, or has a control character"),
    )?;
    require(is_reference(&spec.branch), "branch", "is no name of a branch")?;
    if !spec.tags.is_empty() {
        require(spec.branch.is_empty(), "tags", "a source follows either a branch or tags")?;
        spec.tags.parse::<VersionRange>().map_err(|error| InvalidValue(format!("tags: {error}")))?;
    }
    require(
        spec.directory.is_empty() || spec.directory.split('/').all(|part| !matches!(part, "" | "." | "..")),
        "directory",
        "must be a path within the repository, such as apps/shop",
    )?;
    let are_relative = files.iter().chain(env_files).all(|file| !file.is_empty() && !file.starts_with('/'));
    require(are_relative, "files", "must be relative to the project's directory in the repository")?;
    require(TIMES.contains(&spec.interval), "interval", "must be between 1s and 24h")?;
    require(TIMES.contains(&spec.timeout), "timeout", "must be between 1s and 24h")?;
    require(
        is_reference(&spec.previews.replace('*', "x")),
        "previews",
        "must be a pattern such as feature/*",
    )?;
    require(
        spec.previews.is_empty() || name.len() <= MAX_NAME_WITH_PREVIEWS,
        "previews",
        &format!("the name of a source with previews has at most {MAX_NAME_WITH_PREVIEWS} characters"),
    )?;
    require(spec.max_previews <= MAX_PREVIEWS, "max-previews", &format!("is at most {MAX_PREVIEWS}"))?;
    require(!spec.user.contains(':'), "user", "must not contain a colon")?;
    let forges = format!("must be one of {}", FORGES.join(", "));
    require(spec.forge.is_empty() || FORGES.contains(&spec.forge.as_str()), "forge", &forges)?;
    let url = &spec.forge_url;
    let is_url =
        (url.starts_with("https://") || url.starts_with("http://")) && !url.contains(['@', '?', '#']);
    require(url.is_empty() || is_url, "forge-url", "must be a URL such as https://HOST, without credentials")
}
