//! Recognizes the images of well-known databases. The state machine uses this list, so a change needs a
//! feature level.

use super::find_program;

/// Way in which a database numbers its major versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Numbering {
    /// One number, but two before version 10.
    Postgres,
    /// An extension of PostgreSQL, whose tags have a word such as `pg17`.
    PostgresExtension,
    /// This many numbers.
    Leading(usize),
}

/// Returns the numbering of a well-known database, or `None` for other images.
#[must_use]
pub fn find_numbering(image: &str) -> Option<Numbering> {
    Some(match find_program(image) {
        "postgres" | "postgresql" | "postgis" => Numbering::Postgres,
        "pgvector" | "pgvecto-rs" | "timescaledb" | "timescaledb-ha" => Numbering::PostgresExtension,
        "mysql" | "mariadb" | "percona-server" | "mongo" | "mongodb" => Numbering::Leading(2),
        "redis" | "valkey" | "elasticsearch" | "opensearch" | "influxdb" | "couchdb" | "cassandra" => {
            Numbering::Leading(1)
        }
        _ => return None,
    })
}

/// Returns whether `image` is a well-known database.
#[must_use]
pub fn is_database(image: &str) -> bool {
    find_numbering(image).is_some()
}
