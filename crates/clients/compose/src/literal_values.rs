//! Keeps Swarm's placeholders from being expanded in the values of variables. Only a Compose file can ask for
//! that: a value such as a password reaches the container's environment unchanged, as under Compose.

use std::collections::BTreeMap;

use wharf_model::expand::{Part, has_placeholder, parse_parts};

use crate::hidden_values::list_names;
use crate::interpolate::{Variables, substitute};

/// Placeholder that stands for two opening braces.
const LITERAL_BRACES: &str = r#"{{"{{"}}"#;

fn escape_braces(value: &str) -> String {
    value.replace("{{", LITERAL_BRACES)
}

/// Returns the text that expands to `value`, unless that is the value itself. No text with an unsupported
/// placeholder is expanded.
pub(crate) fn protect_value(value: &str) -> Option<String> {
    (has_placeholder(value) && parse_parts(value).is_ok()).then(|| escape_braces(value))
}

/// Does the same for the variables in a `value` whose file has it as `written`, perhaps after `NAME=`. The
/// placeholders of the file stay.
pub(crate) fn protect_variables(value: &str, written: &str, variables: &Variables) -> Option<String> {
    if !has_placeholder(written) {
        return protect_value(value);
    }
    let used = list_names(written).filter_map(|name| variables.get_key_value(name));
    let used: BTreeMap<&String, &String> = used.collect();
    let escaped: Variables = used.into_iter().map(|(name, own)| (name.clone(), escape_braces(own))).collect();
    let plain = substitute(written, variables, &mut |_| ()).ok()?;
    let protected = substitute(written, &escaped, &mut |_| ()).ok()?;
    let protected = protected.strip_prefix(plain.strip_suffix(value)?)?;
    parse_parts(protected).is_ok().then(|| protected.to_owned())
}

/// Returns the value that an env file has for a variable of a loaded service. It is for processes in which
/// nothing is expanded.
#[must_use]
pub fn restore_value(loaded: &str) -> String {
    let Ok(parts) = parse_parts(loaded) else { return loaded.to_owned() };
    let texts = parts.into_iter().map(|part| match part {
        Part::Text(text) => Some(text),
        Part::Field(_) => None,
    });
    texts.collect::<Option<String>>().unwrap_or_else(|| loaded.to_owned())
}
