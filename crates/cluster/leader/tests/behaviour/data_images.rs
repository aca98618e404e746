//! Written data keeps its outside image, and an automatic update does nothing to it but change the image.

use crate::{
    data_rollbacks::{create_world, create_writer},
    world::{World, spec::modify},
};
use wharf_leader::{
    data_effects::{DeclaredVolumes, apply_command, list_data_effects},
    image_updates::{Stage, assess, create_update, find_data_obstacle, find_due_image, keep_followed_images},
    intent::list_data_images,
};
use wharf_model::{DataFinding, ImageCheckResult, ImagePolicy, PullPolicy, ServiceSpec, StackSpec};
use wharf_replicated::command::Command;

fn start(finding: DataFinding, db: ServiceSpec) -> World {
    let mut world = create_world(finding);
    world.apply("shop", vec![("db", db)]).unwrap();
    world.run_for(60_000);
    world
}

/// Returns the image that a service keeps if the stack is applied with only this one.
fn find_kept(world: &World, name: &str, wanted: ServiceSpec) -> Option<String> {
    let services = [(name.to_owned(), wanted)].into();
    let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
    list_data_images(&world.state, &spec).remove(name)
}

#[test]
fn written_data_keeps_its_image_after_a_rename_and_after_down_until_the_tag_changes() {
    for source in ["shop_data", "/srv/db"] {
        let mut world = start(DataFinding::Written, create_writer("db:latest@old", source));
        for is_down in [false, true] {
            for name in ["db", "postgres"] {
                let find = |image: &str| find_kept(&world, name, create_writer(image, source));
                assert_eq!(
                    find("db:latest@new").as_deref(),
                    Some("db:latest@old"),
                    "{source} {name} {is_down}"
                );
                assert_eq!((find("db:latest@old"), find("db:18@new")), (None, None));
            }
            if !is_down {
                world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
                world.run_for(60_000);
            }
        }
    }
}

#[test]
fn neither_down_nor_a_rename_undoes_an_automatic_update_of_written_data() {
    let follow = |image: &str| {
        let policy = ImagePolicy { follow: "1.x".to_owned(), ..ImagePolicy::default() };
        modify(create_writer(image, "shop_data"), |spec| spec.image_policy = Some(Box::new(policy)))
    };
    let mut world = start(DataFinding::Written, follow("db:1.2@new"));
    let choose = |world: &World, name: &str, image: &str| {
        let services = [(name.to_owned(), follow(image))].into();
        let mut spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
        keep_followed_images(&world.state, &mut spec);
        spec.services[name].template.container.image.clone()
    };
    assert_eq!(choose(&world, "postgres", "db:1.1@old"), "db:1.2@new");
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_for(60_000);
    assert_eq!(choose(&world, "db", "db:1.1@old"), "db:1.2@new");
    assert_eq!(choose(&world, "db", "db:1.3@newer"), "db:1.3@newer");
}

#[test]
fn a_service_that_changes_its_mount_gets_the_image_of_the_data_there() {
    for [first, second, third] in [["shop_one", "shop_two", "shop_new"], ["/srv/one", "/srv/two", "/srv/new"]]
    {
        let mut world = start(DataFinding::Written, create_writer("db:latest@old", first));
        world.apply("shop", vec![("db", create_writer("db:latest@present", second))]).unwrap();
        world.run_for(60_000);
        let find = |source| find_kept(&world, "db", create_writer("db:latest@new", source));
        assert_eq!(find(first).as_deref(), Some("db:latest@old"));
        // The user may have copied the data to the new place.
        assert_eq!(find(third).as_deref(), Some("db:latest@present"));
    }
}

#[test]
fn unwritten_data_holds_no_image() {
    let world = start(DataFinding::Unwritten, create_writer("db:latest@old", "shop_data"));
    assert_eq!(find_kept(&world, "db", create_writer("db:latest@new", "shop_data")), None);
    assert_eq!(find_kept(&world, "db", create_writer("db:latest@new", "shop_empty")), None);
    // Only a service that has written data may have had it copied to its new mount.
    let world = start(DataFinding::Written, create_writer("db:latest@old", "shop_data"));
    assert_eq!(find_kept(&world, "other", create_writer("db:latest@new", "shop_empty")), None);
}

#[test]
fn an_image_follows_its_tag_if_it_is_the_users_own_or_the_file_says_so() {
    let is_kept = |repository: &str, change: fn(&mut ServiceSpec)| {
        let mut world = start(DataFinding::Written, create_writer(&format!("{repository}@old"), "shop_data"));
        let (host, cache) = ("own:5000".to_owned(), Some(true));
        world
            .propose(Command::SetRegistry { host, mirrors: None, plain_http: None, default: None, cache })
            .unwrap();
        let (host, default) = ("other:5000".to_owned(), Some(true));
        world
            .propose(Command::SetRegistry { host, mirrors: None, plain_http: None, default, cache: None })
            .unwrap();
        find_kept(&world, "db", modify(create_writer(&format!("{repository}@new"), "shop_data"), change))
            .is_some()
    };
    assert!(!is_kept("own:5000/shop/app", |_| ()));
    assert!(is_kept("own:5000/docker.io/library/db", |_| ()), "the cache has only copied it");
    assert!(is_kept("other:5000/shop/app", |_| ()), "the default registry may be a mirror");
    assert!(!is_kept("db", |spec| spec.rollback_hints.is_built = true));
    assert!(!is_kept("db", |spec| spec.template.container.pull_policy = PullPolicy::Always));
    assert!(!is_kept("db", |spec| spec.image_policy = Some(Box::default())));
}

#[test]
fn an_automatic_update_to_an_image_with_another_volume_waits_for_a_person() {
    let db = modify(create_writer("db:1@old", "shop_data"), |spec| spec.image_policy = Some(Box::default()));
    let mut world = start(DataFinding::Written, db);
    let record = |world: &mut World, news| {
        let db = world.service("shop/db");
        world.propose(Command::RecordImageNews { service: db.id, version: db.version, news }).unwrap();
    };
    record(&mut world, ImageCheckResult::Found(vec!["db:1@new".to_owned()]));
    let update = create_update(&world.state, world.service("shop/db"), "db:1@new").unwrap();
    let after = apply_command(&world.state, &update).unwrap();
    let judge = |declared: &DeclaredVolumes| {
        let effects = list_data_effects(&world.state, &after, "shop", declared);
        find_data_obstacle(&world.state, &effects, "shop", declared)
    };
    let find_obstacle = |path: &str| {
        let images = [("db:1@old", "/data"), ("db:1@new", path)];
        let declared =
            DeclaredVolumes::from(images.map(|(image, path)| (image.to_owned(), vec![path.to_owned()])));
        judge(&declared)
    };
    assert_eq!(find_obstacle("/data"), None);
    assert!(judge(&DeclaredVolumes::new()).is_some());
    let obstacle = find_obstacle("/other").unwrap();
    record(&mut world, obstacle);
    world.recreate_replica();
    let db = world.service("shop/db");
    assert_eq!(find_due_image(&world.state, db, world.now), None);
    let assessment = assess(&world.state, db, world.now).unwrap();
    assert!(assessment.stage == Stage::Blocked && assessment.message.contains("/other"), "{assessment:?}");
    assert_eq!(assessment.remedy.unwrap().commands[0].to_string(), "wharf update shop/db --image db:1@new");
}

/// Lets `new.lan` stand in for `old.lan`, as a restore and `wharf registry replace` do.
pub(crate) fn replace_registry(world: &mut World) {
    let (host, mirrors) = ("old.lan".to_owned(), Some(vec!["new.lan".to_owned()]));
    world
        .request(Command::SetRegistry { host, mirrors, plain_http: None, default: None, cache: None })
        .unwrap();
}

#[test]
fn written_data_keeps_its_image_when_its_registry_is_replaced() {
    let mut world = start(DataFinding::Written, create_writer("old.lan/db:1@old", "shop_data"));
    replace_registry(&mut world);
    for _ in 0..2 {
        let find = |image: &str| find_kept(&world, "db", create_writer(image, "shop_data"));
        assert_eq!(find("new.lan/db:1@new").as_deref(), Some("old.lan/db:1@old"));
        assert_eq!((find("new.lan/db:1@old"), find("other.lan/db:1@new")), (None, None));
        if world.state.stack("shop").is_some() {
            world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
            world.run_for(60_000);
        }
    }
}

#[test]
fn a_replaced_registry_undoes_no_automatic_update() {
    let follow = |image: &str| {
        let policy = ImagePolicy { follow: "1.x".to_owned(), ..ImagePolicy::default() };
        modify(create_writer(image, "shop_data"), |spec| spec.image_policy = Some(Box::new(policy)))
    };
    let mut world = start(DataFinding::Written, follow("old.lan/db:1.2@new"));
    replace_registry(&mut world);
    for name in ["db", "renamed"] {
        let services = [(name.to_owned(), follow("new.lan/db:1.1@old"))].into();
        let mut spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
        keep_followed_images(&world.state, &mut spec);
        assert_eq!(spec.services[name].template.container.image, "old.lan/db:1.2@new", "{name}");
    }
}
