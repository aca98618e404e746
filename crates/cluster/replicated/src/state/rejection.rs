//! Reasons why a command is rejected. They are stored with the response to its request.

use super::Advice;
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use thiserror::Error;

/// Reason why a command was rejected. The text is for the user who sent it.
#[derive(Clone, Debug, Eq, Serialize, Deserialize, Error)]
pub enum Rejection {
    /// The object of the command does not exist.
    #[error("{0}")]
    NotFound(Absence),
    /// The command was created for an older version of an object, or the object already exists.
    #[error("{0}")]
    Conflict(String),
    /// The command is never valid.
    #[error("{0}")]
    Invalid(String),
    /// The command is not possible in the current state.
    #[error("{0}")]
    Precondition(String),
    /// One of the others, with the commands that its text advises. Only its plain form is stored.
    #[error("{0}")]
    #[serde(skip)]
    Advised(Box<Advice>),
}

impl Rejection {
    /// Returns the rejection of a name that no object of a kind has.
    pub fn missing(kind: impl Display, name: impl Display) -> Self {
        Rejection::NotFound(Absence::new(format!("there is no {kind} {name}"), kind, name))
    }

    /// Returns the rejection for something that does not exist, and that no remedy creates.
    pub fn not_found(message: impl Into<String>) -> Self {
        Rejection::NotFound(Absence { message: message.into(), object: None })
    }

    /// Returns the rejection without the values of its remedies. Its text still names them.
    #[must_use]
    pub fn plain(&self) -> &Rejection {
        self.advice().map_or(self, |advice| &advice.plain)
    }

    /// Returns the remedies and their cause.
    #[must_use]
    pub fn advice(&self) -> Option<&Advice> {
        if let Rejection::Advised(advice) = self { Some(advice) } else { None }
    }
}

/// A stored rejection equals the one that was returned first.
impl PartialEq for Rejection {
    fn eq(&self, other: &Self) -> bool {
        match (self.plain(), other.plain()) {
            (Rejection::NotFound(one), Rejection::NotFound(other)) => one == other,
            (Rejection::Conflict(one), Rejection::Conflict(other))
            | (Rejection::Invalid(one), Rejection::Invalid(other))
            | (Rejection::Precondition(one), Rejection::Precondition(other)) => one == other,
            _ => false,
        }
    }
}

/// Description of something that does not exist. Snapshots have only the message, so only the message is
/// compared.
#[derive(Clone, Debug, Eq, Serialize, Deserialize, Error)]
#[error("{message}")]
#[serde(transparent)]
pub struct Absence {
    message: String,
    /// Kind and name of the object, for clients that suggest a similar name.
    #[serde(skip)]
    pub object: Option<Box<(String, String)>>,
}

impl Absence {
    pub(crate) fn new(message: String, kind: impl Display, name: impl Display) -> Self {
        Absence { message, object: Some(Box::new((kind.to_string(), name.to_string()))) }
    }
}

impl PartialEq for Absence {
    fn eq(&self, other: &Self) -> bool {
        self.message == other.message
    }
}
