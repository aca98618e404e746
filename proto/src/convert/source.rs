//! Converts the settings and deployments of sources. A *source* is a Git repository from which a stack is
//! deployed automatically, and a *deployment* is one attempt to make the stack run a commit.

use crate::v1;
use wharf_model::{Deployment, DeploymentMessage, SourceSpec, ids::Millis};

/// Converts between two types with the same fields. The fields after the semicolon are durations.
macro_rules! convert_settings {
    ($($field:ident),*; $($duration:ident),*) => {
        impl From<v1::SourceSettings> for SourceSpec {
            /// The result is not checked: the controller calls `check_source`.
            fn from(message: v1::SourceSettings) -> Self {
                SourceSpec { $($field: message.$field,)* $($duration: Millis(message.$duration)),* }
            }
        }

        impl From<SourceSpec> for v1::SourceSettings {
            fn from(spec: SourceSpec) -> Self {
                v1::SourceSettings { $($field: spec.$field,)* $($duration: spec.$duration.0),* }
            }
        }
    };
}

convert_settings! {
    url, branch, tags, directory, files, env_files, profiles, submodules, needs_approval, previews,
    max_previews, user, forge, forge_url; interval, timeout
}

impl From<&Deployment> for v1::SourceDeployment {
    fn from(deployment: &Deployment) -> Self {
        let mut converted = v1::SourceDeployment {
            number: deployment.number,
            reference: deployment.reference.clone(),
            commit: deployment.commit.id.clone(),
            author: deployment.commit.author.clone(),
            subject: deployment.commit.subject.clone(),
            state: deployment.state.to_string(),
            changes: deployment.changes.clone(),
            warnings: deployment.warnings.clone(),
            created: deployment.created.0,
            applied: deployment.applied.unwrap_or_default().0,
            since: deployment.since.0,
            ..v1::SourceDeployment::default()
        };
        converted.set_message(DeploymentMessage::of(deployment));
        converted
    }
}

impl v1::SourceDeployment {
    /// Sets the message, as a whole and in its parts.
    pub fn set_message(&mut self, message: DeploymentMessage<'_>) {
        self.message = message.to_string();
        message.summary.clone_into(&mut self.summary);
        message.details.clone_into(&mut self.details);
    }
}
