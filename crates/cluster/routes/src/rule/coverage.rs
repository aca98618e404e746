//! Compares the sets of requests that two routing rules match, for example to find a route that another route
//! makes unreachable.

use super::Rule;
use crate::host::covers;

impl Rule {
    /// Returns whether this rule matches every request that `other` matches. The result is conservative: it
    /// can be false although that holds. `steps` is a budget of comparisons, because nested rules could need
    /// very many.
    pub fn includes(&self, other: &Rule, steps: &mut u32) -> bool {
        let Some(left) = steps.checked_sub(1) else { return false };
        *steps = left;
        match (self, other) {
            (Rule::All(parts), _) => parts.iter().all(|part| part.includes(other, steps)),
            (_, Rule::Any(parts)) => parts.iter().all(|part| self.includes(part, steps)),
            // If no single alternative includes `other`, the cases below can still apply.
            (Rule::Any(parts), _) if parts.iter().any(|part| part.includes(other, steps)) => true,
            // Every request matches this prefix.
            (Rule::PathPrefix(prefix), _) if prefix == "/" => true,
            // A conjunction matches no more requests than any of its parts.
            (_, Rule::All(parts)) => parts.iter().any(|part| self.includes(part, steps)),
            (Rule::Host(pattern), Rule::Host(host)) => covers(pattern, host),
            (Rule::PathPrefix(prefix), Rule::Path(path) | Rule::PathPrefix(path)) => path.starts_with(prefix),
            _ => self == other,
        }
    }

    /// Returns whether both rules may match requests for the same host.
    #[must_use]
    pub fn shares_host(&self, other: &Rule) -> bool {
        match (self.find_host_limit(), other.find_host_limit()) {
            (Some(own), Some(others)) => {
                own.iter().any(|one| others.iter().any(|other| covers(one, other) || covers(other, one)))
            }
            // `None` stands for any host, and an empty list for a rule that matches nothing.
            (Some(hosts), None) | (None, Some(hosts)) => !hosts.is_empty(),
            (None, None) => true,
        }
    }
}
