//! Reads a service, and describes its versions.

use crate::{
    client::{Client, into_services, list_request},
    failure::{Failure, Result},
    output::{self, Table, strip_digest, time::format_age},
};
use std::collections::BTreeMap;
use wharf_client::release_changes::{Builds, describe_images};
use wharf_model::RolloutState;
use wharf_proto::{
    display::{compare_versions, find_release_of},
    v1::{GetRequest, Kind, Release, Service, TemplateVersion},
};
use wharf_replicated::diff::Disclosure;

/// Returns whether a user requested the rollback. Automatic rollbacks have a message with the reason.
pub(crate) fn is_requested_rollback(rollout: &wharf_proto::v1::Rollout) -> bool {
    matches!(rollout.state(), Some(RolloutState::RollingBack | RolloutState::RolledBack))
        && rollout.message.is_empty()
}

pub(crate) fn get_image(version: &TemplateVersion) -> &str {
    let container = version.template.as_ref().and_then(|template| template.container.as_ref());
    container.map_or("", |container| &container.image)
}

/// Details that the table of versions shows beyond the service itself.
#[derive(Default)]
pub struct VersionDetails {
    /// Applied commits by the time of their change, which is also the creation time of a version.
    pub(crate) commits: BTreeMap<u64, String>,
    /// Releases of the stack. Each version has the outcome of the release that created it.
    pub(crate) releases: Vec<Release>,
    pub(crate) builds: Builds,
    pub(crate) disclosure: Disclosure,
}

/// Describes the differences of a version from the previous one.
fn describe_version(
    stack: &str,
    previous: &TemplateVersion,
    version: &TemplateVersion,
    details: &VersionDetails,
) -> String {
    let changes = compare_versions(stack, previous, version).into_iter().map(|change| {
        if change.setting == "image" {
            format!("image: {}", describe_images(get_image(previous), get_image(version), &details.builds))
        } else {
            change.disclose(details.disclosure).to_string()
        }
    });
    Vec::from_iter(changes).join("; ")
}

/// Returns a table of the versions of a service, with the differences from the previous version.
pub fn version_table(service: &Service, details: &VersionDetails) -> Table {
    let VersionDetails { commits, releases, .. } = details;
    let mut headings = vec!["VERSION", "IMAGE", "RUNNING", "AGE", "CURRENT"];
    if !commits.is_empty() {
        headings.push("COMMIT");
    }
    if !releases.is_empty() {
        headings.push("RELEASE");
    }
    headings.push("CHANGES");
    let mut rows = Vec::new();
    let mut previous: Option<&TemplateVersion> = None;
    for version in &service.history {
        let mut row = vec![
            version.version.to_string(),
            strip_digest(get_image(version)).to_owned(),
            version.running.to_string(),
            format_age(version.created),
            // `template` is the number of the current version.
            if version.version == service.template { "*".to_owned() } else { String::new() },
        ];
        if !commits.is_empty() {
            row.push(commits.get(&version.created).cloned().unwrap_or_default());
        }
        if !releases.is_empty() {
            let release = find_release_of(releases, &service.name, version);
            row.push(
                release
                    .map(|(release, _)| format!("{} {}", release.number, release.outcome))
                    .unwrap_or_default(),
            );
        }
        let changes = previous.map(|previous| describe_version(&service.stack, previous, version, details));
        row.push(changes.unwrap_or_default());
        rows.push(row);
        previous = Some(version);
    }
    output::fit_table(headings, rows)
}

/// Returns the service with this full name.
///
/// # Errors
/// If it does not exist.
pub(crate) async fn get_service(client: &Client, name: &str) -> Result<Service> {
    let request = GetRequest { names: vec![name.to_owned()], ..list_request(Kind::Service) };
    let found = into_services(client.get(&request).await?).pop();
    found.ok_or_else(|| Failure::missing("service", name))
}
