//! The versions that `wharf outdated` names, and the warning about a new major version of a database.

use crate::world::{World, spec::replicated};
use wharf_leader::image_updates::{find_major_upgrade, select_higher_tags};
use wharf_model::{StackSpec, level::Level, versions::list_specific_tags};
use wharf_replicated::{command::Command, named_versions::find_named_version};

#[test]
fn only_a_higher_major_version_of_a_database_gets_a_warning() {
    let cases = [
        (("postgres:17.2-alpine", ""), ("postgres:18.0-alpine", ""), true),
        (("postgres:17.2", ""), ("postgres:17.4", ""), false),
        (("postgres:18", ""), ("postgres:17", ""), false),
        (("postgres:9.5", ""), ("postgres:9.6", ""), true),
        (("postgres:16", ""), ("postgis/postgis:17-3.5", ""), true),
        (("postgres", "17.4"), ("postgres", "18.0"), true),
        (("postgres", ""), ("postgres", "18.0"), false),
        (("pgvector/pgvector:0.8.0-pg16", ""), ("pgvector/pgvector:pg17", ""), true),
        (("ankane/pgvector", "15.4"), ("ankane/pgvector", "16.1"), true),
        (("mysql:8", "8.0.40"), ("mysql:8", "8.4.3"), true),
        (("mysql:8", ""), ("mysql:9", ""), true),
        (("mysql:8", ""), ("mysql:8.4", ""), false),
        (("mysql:8.0", ""), ("mariadb:11.4", ""), false),
        (("redis:7.2", ""), ("redis:7.4", ""), false),
        (("nginx:1", ""), ("nginx:2", ""), false),
    ];
    for (before, after, is_warned) in cases {
        assert_eq!(find_major_upgrade([before, after]).is_some(), is_warned, "{before:?} {after:?}");
    }
}

#[test]
fn an_image_does_not_get_the_version_of_its_base() {
    let labels = [("ref.name", "ubuntu"), ("version", "24.04")];
    let labels =
        labels.map(|(name, value)| (format!("org.opencontainers.image.{name}"), value.to_owned())).into();
    let environment = ["GOSU_VERSION=1.17", "MARIADB_VERSION=1:11.4.2+maria~ubu2404"].map(str::to_owned);
    let versions =
        ["mariadb:11", "wiki:2", "ubuntu"].map(|image| find_named_version(image, &labels, &environment));
    assert_eq!(versions, ["11.4.2", "", "24.04"]);
}

#[test]
fn an_image_names_the_version_of_its_own_program() {
    // Each has its labels and its variables. `~` stands for the beginning of the standard labels.
    for (image, labels, variables, expected) in [
        ("mongo:8", "~version=24.04", "GOSU_VERSION=1.19 MONGO_MAJOR=8.0 MONGO_VERSION=8.0.38", "8.0.38"),
        ("mongo", "~version=26.04 ~title=ubuntu", "MONGO_VERSION=9.0.8", "9.0.8"),
        ("postgres", "", "PG_MAJOR=17 PG_VERSION=17.4-1.pgdg120+2", "17.4"),
        ("postgis/postgis", "", "PG_VERSION=17.4-1.pgdg110+2 POSTGIS_VERSION=3.6.1+dfsg-1", "17.4"),
        ("postgis/postgis", "~version=3.6.1", "POSTGIS_VERSION=3.6.1", ""),
        ("pgvector/pgvector:pg17", "", "PG_VERSION=17.4-1.pgdg120+2", "17.4"),
        ("bitnami/postgresql", "~version=16.10", "APP_VERSION=16.10", "16.10"),
        ("mysql", "", "MYSQL_VERSION=8.4.3-1.el9 MYSQL_SHELL_VERSION=8.4.1-1.el9", "8.4.3"),
        ("mariadb", "~version=11.4.2", "MARIADB_VERSION=1:11.4.2+maria~ubu2404", "11.4.2"),
        ("redis", "", "REDIS_VERSION=8.10.3", "8.10.3"),
        ("valkey/valkey", "", "VALKEY_VERSION=8.1.1", "8.1.1"),
        ("elasticsearch", "~version=8.17.0 ~title=Elasticsearch ~ref.name=ubuntu", "", "8.17.0"),
        ("opensearchproject/opensearch", "org.label-schema.version=2.19.0", "", "2.19.0"),
        ("influxdb", "", "INFLUXDB_VERSION=2.7.11 INFLUX_CLI_VERSION=2.7.5", "2.7.11"),
        ("couchdb", "", "COUCHDB_VERSION=3.5.3", "3.5.3"),
        ("cassandra", "~version=22.04", "JAVA_VERSION=jdk-17.0.13+11 CASSANDRA_VERSION=5.0.2", "5.0.2"),
        ("wiki", "~version=24.04", "", ""),
        ("wiki", "~version=24.04 ~title=Wiki", "", "24.04"),
        ("wiki", "~version=2.4", "WIKI_VERSION=latest", "2.4"),
    ] {
        let pairs = labels.split(' ').filter_map(|label| label.split_once('='));
        let labels =
            pairs.map(|(name, value)| (name.replace('~', "org.opencontainers.image."), value.to_owned()));
        let variables = Vec::from_iter(variables.split(' ').map(str::to_owned));
        assert_eq!(
            find_named_version(image, &labels.collect(), &variables),
            expected,
            "{image} {variables:?}"
        );
    }
}

#[test]
fn few_tags_are_named() {
    let successors = ["2021.12", "19.0", "18.1", "17.4", "17.3"].map(str::to_owned);
    assert_eq!(select_higher_tags("17.2", &successors), ["17.4", "19.0"]);
    assert_eq!(select_higher_tags("17.2", &successors[3..]), ["17.4"]);
    assert_eq!(select_higher_tags("2021.1", &successors[..1]), ["2021.12"]);
    let tags = ["2", "2.3", "2.4", "2.4.0", "2.4-alpine", "3.0"];
    assert_eq!(list_specific_tags("2", tags), ["2.4.0", "2.4", "2.3"]);
    assert_eq!(list_specific_tags("2-alpine", tags), ["2.4-alpine"]);
}

#[test]
fn an_image_from_before_the_pins_is_marked_until_its_file_names_the_digest() {
    let image = "wiki:2@sha256:a";
    let mut world = World::new();
    world.propose(Command::RaiseLevel { to: Level::EIGHTH }).unwrap();
    world.apply("wiki", vec![("app", replicated(image, 1))]).unwrap();
    world.propose(Command::RaiseLevel { to: Level::NINTH }).unwrap();
    assert_eq!(world.service("wiki/app").image_before_pins.as_deref(), Some(image));

    let mut pinned = replicated(image, 1);
    pinned.rollback_hints.is_pinned = true;
    world.apply("wiki", vec![("app", pinned)]).unwrap();
    assert_eq!(world.service("wiki/app").image_before_pins, None);
}

#[test]
fn the_image_of_an_old_client_may_be_pinned() {
    let image = "wiki:2@sha256:a";
    for hides_pins in [false, true] {
        let mut world = World::at_newest_level(1);
        let services = [("app".to_owned(), replicated(image, 1))].into();
        let spec = StackSpec { name: "wiki".to_owned(), services, hides_pins, ..StackSpec::default() };
        world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
        assert_eq!(world.service("wiki/app").image_before_pins.as_deref(), hides_pins.then_some(image));
    }
}
