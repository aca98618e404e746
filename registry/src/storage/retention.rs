//! Rules that say which tags garbage collection keeps.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use wharf_image::is_shared_repository;

use crate::pattern::Pattern;

/// Rule for the tags of some repositories. Without a rule, all tags are kept. If several rules apply to a
/// repository, a tag is kept if one of them keeps it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetentionRule {
    /// Repositories to which the rule applies. See [`RetentionRule::applies_to`] for an exception.
    pub repositories: Pattern,
    /// Tags that the rule keeps.
    pub keep: Keep,
}

impl RetentionRule {
    /// Returns whether the rule applies to a repository.
    ///
    /// The *shared* repositories below `docker/` hold the images of the cluster's Docker endpoint. One of
    /// them has a tag for each image, so a general rule such as `*=10` would delete most images. A rule
    /// therefore applies to them only if its pattern begins with `docker/`, as in `docker/*=30days`.
    pub fn applies_to(&self, repository: &str) -> bool {
        if !self.repositories.matches(repository) {
            return false;
        }
        !is_shared_repository(repository) || is_shared_repository(&self.repositories.to_string())
    }
}

/// Tags that are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// The tags that were pushed last.
    Last(usize),
    /// The tags that were pushed within this time.
    For(Duration),
}

/// Reason why a rule is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a retention rule: use REPOSITORY=NUMBER or REPOSITORY=TIME, for example shop/*=10 or *=30days"
)]
pub struct RetentionRuleError(String);

impl FromStr for RetentionRule {
    type Err = RetentionRuleError;

    fn from_str(text: &str) -> Result<Self, RetentionRuleError> {
        let error = || RetentionRuleError(text.to_owned());
        let (repositories, keep) = text.split_once('=').ok_or_else(error)?;
        let keep = match keep.parse() {
            // A rule that deletes all tags is more likely a mistake than a wish.
            Ok(0) => return Err(error()),
            Ok(count) => Keep::Last(count),
            Err(_) => Keep::For(humantime::parse_duration(keep).map_err(|_| error())?),
        };
        Ok(RetentionRule { repositories: repositories.parse().map_err(|_| error())?, keep })
    }
}

impl fmt::Display for RetentionRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}=", self.repositories)?;
        match self.keep {
            Keep::Last(count) => count.fmt(f),
            Keep::For(time) => humantime::format_duration(time).fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rules_for_docker_apply_to_images_of_docker() {
        let applies = |rule: &str, repository| rule.parse::<RetentionRule>().unwrap().applies_to(repository);
        assert!(applies("*=10", "shop/web") && applies("*=10", "docker"));
        assert!(!applies("*=10", "docker/images") && !applies("d*=10", "docker/docker.io/library/nginx"));
        assert!(applies("docker/*=30days", "docker/images") && !applies("docker/*=30days", "shop/web"));
    }

    #[test]
    fn a_rule_keeps_a_number_of_tags_or_a_time() {
        let parse = |text: &str| text.parse::<RetentionRule>();
        assert_eq!(parse("shop/*=10").unwrap().keep, Keep::Last(10));
        assert_eq!(parse("*=30days").unwrap().keep, Keep::For(Duration::from_secs(30 * 24 * 3600)));
        assert_eq!(parse("shop/*=10").unwrap().to_string(), "shop/*=10");
        for wrong in ["", "shop", "shop=", "=10", "shop=0", "shop=-1", "shop=ten", "sh op=1"] {
            assert!(parse(wrong).unwrap_err().to_string().contains("shop/*=10"), "{wrong}");
        }
    }
}
