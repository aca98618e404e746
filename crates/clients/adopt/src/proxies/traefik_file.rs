//! Parses Traefik's configuration files, for an adoption and for `wharf proxy set --traefik-file`.
//!
//! Wharf's proxy understands Traefik's labels, so the YAML or TOML is flattened to the same form:
//!
//! ```text
//! http: { middlewares: { secure: { chain: { middlewares: [auth] } } } }
//! http.middlewares.secure.chain.middlewares[0] = auth
//! ```
//!
//! Only the sections in `FILE_SECTIONS` are kept. The proxies cannot read this machine's files, so the users
//! and CA certificates in files that the settings name are copied into the settings.

use anyhow::{Context, Result, anyhow};
use serde_json::Value;
use wharf_routes::labels::{FILE_SECTIONS, Labels, parse_users_file};

/// Returns all settings of a file in YAML or TOML, flattened.
///
/// # Errors
/// If the syntax is invalid.
pub fn parse_file(text: &str, is_toml: bool) -> Result<Labels> {
    let tree: Value = if is_toml {
        toml::from_str(text)?
    } else {
        // Only `true` and `false` are booleans, so that a header's value such as `off` stays a text.
        let options = serde_saphyr::options! { strict_booleans: true };
        serde_saphyr::from_str_with_options(text, options).map_err(|error| anyhow!("{error}"))?
    };
    let mut all = Labels::new();
    flatten(String::new(), tree, &mut all);
    Ok(all)
}

/// Returns the settings that Wharf reads. `read` returns the content of a file that they name.
///
/// # Errors
/// If such a file cannot be read, or is invalid.
pub fn select_settings(all: Labels, read: impl Fn(&str) -> Result<String>) -> Result<Labels> {
    let mut settings = Labels::new();
    for (key, value) in all.into_iter().filter(|(key, _)| find_definition_name(key).is_some()) {
        let lowercase_key = key.to_ascii_lowercase();
        if lowercase_key.ends_with(".basicauth.usersfile") {
            // The key `….usersFile` becomes the entries `….users[file 0]`, `….users[file 1]` and so on. These
            // keys cannot collide with `users[0]` of a list in the same middleware.
            let users_key = &key[..key.len() - "file".len()];
            for (index, user) in parse_users_file(&read(&value)?).enumerate() {
                let (user, hash) = user.map_err(|cause| anyhow!("{value}: {cause:#}"))?;
                settings.insert(format!("{users_key}[file {index}]"), format!("{user}:{hash}"));
            }
        } else if lowercase_key.contains(".clientauth.cafiles") && !value.contains("-----BEGIN") {
            // An entry of `caFiles` is either a certificate itself, or as here the path of a file.
            let certificates = keep_certificates(&read(&value)?);
            settings.insert(key, certificates);
        } else {
            settings.insert(key, value);
        }
    }
    Ok(settings)
}

/// Returns the certificates in a text of PEM, without a key that it may contain.
fn keep_certificates(text: &str) -> String {
    let blocks = text.split_inclusive("-----END CERTIFICATE-----");
    let blocks = blocks.filter_map(|block| Some(&block[block.rfind("-----BEGIN CERTIFICATE-----")?..]));
    blocks.collect::<Vec<_>>().join("\n")
}

/// Returns the rest of a key that begins with a section, in any case. For the section `tls.options`, the key
/// `tls.options.strict.minVersion` gives `strict.minVersion`.
#[must_use]
pub fn strip_section<'a>(key: &'a str, section: &str) -> Option<&'a str> {
    let (start, rest) = key.split_at_checked(section.len())?;
    if start.eq_ignore_ascii_case(section) { rest.strip_prefix(['.', '[']) } else { None }
}

/// Returns the definition to which a key belongs: `http.middlewares.Secure.chain` gives
/// `http.middlewares.secure`. Returns `None` if Wharf does not read the key's section.
#[must_use]
pub fn find_definition_name(key: &str) -> Option<String> {
    FILE_SECTIONS.iter().find_map(|section| {
        let name = strip_section(key, section)?.split('.').next()?;
        Some(format!("{section}.{}", name.to_ascii_lowercase()))
    })
}

/// Replaces each `{{ env "NAME" }}` outside of comment lines by the value of that environment variable.
/// Traefik's other templates need Go, so they are an error.
///
/// # Errors
/// If the text has another template, or `find` does not know a variable.
pub fn fill_variables(text: &str, find: impl Fn(&str) -> Option<String>) -> Result<String> {
    let mut filled = String::new();
    for (line, number) in text.split_inclusive('\n').zip(1usize..) {
        if line.trim_start().starts_with('#') {
            filled.push_str(line);
            continue;
        }
        let mut rest = line;
        while let Some((before, after_opening)) = rest.split_once("{{") {
            // Without `}}`, the action is empty, and is rejected below.
            let (action, after_closing) = after_opening.split_once("}}").unwrap_or_default();
            let name = parse_env_action(action).with_context(|| {
                format!("line {number}: of Go's templates, only {{{{ env \"NAME\" }}}} is supported")
            })?;
            let value = find(name).with_context(|| format!("line {number}: set the variable {name}"))?;
            filled.push_str(before);
            filled.push_str(&value);
            rest = after_closing;
        }
        filled.push_str(rest);
    }
    Ok(filled)
}

/// Returns `NAME` for the action `env "NAME"` of a Go template, and `None` for any other action.
fn parse_env_action(action: &str) -> Option<&str> {
    let name = action.trim().strip_prefix("env ")?.trim().trim_matches(['"', '`']);
    name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_').then_some(name)
}

/// Adds a setting for each scalar in `value`, whose own path is `key`. The module comment has an example.
fn flatten(key: String, value: Value, settings: &mut Labels) {
    let text = match value {
        // An empty object enables a feature, as in `http.middlewares.NAME.compress: {}`. Labels write that as
        // `true`. Deeper than these four levels, it is only an empty group of options, and is dropped. The
        // exception is `sourceCriterion.ipStrategy: {}`, whose presence selects grouping by the client's
        // address.
        Value::Object(fields) if fields.is_empty() => {
            let key = key.to_ascii_lowercase();
            let is_option = key.split('.').count() > 4;
            if is_option && !key.ends_with(".sourcecriterion.ipstrategy") {
                return;
            }
            "true".to_owned()
        }
        Value::Object(fields) => {
            let join = |name| if key.is_empty() { name } else { format!("{key}.{name}") };
            for (name, value) in fields {
                flatten(join(name), value, settings);
            }
            return;
        }
        Value::Array(items) => {
            for (index, item) in items.into_iter().enumerate() {
                flatten(format!("{key}[{index}]"), item, settings);
            }
            return;
        }
        Value::Null => String::new(),
        Value::String(text) => text,
        other => other.to_string(),
    };
    settings.insert(key, text);
}
