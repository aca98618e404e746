//! Finds the version that an image names for itself. It tells apart the images of a tag such as `17`.

use crate::model::find_program;
use std::collections::BTreeMap;

const VERSION_LABEL: &str = "org.opencontainers.image.version";
const NAME_LABEL: &str = "org.opencontainers.image.ref.name";
/// Largest number of characters of a version.
const MAX_LENGTH: usize = 64;

/// Returns the version of the program in `image`, or an empty text. Docker's official images have no label
/// for it, but a variable such as `REDIS_VERSION`.
#[must_use]
pub fn find_named_version(image: &str, labels: &BTreeMap<String, String>, environment: &[String]) -> String {
    let program = find_program(image);
    // An image inherits the labels of its base, and Ubuntu names its own version there.
    let is_of_base = |version: &&String| {
        program != "ubuntu"
            && labels.get(NAME_LABEL).is_some_and(|name| name == "ubuntu")
            && matches!(version.split_once('.'), Some((year, "04" | "10")) if year.len() == 2)
    };
    let label = labels.get(VERSION_LABEL).filter(|version| !is_of_base(version));
    let version = label.map(String::as_str).or_else(|| read_variable(program, environment));
    version.unwrap_or_default().chars().take(MAX_LENGTH).collect()
}

fn read_variable<'a>(program: &str, environment: &'a [String]) -> Option<&'a str> {
    let name = if program == "postgres" { "PG".to_owned() } else { program.to_uppercase().replace('-', "_") };
    let prefix = format!("{name}_VERSION=");
    let value = environment.iter().find_map(|variable| variable.strip_prefix(&prefix))?;
    // The version of a package has an epoch and a revision, as in `1:11.4.2+maria~ubu2404`.
    let value = value.split_once(':').map_or(value, |(_, rest)| rest);
    value.split(['-', '+', '~']).next()
}
