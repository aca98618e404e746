//! Converts the rules that say which client addresses may connect to a service's published ports.
//!
//! A rule has *targets*, a range of the container's ports, and *sources*, the addresses that may connect to
//! the published ports which lead to these targets.

use super::Invalid;
use crate::v1;
use wharf_model::{AddressRange, AllowedSources, PortRange, SourceRule, error::InvalidValue};

/// Converts the rules for the published ports of a service.
///
/// # Errors
/// If a port or an address range is invalid, or there are too many.
pub fn parse_allowed_sources(messages: &[v1::SourceRule]) -> Result<AllowedSources, Invalid> {
    if messages.iter().any(|rule| rule.is_implied) {
        return Err(Invalid::new("allowed_sources", "only the cluster sets is_implied"));
    }
    parse_effective_sources(messages)
}

/// Converts the rules that an agent has to enforce, which may be the implied ones.
///
/// # Errors
/// As [`parse_allowed_sources`].
pub fn parse_effective_sources(messages: &[v1::SourceRule]) -> Result<AllowedSources, Invalid> {
    let rules: Result<Vec<SourceRule>, InvalidValue> = messages.iter().map(parse_rule).collect();
    rules.and_then(AllowedSources::new).map_err(|reason| Invalid::new("allowed_sources", reason.0))
}

fn parse_rule(message: &v1::SourceRule) -> Result<SourceRule, InvalidValue> {
    let first = message.first_target;
    let last = message.last_target;
    let targets = match (u16::try_from(first), u16::try_from(last)) {
        (Ok(first), Ok(last)) if (1..=last).contains(&first) => PortRange { first, last },
        _ => return Err(InvalidValue(format!("{first}-{last} is not a range of ports"))),
    };
    let sources = message.sources.iter().map(|source| source.parse()).collect::<Result<_, _>>()?;
    Ok(SourceRule { targets, sources, is_implied: message.is_implied })
}

/// Returns the messages for the rules of a service's published ports.
#[must_use]
pub fn encode_allowed_sources(allowed: &AllowedSources) -> Vec<v1::SourceRule> {
    let encode = |rule: &SourceRule| v1::SourceRule {
        first_target: rule.targets.first.into(),
        last_target: rule.targets.last.into(),
        is_implied: rule.is_implied,
        sources: rule.sources.iter().map(AddressRange::to_string).collect(),
    };
    allowed.rules().iter().map(encode).collect()
}
