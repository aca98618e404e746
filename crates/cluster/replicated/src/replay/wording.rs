//! Texts in the refusals of older feature levels. The state stores refusals, for retries.

use wharf_model::level::Level;
use wharf_units::CommandLine;

/// Returns a command for a text that the state stores, and that all controllers must therefore write alike.
pub(crate) fn format_advice(level: Level, command: &CommandLine) -> String {
    if level >= Level::QUOTED_ADVICE { command.to_string() } else { command.words().join(" ") }
}

/// Returns the arguments of a remedy whose last one the texts of older levels lack.
pub(crate) fn complete_advice<'a>(level: Level, arguments: &'a [&'a str]) -> &'a [&'a str] {
    match arguments.split_last() {
        Some((_, shorter)) if level < Level::COMPLETE_ADVICE => shorter,
        _ => arguments,
    }
}

/// Returns what the kernel of a node needs for volumes with a standby.
pub(crate) fn describe_standby_kernel(level: Level) -> &'static str {
    if level >= Level::MISSING_PROGRAMS {
        "a kernel with btrfs and loop devices"
    } else {
        "a kernel with btrfs"
    }
}

/// Returns the end of the command that starts a volume empty beside the data of an untrusted node.
pub(crate) fn advise_force(level: Level) -> &'static str {
    let is_advised = level >= Level::CLIENT_UPGRADE_ADVICE;
    if is_advised { " --force; upgrade the client if it lacks that option" } else { "" }
}

/// Returns the remark after a command with an option that older clients lack.
pub(crate) fn advise_client_upgrade(level: Level) -> &'static str {
    if level >= Level::CLIENT_UPGRADE_ADVICE { " (upgrade the client if it lacks that option)" } else { "" }
}
