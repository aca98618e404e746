//! `wharf rollout history` for a stack: lists its releases. `undo` takes them back, and `returns` does so
//! with the data.

pub(crate) mod returns;
pub(crate) mod undo;

use crate::{
    cli::Format,
    client::{Client, list_request},
    failure::{Failure, Result},
    output::{self, print_line, time::format_age},
};
use wharf_client::{
    release_changes::{Builds, fetch_builds, list_moved_digests, summarize_release},
    rollout::describe_reason,
};
use wharf_proto::{
    display::{describe_kept, describe_origin, describe_outcome},
    v1::{GetRequest, Kind, Release, Stack},
};
use wharf_replicated::diff::Disclosure;

/// Largest number of characters for the changes of one release in the table, without `-o wide`.
const MAX_CHANGES_WIDTH: usize = 120;

/// Prints the releases of a stack, oldest first.
///
/// # Errors
/// If the stack does not exist, or the cluster stores no releases.
pub(crate) async fn print_history(
    client: &Client,
    stack: &str,
    format: Format,
    disclosure: Disclosure,
) -> Result<()> {
    let releases = require_releases(client, stack, disclosure).await?;
    let limit = match format {
        Format::Json | Format::Yaml => return output::print_value(&releases, format),
        Format::Name => {
            return releases.iter().try_for_each(|release| print_line(&release.number.to_string()));
        }
        Format::Table if disclosure != Disclosure::All => MAX_CHANGES_WIDTH,
        Format::Table | Format::Wide => usize::MAX,
    };
    let builds = fetch_builds(client, &list_moved_digests(&releases)).await;
    let has_points = releases.iter().any(|release| release.restorable_at > 0);
    let rows = releases.iter().map(|release| {
        let mut row = vec![
            release.number.to_string(),
            format_age(release.created),
            describe_outcome(release),
            describe_origin(&releases, release),
        ];
        row.extend(has_points.then(|| match release.restorable_at {
            0 => String::new(),
            taken if release.is_point_incomplete => format!("{} old, incomplete", format_age(taken)),
            taken => format!("{} old", format_age(taken)),
        }));
        row.push(describe_release(release, &builds, limit));
        row
    });
    let mut headings = vec!["RELEASE", "AGE", "OUTCOME", "ORIGIN"];
    headings.extend(has_points.then_some("RESTORE POINT"));
    headings.push("CHANGES");
    let table = output::fit_table(headings, rows.collect());
    print_line(table.render().trim_end())
}

/// Returns the releases of a stack, which has at least one.
async fn require_releases(client: &Client, stack: &str, disclosure: Disclosure) -> Result<Vec<Release>> {
    let request = GetRequest {
        names: vec![stack.to_owned()],
        all: true,
        show_values: disclosure == Disclosure::All,
        ..list_request(Kind::Stack)
    };
    let releases = client.list::<Stack>(&request).await?.pop().unwrap_or_default().releases;
    if releases.is_empty() {
        return Err(Failure::failed(format!(
            "stack {stack} has no releases, which need a Compose file; name one of its \
             services instead: {stack}/SERVICE"
        )));
    }
    Ok(releases)
}

/// Describes why a release has its outcome, what stays, and its changes in about `limit` characters.
fn describe_release(release: &Release, builds: &Builds, limit: usize) -> String {
    let mut changes = Vec::from_iter(release.commit.iter().map(|commit| commit.subject.clone()));
    changes.extend(summarize_release(release, builds, ToString::to_string));
    let mut changes = changes.join("; ");
    if let Some((end, _)) = changes.char_indices().nth(limit) {
        changes.truncate(end);
        changes.push_str("... (see -o wide)");
    }
    let mut parts = vec![describe_reason(release).to_owned()];
    parts.extend(release.kept.iter().map(describe_kept));
    parts.push(changes);
    parts.retain(|part| !part.is_empty());
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::ReleaseService;

    fn create_release(number: u64, outcome: &str, progress: &str) -> Release {
        let change = ReleaseService {
            name: "shop/web".to_owned(),
            action: "update".to_owned(),
            progress: progress.to_owned(),
            ..ReleaseService::default()
        };
        Release { number, outcome: outcome.to_owned(), services: vec![change], ..Release::default() }
    }

    pub(super) fn create_history() -> Vec<Release> {
        vec![
            create_release(2, "good", "done"),
            Release { reason: "exit code 1".to_owned(), ..create_release(3, "rolled back", "failed") },
            create_release(4, "undone", "done"),
            create_release(5, "undone", "failed"),
            create_release(6, "undone", "started"),
            Release {
                origin: "undo".to_owned(),
                undoes: vec![4, 5, 6],
                ..create_release(7, "failed", "failed")
            },
        ]
    }

    #[test]
    fn the_history_shows_what_has_worked_and_where_an_undo_went() {
        let releases = create_history();
        assert_eq!(
            Vec::from_iter(releases.iter().map(describe_outcome)),
            ["good", "rolled back", "good, undone", "failed, undone", "unfinished, undone", "failed"]
        );
        assert_eq!(describe_origin(&releases, &releases[5]), "return to 3");
        let partial = Release { undoes: vec![4, 6], ..releases[5].clone() };
        assert_eq!(describe_origin(&releases, &partial), "undo of 4, 6");
        assert_eq!(describe_release(&releases[1], &Builds::new(), usize::MAX), "exit code 1; update web");
        assert_eq!(describe_release(&releases[1], &Builds::new(), 6), "exit code 1; update... (see -o wide)");
    }

    #[test]
    fn a_row_names_the_images_and_no_failure_of_another_release() {
        let mut release =
            Release { reason: "exit code 1".to_owned(), ..create_release(6, "rolled back", "started") };
        release.services[0].earlier_image = "app:1".to_owned();
        release.services[0].image = "app:2".to_owned();
        assert_eq!(
            describe_release(&release, &Builds::new(), MAX_CHANGES_WIDTH),
            "taken back together with a release that has failed; web (app 1 -> 2)"
        );
    }
}
