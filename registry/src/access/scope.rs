//! Scopes of access tokens in the format of Docker's registries, such as `repository:shop/web:pull,push`.

use serde::{Deserialize, Serialize};

use super::rules::{ALL_REPOSITORIES, Action};

/// Maximum number of scopes in a token. Clients need at most three: for an image, and for repositories with
/// shared layers.
const MAX_SCOPES: usize = 16;
/// Scope of the list of repositories.
const CATALOG: &str = "registry:catalog:*";

/// Actions in a repository for which a client requests a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scope {
    repository: String,
    /// Names of actions; `*` stands for all.
    actions: Vec<String>,
}

impl Scope {
    /// Parses scopes that are separated by spaces. Ignores invalid scopes and those after the first
    /// [`MAX_SCOPES`], so that the token allows less than the client requested.
    pub(crate) fn parse_list(text: &str) -> Vec<Scope> {
        text.split_whitespace().filter_map(Self::parse).take(MAX_SCOPES).collect()
    }

    fn parse(text: &str) -> Option<Scope> {
        if text == CATALOG {
            return Some(Scope { repository: ALL_REPOSITORIES.to_owned(), actions: vec!["pull".to_owned()] });
        }
        let (repository, actions) = text.strip_prefix("repository:")?.rsplit_once(':')?;
        // `*` is the internal name for the list of repositories, which clients have to request as `CATALOG`.
        if repository == ALL_REPOSITORIES {
            return None;
        }
        let actions = actions.split(',').filter(|action| matches!(*action, "pull" | "push" | "delete" | "*"));
        Some(Scope { repository: repository.to_owned(), actions: actions.map(str::to_owned).collect() })
    }

    /// Returns whether the scope includes an action in a repository.
    pub(super) fn allows(&self, action: Action, repository: &str) -> bool {
        self.repository == repository
            && self.actions.iter().any(|allowed| allowed == "*" || allowed == action.as_str())
    }

    /// Formats the scope that an action needs, for the challenge in a response. Clients that push also pull,
    /// to check what the repository already contains.
    pub(crate) fn format_needed(action: Action, repository: &str) -> String {
        match action {
            _ if repository == ALL_REPOSITORIES => CATALOG.to_owned(),
            Action::Push => format!("repository:{repository}:pull,push"),
            Action::Pull | Action::DeleteTag | Action::Delete => {
                format!("repository:{repository}:{}", action.as_str())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_are_parsed() {
        let scopes = Scope::parse_list("repository:shop/web:pull,push  repository:a:* registry:catalog:*");
        let allows = |action, repository| scopes.iter().any(|scope| scope.allows(action, repository));
        assert!(allows(Action::Pull, "shop/web") && allows(Action::Push, "shop/web"));
        assert!(allows(Action::Delete, "a") && allows(Action::Pull, ALL_REPOSITORIES));
        assert!(!allows(Action::Delete, "shop/web") && !allows(Action::Pull, "shop"));
    }

    #[test]
    fn a_challenge_contains_a_scope_that_allows_the_action() {
        for repository in ["shop/web", ALL_REPOSITORIES] {
            for action in [Action::Pull, Action::Push, Action::DeleteTag, Action::Delete] {
                let scopes = Scope::parse_list(&Scope::format_needed(action, repository));
                let is_sufficient = scopes[0].allows(action, repository);
                // The list of repositories can only be read.
                assert_eq!(is_sufficient, repository != ALL_REPOSITORIES || action == Action::Pull);
            }
        }
    }

    #[test]
    fn invalid_scopes_are_ignored() {
        for bad in ["", "shop/web", "repository:shop/web", "registry:other:*", "repository:*:pull"] {
            assert!(Scope::parse_list(bad).is_empty(), "{bad}");
        }
        assert_eq!(Scope::parse_list(&"repository:a:pull ".repeat(100)).len(), MAX_SCOPES);
    }
}
