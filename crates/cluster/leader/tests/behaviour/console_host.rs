//! The route of the console's host name, and the logins of browsers.

use crate::{route_settings::change_settings, routes::create_stack, world::World};
use std::collections::BTreeSet;
use wharf_leader::routing::{Routing, certificates::list_wanted};
use wharf_model::{
    AccessKind, AccessValue, Account, AccountKind, AccountSecret, ConsoleSession, HolderRole, Issuer,
};
use wharf_replicated::{command::Command, state::Outcome};
use wharf_routes::{step::Step, table::CONSOLE_STACK};

fn set_host(world: &mut World, host: &str) {
    change_settings(world, |settings| settings.console_host = host.to_owned());
}

fn open(world: &mut World, hash: &str, is_link: bool, link: Option<&str>) -> Outcome {
    world.now = world.now.plus_millis(1);
    let role = HolderRole::User;
    let holder = "ann".to_owned();
    let expires = world.now.plus_millis(1000);
    let session = ConsoleSession { hash: hash.to_owned(), role, holder, expires, is_link };
    world.propose(Command::OpenConsoleSession { session, link: link.map(str::to_owned) })
}

fn exists(world: &World, hash: &str) -> bool {
    world.state.console_session(hash, world.now).is_some()
}

#[test]
fn no_route_gets_the_requests_for_the_console() {
    let mut world = World::at_newest_level(1);
    set_host(&mut world, "wharf.shop.org");
    let labels =
        "~routers.r.rule=Host(`wharf.shop.org`) && PathPrefix(`/login`)\n~routers.r.priority=1000000000";
    world.request(create_stack("shop", labels)).unwrap();
    let routing = Routing::derive(&world.state);
    assert!(matches!(routing.table.routes[0].steps[..], [_, Step::LimitInFlight { amount: 64, .. }]));
    assert_eq!(routing.find_shadows()[1].map(|route| &*route.stack), Some(CONSOLE_STACK));
    assert!(
        list_wanted(&world.state, &routing, world.now)
            .contains_key(&(Issuer::Acme, "wharf.shop.org".to_owned()))
    );
}

#[test]
fn a_link_works_once_and_logins_are_bounded() {
    let mut world = World::at_newest_level(1);
    assert!(open(&mut world, "link", true, None).is_err());
    set_host(&mut world, "wharf.test");
    open(&mut world, "link", true, None).unwrap();
    open(&mut world, "first", false, Some("link")).unwrap();
    assert!(open(&mut world, "second", false, Some("link")).is_err());
    // A login cannot be exchanged for a longer one.
    assert!(open(&mut world, "second", false, Some("first")).is_err());
    for number in 1..=20 {
        assert!(exists(&world, "first"));
        open(&mut world, &number.to_string(), false, None).unwrap();
    }
    assert!(!exists(&world, "first") && exists(&world, "1"));
    world.recreate_replica();

    let before = world.state.snapshot_item_count();
    world.now = world.now.plus_millis(1000);
    assert!(!exists(&world, "20"));
    open(&mut world, "last", false, None).unwrap();
    assert_eq!(world.state.snapshot_item_count(), before - 19);
}

#[test]
fn logins_end_with_the_host_name_and_with_a_restore() {
    let mut world = World::at_newest_level(1);
    set_host(&mut world, "wharf.test");
    open(&mut world, "first", false, None).unwrap();
    change_settings(&mut world, |settings| settings.options.max_body = 1);
    assert!(exists(&world, "first"));
    set_host(&mut world, "other.test");
    assert!(!exists(&world, "first"));
    open(&mut world, "second", false, None).unwrap();
    world.restore_backup(world.state.clone());
    assert!(!exists(&world, "second"));
}

#[test]
fn the_reset_of_a_token_ends_its_logins() {
    let mut world = World::at_newest_level(1);
    set_host(&mut world, "wharf.shop.org");
    let store = |world: &mut World, hash: &str| {
        let account = Account {
            id: "ann".into(),
            kind: AccountKind::Token,
            grants: Vec::new(),
            groups: BTreeSet::new(),
            expires: None,
            secret: Some(AccountSecret { hash: hash.to_owned(), expires: None, issued: None }),
            provider: String::new(),
            addresses: Vec::new(),
        };
        let expected_version =
            world.state.access_record(AccessKind::Account, "ci").map_or(0, |record| record.version);
        let value = Box::new(AccessValue::Account(account));
        world.request(Command::StoreAccess { name: "ci".to_owned(), value, expected_version }).unwrap();
    };
    store(&mut world, "first");
    open(&mut world, "cookie", false, None).unwrap();
    store(&mut world, "first");
    assert!(exists(&world, "cookie"));
    store(&mut world, "second");
    assert!(!exists(&world, "cookie"));
}
