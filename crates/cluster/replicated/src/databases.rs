//! Recognizes the servers and new major versions of databases. Such a version refuses the earlier data,
//! or converts it for good.

use std::fmt;

use wharf_model::{
    ContainerSpec, ImageParts, Numbering, find_numbering, find_program, is_database, versions::Version,
};

/// Label with the value `true` by which a container accepts its effects. Docker's clients have no option for
/// that.
pub const ACCEPT_LOSS_LABEL: &str = "wharf.accept-loss";

/// Commands that start the servers in the usual images of these databases.
const SERVER_COMMANDS: [&str; 12] = [
    "cassandra",
    "couchdb",
    "eswrapper",
    "influxd",
    "mariadbd",
    "mongod",
    "mysqld",
    "opensearch",
    "postgres",
    "redis-server",
    "run.sh",
    "valkey-server",
];

/// Returns whether a container starts the server of a well-known database, and not a tool of its image.
#[must_use]
pub fn runs_database_server(container: &ContainerSpec) -> bool {
    // The images' own entrypoints run their arguments, and pass options to the server.
    let is_replaced =
        |words: &&Vec<String>| !words.is_empty() && words.iter().all(|word| !word.contains("entrypoint"));
    let words = container.entrypoint.as_ref().filter(is_replaced).or(container.command.as_ref());
    let is_server = |first: &String| {
        first.starts_with('-') || first.rsplit('/').next().is_some_and(|name| SERVER_COMMANDS.contains(&name))
    };
    is_database(container.get_image_name()) && words.and_then(|words| words.first()).is_none_or(is_server)
}

/// Returns whether `image` is PostgreSQL, with or without an extension.
pub(crate) fn is_postgres(image: &str) -> bool {
    matches!(find_numbering(image), Some(Numbering::Postgres | Numbering::PostgresExtension))
}

/// Returns how many numbers the major version has that begins with `numbers`.
fn count_numbers(numbering: Numbering, numbers: &[u64]) -> usize {
    match numbering {
        Numbering::Postgres if numbers.first().is_some_and(|first| *first < 10) => 2,
        Numbering::Postgres | Numbering::PostgresExtension => 1,
        Numbering::Leading(count) => count,
    }
}

/// Returns the numbers of the major version in a tag or a version, as far as it has them.
fn parse_major(numbering: Numbering, text: &str) -> Vec<u64> {
    if numbering == Numbering::PostgresExtension {
        let numbers = text.split(['-', '.']).filter_map(|word| word.strip_prefix("pg")?.parse().ok());
        return numbers.take(1).collect();
    }
    let mut numbers = Version::parse(text).map(|found| found.list_numbers().to_vec()).unwrap_or_default();
    numbers.truncate(count_numbers(numbering, &numbers));
    numbers
}

/// Returns whether `image` is a database whose tag does not tell its major version, such as `mysql:8`.
#[must_use]
pub fn hides_major_version(image: &str) -> bool {
    find_numbering(image).is_some_and(|numbering| {
        let major = parse_major(numbering, ImageParts::split(image).tag);
        major.len() < count_numbers(numbering, &major)
    })
}

/// Step from one major version of a database to a higher one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MajorUpgrade {
    /// Name of the database; `None` for PostgreSQL, which never reads the data of another major version.
    program: Option<String>,
    before: String,
    after: String,
}

impl fmt::Display for MajorUpgrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MajorUpgrade { program, before, after } = self;
        match program {
            None => write!(
                f,
                "PostgreSQL {after} is a new major version, and cannot use the data of {before}; stay at {before}, or \
                 move the data with pg_dumpall or pg_upgrade"
            ),
            Some(program) => write!(
                f,
                "{program} {after} is a new major version, and may refuse the data of {before}, or convert it for \
                 good; read its notes on upgrading, and make a backup first"
            ),
        }
    }
}

/// Returns the step if the second image is a higher major version of the database in the first. Each comes
/// with the version that it names for itself, which may be empty.
#[must_use]
pub fn find_major_upgrade(images: [(&str, &str); 2]) -> Option<MajorUpgrade> {
    let program = find_program(images[1].0);
    let numbering = find_numbering(images[1].0).filter(|own| find_numbering(images[0].0) == Some(*own))?;
    if numbering != Numbering::Postgres && find_program(images[0].0) != program {
        return None;
    }
    let [before, after] = images.map(|(image, version)| {
        let of_tag = parse_major(numbering, ImageParts::split(image).tag);
        // The image of an extension names the version of PostgreSQL.
        let named = parse_major(if is_postgres(image) { Numbering::Postgres } else { numbering }, version);
        if named.len() > of_tag.len() && named.starts_with(&of_tag) { named } else { of_tag }
    });
    let known = before.len().min(after.len());
    if after[..known] <= before[..known] {
        return None;
    }
    let [before, after] =
        [before, after].map(|numbers| Vec::from_iter(numbers.iter().map(u64::to_string)).join("."));
    let program = matches!(numbering, Numbering::Leading(_)).then(|| program.to_owned());
    Some(MajorUpgrade { program, before, after })
}
