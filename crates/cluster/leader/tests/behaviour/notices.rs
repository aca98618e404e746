//! Notices about data: when they appear, who sees them, and their dismissal.

use crate::{
    access::refuse,
    data_records::{DB, PATH, VOLUME, create_service, write, write_image_volume},
    volume_backups::{self, create_world, record},
    world::{World, spec::replicated},
};
use wharf_model::ServiceSpec;
use wharf_replicated::{access::Rights, command::Command, notices::list_notices};

fn apply(world: &mut World, stack: &str, name: &str, service: ServiceSpec) {
    world.apply(stack, vec![(name, service)]).unwrap();
    world.run_for(60_000);
}

fn remove_stack(world: &mut World, stack: &str) {
    world.request(Command::RemoveStack { stack: stack.to_owned() }).unwrap();
    world.run_for(60_000);
}

fn list_visible(world: &World, rights: &Rights, stack: &str) -> Vec<String> {
    let notices = list_notices(&world.state, rights, stack);
    notices.into_iter().filter_map(|notice| Some(notice.id?.to_string())).collect()
}

fn list_ids(world: &World) -> Vec<String> {
    list_visible(world, &Rights::ADMIN, "")
}

fn dismiss(id: &str) -> Command {
    Command::DismissNotice { id: id.parse().unwrap() }
}

#[test]
fn data_that_was_left_behind_is_a_notice_until_it_is_dismissed() {
    for source in [VOLUME, PATH] {
        let id = format!("left-behind:{source}");
        let mut world = World::at_newest_level(1);
        apply(&mut world, "shop", "db", create_service("db:1", source));
        write(&mut world, DB);
        apply(&mut world, "shop", "postgres", create_service("db:1", source));
        assert!(list_ids(&world).is_empty(), "the renamed service has {source}");
        assert!(world.request(dismiss(&id)).is_err());

        apply(&mut world, "shop", "postgres", replicated("db:1", 1));
        assert_eq!(list_ids(&world), [id.as_str()]);
        assert_eq!(refuse(&world, &dismiss(&id)), "");
        world.request(dismiss(&id)).unwrap();
        assert!(list_ids(&world).is_empty());
        world.recreate_replica();

        apply(&mut world, "shop", "postgres", create_service("db:1", source));
        apply(&mut world, "shop", "postgres", replicated("db:1", 1));
        assert_eq!(list_ids(&world), [id.as_str()], "it was left behind again");
    }
}

#[test]
fn data_that_a_service_only_reads_is_not_left_behind() {
    for (written, read, is_left) in [(VOLUME, VOLUME, false), (PATH, PATH, false), (PATH, "/srv", true)] {
        let mut world = World::at_newest_level(1);
        apply(&mut world, "shop", "db", create_service("db:1", written));
        write(&mut world, DB);
        let mut reader = create_service("db:1", read);
        reader.template.container.mounts[0].read_only = true;
        apply(&mut world, "shop", "db", reader);
        assert_eq!(list_ids(&world).len(), usize::from(is_left), "{written}, then {read}");
    }
}

#[test]
fn the_data_of_a_removed_stack_is_a_notice_only_beside_a_successor() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, "shop", "db", create_service("db:1", VOLUME));
    write(&mut world, DB);
    remove_stack(&mut world, "shop");
    apply(&mut world, "blog", "db", create_service("other:1", "blog_data"));
    assert!(list_ids(&world).is_empty());
    apply(&mut world, "store", "db", create_service("db:2", "store_data"));
    assert_eq!(list_ids(&world), ["left-behind:shop_data"]);
}

#[test]
fn users_see_and_dismiss_only_the_notices_of_their_stacks() {
    let rights: Rights = ["deploy:shop".parse().unwrap()].into_iter().collect();
    for source in ["blog_data", PATH] {
        let mut world = World::at_newest_level(1);
        apply(&mut world, "blog", "db", create_service("db:1", source));
        write(&mut world, "blog/db");
        apply(&mut world, "blog", "db", replicated("db:1", 1));
        assert_eq!(list_visible(&world, &Rights::ADMIN, "blog").len(), 1);
        assert!(list_visible(&world, &Rights::ADMIN, "shop").is_empty());
        assert!(
            list_visible(&world, &rights, "").is_empty() && list_visible(&world, &rights, "blog").is_empty()
        );
        assert_ne!(refuse(&world, &dismiss(&format!("left-behind:{source}"))), "");
    }
}

#[test]
fn an_old_backup_does_not_hide_that_the_schedule_has_ended() {
    let mut world = create_world();
    world.run_for(60_000);
    volume_backups::apply(&mut world, "shop", "@hourly", "password").unwrap();
    record(&mut world, /* due */ None, Some("1"));
    assert!(list_ids(&world).is_empty());

    apply(&mut world, "shop", "web", replicated("web:1", 1));
    apply(&mut world, "part", "db", create_service("db:1", VOLUME));
    assert_eq!(list_visible(&world, &Rights::ADMIN, "part"), ["backups-ended:shop_data"]);
    volume_backups::apply(&mut world, "shop", "@hourly", "password").unwrap();
    assert!(list_ids(&world).is_empty());
}

#[test]
fn a_service_that_its_image_binds_to_a_node_is_a_notice() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, "shop", "db", replicated("db:1", 1));
    assert!(list_ids(&world).is_empty());
    write_image_volume(&mut world);
    assert_eq!(list_ids(&world), ["bound-to-node:shop_db_data-1"]);

    let mut disposable = replicated("db:1", 1);
    disposable.template.container.disposable_paths.insert("/data".to_owned());
    apply(&mut world, "shop", "db", disposable);
    assert_eq!(list_ids(&world), ["left-behind:shop_db_data-1"], "it would come back without the key");
}

#[test]
fn what_replicas_have_left_is_a_notice_while_their_stack_goes_on() {
    let mut world = World::at_newest_level(1);
    let held = ["shop_db_data-1", "shop_other-1"].map(str::to_owned).to_vec();
    let node = world.node(0);
    world.propose(Command::ReportVolumes { node, held: Some(held) }).unwrap();
    assert!(list_ids(&world).is_empty());
    for name in ["db", "renamed"] {
        apply(&mut world, "shop", name, replicated("db:1", 2));
        assert_eq!(list_visible(&world, &Rights::ADMIN, "shop"), ["left-behind:shop_db_data-1"]);
    }
    world.request(dismiss("left-behind:shop_db_data-1")).unwrap();
    assert!(list_ids(&world).is_empty());
}
