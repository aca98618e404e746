//! Troubles that must be problems, ordinary work that must not be one, and the advice for each.

mod commands;
mod machines;
mod open_databases;
mod past;
mod registries;
mod routes;
mod services;
mod standbys;

use wharf_proto::v1::Problem;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const NOW: u64 = 1000 * HOUR;

fn list_commands(problem: &Problem) -> Vec<&str> {
    problem.remedies.iter().map(|remedy| remedy.command.as_str()).collect()
}
