//! Recognizes the servers and new major versions of databases. Such a version refuses the earlier data,
//! or converts it for good.

use std::fmt;

use wharf_model::{
    ContainerSpec, ImageParts, Numbering, find_numbering, find_program, is_database, versions::Version,
};

/// Label with the value `true` by which a container accepts its effects. Docker's clients have no option for
/// that.
pub const ACCEPT_LOSS_LABEL: &str = "wharf.accept-loss";

/// Largest number of words that are examined in place of `"$@"` in a script.
const MAX_PARAMETERS: usize = 8;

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
    let entrypoint = container.entrypoint.as_deref().unwrap_or_default();
    let command = container.command.as_deref().unwrap_or_default();
    // Some images put an init program before their script.
    let script = entrypoint.iter().position(|word| is_entrypoint(word));
    is_database(container.get_image_name())
        && match script {
            None if !entrypoint.is_empty() => starts_server(&[entrypoint, command].concat()),
            _ => {
                let arguments = [&entrypoint[script.map_or(0, |index| index + 1)..], command].concat();
                are_server_options(&arguments) || starts_server(&arguments)
            }
        }
}

fn get_file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns whether a word names a script like those of the images, which run their arguments.
fn is_entrypoint(word: &str) -> bool {
    !word.contains(char::is_whitespace) && get_file_name(word).contains("entrypoint")
}

/// Returns whether an image's entrypoint passes these arguments to the server.
fn are_server_options(arguments: &[String]) -> bool {
    arguments.first().is_none_or(|first| first.starts_with('-'))
}

/// Returns whether a command starts a server, itself or through programs that run their arguments.
fn starts_server(mut words: &[String]) -> bool {
    while let [first, rest @ ..] = words {
        words = match get_file_name(first) {
            "exec" | "env" | "nohup" | "if" | "then" | "else" | "do" | "{" => rest,
            // The first argument is a user, who often has the name of the server.
            "gosu" | "su-exec" => rest.get(1..).unwrap_or_default(),
            "sh" | "ash" | "bash" | "dash" | "su"
                if !rest.first().is_some_and(|word| is_entrypoint(word)) =>
            {
                return shell_starts_server(rest);
            }
            // A variable for the command, or a shell that runs the entrypoint.
            name if first.contains('=') || matches!(name, "sh" | "ash" | "bash" | "dash") => rest,
            _ if is_entrypoint(first) && are_server_options(rest) => return true,
            _ if is_entrypoint(first) => rest,
            name => return SERVER_COMMANDS.contains(&name),
        };
    }
    false
}

/// Returns whether the arguments of a shell have a script with a command that starts a server.
fn shell_starts_server(arguments: &[String]) -> bool {
    let is_script_option =
        |word: &String| word.starts_with('-') && !word.starts_with("--") && word.contains('c');
    let mut operands = arguments.iter().skip_while(|word| !is_script_option(word)).skip(1);
    let Some(script) = operands.find(|word| !word.starts_with('-')) else { return false };
    // The next operand is `$0`.
    let parameters = Vec::from_iter(operands.skip(1).cloned());
    // Operators become words of their own, unless they are in quotes. A comment still ends with its line.
    let script = script.replace("\\\n", "").replace([';', '&', '|', '('], " ; ").replace(')', " ");
    let mut words = shlex::split(&script.replace('\n', "\n ; ")).unwrap_or_default();
    if let Some(index) = words.iter().rposition(|word| word == "$@") {
        // Only the first words can name a program, and the limit keeps shells from nesting without end.
        words.splice(index..=index, parameters.into_iter().take(MAX_PARAMETERS));
    }
    words.split(|word| word == ";").any(starts_server)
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
