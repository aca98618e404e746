//! Settings and credentials of registries, and the default registry. The tests run in a simulated cluster
//! with one node (`World`). `request` executes a command of a client.

use crate::world::{World, spec::replicated};
use wharf_model::{DOCKER_HUB, RegistryLogin, StackSpec, image_registry, level::Level, qualify_image_name};
use wharf_replicated::{
    command::Command,
    state::{Rejection, Reply},
};

const REGISTRY: &str = "r.lan:5000";

/// Settings of a registry that a command changes. The others stay.
#[derive(Default)]
struct Changes<'a> {
    mirrors: Option<&'a [&'a str]>,
    plain_http: Option<bool>,
    default: Option<bool>,
    cache: Option<bool>,
}

fn set(host: &str, changes: &Changes<'_>) -> Command {
    let Changes { mirrors, plain_http, default, cache } = *changes;
    let mirrors = mirrors.map(|all| all.iter().map(ToString::to_string).collect());
    Command::SetRegistry { host: host.to_owned(), mirrors, plain_http, default, cache }
}

fn set_cache(host: &str, cache: bool) -> Command {
    set(host, &Changes { cache: Some(cache), ..Changes::default() })
}

fn set_default(host: &str) -> Command {
    set(host, &Changes { default: Some(true), ..Changes::default() })
}

fn set_mirrors(host: &str, mirrors: &[&str]) -> Command {
    set(host, &Changes { mirrors: Some(mirrors), ..Changes::default() })
}

fn set_plain_http(host: &str) -> Command {
    set(host, &Changes { plain_http: Some(true), ..Changes::default() })
}

fn log_in(host: &str, user: &str) -> Command {
    let login = RegistryLogin { user: user.to_owned(), password: b"encrypted".to_vec().into() };
    Command::LogIn { host: host.to_owned(), login }
}

#[test]
fn a_registry_is_removed_with_its_last_setting() {
    let mut world = World::at_newest_level(1);
    world.request(set_plain_http(REGISTRY)).unwrap();
    world.request(set_mirrors(REGISTRY, &["m.lan"])).unwrap();
    world.request(log_in(REGISTRY, "ann")).unwrap();
    let registry = world.state.registry(REGISTRY).unwrap();
    assert!(registry.plain_http && registry.mirrors == ["m.lan"]);
    assert_eq!(registry.login.as_ref().unwrap().user, "ann");
    // Checks that a snapshot contains the complete state.
    world.recreate_replica();

    world.request(Command::LogOut { host: REGISTRY.to_owned() }).unwrap();
    assert!(matches!(
        world.request(Command::LogOut { host: REGISTRY.to_owned() }),
        Err(Rejection::NotFound(_))
    ));
    let no_settings = Changes { mirrors: Some(&[]), plain_http: Some(false), ..Changes::default() };
    world.request(set(REGISTRY, &no_settings)).unwrap();
    assert_eq!(world.state.registries().count(), 0, "the registry has no settings");
    assert!(world.request(Command::RemoveRegistry { host: REGISTRY.to_owned() }).is_err());
}

#[test]
fn image_names_are_qualified_with_the_default_registry() {
    let mut world = World::at_newest_level(1);
    let image = |world: &World| {
        let services = [("web".to_owned(), replicated("web:1", 1))].into();
        let mut spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
        world.state.qualify_images(&mut spec);
        spec.services["web"].template.container.image.clone()
    };
    assert_eq!((world.state.default_registry(), &*image(&world)), (DOCKER_HUB, "web:1"));
    world.request(set_default("first.lan")).unwrap();
    world.request(set_default(REGISTRY)).unwrap();
    assert_eq!((world.state.default_registry(), &*image(&world)), (REGISTRY, "r.lan:5000/web:1"));
    // The first registry was only the default. Without this setting it has none, and is removed.
    assert_eq!(world.state.registries().count(), 1);
    // Docker Hub is the default if no other registry is, which needs no stored setting.
    assert_eq!(world.request(set_default(DOCKER_HUB)), Ok(Reply::Done));
    assert_eq!((world.state.default_registry(), world.state.registries().count()), (DOCKER_HUB, 0));
}

#[test]
fn a_registry_that_is_also_a_mirror_brings_the_credentials_of_its_own_mirrors() {
    let mut world = World::at_newest_level(1);
    world.request(set_mirrors(REGISTRY, &["m.lan"])).unwrap();
    world.request(set_mirrors("m.lan", &["n.lan"])).unwrap();
    world.request(log_in("n.lan", "ann")).unwrap();
    assert_eq!(world.state.logins_for([REGISTRY, "m.lan"]).len(), 1);
    assert_eq!(world.state.logins_for([REGISTRY]).len(), 0);
}

#[test]
fn credentials_for_a_pull_include_those_of_mirrors() {
    let mut world = World::at_newest_level(1);
    world.request(set_mirrors(REGISTRY, &["m.lan", "n.lan"])).unwrap();
    for host in [REGISTRY, "m.lan", "other.io"] {
        world.request(log_in(host, "ann")).unwrap();
    }
    let hosts = |registries: &[&'static str]| -> Vec<String> {
        let logins = world.state.logins_for(registries.iter().copied());
        logins.into_iter().map(|(host, _)| host.to_string()).collect()
    };
    assert_eq!(hosts(&[REGISTRY]), ["m.lan", REGISTRY]);
    assert_eq!(hosts(&[DOCKER_HUB]), [""; 0]);
    // Nodes pull through the cache from every registry.
    world.request(set_cache("m.lan", true)).unwrap();
    let logins = world.state.logins_for([DOCKER_HUB]);
    assert_eq!(logins.into_iter().map(|(host, _)| &**host).collect::<Vec<_>>(), ["m.lan"]);
}

#[test]
fn at_most_one_registry_is_the_cache() {
    let mut world = World::at_newest_level(1);
    assert_eq!(world.state.cache_registry(), None);
    world.request(set_plain_http("first.lan")).unwrap();
    world.request(set_default("first.lan")).unwrap();
    world.request(set_cache("first.lan", true)).unwrap();
    world.request(set_cache(REGISTRY, true)).unwrap();
    assert_eq!(world.state.cache_registry(), Some(REGISTRY));
    // The other registry keeps its other settings.
    assert_eq!(world.state.default_registry(), "first.lan");
    world.recreate_replica();
    world.request(set_cache(REGISTRY, false)).unwrap();
    assert_eq!((world.state.cache_registry(), world.state.registries().count()), (None, 1));
    // Older controllers do not know this setting, so only the command that changes it needs the fourth
    // feature level.
    let levels = [set_cache(REGISTRY, true), set_plain_http(REGISTRY)].map(|set| set.level());
    assert_eq!(levels, [Level::FOURTH, Level::THIRD]);
}

#[test]
fn image_names_contain_registries_as_in_docker() {
    for (image, registry) in [
        ("nginx", DOCKER_HUB),
        ("nginx:1.27", DOCKER_HUB),
        ("team/app", DOCKER_HUB),
        ("index.docker.io/library/nginx", DOCKER_HUB),
        ("docker.io/nginx", DOCKER_HUB),
        ("localhost/app", "localhost"),
        ("r.io/app@sha256:ab", "r.io"),
        ("10.0.0.1:5000/a/b:1", "10.0.0.1:5000"),
        ("[::1]:5000/app", "[::1]:5000"),
    ] {
        assert_eq!(image_registry(image), registry, "{image}");
    }
    assert_eq!(qualify_image_name("nginx:1", "r:5000"), "r:5000/nginx:1");
    assert_eq!(qualify_image_name("team/app", "r:5000"), "r:5000/team/app");
    assert_eq!(qualify_image_name("r.io/app", "r:5000"), "r.io/app");
    assert_eq!(qualify_image_name("nginx", DOCKER_HUB), "nginx");
    assert_eq!(qualify_image_name("", "r:5000"), "");
}

#[test]
fn a_new_registry_needs_all_versions_and_the_current_one_gets_the_tag() {
    let mut world = World::at_newest_level(1);
    let mut apply = |web: &str| {
        let images = [
            ("web", web),
            ("db", "older.lan/db@sha256:d"),
            ("cache", "redis:7"),
            ("tool", "r.lan:5000/tool"),
        ];
        let services = images.map(|(name, image)| (name.to_owned(), replicated(image, 1))).into();
        let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
        world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
    };
    apply("r.lan:5000/web:1@sha256:b");
    apply("r.lan:5000/web:1@sha256:a");
    for host in ["older.lan", DOCKER_HUB] {
        world.request(set(host, &Changes { mirrors: Some(&[REGISTRY]), ..Changes::default() })).unwrap();
    }
    let images = wharf_leader::registry_refill::plan_refill(&world.state, REGISTRY, "new.lan");
    let targets: Vec<(&str, bool)> =
        images.iter().map(|image| (image.target.as_str(), image.is_current)).collect();
    assert_eq!(
        targets,
        [
            ("new.lan/db@sha256:d", true),
            ("new.lan/web:1", true),
            ("new.lan/tool:latest", true),
            ("new.lan/web@sha256:b", false)
        ]
    );
}
