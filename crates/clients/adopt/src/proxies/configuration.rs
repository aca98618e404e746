//! Finds the configuration of a Traefik: its *static* options, and the *dynamic* files that they name.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail};
use wharf_routes::labels::{Labels, read_traefik_options};

use super::{
    Traefik,
    traefik_file::{fill_variables, parse_file},
};
use crate::{ContainerFile, Host};

/// Deepest level of directories with dynamic files. It ends a loop of links.
const MAX_DEPTH: usize = 8;
const ENDINGS: [&str; 3] = [".toml", ".yaml", ".yml"];

/// A Traefik with those of its files that are read.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) traefik: &'a Traefik,
    pub(super) host: &'a Host,
}

impl<'a> Source<'a> {
    /// Returns the paths that the configuration names, as far as it is known.
    pub(super) fn list_paths(self) -> BTreeSet<String> {
        let mut paths = BTreeSet::from_iter(self.list_static_paths());
        let options = self.read_static().unwrap_or_default();
        let dynamic = self.read_dynamic(&options).unwrap_or_default();
        let named = dynamic.iter().filter(|(key, value)| {
            let key = key.to_ascii_lowercase();
            let is_path = [".usersfile", ".certfile", ".keyfile"].iter().any(|end| key.ends_with(end));
            (is_path || key.contains(".clientauth.cafiles")) && !value.contains("-----BEGIN")
        });
        paths.extend(named.map(|(_, path)| self.resolve(path)));
        paths.extend(self.list_dynamic_paths(&options));
        paths.extend(list_storages(&options).into_values().map(|path| self.resolve(path)));
        paths
    }

    /// Returns the static options, with names in lower case. Traefik takes them from only one place: the
    /// first file that exists, or else its arguments, or else its variables.
    pub(super) fn read_static(self) -> Result<Labels> {
        let Some(path) = self.list_static_paths().into_iter().find(|path| !self.is_missing(path)) else {
            return Ok(self.read_arguments());
        };
        let options = parse_file(&self.read_text(&path)?, path.ends_with(ENDINGS[0]));
        Ok(lower_names(options.with_context(|| format!("cannot parse {path}"))?))
    }

    /// Returns the settings of all dynamic files. Their names keep their case, because some are headers.
    pub(super) fn read_dynamic(self, options: &Labels) -> Result<Labels> {
        let mut all = Labels::new();
        for (number, path) in self.list_dynamic_paths(options).iter().enumerate() {
            if self.is_missing(path) || !ENDINGS.iter().any(|end| path.ends_with(end)) {
                continue;
            }
            let text = self.read_text(path)?;
            if text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#')) {
                continue;
            }
            let settings = fill_variables(&text, |name| self.traefik.environment.get(name).cloned())
                .and_then(|text| parse_file(&text, path.ends_with(ENDINGS[0])))
                .with_context(|| format!("cannot parse {path}"))?;
            // Traefik joins the lists of certificates, whose indexes begin with 0 in each file.
            let list = format!("tls.certificates[{number} ");
            all.extend(
                settings.into_iter().map(|(key, value)| (key.replace("tls.certificates[", &list), value)),
            );
        }
        Ok(all)
    }

    /// Returns the content of a file that the configuration names.
    pub(super) fn read_text(self, path: &str) -> Result<String> {
        match self.find(path) {
            Some(ContainerFile::File(content)) => Ok(String::from_utf8_lossy(&content.0).into_owned()),
            Some(ContainerFile::Unreadable(reason)) => bail!("cannot read {path}: {reason}"),
            _ => bail!("{path} is no file"),
        }
    }

    pub(super) fn is_missing(self, path: &str) -> bool {
        self.find(path) == Some(&ContainerFile::Missing)
    }

    fn find(self, path: &str) -> Option<&'a ContainerFile> {
        self.host.container_files.get(&(self.traefik.container.clone(), self.resolve(path)))
    }

    /// Returns the path of the file provider and all that is known below it, without the directories.
    fn list_dynamic_paths(self, options: &Labels) -> BTreeSet<String> {
        // With a directory, Traefik does not read the single file.
        let root = options.get("providers.file.directory").or_else(|| options.get("providers.file.filename"));
        let mut pending = Vec::from_iter(root.map(|root| (self.resolve(root), 0)));
        let mut paths = BTreeSet::new();
        while let Some((path, depth)) = pending.pop() {
            if let Some(ContainerFile::Directory(names)) = self.find(&path) {
                let names = names.iter().filter(|_| depth < MAX_DEPTH);
                pending.extend(names.map(|name| (self.resolve(&format!("{path}/{name}")), depth + 1)));
            } else {
                paths.insert(path);
            }
        }
        paths
    }

    fn read_arguments(self) -> Labels {
        let arguments: Vec<&str> = self.traefik.arguments.iter().map(String::as_str).collect();
        lower_names(read_traefik_options(&arguments, &self.traefik.environment))
    }

    /// Returns the places of the static file, in the order in which Traefik tries them.
    fn list_static_paths(self) -> Vec<String> {
        let variable = |name: &str| self.traefik.environment.get(name).map(String::as_str);
        let stems = [
            "/etc/traefik/traefik".to_owned(),
            format!("{}/traefik", variable("XDG_CONFIG_HOME").unwrap_or_default()),
            format!("{}/.config/traefik", variable("HOME").unwrap_or("/root")),
            "traefik".to_owned(),
        ];
        let usual = stems.iter().flat_map(|stem| ENDINGS.map(|end| format!("{stem}{end}")));
        let named = self.read_arguments().remove("configfile");
        named.into_iter().chain(usual).map(|path| self.resolve(&path)).collect()
    }

    /// Returns the absolute form of a path, without `.` and repeated or trailing slashes.
    fn resolve(self, path: &str) -> String {
        let base = if path.starts_with('/') { "" } else { self.traefik.working_dir.as_str() };
        let parts = base.split('/').chain(path.split('/')).filter(|part| !matches!(*part, "" | "."));
        format!("/{}", parts.collect::<Vec<_>>().join("/"))
    }
}

fn lower_names(settings: Labels) -> Labels {
    settings.into_iter().map(|(key, value)| (key.to_ascii_lowercase(), value)).collect()
}

/// Returns the file with the certificates of each ACME resolver.
pub(super) fn list_storages(options: &Labels) -> BTreeMap<&str, &str> {
    let resolvers = list_names(options, "certificatesresolvers.").into_iter().map(|name| {
        let storage = options.get(&format!("certificatesresolvers.{name}.acme.storage"));
        (name, storage.map_or("acme.json", String::as_str))
    });
    resolvers.collect()
}

/// Returns the names that follow a prefix in the keys: `web` for `entrypoints.web.address`.
pub(super) fn list_names<'a>(settings: &'a Labels, prefix: &str) -> BTreeSet<&'a str> {
    settings.keys().filter_map(|key| key.strip_prefix(prefix)?.split('.').next()).collect()
}

/// Returns the items of a list, which is written with commas or with indexes.
pub(super) fn list_items<'a>(settings: &'a Labels, key: &str) -> Vec<&'a str> {
    let entries = settings.iter().filter(|(other, _)| {
        other.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with('['))
    });
    entries.flat_map(|(_, value)| value.split(',')).map(str::trim).filter(|item| !item.is_empty()).collect()
}

/// Returns whether a flag is false, in one of Go's spellings.
pub(super) fn is_off(value: &str) -> bool {
    ["false", "f", "0"].iter().any(|word| value.trim().eq_ignore_ascii_case(word))
}
