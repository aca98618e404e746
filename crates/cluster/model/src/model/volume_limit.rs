//! Size limits of local volumes: the option `size`, as for Docker's driver `local`.

use super::VolumeSpec;
use crate::error::InvalidValue;
use std::collections::BTreeMap;

/// Name of the option with the limit.
pub const SIZE_OPTION: &str = "size";
/// Smallest limit in bytes. With less, the metadata of an empty volume may already exceed it.
const MIN_LIMIT: u64 = 1 << 20;

impl VolumeSpec {
    /// Returns the largest size of the volume's data in bytes, or `None` without a limit.
    #[must_use]
    pub fn size_limit(&self) -> Option<u64> {
        find_size_limit(&self.driver, &self.options)
    }

    /// Returns whether an existing volume can get the options of `wanted`: they are the same, or only change
    /// its limit.
    #[must_use]
    pub fn can_get_options_of(&self, wanted: &VolumeSpec) -> bool {
        self.options == wanted.options || (self.size_limit().is_some() && wanted.size_limit().is_some())
    }
}

/// Returns the limit in bytes of a volume with this plugin and these options. A plugin interprets its options
/// itself.
#[must_use]
pub fn find_size_limit(driver: &str, options: &BTreeMap<String, String>) -> Option<u64> {
    if driver.is_empty() { parse_size(options.get(SIZE_OPTION)?) } else { None }
}

/// Returns whether the data of a volume with this plugin and these options is in a directory of its node's
/// agent.
#[must_use]
pub fn is_directory_volume(driver: &str, options: &BTreeMap<String, String>) -> bool {
    driver.is_empty() && options.keys().all(|name| name == SIZE_OPTION)
}

/// Checks the option `size` of a local volume, if it has one.
///
/// # Errors
/// With the reason, if the option is invalid or conflicts with another option.
pub fn check_size_option(options: &BTreeMap<String, String>) -> Result<(), InvalidValue> {
    let Some(text) = options.get(SIZE_OPTION) else { return Ok(()) };
    if options.len() > 1 {
        return Err(InvalidValue(
            "size cannot be combined with other options; limit a tmpfs with o: size=64m".to_owned(),
        ));
    }
    match parse_size(text) {
        Some(MIN_LIMIT..) => Ok(()),
        _ => {
            Err(InvalidValue("size must be at least 1M; write a number with a unit, such as 10G".to_owned()))
        }
    }
}

/// Parses a size such as `10G`. The shared parser also accepts `+10G` and `5ib`. They are rejected here,
/// because stored options with them have never meant a limit.
fn parse_size(text: &str) -> Option<u64> {
    let unit = text.trim().trim_start_matches(|c: char| !c.is_ascii_alphabetic());
    if text.contains('+') || unit.eq_ignore_ascii_case("ib") {
        return None;
    }
    wharf_units::parse_bytes(text).ok()
}
