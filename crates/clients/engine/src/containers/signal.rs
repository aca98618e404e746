//! Signals by name or number.

use crate::error::ApiError;

/// Number of SIGKILL.
pub(super) const KILL: i32 = 9;
/// Number of SIGTERM.
pub(super) const TERM: i32 = 15;

/// Returns the number of a signal such as `SIGTERM`, `term`, `15` or `RTMIN+3`.
pub(super) fn parse_signal(text: &str) -> Result<i32, ApiError> {
    wharf_units::parse_signal(text).map_err(|_| ApiError::invalid(format!("Invalid signal: {text}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn real_time_signals_count_away_from_their_bound() {
        assert_eq!(parse_signal("RTMIN+3"), Ok(37));
        assert_eq!(parse_signal("RTMIN-3"), Err(ApiError::invalid("Invalid signal: RTMIN-3")));
    }
}
