//! Reads the message of a deployment that was recorded below feature level 9, as one text.

use super::DeploymentMessage;

/// Returns the parts of such a message. Whatever follows the first line counts as details, and stays hidden.
pub(super) fn split_message(message: &str) -> DeploymentMessage<'_> {
    let (summary, details) = message.split_once('\n').unwrap_or((message, ""));
    DeploymentMessage { summary, details }
}
