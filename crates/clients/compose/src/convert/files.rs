//! Converts the secrets and configs of a project, and reads their contents.

use super::{cluster, compose};
use anyhow::{Context, Result, anyhow};
use std::{collections::BTreeMap, io, path::Path};
use wharf_model::FileKind;
use wharf_routes::labels::{ROUTE_LABEL, list_password_files, parse_password};

/// Default mode of a secret's or config's file, as in Docker.
const DEFAULT_MODE: u32 = 0o444;

/// Returns the secrets to store in the cluster: all except the secrets that are only used for building
/// images.
pub(super) fn stored_secrets(project: &compose::Project) -> impl Iterator<Item = &compose::StoredFile> {
    project.secrets.iter().filter(move |(key, _)| !is_only_for_builds(project, key)).map(|(_, file)| file)
}

/// Returns whether a build uses the secret with this key, and no service or volume uses it.
fn is_only_for_builds(project: &compose::Project, key: &str) -> bool {
    let uses = |files: &[compose::FileUse]| files.iter().any(|file| file.source == key);
    let mut builds = project.services.values().filter_map(|service| service.build.as_ref());
    let mut backups = project.volumes.values().filter_map(|volume| volume.backup.as_ref());
    let mut csi_specs = project.volumes.values().filter_map(|volume| volume.csi.as_ref());
    let is_used_in_cluster = project.services.values().any(|service| uses(&service.secrets))
        || backups.any(|policy| policy.secrets.values().any(|used| used == key))
        || csi_specs.any(|spec| spec.secrets.values().any(|used| used == key));
    !is_used_in_cluster && builds.any(|build| uses(&build.secrets))
}

/// Returns the settings for backups with the full names of their secrets, instead of the keys in the project.
pub(super) fn qualify_backup_secrets(
    project: &compose::Project,
    policy: &cluster::BackupPolicy,
) -> cluster::BackupPolicy {
    let mut policy = policy.clone();
    qualify_secret_names(project, &mut policy.secrets);
    policy
}

/// Returns the settings for a CSI driver with the full names of their secrets.
pub(super) fn qualify_csi_secrets(project: &compose::Project, spec: &cluster::CsiSpec) -> cluster::CsiSpec {
    let mut spec = spec.clone();
    qualify_secret_names(project, &mut spec.secrets);
    spec
}

fn qualify_secret_names(project: &compose::Project, secrets: &mut BTreeMap<String, String>) {
    for key in secrets.values_mut() {
        // The parser has checked that the secret is declared.
        if let Some(secret) = project.secrets.get(key.as_str()) {
            key.clone_from(&secret.name);
        }
    }
}

/// Returns the specs of secrets or configs by their full names, without their content.
pub(super) fn file_specs<'a>(
    files: impl Iterator<Item = &'a compose::StoredFile>,
) -> BTreeMap<String, cluster::FileSpec> {
    let spec = |file: &compose::StoredFile| cluster::FileSpec {
        labels: file.labels.clone(),
        external: file.origin == compose::Origin::External,
        ..cluster::FileSpec::default()
    };
    files.map(|file| (file.name.clone(), spec(file))).collect()
}

/// Returns the secrets and configs that a service uses.
pub(super) fn used_files(
    project: &compose::Project,
    service: &compose::Service,
) -> Result<Vec<cluster::FileUse>> {
    let convert = |kind: FileKind, file: &compose::FileUse, stored: Option<&compose::StoredFile>| {
        let stored = stored.with_context(|| format!("{kind} {} is not declared", file.source))?;
        Ok(cluster::FileUse {
            kind,
            source: stored.name.clone(),
            // The cluster sets the version of the content.
            version: String::new(),
            target: file.target.clone(),
            uid: file.uid.unwrap_or(0),
            gid: file.gid.unwrap_or(0),
            mode: file.mode.unwrap_or(DEFAULT_MODE),
        })
    };
    let secrets =
        service.secrets.iter().map(|file| convert(FileKind::Secret, file, project.secrets.get(&file.source)));
    let configs =
        service.configs.iter().map(|file| convert(FileKind::Config, file, project.configs.get(&file.source)));
    secrets.chain(configs).collect()
}

/// Reads the file of a secret or config.
pub type ReadFile<'a> = &'a dyn Fn(&Path, FileKind) -> io::Result<Vec<u8>>;

/// Largest total size of the contents. Many entries can name the same file, and no request is larger.
const MAX_TOTAL_CONTENT_BYTES: usize = 256 << 20;

/// Adds the contents of the project's secrets and configs to `spec`.
///
/// # Errors
/// If a file cannot be read, or all of them are too large together.
pub fn add_file_contents(
    project: &compose::Project,
    spec: &mut cluster::StackSpec,
    read_file: ReadFile<'_>,
) -> Result<()> {
    let mut total = 0;
    for (kind, files) in [(FileKind::Secret, &project.secrets), (FileKind::Config, &project.configs)] {
        for (key, file) in files {
            if let Some(stored) = spec.files_mut(kind).get_mut(&file.name)
                && let Some(data) = read_content(key, file, kind, read_file)?
            {
                total += data.len();
                anyhow::ensure!(
                    total <= MAX_TOTAL_CONTENT_BYTES,
                    "{kind}s.{key}: the secrets and configs have more than {} MiB together; put large files into an image",
                    MAX_TOTAL_CONTENT_BYTES >> 20
                );
                stored.size = data.len() as u64;
                stored.data = Some(data.into());
            }
        }
    }
    Ok(())
}

/// Returns the content of a secret or config, or `None` if it is stored in the cluster.
///
/// # Errors
/// If the file cannot be read.
pub fn read_content(
    key: &str,
    file: &compose::StoredFile,
    kind: FileKind,
    read_file: ReadFile<'_>,
) -> Result<Option<Vec<u8>>> {
    Ok(match &file.origin {
        compose::Origin::External => None,
        compose::Origin::File(path) => {
            let data = read_file(Path::new(path), kind);
            Some(data.map_err(|error| anyhow!("{kind}s.{key}: cannot read {path}: {error}"))?)
        }
        compose::Origin::Environment { value: text, .. } | compose::Origin::Content(text) => {
            Some(text.clone().into_bytes())
        }
    })
}

/// Checks that visitors can enter the passwords of the routes. `find_content` returns the plain content of a
/// secret by its full name, unless it is external.
///
/// # Errors
/// If a route would admit nobody.
pub fn check_route_passwords<'a>(
    project: &compose::Project,
    find_content: impl Fn(&str) -> Option<&'a [u8]>,
) -> Result<()> {
    for (name, service) in &project.services {
        let labels = [service.deploy.labels.get(ROUTE_LABEL), service.container.labels.get(ROUTE_LABEL)];
        for path in labels.into_iter().flatten().flat_map(|routes| list_password_files(routes)) {
            let Some(used) = service.secrets.iter().find(|used| used.target == path) else { continue };
            let content = project.secrets.get(&used.source).and_then(|secret| find_content(&secret.name));
            anyhow::ensure!(
                content.is_none_or(|content| parse_password(content).is_some()),
                "secrets.{}: is no password, so the route of {name} would admit nobody; give it one line of \
                 UTF-8 that is not empty",
                used.source
            );
        }
    }
    Ok(())
}
