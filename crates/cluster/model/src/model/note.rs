//! A note of a plan: what users should know about a change, with its subject and its weight.

use super::{ServiceName, keywords::Keyword};

/// Statement of a plan about a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// Service that it is about.
    pub service: ServiceName,
    /// Its subject.
    pub kind: NoteKind,
    /// Its weight.
    pub severity: Severity,
    /// The statement.
    pub text: String,
}

impl Note {
    /// Creates a note.
    #[must_use]
    pub fn new(severity: Severity, kind: NoteKind, service: &ServiceName, text: String) -> Self {
        Note { service: service.clone(), kind, severity, text }
    }
}

/// Weight of a note. The most harmful comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Data may be lost, damaged or left behind.
    Danger,
    /// Something will not work, is exposed, or harms others.
    Warning,
    /// An effect that the user may not expect.
    Note,
}

impl Keyword for Severity {
    const DEFAULT: Option<Self> = None;
    const KEYWORDS: &'static [(&'static str, Self)] =
        &[("danger", Self::Danger), ("warning", Self::Warning), ("note", Self::Note)];
}

/// Subject of a note.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoteKind {
    /// Permissions that a service gets.
    Access,
    /// A difference from Docker Compose.
    Compose,
    /// Volumes and other data.
    Data,
    /// A deleted volume that has the name of a new one.
    DeletedVolume,
    /// Files of the project.
    Files,
    /// The choice of an image.
    Image,
    /// Ports, routes and networks.
    Network,
    /// The nodes of tasks.
    Placement,
    /// The course of an update.
    Rollout,
    /// The runs of a job.
    Schedule,
    /// The standby of a volume.
    Standby,
}

impl Keyword for NoteKind {
    const DEFAULT: Option<Self> = None;
    const KEYWORDS: &'static [(&'static str, Self)] = &[
        ("access", Self::Access),
        ("compose", Self::Compose),
        ("data", Self::Data),
        ("deleted-volume", Self::DeletedVolume),
        ("files", Self::Files),
        ("image", Self::Image),
        ("network", Self::Network),
        ("placement", Self::Placement),
        ("rollout", Self::Rollout),
        ("schedule", Self::Schedule),
        ("standby", Self::Standby),
    ];
}
