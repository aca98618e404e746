//! Reads Traefik's dynamic configuration files for `wharf proxy set --traefik-file`.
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

use crate::{
    failure::{Failure, Result},
    stored_files::read_text,
};
use anyhow::{Context, anyhow};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};
use wharf_routes::labels::{FILE_SECTIONS, FileDeclarations, Labels, parse_users_file};

/// Sections with routes or certificates that Wharf does not read, and what to do instead.
const OTHER_SECTIONS: [(&str, &str); 6] = [
    ("http.routers", "write routers as labels of their services"),
    ("http.services", "write services as labels"),
    ("tcp", "Wharf's proxy routes only HTTP; publish the port"),
    ("udp", "Wharf's proxy routes only HTTP; publish the port"),
    ("tls.certificates", "use wharf certificate add"),
    ("tls.stores", "use wharf certificate add"),
];

/// Reads files and directories, prints their problems, and returns their settings as JSON. An empty path
/// stands for no file.
///
/// # Errors
/// If a file cannot be read or parsed, two files define the same name, or a path has no section that Wharf
/// reads.
pub(super) fn read_files(paths: &[String]) -> Result<String> {
    let mut all = Labels::new();
    // File that defines each name, such as `http.middlewares.secure`.
    let mut defining_files = BTreeMap::new();
    for path in paths.iter().filter(|path| !path.is_empty()) {
        let mut files = Vec::new();
        list_files(Path::new(path), &mut files)?;
        let count_before = all.len();
        for file in files {
            let fail = |cause: anyhow::Error| Failure::usage(format!("{}: {cause:#}", file.display()));
            let settings = read_file(&file, &read_text(&file)?).map_err(fail)?;
            let names: BTreeSet<_> = settings.keys().filter_map(|key| find_definition_name(key)).collect();
            for name in names {
                if let Some(other) = defining_files.insert(name.clone(), file.clone()) {
                    return Err(fail(anyhow!("{name} is also in {}; remove one", other.display())));
                }
            }
            all.extend(settings);
        }
        if all.len() == count_before {
            return Err(Failure::usage(format!(
                "{path} has none of the sections {}",
                FILE_SECTIONS.join(", ")
            )));
        }
    }
    for problem in FileDeclarations::read(&all).problems {
        eprintln!("warning: {} {}; {}", problem.label, problem.message, problem.hint);
    }
    serde_json::to_string(&all).map_err(|error| Failure::failed(error.to_string()))
}

/// Adds a file, or the files of YAML and TOML in and below a directory.
fn list_files(path: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    if !path.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }
    let entries = path.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let entries: BTreeSet<PathBuf> = entries.map_err(Failure::of_file("read", path))?;
    let is_wanted = |entry: &&PathBuf| {
        if entry.is_dir() {
            !entry.is_symlink()
        } else {
            entry.extension().is_some_and(|end| end == "yml" || end == "yaml" || end == "toml")
        }
    };
    entries.iter().filter(is_wanted).try_for_each(|entry| list_files(entry, files))
}

/// Parses one file, and returns the flattened settings that Wharf reads. Warns about sections that have no
/// effect.
fn read_file(path: &Path, text: &str) -> anyhow::Result<Labels> {
    let text = fill_variables(text)?;
    let tree: Value = if path.extension().is_some_and(|end| end == "toml") {
        toml::from_str(&text)?
    } else {
        // Only `true` and `false` are booleans, so that a header's value such as `off` stays a text.
        let options = serde_saphyr::options! { strict_booleans: true };
        serde_saphyr::from_str_with_options(&text, options).map_err(|error| anyhow!("{error}"))?
    };
    let mut all = Labels::new();
    flatten(String::new(), tree, &mut all);
    for (section, hint) in OTHER_SECTIONS {
        if all.keys().any(|key| strip_section(key, section).is_some()) {
            eprintln!("warning: {}: {section} has no effect; {hint}", path.display());
        }
    }
    let mut settings = Labels::new();
    for (key, value) in all.into_iter().filter(|(key, _)| find_definition_name(key).is_some()) {
        let lowercase_key = key.to_ascii_lowercase();
        if lowercase_key.ends_with(".basicauth.usersfile") {
            // The key `….usersFile` becomes the entries `….users[file 0]`, `….users[file 1]` and so on. These
            // keys cannot collide with `users[0]` of a list in the same middleware.
            let users_key = &key[..key.len() - "file".len()];
            for (index, user) in parse_users_file(&read_beside(path, &value)?).enumerate() {
                let (user, hash) = user.map_err(|cause| anyhow!("{value}: {cause:#}"))?;
                settings.insert(format!("{users_key}[file {index}]"), format!("{user}:{hash}"));
            }
        } else if lowercase_key.contains(".clientauth.cafiles") && !value.contains("-----BEGIN") {
            // An entry of `caFiles` is either a certificate itself, or as here the path of a file.
            let certificates = keep_certificates(&read_beside(path, &value)?);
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
fn strip_section<'a>(key: &'a str, section: &str) -> Option<&'a str> {
    let (start, rest) = key.split_at_checked(section.len())?;
    if start.eq_ignore_ascii_case(section) { rest.strip_prefix(['.', '[']) } else { None }
}

/// Returns the definition to which a key belongs: `http.middlewares.Secure.chain` gives
/// `http.middlewares.secure`. Returns `None` if Wharf does not read the key's section.
fn find_definition_name(key: &str) -> Option<String> {
    FILE_SECTIONS.iter().find_map(|section| {
        let name = strip_section(key, section)?.split('.').next()?;
        Some(format!("{section}.{}", name.to_ascii_lowercase()))
    })
}

/// Reads the file `named`, to which the configuration file `config_file` refers. That path was meant for
/// Traefik's container, so a file of the same name in the directory of `config_file` is tried first.
fn read_beside(config_file: &Path, named: &str) -> anyhow::Result<String> {
    let beside = config_file.with_file_name(Path::new(named).file_name().unwrap_or_default());
    std::fs::read_to_string(&beside)
        .or_else(|_| std::fs::read_to_string(named))
        .map_err(|error| anyhow!("cannot read {named}: {error}; copy it to {}", beside.display()))
}

/// Replaces each `{{ env "NAME" }}` outside of comment lines by the value of that environment variable.
/// Traefik's other templates need Go, so they are an error.
fn fill_variables(text: &str) -> anyhow::Result<String> {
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
            let value = std::env::var(name).map_err(|_| anyhow!("line {number}: set the variable {name}"))?;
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
