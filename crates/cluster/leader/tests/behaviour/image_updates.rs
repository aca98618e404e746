//! Ranges of versions, and services that follow new images.

use crate::{
    access::permit,
    world::{
        World,
        spec::{job, modify, replicated, restart_policy},
    },
};
use wharf_leader::image_updates::{
    Assessment, Stage, assess, create_update, find_due_image, is_check_due, is_new_image,
    keep_followed_images, list_names_to_check, list_volumes_to_back_up,
};
use wharf_model::{
    ImageCheckResult, ImageLabels, ImagePolicy, RestartCondition, RolloutState, ServiceSpec, StackSpec,
    ids::Timestamp, level::Level, versions::VersionRange,
};
use wharf_replicated::{
    access::{SocketUpdate, record_author},
    command::Command,
    update_policy::find_policy,
};

const WEB: &str = "shop/web";
const HOUR: u64 = 3_600_000;

#[test]
fn a_range_has_the_versions_that_npm_gives_it() {
    let tags = [
        "0.0.3",
        "0.0.4",
        "0.2.1",
        "0.3.0",
        "v1.2.3",
        "1.2.10",
        "1.9",
        "1.10.0",
        "1.11.0-rc1",
        "2.0.0",
        "main",
    ];
    for (range, highest) in [
        ("*", Some("2.0.0")),
        ("1", Some("1.10.0")),
        ("1.2.x", Some("1.2.10")),
        ("=1.2.3", Some("v1.2.3")),
        ("^v1.2", Some("1.10.0")),
        ("^0.2", Some("0.2.1")),
        ("^0.0.3", Some("0.0.3")),
        ("~1.2.3", Some("1.2.10")),
        (">= 1.2, < 1.10", Some("1.9")),
        (">1.2 <=1.9", Some("1.9")),
        ("0.x || 1.2", Some("1.2.10")),
        (">2", None),
    ] {
        assert_eq!(range.parse::<VersionRange>().unwrap().find_highest(tags), highest, "{range}");
    }
    for range in [
        "",
        "digest",
        "1..2",
        "1.2.3.4.5",
        ">=",
        "=>1",
        "1 ||",
        ">2 <1",
        "1.x.2",
        "+1",
        "99999999999999999999",
    ] {
        assert!(range.parse::<VersionRange>().is_err(), "{range}");
    }
}

#[test]
fn a_successor_has_the_form_of_the_present_tag() {
    let tags =
        ["1.9-alpine", "1.10-alpine", "1.11", "1.11.0-alpine", "v1.12-alpine", "1.2-alpine", "2.0-alpine"];
    let range: VersionRange = "^1".parse().unwrap();
    assert_eq!(range.list_successors("1.2-alpine", tags), ["1.10-alpine", "1.9-alpine"]);
    assert!(range.list_successors("latest", tags).is_empty());
}

#[test]
fn builds_and_dates_have_successors() {
    // The tags that do not follow are behind the bar.
    for (range, current, tags) in [
        (
            "4.x",
            "4.0.9-ls210",
            "4.0.10-ls214 4.0.9-ls1000 4.0.9-ls211 | 4.0.9-ls99 4.0.8-ls300 4.1.0 5.0.0-ls300",
        ),
        ("4.x", "4.0.5-r1-ls233", "4.0.6-r0-ls240 4.0.5-r2-ls234 | 4.0.7-ls241 4.0.7-r0"),
        ("17.x", "17.2.0-debian-12-r3", "17.3.0-debian-12-r0 17.2.0-debian-12-r10 | 17.4.0-debian-13-r0"),
        ("*", "2026-01-30", "2027-01-02 2026-09-01 | 2025-12-31 2026.10.1 2027 2026-10-01-rc1 2026-10-011"),
        ("<2026.9", "2026-01-30-slim", "2026-08-31-slim | 2026-09-01-slim 2026-02-01"),
        ("*", "1.2-rc1", "1.3-rc1 | 1.2-rc2 1.3-r1"),
    ] {
        let (successors, others) = tags.split_once(" | ").unwrap();
        let tags = others.split(' ').chain(successors.rsplit(' '));
        let found = range.parse::<VersionRange>().unwrap().list_successors(current, tags);
        assert_eq!(found.join(" "), successors);
    }
}

#[test]
fn a_release_may_have_build_metadata() {
    let all: VersionRange = "*".parse().unwrap();
    let tags = ["v1.2.2", "v1.2.3+build-r5", "v1.3.0-rc1+a", "v1.4.0-r1", "2026-01-30", "app-v2.0.0"];
    assert_eq!(all.find_highest(tags), Some("v1.2.3+build-r5"));
    assert_eq!(all.find_highest(["v1.2.3", "v1.2.3+a"]), Some("v1.2.3"));
}

fn follow(image: &str, settings: &[(&str, &str)]) -> ServiceSpec {
    let mut policy = ImagePolicy::default();
    settings.iter().for_each(|(name, value)| policy.set(name, value).unwrap());
    ServiceSpec { image_policy: Some(Box::new(policy)), ..replicated(image, 2) }
}

fn start(spec: ServiceSpec) -> World {
    let mut world = World::at_newest_level(1);
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_for(1000);
    world
}

fn record(world: &mut World, news: ImageCheckResult) {
    let service = world.service(WEB);
    world.propose(Command::RecordImageNews { service: service.id, version: service.version, news }).unwrap();
}

/// Checks and updates as the leader does, with a registry that has these images. Returns the image of the
/// tasks.
fn check(world: &mut World, images: &[&str]) -> String {
    let service = world.service(WEB);
    let split = |image: &str| image.split('@').next().unwrap().to_owned();
    let policy = find_policy(&world.state, &service.spec).unwrap();
    let tags: Vec<String> = images.iter().map(|image| split(image).replace("web:", "")).collect();
    let names = list_names_to_check(service, &policy, &tags);
    let found = names.iter().filter_map(|name| images.iter().find(|image| split(image) == *name));
    let found =
        found.filter(|image| is_new_image(service, &policy, image)).map(ToString::to_string).collect();
    record(world, ImageCheckResult::Found(found));
    if let Some(image) = find_due_image(&world.state, world.service(WEB), world.now) {
        world.propose(create_update(&world.state, world.service(WEB), &image).unwrap()).unwrap();
        assert_eq!(read_state(world).stage, Stage::Updating);
    }
    world.run_for(1000);
    // A new leader has only what the state has.
    world.recreate_replica();
    let mut running = world.running_images(WEB);
    running.dedup();
    running.join(" ")
}

fn read_state(world: &World) -> Assessment {
    assess(&world.state, world.service(WEB), world.now).unwrap()
}

/// Returns the image that the service would have after its file was applied with this one.
fn find_kept(world: &World, image: &str) -> String {
    let web =
        modify((*world.service(WEB).spec).clone(), |spec| spec.template.container.image = image.to_owned());
    let mut stack = StackSpec {
        name: "shop".to_owned(),
        services: [("web".to_owned(), web)].into(),
        ..StackSpec::default()
    };
    let notes = keep_followed_images(&world.state, &mut stack);
    let kept = stack.services["web"].template.container.image.clone();
    assert_eq!(notes.is_empty(), kept == image, "{notes:?}");
    kept
}

#[test]
fn a_failed_image_is_rolled_back_and_not_tried_again() {
    let mut world = start(follow("web:1@a", &[]));
    assert!(is_check_due(&world.state, world.service(WEB), world.now));
    assert_eq!(check(&mut world, &["web:1@b", "web:2@x"]), "web:1@b");
    assert!(!is_check_due(&world.state, world.service(WEB), world.now));
    assert!(is_check_due(&world.state, world.service(WEB), world.now.plus_millis(HOUR)));

    // The service's own `failure_action` is `pause`.
    assert_eq!(check(&mut world, &["web:1@failing"]), "web:1@b");
    let version = world.service(WEB).version;
    assert_eq!(check(&mut world, &["web:1@failing"]), "web:1@b");
    assert_eq!((world.service(WEB).version, read_state(&world).stage), (version, Stage::Failed));
    for image in ["web:1@failing", "web:1@a", "web:1"] {
        assert_eq!(find_kept(&world, image), "web:1@b", "{image}");
    }
    for image in ["web:1@c", "web:2@x", "other:1@a"] {
        assert_eq!(find_kept(&world, image), image);
    }

    // The problem ends when the publisher takes the image back.
    check(&mut world, &["web:1@b"]);
    assert_eq!(read_state(&world).stage, Stage::Current);
    assert_eq!(check(&mut world, &["web:1@c"]), "web:1@c");
    world.request(Command::UndoRollout { service: WEB.parse().unwrap(), to: None }).unwrap();
    world.run_for(1000);
    assert_eq!(check(&mut world, &["web:1@c"]), "web:1@b");
}

/// Returns a service whose tasks are restarted after a second, at most `max_attempts` times.
fn follow_with_restarts(image: &str, max_attempts: Option<u32>) -> ServiceSpec {
    modify(follow(image, &[]), |spec| {
        spec.template.restart = restart_policy(RestartCondition::Any, 1000, max_attempts);
    })
}

#[test]
fn a_service_that_keeps_failing_gets_its_correction() {
    for max_attempts in [None, Some(1)] {
        let mut world = start(follow_with_restarts("web:1@failing", max_attempts));
        world.run_for(60_000);
        check(&mut world, &["web:1@b"]);
        world.run_for(60_000);
        assert_eq!(world.running_images(WEB), ["web:1@b"; 2], "{max_attempts:?}");
    }
}

#[test]
fn a_correction_that_fails_does_not_keep_the_next_one_away() {
    let mut world = World::at_newest_level(1);
    world.failing = false;
    world.apply("shop", vec![("web", follow_with_restarts("web:1@failing-later", None))]).unwrap();
    world.run_for(60_000);
    world.failing = true;
    for task in world.running(WEB) {
        world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, world.now);
    }
    world.run_for(60_000);
    check(&mut world, &["web:1@failing-too"]);
    world.run_for(60_000);
    assert!(world.service(WEB).is_paused(), "{:?}", world.service(WEB).rollout);
    check(&mut world, &["web:1@c"]);
    world.run_for(60_000);
    assert_eq!(world.running_images(WEB), ["web:1@c"; 2]);
}

#[test]
fn an_update_by_a_user_keeps_its_failure_action() {
    let mut world = start(follow("web:1@a", &[]));
    check(&mut world, &["web:1@b"]);
    world.apply("shop", vec![("web", follow("web:1@failing", &[]))]).unwrap();
    for _ in 0..30 {
        world.run_round();
    }
    assert_eq!(world.service(WEB).rollout.as_ref().unwrap().state, RolloutState::Paused);
    assert_eq!(find_kept(&world, "web:1@b"), "web:1@b");
}

#[test]
fn a_range_moves_only_forward() {
    let mut world = start(follow("web:1.2@a", &[("follow", "^1.2")]));
    assert_eq!(check(&mut world, &["web:1.2@a", "web:1.3@b", "web:1.10@c", "web:2.0@d"]), "web:1.10@c");
    assert_eq!(find_kept(&world, "web:1.2@a"), "web:1.10@c");
    assert_eq!(find_kept(&world, "web:1.11@e"), "web:1.11@e");
    assert_eq!(check(&mut world, &["web:1.3@b"]), "web:1.10@c");
    // The versions before a failed one are not tried, but a new image under the present tag is.
    let mut images = vec!["web:1.10@c", "web:1.11@e", "web:1.12@failing"];
    assert_eq!([check(&mut world, &images), check(&mut world, &images)], ["web:1.10@c"; 2]);
    images[0] = "web:1.10@f";
    assert_eq!(check(&mut world, &images), "web:1.10@f");
    images.push("web:1.13@g");
    assert_eq!(check(&mut world, &images), "web:1.13@g");
}

#[test]
fn only_the_file_that_has_raised_a_version_lowers_it() {
    let create_spec = |image| follow(image, &[("follow", "1")]);
    let mut world = start(create_spec("web:1.2@a"));
    let apply_file = |world: &mut World, image| {
        let services = [("web".to_owned(), create_spec(image))].into();
        let mut spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
        keep_followed_images(&world.state, &mut spec);
        world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
        world.run_for(1000);
        world.running_images(WEB).remove(0)
    };
    assert_eq!(apply_file(&mut world, "web:1.5@b"), "web:1.5@b");
    assert_eq!(apply_file(&mut world, "web:1.2@a"), "web:1.2@a");
    assert_eq!(check(&mut world, &["web:1.2@a", "web:1.5@b"]), "web:1.2@a");

    let by_hand = modify((*world.service(WEB).spec).clone(), |spec| {
        spec.template.container.image = "web:1.5@b".to_owned();
    });
    world.apply("shop", vec![("web", by_hand)]).unwrap();
    world.run_for(1000);
    for image in ["web:1.2@a", "web:1.3@c", "web:1.2@a"] {
        assert_eq!(apply_file(&mut world, image), "web:1.5@b", "{image}");
    }
}

#[test]
fn frequent_releases_do_not_keep_a_version_from_reaching_its_age() {
    let mut world = start(follow("web:1.0@0", &[("follow", "1"), ("min_age", "1d")]));
    let all: Vec<String> = (0..=13).map(|number| format!("web:1.{number}@{number}")).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    for newest in 1..=12 {
        assert_eq!(check(&mut world, &all[..=newest]), "web:1.0@0");
        assert_eq!(read_state(&world).stage, Stage::Waiting);
        world.run_for(2 * HOUR);
    }
    assert_eq!(find_kept(&world, "web:1.0@new"), "web:1.0@0");
    assert_eq!(check(&mut world, &all), "web:1.1@1");
    // An image that is replaced under its tag begins anew.
    world.run_for(2 * HOUR);
    assert_eq!(check(&mut world, &["web:1.1@1", "web:1.2@other"]), "web:1.1@1");
}

#[test]
fn an_update_begins_in_its_window() {
    let settings = [("window", "* 11 * * *"), ("time_zone", "Asia/Tokyo"), ("interval", "7d")];
    let mut world = start(follow("web:1@a", &settings));
    assert_eq!(check(&mut world, &["web:1@b"]), "web:1@a");
    assert_eq!(read_state(&world).message, "the window opens at Thu 1970-01-01 11:00:00 JST");
    let is_due = |time| is_check_due(&world.state, world.service(WEB), Timestamp(time));
    assert_eq!([2 * HOUR - 1, 2 * HOUR, 3 * HOUR - 1, 3 * HOUR].map(is_due), [false, true, true, false]);
}

#[test]
fn reports_change_nothing_and_are_recorded_once() {
    let reporting =
        modify(follow("web:1@a", &[]), |spec| spec.image_policy.as_mut().unwrap().report_only = true);
    let mut world = start(reporting);
    assert_eq!([check(&mut world, &["web:1@b"]), check(&mut world, &["web:1@b"])], ["web:1@a"; 2]);
    assert_eq!((read_state(&world).stage, &*find_kept(&world, "web:1@b")), (Stage::Available, "web:1@b"));
    assert_eq!(world.state.history().iter().filter(|record| &*record.action == "image available").count(), 1);

    let once = ServiceSpec { image_policy: Some(Box::default()), ..job("web:1@a", 1, 1) };
    assert!(find_policy(&world.state, &once).unwrap().report_only);
    assert_eq!(once.level(), Level::SIXTH);
}

#[test]
fn failed_checks_and_backups_are_repeated_later() {
    let mut world = start(follow("web:1@a", &[]));
    record(&mut world, ImageCheckResult::Unanswered("no route".to_owned()));
    assert_eq!(read_state(&world).stage, Stage::Unchecked);
    let is_due =
        |world: &World, delay| is_check_due(&world.state, world.service(WEB), world.now.plus_millis(delay));
    assert_eq!((is_due(&world, 299_999), is_due(&world, 300_000)), (false, true));

    record(&mut world, ImageCheckResult::Found(vec!["web:1@b".to_owned()]));
    record(&mut world, ImageCheckResult::Postponed("no backup".to_owned()));
    assert_eq!(
        (check(&mut world, &["web:1@b"]), read_state(&world).stage),
        ("web:1@a".to_owned(), Stage::Blocked)
    );
    world.run_for(HOUR);
    assert_eq!(
        (check(&mut world, &["web:1@b"]), read_state(&world).stage),
        ("web:1@b".to_owned(), Stage::Current)
    );

    let mut world = crate::volume_backups::create_world();
    crate::volume_backups::apply(&mut world, "shop", "@daily", "password").unwrap();
    world.run_for(1000);
    assert_eq!(list_volumes_to_back_up(&world.state, world.service("shop/db")).join(" "), "shop_data");
}

#[test]
fn an_update_needs_the_permits_of_the_author_and_a_running_task() {
    let mut world = World::at_newest_level(1);
    let mut spec = modify(follow("web:1@a", &[]), |spec| spec.template.container.isolation.privileged = true);
    let rights = ["deploy:shop".parse().unwrap()].into_iter().collect();
    record_author(&world.state, &rights, None, &mut spec, SocketUpdate::Whole);
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_for(1000);
    assert_eq!(
        (check(&mut world, &["web:1@b"]), read_state(&world).stage),
        ("web:1@a".to_owned(), Stage::Blocked)
    );
    permit(&mut world, "shop", &["privileged"]);
    assert_eq!(check(&mut world, &["web:1@b"]), "web:1@b");
    let service = world.service(WEB);
    assert!(!service.templates[&service.template_version].author.is_admin());

    let late = create_update(&world.state, service, "web:1@c").unwrap();
    world.request(Command::ScaleServices { replicas: vec![(WEB.parse().unwrap(), 0)] }).unwrap();
    assert!(world.propose(late).is_err());
    world.run_for(1000);
    check(&mut world, &["web:1@c"]);
    assert_eq!(read_state(&world).message, "the service has no running task");
}

#[test]
fn labels_count_after_an_admin_has_chosen_them() {
    let mut world = World::at_newest_level(0);
    let (id, ca_cert, ca_key) = Default::default();
    world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: [].into() }).unwrap();
    // Returns whether new images are only reported. `~` stands for the beginning of Watchtower's labels.
    let read = |world: &World, labels: &str| {
        let pairs = labels.split(' ').filter_map(|label| label.split_once('='));
        let labels = pairs
            .map(|(name, value)| (name.replace('~', "com.centurylinklabs.watchtower."), value.to_owned()));
        let spec = modify(replicated("web:1", 1), |spec| spec.template.container.labels = labels.collect());
        find_policy(&world.state, &spec).map(|policy| policy.report_only)
    };
    assert_eq!(read(&world, "~enable=true"), None);
    let labels =
        ImageLabels { reads_watchtower: true, filter: "auto=yes".to_owned(), ..ImageLabels::default() };
    let command = Command::SetImageLabels { labels };
    assert!(crate::access::refuse(&world, &command).contains("admin"));
    world.request(command).unwrap();
    world.recreate_replica();
    for (labels, expected) in [
        ("", None),
        ("~enable=true", Some(false)),
        ("~monitor-only=True", Some(true)),
        ("~enable=1 ~no-pull=true", None),
        ("~enable=true ~lifecycle.pre-update=dump", Some(true)),
        ("auto=yes", Some(false)),
        ("auto=no", None),
        ("auto=yes ~enable=false", None),
    ] {
        assert_eq!(read(&world, labels), expected, "{labels}");
    }
}
