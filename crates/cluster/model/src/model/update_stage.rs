//! Stages of an automatic image update, as the leader reports them to clients.

use std::fmt;

/// Progress of a service towards its newest image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// There is no new image to install.
    Current,
    /// There is a higher tag or another image, which the service does not get.
    Ignored,
    /// There is a new image, which is only reported.
    Available,
    /// A new image waits for its age, for the window, or for the service.
    Waiting,
    /// The update begins now, with a backup if a volume has backup settings.
    Due,
    /// The tasks are being replaced.
    Updating,
    /// The newest image was rolled back.
    Failed,
    /// A new image needs a person: the backup fails, data is at risk, or the service's author lacks a right.
    Blocked,
    /// The registry gives no answer.
    Unchecked,
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}
