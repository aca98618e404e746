//! Advice with a command. The command is a list of words, and becomes text only where it is shown, because
//! only that place knows which `--context` its reader needs.

use wharf_model::keywords::Keyword;
use wharf_units::{CommandLine, text::escape_value};

use crate::v1::Remedy;

/// What the command of a remedy does. Decisions about a remedy use this, and never its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemedyKind {
    /// A command for a client that needs no special treatment.
    Command,
    /// A command for the machine that has the problem. The reader's context does not exist there.
    OnMachine,
    /// Deploys a corrected Compose file.
    Apply,
    /// Shows the log of the task `Remedy::task`.
    TaskLog,
    /// Restarts the service of the problem.
    Restart,
    /// Returns the service of the problem to the template `Remedy::version`.
    RollBack,
    /// Returns the stack of the problem to the release `Remedy::version`.
    UndoRelease,
    /// Removes the node of the problem from the cluster.
    RemoveNode,
    /// Deletes a volume whose node is missing, so that its tasks start without data.
    GiveUpData,
    /// Frees the space that a container takes. The container may belong to any stack.
    FreeSpace,
}

impl Keyword for RemedyKind {
    const DEFAULT: Option<Self> = None;
    const KEYWORDS: &'static [(&'static str, Self)] = &[
        ("command", RemedyKind::Command),
        ("on-machine", RemedyKind::OnMachine),
        ("apply", RemedyKind::Apply),
        ("task-log", RemedyKind::TaskLog),
        ("restart", RemedyKind::Restart),
        ("roll-back", RemedyKind::RollBack),
        ("undo-release", RemedyKind::UndoRelease),
        ("remove-node", RemedyKind::RemoveNode),
        ("give-up-data", RemedyKind::GiveUpData),
        ("free-space", RemedyKind::FreeSpace),
    ];
}

impl Remedy {
    /// Creates a remedy of the kind [`RemedyKind::Command`]. `text` ends with a colon.
    #[must_use]
    pub fn new(text: impl Into<String>, command: &CommandLine) -> Remedy {
        Remedy::of_kind(RemedyKind::Command, text, command)
    }

    /// Creates a remedy of any kind.
    #[must_use]
    pub fn of_kind(kind: RemedyKind, text: impl Into<String>, command: &CommandLine) -> Remedy {
        Remedy {
            kind: kind.keyword().to_owned(),
            text: text.into(),
            words: command.words().to_vec(),
            command: command.to_string(),
            ..Remedy::default()
        }
    }

    /// Returns the kind. One that only a newer version knows is a plain command.
    #[must_use]
    pub fn kind(&self) -> RemedyKind {
        RemedyKind::from_keyword(&self.kind).unwrap_or(RemedyKind::Command)
    }

    /// Returns whether the remedy names what only the readers of the problem's details may know.
    #[must_use]
    pub fn belongs_to_details(&self) -> bool {
        self.kind() == RemedyKind::FreeSpace
    }

    /// Returns the command, if the remedy has its words.
    #[must_use]
    pub fn command_line(&self) -> Option<CommandLine> {
        (!self.words.is_empty()).then(|| CommandLine::new(self.words.clone()))
    }

    /// Returns the command as it is pasted into a shell. With `context`, it cannot change another cluster,
    /// such as the original of a drill.
    #[must_use]
    pub fn format_command(&self, context: Option<&str>) -> String {
        match self.command_line() {
            Some(command) if self.kind() == RemedyKind::OnMachine => command.format(None),
            Some(command) => command.format(context),
            None => escape_value(&self.command),
        }
    }

    /// Returns the text and the command in one line.
    #[must_use]
    pub fn format_line(&self, context: Option<&str>) -> String {
        format!("{} {}", escape_value(&self.text), self.format_command(context))
    }
}
