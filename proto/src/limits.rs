//! Limits for messages from outside, and checks of names. They are generous for users and keep memory use
//! small.

use crate::convert::Invalid;
use wharf_model::{ids::Millis, local_name::SEPARATOR};
use wharf_units::text::escape_value;

/// Longest name of a stack or service, in bytes.
pub(crate) const MAX_NAME_LENGTH: usize = 63;
/// Longest name of a single container, a volume or a network, in bytes. Docker's clients generate longer
/// names than 63 bytes. File names are limited to 255 bytes, and may have a suffix.
const MAX_LONG_NAME_LENGTH: usize = 200;
/// Longest name of a single container, a volume or a network with the suffix `@NODE`, in bytes.
const MAX_STORED_NAME_LENGTH: usize = 220;
/// Longest single text (an argument, an environment value), in bytes.
pub(crate) const MAX_TEXT_LENGTH: usize = 128 << 10;
/// Largest number of entries in a list or map.
pub(crate) const MAX_ENTRIES: usize = 4096;
/// Largest number of services in a stack.
pub(crate) const MAX_SERVICES: usize = 1024;
/// Largest number of replicas of a service.
pub(crate) const MAX_REPLICAS: u32 = 1_000_000;
/// Largest number of ports in a range.
pub(crate) const MAX_PORT_RANGE: usize = 1000;
/// Longest duration: a year.
pub(crate) const MAX_DURATION: Millis = Millis::from_days(366);

/// Returns an error about `field` with this reason if `is_invalid` is true.
pub(crate) fn reject_if(
    is_invalid: bool,
    field: &str,
    reason: impl std::fmt::Display,
) -> Result<(), Invalid> {
    if is_invalid { Err(Invalid::new(field, reason.to_string())) } else { Ok(()) }
}

/// Checks a name: letters, digits, `-`, `_` and `.`, starting with a letter or digit.
pub fn check_name(field: &str, value: &str) -> Result<(), Invalid> {
    check_name_up_to(MAX_NAME_LENGTH, field, value)
}

/// Checks the name of a single container, a volume or a network, which may be longer than other names.
pub(crate) fn check_long_name(field: &str, value: &str) -> Result<(), Invalid> {
    check_name_up_to(MAX_LONG_NAME_LENGTH, field, value)
}

/// Checks the name under which the cluster stores a container, volume or network.
///
/// If the object was created through the Docker socket of a node, its name ends with that node: `data@a2`.
/// Users cannot choose such names.
pub(crate) fn check_stored_name(field: &str, value: &str) -> Result<(), Invalid> {
    let Some((name, node)) = value.split_once(SEPARATOR) else { return check_long_name(field, value) };
    check_long_name(field, name)?;
    if value.len() > MAX_STORED_NAME_LENGTH {
        let limit = MAX_STORED_NAME_LENGTH.saturating_sub(1 + node.len());
        return Err(Invalid::new(
            field,
            format!("is longer than {limit} characters, the limit on node {node}"),
        ));
    }
    // Unlike other names, a node's name may start with any allowed character, so a letter is put before it.
    check_name_up_to(MAX_STORED_NAME_LENGTH, field, &format!("x{node}"))
}

fn check_name_up_to(max_length: usize, field: &str, value: &str) -> Result<(), Invalid> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    reject_if(value.is_empty(), field, "must not be empty")?;
    reject_if(value.len() > max_length, field, format_args!("is longer than {max_length} characters"))?;
    if !value.starts_with(|c: char| c.is_ascii_alphanumeric()) || !value.chars().all(is_valid) {
        let reason = format!(
            "\"{}\" may only contain letters, digits, '-', '_' and '.', and must start with a letter or digit",
            escape_value(value)
        );
        return Err(Invalid::new(field, reason));
    }
    Ok(())
}

/// Checks a text that a user has written.
pub fn check_text(field: &str, value: &str) -> Result<(), Invalid> {
    reject_if(value.len() > MAX_TEXT_LENGTH, field, format_args!("is longer than {MAX_TEXT_LENGTH} bytes"))?;
    reject_if(value.contains('\0'), field, "contains a NUL byte")?;
    Ok(())
}

/// Truncates a text to `max_length` bytes, and marks it as truncated.
pub(crate) fn truncate(mut text: String, max_length: usize) -> String {
    if text.len() > max_length {
        let end = (0..=max_length).rev().find(|index| text.is_char_boundary(*index)).unwrap_or(0);
        text.truncate(end);
        text.push('…');
    }
    text
}

/// Checks the number of texts in a list, and each text.
pub(crate) fn check_texts<'a>(
    field: &str,
    values: impl ExactSizeIterator<Item = &'a String>,
) -> Result<(), Invalid> {
    check_count(field, values.len())?;
    for value in values {
        check_text(field, value)?;
    }
    Ok(())
}

/// Checks the number of entries of a list or map.
pub fn check_count(field: &str, count: usize) -> Result<(), Invalid> {
    if count > MAX_ENTRIES {
        return Err(Invalid::new(field, format!("has {count} entries; at most {MAX_ENTRIES} are allowed")));
    }
    Ok(())
}

pub(crate) fn check_duration(field: &str, millis: u64) -> Result<Millis, Invalid> {
    reject_if(Millis(millis) > MAX_DURATION, field, "is longer than a year")?;
    Ok(Millis(millis))
}
