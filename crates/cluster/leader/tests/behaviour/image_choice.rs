//! Which images of a registry a service gets: platforms, dates of builds, labels, and tags of other forms.

use crate::world::{
    World,
    spec::{modify, replicated},
};
use wharf_leader::image_updates::{
    Assessment, Question, RegistryAnswers, Stage, assess, choose_images, is_check_due,
};
use wharf_model::{
    ImageCheckResult, ImageLabels, ImageParts, ImagePolicy, ImageVariant, ServiceSpec, ids::Timestamp,
    versions::VersionRange,
};
use wharf_replicated::{command::Command, update_policy::find_policy};

const WEB: &str = "shop/web";
const PLATFORM: &str = "linux/amd64";
const HOUR: u64 = 3_600_000;

/// Image in a registry, with its variant for the platform of the tasks.
type Offer = (&'static str, Option<ImageVariant>);

fn offer(image: &'static str, id: &str, year: u64) -> Offer {
    let created = Timestamp((year - 1970) * 365 * 24 * HOUR);
    (image, Some(ImageVariant { id: id.to_owned(), is_native: true, created, ..ImageVariant::default() }))
}

fn start(image: &str, settings: &[(&str, &str)]) -> World {
    let mut world = World::at_newest_level(1);
    let mut policy = ImagePolicy::default();
    settings.iter().for_each(|(name, value)| policy.set(name, value).unwrap());
    let spec = ServiceSpec { image_policy: Some(Box::new(policy)), ..replicated(image, 1) };
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_for(1000);
    world
}

fn record(world: &mut World, news: ImageCheckResult) {
    let service = world.service(WEB);
    let command = Command::RecordImageNews { service: service.id, version: service.version, news };
    world.propose(command).unwrap();
}

/// Checks a registry as the leader does. A tag names the last of its images.
fn check(world: &mut World, offers: &[Offer]) -> Assessment {
    let service = world.service(WEB);
    let policy = find_policy(&world.state, &service.spec).unwrap();
    let own = ImageParts::split(&service.spec.template.container.image).tag;
    let tags = offers.iter().map(|(image, _)| ImageParts::split(image).tag);
    let other_form = policy.find_range().and_then(|range| range.find_other_form(own, tags.clone()));
    let mut answers = RegistryAnswers {
        tags: tags.map(str::to_owned).collect(),
        other_form: other_form.map(str::to_owned),
        ..RegistryAnswers::default()
    };
    let findings = loop {
        match choose_images(service, &policy, &[PLATFORM.to_owned()], &answers) {
            Ok(findings) => break findings,
            Err(Question::Digest(name)) => {
                let prefix = format!("{name}@");
                let digest = offers.iter().rev().find_map(|(image, _)| image.strip_prefix(&prefix));
                answers.digests.insert(name, digest.map(str::to_owned));
            }
            Err(Question::Variants(image)) => {
                let found = offers.iter().find(|(other, _)| *other == image);
                let variants = found.map(|(_, variant)| {
                    variant.iter().map(|variant| (PLATFORM.to_owned(), variant.clone())).collect()
                });
                answers.variants.insert(image, variants);
            }
        }
    };
    record(world, ImageCheckResult::Examined(Box::new(findings)));
    world.recreate_replica();
    assess(&world.state, world.service(WEB), world.now).unwrap()
}

fn describe(found: &Assessment) -> String {
    format!("{} {}", found.stage, found.image)
}

#[test]
fn only_the_image_of_the_tasks_platform_counts() {
    let mut world = start("web:1.0@a", &[("follow", "1.x")]);
    let mut offers = vec![offer("web:1.0@a", "one", 2025), offer("web:1.0@b", "one", 2025)];
    assert_eq!(check(&mut world, &offers).stage, Stage::Current, "only another platform has changed");
    offers.push(("web:1.1@c", None));
    let waiting = check(&mut world, &offers);
    assert_eq!(describe(&waiting), "waiting web:1.1@c");
    assert!(waiting.message.contains(PLATFORM), "{waiting:?}");
    offers.push(("web:1.1@d", Some(ImageVariant { id: "386".to_owned(), ..ImageVariant::default() })));
    assert_eq!(describe(&check(&mut world, &offers)), "waiting web:1.1@d");
    offers.push(offer("web:1.1@e", "two", 2026));
    assert_eq!(describe(&check(&mut world, &offers)), "due web:1.1@e");
}

#[test]
fn another_platform_does_not_restart_the_age() {
    let mut world = start("web:1@a", &[("min_age", "2h")]);
    let mut offers = vec![offer("web:1@a", "one", 2025), offer("web:1@b", "two", 2026)];
    assert_eq!(describe(&check(&mut world, &offers)), "waiting web:1@b");
    world.run_for(3 * HOUR);
    offers.push(offer("web:1@c", "two", 2026));
    assert_eq!(describe(&check(&mut world, &offers)), "due web:1@c");
    offers.push(offer("web:1@d", "three", 2026));
    assert_eq!(describe(&check(&mut world, &offers)), "waiting web:1@d");
}

#[test]
fn an_old_image_with_a_high_number_is_passed_over() {
    let mut world = start("web:5.1.2@a", &[("follow", "*")]);
    let mut offers = vec![
        offer("web:5.1.2@a", "a", 2026),
        offer("web:20.04.1@b", "b", 2021),
        offer("web:14.3.9@c", "c", 2021),
    ];
    let ignored = check(&mut world, &offers);
    assert_eq!(describe(&ignored), "ignored web:20.04.1@b");
    assert!(ignored.message.contains("1825 days before"), "{ignored:?}");
    offers.push(offer("web:5.1.3@d", "d", 2026));
    assert_eq!(describe(&check(&mut world, &offers)), "due web:5.1.3@d");
    // A reproducible build names no real time.
    offers.push(offer("web:5.1.4@e", "e", 1980));
    assert_eq!(describe(&check(&mut world, &offers)), "due web:5.1.4@e");
}

#[test]
fn an_old_image_is_also_passed_over_if_the_running_image_is_unknown() {
    let old = offer("web:20.04.1@b", "b", 2021);
    let mut world = start("web:5.1.2@gone", &[("follow", "*")]);
    assert_eq!(
        describe(&check(&mut world, &[offer("web:5.1.2@a", "a", 2026), old.clone()])),
        "due web:5.1.2@a"
    );

    let mut world = World::at_newest_level(1);
    world.now = Timestamp((2026 - 1970) * 365 * 24 * HOUR);
    let image_policy = Some(Box::new(ImagePolicy { follow: "*".to_owned(), ..ImagePolicy::default() }));
    world
        .apply("shop", vec![("web", ServiceSpec { image_policy, ..replicated("web:5.1.2@gone", 1) })])
        .unwrap();
    assert_eq!(describe(&check(&mut world, &[old])), "ignored web:20.04.1@b");
}

#[test]
fn a_higher_tag_of_another_form_is_shown() {
    let mut world = start("web:1.2-alpine3.20@a", &[("follow", "1.x")]);
    let offers = [offer("web:1.2-alpine3.20@a", "a", 2026), offer("web:1.3-alpine3.21@b", "b", 2026)];
    assert_eq!(describe(&check(&mut world, &offers)), "ignored web:1.3-alpine3.21");
    assert_eq!(check(&mut world, &offers[..1]).stage, Stage::Current);

    let range: VersionRange = "1.x".parse().unwrap();
    for (tags, expected) in [
        ("1.2.9 1.2-alpine 1.3-rc1 1.3beta2 2.0.0 latest", None),
        ("1.3 1.3.1 1.3-alpine", None),
        ("1.3 1.4.0-slim 1.4.0", Some("1.4.0")),
        ("1.3-b4f9c1d", Some("1.3-b4f9c1d")),
    ] {
        assert_eq!(range.find_other_form("1.2", tags.split(' ')), expected, "{tags}");
    }
    // Neither a year nor a commit hides the version.
    let tags = ["2021.12", "20260130", "9f3a2b1", "2.1-alpine"];
    assert_eq!("*".parse::<VersionRange>().unwrap().find_other_form("2.0", tags), Some("2.1-alpine"));
}

#[test]
fn watchtowers_cooldown_and_its_labels_in_an_image_count() {
    let mut world = World::at_newest_level(1);
    let (id, ca_cert, ca_key) = Default::default();
    world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: [].into() }).unwrap();
    let labels = ImageLabels { reads_watchtower: true, ..ImageLabels::default() };
    world.request(Command::SetImageLabels { labels }).unwrap();
    let label =
        |name: &str, value: &str| (format!("com.centurylinklabs.watchtower.{name}"), value.to_owned());
    let with_cooldown = |time: &str| {
        let labels = [label("enable", "true"), label("cooldown-delay", time)];
        modify(replicated("web:1@a", 1), |spec| spec.template.container.labels = labels.into())
    };
    for (time, hours) in
        [("48h", Some(48)), ("3d", Some(72)), ("1w", Some(168)), ("0", Some(0)), ("soon", None)]
    {
        let policy = find_policy(&world.state, &with_cooldown(time)).unwrap();
        assert_eq!((!policy.report_only).then_some(policy.min_age.0 / HOUR), hours, "{time}");
    }

    world.apply("shop", vec![("web", with_cooldown("0"))]).unwrap();
    world.run_for(1000);
    let mut offers = [offer("web:1@a", "a", 2026), offer("web:1@b", "b", 2026)];
    assert_eq!(check(&mut world, &offers).stage, Stage::Due);
    offers[0].1.as_mut().unwrap().labels = [label("lifecycle.pre-update", "dump")].into();
    let reported = check(&mut world, &offers);
    assert!(reported.stage == Stage::Available && reported.message.contains("pre-update"), "{reported:?}");
}

#[test]
fn a_registry_that_keeps_refusing_is_asked_less_often() {
    let mut world = start("web:1@a", &[]);
    record(&mut world, ImageCheckResult::Unanswered("too many requests".to_owned()));
    world.run_for(HOUR / 2);
    record(&mut world, ImageCheckResult::Unanswered("too many requests".to_owned()));
    let is_due = |delay| is_check_due(&world.state, world.service(WEB), world.now.plus_millis(delay));
    assert_eq!([HOUR / 4, HOUR].map(is_due), [false, true]);
}
