//! Says what a release was: `db: postgres 17.2 -> 17.4`, and the other settings that it has changed.
//!
//! A tag such as `latest` does not tell two images apart. Their version labels and dates do, but only the
//! nodes that store the images know these.

use crate::Client;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, UNIX_EPOCH},
};
use tokio::time::timeout;
use wharf_model::ImageParts;
use wharf_proto::{
    display::{shorten_image_digest, strip_digest},
    v1::{
        Difference, ListNodeImages, NodeImagesRequest, Release, ReleaseService, node_images_reply::Reply,
        node_images_request::What,
    },
};
use wharf_units::text::quote_value;
use wharf_units::to_utc;

/// Longest wait for the nodes. A history does not fail for lack of their answers.
const TIMEOUT: Duration = Duration::from_secs(2);
/// First second of the year 10000, which has no form in RFC 3339.
const END_OF_DATES: u64 = 253_402_300_800;

/// Version and date of images, such as `17.2 of 2026-02-13 09:30`, by their digests.
pub type Builds = BTreeMap<String, String>;

/// Returns the digests of both images if they differ in nothing else.
#[must_use]
pub fn find_moved_digests<'a>(earlier: &'a str, later: &'a str) -> Option<[&'a str; 2]> {
    let digests = [ImageParts::split(earlier).digest?, ImageParts::split(later).digest?];
    (earlier != later && strip_digest(earlier) == strip_digest(later)).then_some(digests)
}

/// Returns the digests of the images in `releases` that their tags do not tell apart.
#[must_use]
pub fn list_moved_digests(releases: &[Release]) -> BTreeSet<&str> {
    let changes = releases.iter().flat_map(|release| &release.services);
    changes.filter_map(|change| find_moved_digests(&change.earlier_image, &change.image)).flatten().collect()
}

/// Asks the nodes about the images with these digests. An image that no node describes in time is left out.
pub async fn fetch_builds(client: &Client, digests: &BTreeSet<&str>) -> Builds {
    let mut builds = Builds::new();
    if !digests.is_empty() {
        // After a timeout or an error, the answers so far still count.
        let _ = timeout(TIMEOUT, collect_builds(client, digests, &mut builds)).await;
    }
    builds
}

async fn collect_builds(client: &Client, digests: &BTreeSet<&str>, builds: &mut Builds) -> crate::Result<()> {
    let request = &NodeImagesRequest { what: Some(What::List(ListNodeImages {})), ..Default::default() };
    let mut replies = client.call(|mut api| async move { api.node_images(request.clone()).await }).await?;
    while builds.len() < digests.len()
        && let Ok(Some(reply)) = replies.message().await
    {
        let Some(Reply::Images(list)) = reply.reply else { continue };
        for image in list.images {
            if digests.contains(image.digest.as_str())
                && let Some(build) = describe_build(&image.version, image.built)
            {
                builds.insert(image.digest, build);
            }
        }
    }
    Ok(())
}

/// Returns the version and the date (in UTC) of an image, as far as it names them. `built` is in seconds.
#[must_use]
pub fn describe_build(version: &str, built: u64) -> Option<String> {
    let date = (1..END_OF_DATES)
        .contains(&built)
        .then(|| to_utc(UNIX_EPOCH + Duration::from_secs(built)).strftime("%F %R").to_string());
    match (version, date) {
        ("", date) => date.map(|date| format!("build of {date}")),
        (version, None) => Some(quote_value(version)),
        (version, Some(date)) => Some(format!("{} of {date}", quote_value(version))),
    }
}

/// Describes the step from one image to another: `postgres 17.2 -> 17.4`.
#[must_use]
pub fn describe_images(earlier: &str, later: &str, builds: &Builds) -> String {
    let (old, new) = (ImageParts::split(earlier), ImageParts::split(later));
    if old.repository != new.repository {
        return format!("{} -> {}", strip_digest(earlier), strip_digest(later));
    }
    let name = new.repository.rsplit('/').next().unwrap_or_default();
    if old.tag != new.tag {
        return format!("{name} {} -> {}", old.tag, new.tag);
    }
    let find_build = |parts: &ImageParts<'_>| parts.digest.and_then(|digest| builds.get(digest));
    let [before, after] = tell_builds_apart([(earlier, find_build(&old)), (later, find_build(&new))]);
    format!("{name}:{} {before} -> {after}", new.tag)
}

/// Names two images of one tag by their results of [`describe_build`], and by their digests where these do
/// not differ.
#[must_use]
pub fn tell_builds_apart(images: [(&str, Option<&String>); 2]) -> [String; 2] {
    let are_alike = images[0].1 == images[1].1;
    images.map(|(image, build)| match (build, shorten_image_digest(image)) {
        (Some(build), _) if !are_alike => build.clone(),
        (Some(build), digest) => format!("{build} ({digest})"),
        (None, "") => "any build".to_owned(),
        (None, digest) => digest.to_owned(),
    })
}

/// Returns the change of a service's image, unless the controller is too old to name the earlier one.
fn find_image_change(change: &ReleaseService, builds: &Builds) -> Option<String> {
    let (earlier, later) = (&change.earlier_image, &change.image);
    (!earlier.is_empty() && !later.is_empty() && earlier != later)
        .then(|| describe_images(earlier, later, builds))
}

/// Returns what a release has changed in a service, beginning with its image.
fn list_differences(
    change: &ReleaseService,
    builds: &Builds,
    describe: impl Fn(&Difference) -> String,
) -> Vec<String> {
    let image = find_image_change(change, builds);
    let has_image = image.is_some();
    let others = change.settings.iter().filter(|difference| !has_image || difference.setting != "image");
    let mut texts = Vec::from_iter(image.into_iter().chain(others.map(describe)));
    texts.dedup();
    texts
}

/// Returns the changes of a release, each with the services that have it: `web, worker (app 1 -> 2)`,
/// `create mail`, `secret shop_key`. New images come first. `describe` gives the text for any other setting.
pub fn summarize_release(
    release: &Release,
    builds: &Builds,
    describe: impl Fn(&Difference) -> String,
) -> Vec<String> {
    // The key says whether the image stays, and has the action and the differences.
    let mut groups: BTreeMap<(bool, &str, String), Vec<&str>> = BTreeMap::new();
    for change in &release.services {
        let name = change.name.split_once('/').map_or(change.name.as_str(), |(_, name)| name);
        let differences = list_differences(change, builds, &describe).join(", ");
        let keeps_image = find_image_change(change, builds).is_none();
        groups.entry((keeps_image, change.action.as_str(), differences)).or_default().push(name);
    }
    let changes = groups.into_iter().map(|((_, action, differences), names)| {
        let names = names.join(", ");
        if differences.is_empty() { format!("{action} {names}") } else { format!("{names} ({differences})") }
    });
    changes.chain(describe_objects(release, &describe)).collect()
}

/// Returns the changes of a release apart from its services: `volume shop_data (x-wharf-standby: added)`,
/// `secret shop_key`.
pub fn describe_objects(release: &Release, describe: impl Fn(&Difference) -> String) -> Vec<String> {
    let mut others = BTreeSet::from_iter(release.objects.iter().cloned());
    let mut texts = Vec::new();
    for volume in &release.volumes {
        let object = format!("{} {}", volume.kind, volume.name);
        others.remove(&object);
        texts
            .push(format!("{object} ({})", Vec::from_iter(volume.settings.iter().map(&describe)).join(", ")));
    }
    texts.extend(others);
    texts
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "docker.io/library/postgres:latest@sha256:aaaaaaaaaaaaaaaa";
    const NEW: &str = "docker.io/library/postgres:latest@sha256:bbbbbbbbbbbbbbbb";

    #[test]
    fn images_are_told_apart_by_tag_or_label_or_digest() {
        let describe = |known: &[(&str, &str, u64)]| {
            let builds = known.iter().filter_map(|(image, version, built)| {
                Some((ImageParts::split(image).digest?.to_owned(), describe_build(version, *built)?))
            });
            describe_images(OLD, NEW, &builds.collect())
        };
        assert_eq!(
            describe_images("postgres:17.2", "postgres:17.4", &Builds::new()),
            "postgres 17.2 -> 17.4"
        );
        assert_eq!(
            describe(&[(OLD, "17.2", 0), (NEW, "17.4", 86_400)]),
            "postgres:latest 17.2 -> 17.4 of 1970-01-02 00:00"
        );
        assert_eq!(describe(&[(NEW, "", 60)]), "postgres:latest aaaaaaaaaaaa -> build of 1970-01-01 00:01");
        assert_eq!(
            describe(&[(OLD, "17", 0), (NEW, "17", u64::MAX)]),
            "postgres:latest 17 (aaaaaaaaaaaa) -> 17 (bbbbbbbbbbbb)"
        );
    }

    #[test]
    fn services_with_the_same_change_share_its_text() {
        let create = |name: &str, action: &str, earlier_image: &str| ReleaseService {
            name: format!("shop/{name}"),
            action: action.to_owned(),
            earlier_image: earlier_image.to_owned(),
            image: "app:2".to_owned(),
            ..ReleaseService::default()
        };
        let services = vec![
            create("mail", "create", ""),
            create("web", "update", "app:1"),
            create("worker", "update", "app:1"),
        ];
        let release = Release { services, ..Release::default() };
        assert_eq!(
            summarize_release(&release, &Builds::new(), ToString::to_string),
            ["web, worker (app 1 -> 2)", "create mail"]
        );
    }
}
