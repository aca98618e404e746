//! Parses, prints and matches stack patterns and grants. A pattern is a stack's name (`shop`), a prefix with
//! a star (`team-a-*`), or `*`. A grant is a role for the stacks of a pattern: `deploy:team-a-*`.

use crate::{
    error::InvalidValue,
    model::{AccessRole, Grant, RUN_STACK, StackPattern, keywords::Keyword},
};
use std::{fmt, str::FromStr};

/// Longest pattern in bytes: the longest name of a stack, and a star.
const MAX_LENGTH: usize = 64;

impl StackPattern {
    /// Returns the pattern for all stacks.
    #[must_use]
    pub fn all() -> Self {
        StackPattern("*".to_owned())
    }

    /// Returns whether the pattern includes a stack. [`RUN_STACK`] (`run`) contains everything that belongs
    /// to no other stack, so a prefix such as `r*` does not include it by accident.
    #[must_use]
    pub fn matches(&self, stack: &str) -> bool {
        match self.0.strip_suffix('*') {
            Some("") => true,
            Some(prefix) => stack.starts_with(prefix) && stack != RUN_STACK,
            None => self.0 == stack,
        }
    }

    /// Returns whether the pattern includes all stacks of `other`.
    #[must_use]
    pub fn includes(&self, other: &StackPattern) -> bool {
        match other.0.strip_suffix('*') {
            Some(other_prefix) => {
                self.0.strip_suffix('*').is_some_and(|prefix| other_prefix.starts_with(prefix))
            }
            None => self.matches(&other.0),
        }
    }

    /// Returns whether a stack matches both patterns.
    #[must_use]
    pub fn overlaps(&self, other: &StackPattern) -> bool {
        self.includes(other) || other.includes(self)
    }

    /// Returns the stack for objects that a user creates without naming one: `shop`, or `team-a-run` for
    /// `team-a-*`.
    pub fn choose_stack(&self) -> String {
        self.0.replace('*', RUN_STACK)
    }
}

impl FromStr for StackPattern {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        let name = text.strip_suffix('*').unwrap_or(text);
        if text.is_empty() || text.len() > MAX_LENGTH || !name.chars().all(is_valid) {
            return Err(InvalidValue(format!(
                "{text:.80?} is no pattern of stacks: write a name such as shop, its beginning with a star such as team-a-*, or *"
            )));
        }
        Ok(StackPattern(text.to_owned()))
    }
}

impl fmt::Display for StackPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl FromStr for Grant {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let (name, stacks) = text.split_once(':').map_or((text, None), |(name, stacks)| (name, Some(stacks)));
        match (AccessRole::from_keyword(name), stacks) {
            (None, _) => Err(InvalidValue(format!(
                "{name:.80?} is no role: the roles are view, operate, deploy and admin"
            ))),
            (Some(role @ AccessRole::Admin), None) => Ok(Grant { role, stacks: StackPattern::all() }),
            (Some(AccessRole::Admin), Some(stacks)) => Err(InvalidValue(format!(
                "an admin has the whole cluster: write admin, or deploy:{stacks:.80} for everything in these stacks"
            ))),
            (Some(role), None) => Err(InvalidValue(format!(
                "the role {role} needs stacks: write {role}:shop, {role}:team-a-* or {role}:*"
            ))),
            (Some(role), Some(stacks)) => Ok(Grant { role, stacks: stacks.parse()? }),
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.role {
            AccessRole::Admin => self.role.fmt(f),
            role => write!(f, "{role}:{}", self.stacks),
        }
    }
}
