//! Actions of users, and the role that each one needs.

use wharf_model::AccessRole;

/// Action that a role allows or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Reads the state.
    Read,
    /// Reads logs.
    Logs,
    /// Reads environment values and the content of configs.
    ReadValues,
    /// Starts, stops, pauses or restarts containers.
    Restart,
    /// Changes the number of tasks.
    Scale,
    /// Runs commands in containers, or copies their files.
    Exec,
    /// Creates, changes or removes anything in a stack.
    Deploy,
    /// Changes the cluster itself.
    Manage,
}

impl Action {
    /// All actions, from the weakest role on.
    pub const ALL: [Action; 8] = [
        Action::Read,
        Action::Logs,
        Action::ReadValues,
        Action::Restart,
        Action::Scale,
        Action::Exec,
        Action::Deploy,
        Action::Manage,
    ];

    /// Returns the weakest role that allows the action.
    #[must_use]
    pub fn role(self) -> AccessRole {
        match self {
            Action::Read | Action::Logs => AccessRole::View,
            Action::ReadValues | Action::Restart | Action::Scale | Action::Exec => AccessRole::Operate,
            Action::Deploy => AccessRole::Deploy,
            Action::Manage => AccessRole::Admin,
        }
    }

    /// Returns the word for the action on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.get_texts().0
    }

    /// Returns the description of the action as the end of a sentence "you may ...".
    #[must_use]
    pub fn description(self) -> &'static str {
        self.get_texts().1
    }

    /// Returns the name and the description.
    fn get_texts(self) -> (&'static str, &'static str) {
        match self {
            Action::Read => ("read", "read the state"),
            Action::Logs => ("logs", "read logs"),
            Action::ReadValues => ("read-values", "read environment values and configs"),
            Action::Restart => ("restart", "start, stop or restart containers"),
            Action::Scale => ("scale", "scale services"),
            Action::Exec => ("exec", "enter containers or copy their files"),
            Action::Deploy => ("deploy", "create, change or remove objects"),
            Action::Manage => ("manage", "manage the cluster"),
        }
    }
}
