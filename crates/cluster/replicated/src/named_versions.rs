//! Finds the version that an image names for itself. It tells apart the images of a tag such as `17`.

use crate::databases::is_postgres;
use std::collections::BTreeMap;
use wharf_model::find_program;

const VERSION_LABEL: &str = "org.opencontainers.image.version";
/// OpenSearch has only this predecessor of [`VERSION_LABEL`].
const SCHEMA_VERSION_LABEL: &str = "org.label-schema.version";
const NAME_LABEL: &str = "org.opencontainers.image.ref.name";
const TITLE_LABEL: &str = "org.opencontainers.image.title";
/// Years in the versions of Ubuntu whose images have labels.
const UBUNTU_YEARS: std::ops::Range<u8> = 18..100;
/// Largest number of characters of a version.
const MAX_LENGTH: usize = 64;

/// Returns the version of the program in `image`, or an empty text. A variable such as `REDIS_VERSION` comes
/// first, because it names its program, while a label may be that of the image's base.
#[must_use]
pub fn find_named_version(image: &str, labels: &BTreeMap<String, String>, environment: &[String]) -> String {
    let program = find_program(image);
    let name = if is_postgres(image) { "PG".to_owned() } else { program.to_uppercase().replace('-', "_") };
    let label = match program {
        "opensearch" => labels.get(SCHEMA_VERSION_LABEL).or_else(|| labels.get(VERSION_LABEL)),
        "postgres" | "postgresql" => labels.get(VERSION_LABEL),
        // The version of an extension would be taken for that of PostgreSQL.
        _ if is_postgres(image) => None,
        _ => labels.get(VERSION_LABEL),
    };
    let label = label.filter(|version| program == "ubuntu" || !is_of_ubuntu(version, labels));
    let version = read_variable(&name, environment).or(label.map(String::as_str));
    version.unwrap_or_default().chars().take(MAX_LENGTH).collect()
}

/// Returns whether an image seems to have inherited its version label from Ubuntu, which may not name itself.
fn is_of_ubuntu(version: &str, labels: &BTreeMap<String, String>) -> bool {
    let Some((year, "04" | "10")) = version.split_once('.') else { return false };
    year.parse::<u8>().is_ok_and(|year| UBUNTU_YEARS.contains(&year))
        && (labels.get(TITLE_LABEL).is_none_or(|title| title == "ubuntu")
            || labels.get(NAME_LABEL).is_some_and(|name| name == "ubuntu"))
}

fn read_variable<'a>(name: &str, environment: &'a [String]) -> Option<&'a str> {
    let prefix = format!("{name}_VERSION=");
    let value = environment.iter().find_map(|variable| variable.strip_prefix(&prefix))?;
    // The version of a package has an epoch and a revision, as in `1:11.4.2+maria~ubu2404`.
    let value = value.split_once(':').map_or(value, |(_, rest)| rest);
    value.split(['-', '+', '~']).next().filter(|version| version.contains(|c: char| c.is_ascii_digit()))
}
