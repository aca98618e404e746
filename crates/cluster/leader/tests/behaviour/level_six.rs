//! Notes of the manual on the step from feature level 5 to 6. Modules of single topics test further ones.

use crate::world::{
    World,
    spec::{modify, replicated},
};
use wharf_model::{
    Availability, DnsApi, DnsProvider, ExternalAccount, ProxyRecord, ProxySettings, RestartCondition,
    ids::Millis, level::Level,
};
use wharf_replicated::{
    access::{Rights, SocketUpdate, record_author},
    command::Command,
};

fn create_world(level: Level) -> World {
    let mut world = World::with_nodes(2);
    world.propose(Command::RaiseLevel { to: level }).unwrap();
    world
}

#[test]
fn a_service_without_restarts_leaves_a_lost_or_drained_node_only_below_the_sixth_level() {
    for (level, running) in [(Level::FIFTH, 1), (Level::SIXTH, 0)] {
        for is_lost in [false, true] {
            let mut world = create_world(level);
            let spec = modify(replicated("web:1", 1), |spec| {
                spec.template.restart.condition = RestartCondition::None;
            });
            world.apply("shop", vec![("web", spec)]).unwrap();
            world.run_until_idle();
            let node = world.running("shop/web")[0].node.unwrap();
            if is_lost {
                world.lose_node(node);
            } else {
                world
                    .request(Command::SetAvailability { node, availability: Availability::Drained })
                    .unwrap();
            }
            world.run_for(60_000);
            let elsewhere = world.running("shop/web").into_iter().filter(|task| task.node != Some(node));
            assert_eq!(elsewhere.count(), running, "level {level}, lost: {is_lost}");
        }
    }
}

#[test]
fn a_service_gets_the_roles_of_its_user_with_its_next_change() {
    let mut world = create_world(Level::FIFTH);
    let rights: Rights = ["deploy:shop".parse().unwrap()].into_iter().collect();
    let apply = |world: &mut World, image| {
        let mut spec = replicated(image, 1);
        record_author(&world.state, &rights, None, &mut spec, SocketUpdate::Whole);
        world.apply("shop", vec![("web", spec)]).unwrap();
    };
    apply(&mut world, "web:1");
    world.propose(Command::RaiseLevel { to: Level::SIXTH }).unwrap();
    assert!(world.service("shop/web").spec.author.is_admin());
    apply(&mut world, "web:2");
    assert!(!world.service("shop/web").spec.author.is_admin());
}

#[test]
fn new_settings_of_acme_need_the_sixth_level() {
    let find_level = |change: fn(&mut ProxySettings)| {
        let mut settings = ProxySettings::default();
        change(&mut settings);
        Command::StoreProxyRecord { record: ProxyRecord::Settings(settings.into()) }.level()
    };
    assert_eq!(find_level(|settings| settings.acme.email = "me@shop.test".to_owned()), Level::FIFTH);
    let level = find_level(|settings| {
        settings.acme.external_account = Some(ExternalAccount { id: "1".to_owned(), key: vec![1].into() });
    });
    assert_eq!(level, Level::SIXTH);
    let level = find_level(|settings| {
        settings.acme.dns = Some(DnsProvider {
            api: DnsApi::Rfc2136,
            url: String::new(),
            credentials: None,
            delay: Millis(0),
        });
    });
    assert_eq!(level, Level::SIXTH);
}
