//! The two parts of a deployment's message, and their stored form.

/// Message of a deployment. Its parts have different readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeploymentMessage<'a> {
    /// One line for everybody who may read the stack.
    pub summary: &'a str,
    /// Quotations from files and from the output of builds. They may contain secrets.
    pub details: &'a str,
}

impl<'a> DeploymentMessage<'a> {
    /// Returns the form that all versions store and send: the summary, a line break, and the details.
    #[must_use]
    pub fn encode(self) -> String {
        if self.details.is_empty() {
            self.summary.to_owned()
        } else {
            format!("{}\n{}", self.summary, self.details)
        }
    }

    /// Reverses [`Self::encode`]. Whatever follows the first line counts as details, so it stays hidden.
    #[must_use]
    pub fn decode(message: &'a str) -> Self {
        let (summary, details) = message.split_once('\n').unwrap_or((message, ""));
        DeploymentMessage { summary, details }
    }
}
