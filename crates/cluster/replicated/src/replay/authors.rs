//! Authors as older feature levels store them.

use wharf_model::{Author, level::Level};

/// Returns the author that a spec has at `level`.
pub(crate) fn lower_for_spec(author: Author, level: Level) -> Author {
    let first = if author.is_admin() { Level::STORED_AUTHORITY } else { Level::AUTHORS };
    if level < first { Author::Unrecorded } else { author }
}

/// Returns the author that a backup policy or an undo has at `level`.
pub(crate) fn lower_for_decision(author: Author, level: Level) -> Author {
    if level < Level::STORED_AUTHORITY { Author::Unrecorded } else { author }
}
