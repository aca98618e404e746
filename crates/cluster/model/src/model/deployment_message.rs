//! The two parts of a deployment's message.

use super::Deployment;
use std::fmt;

/// Message of a deployment. Its parts have different readers. `Display` gives both, for those who may read
/// the stack's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeploymentMessage<'a> {
    /// One line for everybody who may read the stack.
    pub summary: &'a str,
    /// Quotations from files and from the output of builds. They may contain secrets.
    pub details: &'a str,
}

impl<'a> DeploymentMessage<'a> {
    /// Returns the message of a deployment.
    #[must_use]
    pub fn of(deployment: &'a Deployment) -> Self {
        match &deployment.details {
            Some(details) => DeploymentMessage { summary: &deployment.message, details },
            // Further lines may contain secrets. They stay hidden until the migration has moved them.
            None => {
                DeploymentMessage { summary: deployment.message.lines().next().unwrap_or(""), details: "" }
            }
        }
    }
}

impl fmt::Display for DeploymentMessage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.details.is_empty() { "" } else { "\n" };
        write!(f, "{}{separator}{}", self.summary, self.details)
    }
}
