//! Which data a point has, and which of it returns.

use super::*;
use wharf_model::{Port, VolumeSpec};

fn add(mut spec: StackSpec, name: &str, service: ServiceSpec) -> StackSpec {
    spec.services.insert(name.to_owned(), join_network(service));
    spec
}

fn publish(service: ServiceSpec, target: u16) -> ServiceSpec {
    modify(service, |own| own.template.container.ports = vec![Port { target, ..host_port(target) }])
}

fn forget_dependency(spec: StackSpec) -> StackSpec {
    edit(spec, "app", |app| app.depends_on.clear())
}

/// Adds a second application with its own database and worker.
fn add_blog(spec: StackSpec, image: &str) -> StackSpec {
    let blog =
        add_dependency(publish(create_writer(image, "shop_posts"), 8081), "blogdb", Condition::Started);
    let mailer = add_dependency(create_writer("mailer:1", "shop_mails"), "blogdb", Condition::Started);
    add(add(add(spec, "blog", blog), "blogdb", create_writer("db:1", "shop_blogdb")), "mailer", mailer)
}

/// Updates the application in a stack that `adapt` changes, and takes that back.
fn update_and_return(adapt: impl Fn(StackSpec) -> StackSpec) -> (RestorePoint, ReturnPlan) {
    let mut world = create_world(1);
    apply(&mut world, adapt(create_wiki("wiki:1")));
    apply(&mut world, adapt(create_wiki("wiki:2")));
    let point = get_point(&world);
    let plan = return_to(&mut world, None);
    assert_eq!(world.running_images("shop/app"), ["wiki:1"]);
    (point, plan)
}

#[test]
fn a_database_outside_of_depends_on_returns_but_not_unasked() {
    let (point, plan) = update_and_return(forget_dependency);
    assert_eq!(point.obstacle, Some(ReturnObstacle::Undeclared("db".to_owned())));
    assert_eq!(name_all(&plan.data), ["shop_db", "shop_uploads"]);

    let without_uploads =
        |spec| edit(forget_dependency(spec), "app", |app| app.template.container.mounts.clear());
    assert_eq!(name_all(&update_and_return(without_uploads).1.data), ["shop_db"]);
}

#[test]
fn neither_a_port_nor_a_tool_makes_a_database_another_application() {
    let with_port =
        |spec| add(forget_dependency(spec), "db", publish(create_writer("db:1", "shop_db"), 5432));
    let add_front = |spec, image: &str| {
        let front = add_dependency(publish(replicated(image, 1), 8082), "db", Condition::Started);
        add(forget_dependency(spec), "front", front)
    };
    let with_tool = |spec| add_front(spec, "adminer:4");
    let with_variable = |spec| {
        edit(add_front(spec, "reports:1"), "app", |app| {
            let url = "postgres://wiki:word@db:5432/wiki".to_owned();
            app.template.container.environment.insert("DATABASE".to_owned(), url);
        })
    };
    for (_, plan) in [update_and_return(with_port), update_and_return(with_tool)] {
        assert_eq!(name_all(&plan.data), ["shop_db", "shop_uploads"]);
    }
    let (_, plan) = update_and_return(with_variable);
    assert_eq!(name_all(&plan.data), ["shop_db", "shop_uploads"]);
    assert_eq!(Vec::from_iter(&plan.losers), ["app", "db", "front"]);
}

#[test]
fn the_data_of_another_application_is_kept_but_does_not_return() {
    for has_dependency in [true, false] {
        let adapt = |spec| add_blog(if has_dependency { spec } else { forget_dependency(spec) }, "blog:1");
        let (point, plan) = update_and_return(adapt);
        assert_eq!(point.data.len(), 5);
        assert_eq!(name_all(&plan.data), ["shop_db", "shop_uploads"]);
        assert_eq!(name_all(&plan.spared), ["shop_blogdb", "shop_mails", "shop_posts"]);
        assert_eq!(Vec::from_iter(&plan.losers), ["app", "db"]);
        assert!(plan.left.is_empty());
    }
}

#[test]
fn a_return_stops_no_service_of_another_application() {
    let mut world = create_world(1);
    apply(&mut world, add_blog(create_wiki("wiki:1"), "blog:1"));
    let list_tasks =
        |world: &World| ["blog", "blogdb", "mailer"].map(|own| world.running(&format!("shop/{own}"))[0].id);
    let tasks = list_tasks(&world);
    apply(&mut world, add_blog(create_wiki("wiki:2"), "blog:1"));
    return_to(&mut world, None);
    assert_eq!(list_tasks(&world), tasks);
}

#[test]
fn a_return_past_the_update_of_another_application_has_its_data_too() {
    let mut world = create_world(1);
    for (wiki, blog) in [("wiki:1", "blog:1"), ("wiki:2", "blog:1"), ("wiki:2", "blog:2")] {
        apply(&mut world, add_blog(create_wiki(wiki), blog));
    }
    let plan = return_to(&mut world, Some(1));
    assert_eq!((plan.data.len(), plan.left.len()), (5, 0));
    assert_eq!(
        [world.running_images("shop/app"), world.running_images("shop/blog")],
        [["wiki:1"], ["blog:1"]]
    );
}

#[test]
fn a_server_without_data_takes_no_data_of_others_back() {
    let create = |image: &str| add(create_wiki("wiki:1"), "docs", publish(replicated(image, 1), 8083));
    let mut world = create_world(1);
    apply(&mut world, create("docs:1"));
    apply(&mut world, create("docs:2"));
    assert_eq!(get_point(&world).obstacle, Some(ReturnObstacle::NoOwnData));
    let refusal = plan_return(&world.state, "shop", None).unwrap_err().to_string();
    assert!(refusal.contains("no data of their own"), "{refusal}");
}

#[test]
fn a_write_that_no_node_has_reported_yet_is_in_the_point() {
    let mut world = create_world(1);
    world.agents.values_mut().for_each(|agent| agent.finding = Some(DataFinding::Unwritten));
    apply(&mut world, create_wiki("wiki:1"));
    let point = preview_point(&world.state, &to_command(create_wiki("wiki:2"))).unwrap();
    assert_eq!((point.data.len(), &point.obstacle), (2, &Some(ReturnObstacle::Unwritten)));
}

#[test]
fn a_volume_that_its_key_leaves_out_is_left_behind() {
    let exclude = |mut spec: StackSpec| {
        let labels = [(RESTORE_POINT_LABEL.to_owned(), "false".to_owned())].into();
        spec.volumes.insert("shop_uploads".to_owned(), VolumeSpec { labels, ..VolumeSpec::default() });
        spec
    };
    let (point, plan) = update_and_return(exclude);
    assert_eq!(point.gaps, [(DataId::parse("shop_uploads"), Gap::Excluded)]);
    assert_eq!((name_all(&plan.data), name_all(&plan.left)), (vec!["shop_db"], vec!["shop_uploads"]));
}

#[test]
fn the_same_path_on_the_node_of_another_stack_is_other_data() {
    let mut world = create_world(2);
    let create = |world: &World, image: &str, index: usize| {
        let constraint = format!("node.hostname=={}", world.state.node_name(world.node(index)));
        modify(create_writer(image, "/srv/db"), |own| {
            own.template.placement.constraints = vec![constraint.parse().unwrap()];
        })
    };
    for (stack, image, index) in [("prod", "db:1", 0), ("shop", "db:1", 1), ("shop", "db:2", 1)] {
        world.apply(stack, vec![("db", create(&world, image, index))]).unwrap();
        world.run_for(MINUTE);
    }
    assert_eq!(Vec::from_iter(get_point(&world).data.iter().map(|entry| entry.node)), [world.node(1)]);
    let running = world.running("prod/db")[0].id;
    return_to(&mut world, None);
    assert_eq!(world.running("prod/db")[0].id, running);
}
