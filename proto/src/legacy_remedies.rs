//! Remedies of controllers below feature level 9, and for their clients. These know a command only as text.

use wharf_units::CommandLine;

use crate::{remedies::RemedyKind, v1::Remedy};

/// Kinds that have a word in `Remedy::action`.
const ACTIONS: [(RemedyKind, &str); 3] =
    [(RemedyKind::TaskLog, "logs"), (RemedyKind::Restart, "restart"), (RemedyKind::RollBack, "roll-back")];

pub(crate) fn find_action(kind: RemedyKind) -> &'static str {
    ACTIONS.iter().find(|(other, _)| *other == kind).map_or("", |(_, action)| action)
}

/// Returns the words of a command of `wharf`. The commands of other programs may be whole shell lines.
pub(crate) fn parse_command(text: &str) -> Option<CommandLine> {
    let words = shlex::split(text)?;
    (words.first()? == "wharf").then(|| CommandLine::new(words))
}

pub(crate) fn derive_kind(remedy: &Remedy) -> RemedyKind {
    if let Some((kind, _)) = ACTIONS.iter().find(|(_, action)| *action == remedy.action) {
        return *kind;
    }
    let Some(command) = parse_command(&remedy.command) else { return RemedyKind::OnMachine };
    match Vec::from_iter(command.words().iter().map(String::as_str))[..] {
        [_, "doctor", "--local"] => RemedyKind::OnMachine,
        [_, "apply", ..] => RemedyKind::Apply,
        [_, "rollout", "undo", ..] => RemedyKind::UndoRelease,
        [_, "node", "rm", _] => RemedyKind::RemoveNode,
        _ => RemedyKind::Command,
    }
}
