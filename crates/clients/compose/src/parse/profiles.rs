//! Selects services by their profiles.

use super::field::Field;
use crate::interpolate::Variables;
use crate::report::Report;

/// Variable with the active profiles.
const PROFILES_VARIABLE: &str = "COMPOSE_PROFILES";
/// Value that activates all profiles.
const ALL_PROFILES: &str = "*";

/// Returns the active profiles: the profiles that the caller names, and the profiles in `COMPOSE_PROFILES`.
pub(crate) fn find_active_profiles(named: &[String], variables: &Variables) -> Vec<String> {
    let from_environment = variables.get(PROFILES_VARIABLE).map(String::as_str).unwrap_or_default();
    let from_environment =
        from_environment.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned);
    named.iter().cloned().chain(from_environment).collect()
}

/// Returns the profiles of a service. [`is_enabled`] reports invalid ones.
pub(super) fn list_profiles(service: &Field<'_>) -> Vec<String> {
    let report = &mut Report::default();
    let field = service.as_object().and_then(|service| service.field("profiles"));
    let items = field.map(|field| field.parse_items(report)).unwrap_or_default();
    items.iter().filter_map(|item| item.parse_non_empty_text(report)).collect()
}

/// Returns whether a service is enabled: it has no profiles, or one of them is active.
pub(super) fn is_enabled(service: &Field<'_>, active_profiles: &[String], report: &mut Report) -> bool {
    let field = service.as_object().and_then(|service| service.field("profiles"));
    let Some(field) = field else { return true };
    let items = field.parse_items(report);
    let mut enabled = items.is_empty();
    for item in items {
        let Some(name) = item.parse_non_empty_text(report) else { continue };
        let is_valid = name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-'));
        if !is_valid {
            let hint =
                "profile names consist of letters, digits, -, _ and ., and start with a letter or digit";
            item.error_hint(report, format_args!("{name:?} is not a valid profile name"), hint);
        }
        enabled |= active_profiles.iter().any(|active| active == ALL_PROFILES || *active == name);
    }
    enabled
}
