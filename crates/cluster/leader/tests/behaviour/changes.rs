//! Changes of several services: their order, and what returns when one of them fails. In the simulated
//! cluster, containers of `job` images complete, and containers of `failing` images exit with an error.

use crate::{
    dependencies::add_dependency,
    world::{
        World,
        spec::{job, modify, replicated, restart_policy, with_volume},
    },
};
use std::collections::BTreeSet;
use wharf_leader::{
    image_updates::{Stage, assess, create_update, keep_followed_images, list_volumes_to_back_up},
    preview::preview,
};
use wharf_model::{
    BackupPolicy, Canary, Condition, FailureAction, ImagePolicy, Mode, NodeState, RestartCondition,
    RolloutState, Schedule, ServiceSpec, StackSpec, TaskState, VolumeSpec,
    ids::{Millis, NodeId},
};
use wharf_replicated::{command::Command, dependency::find_unmet, event::Event, state::State};

const MINUTE: u64 = 60_000;

fn apply(world: &mut World, services: Vec<(&str, ServiceSpec)>) {
    world.apply("shop", services).unwrap();
    world.run_for(MINUTE);
    world.recreate_replica();
}

fn request(world: &mut World, command: Command) {
    world.request(command).unwrap();
    world.run_for(MINUTE);
}

fn undo(service: &str) -> Command {
    Command::UndoRollout { service: service.parse().unwrap(), to: None }
}

fn list_images(world: &World) -> String {
    let services = world.state.services_of("shop");
    services.flat_map(|service| world.running_images(&service.name.to_string())).collect::<Vec<_>>().join(" ")
}

/// Returns the images of all tasks of a service that have ever got a node, in their order.
pub fn list_started_images(world: &World, name: &str) -> Vec<String> {
    let mut state = State::default();
    let mut images = Vec::new();
    for envelope in &world.log {
        for event in state.execute(envelope).1 {
            let Event::TaskPlaced { id, .. } = event else { continue };
            let task = state.task(id).unwrap();
            if state.service(task.service).unwrap().name.to_string() == name {
                images.push(state.template_of(task).unwrap().container.image.clone());
            }
        }
    }
    images
}

/// Returns a migration in both of its forms: as a job, and as Compose files usually declare it.
pub fn list_migrations(image: &str) -> [ServiceSpec; 2] {
    [job(image, 1, 1), replicated(image, 1)].map(|spec| {
        modify(spec, |spec| spec.template.restart = restart_policy(RestartCondition::OnFailure, 100, None))
    })
}

fn with_canary(spec: ServiceSpec) -> ServiceSpec {
    modify(spec, |spec| spec.canary = Some(Canary::default()))
}

fn with_rollback(spec: ServiceSpec) -> ServiceSpec {
    modify(spec, |spec| spec.update.failure_action = FailureAction::Rollback)
}

fn after(other: &str, image: &str) -> ServiceSpec {
    add_dependency(replicated(image, 1), other, Condition::Started)
}

fn create_scheduled_job(image: &str) -> ServiceSpec {
    let schedule = Some(Schedule { cron: "0 0 1 1 *".to_owned(), ..Schedule::default() });
    ServiceSpec { schedule, ..job(image, 1, 1) }
}

fn after_migration(spec: ServiceSpec) -> ServiceSpec {
    add_dependency(spec, "migrate", Condition::Completed)
}

#[test]
fn dependents_return_with_a_rejected_canary() {
    let create_stack = |api: &str, front: &str| {
        vec![("api", with_canary(replicated(api, 1))), ("front", after("api", front))]
    };
    let rejections: [fn(&mut World); 2] = [
        |world| request(world, undo("shop/api")),
        |world| {
            let canary = world.running("shop/api").pop().unwrap();
            let now = world.now;
            world.agents.get_mut(&canary.node.unwrap()).unwrap().fail(canary.id, now);
            world.run_for(MINUTE);
        },
    ];
    // The dependent is changed by the same command, or by a later one.
    for (reject, first_front) in
        rejections.into_iter().flat_map(|reject| [(reject, "front:2"), (reject, "front:1")])
    {
        let mut world = World::at_newest_level(2);
        apply(&mut world, create_stack("api:1", "front:1"));
        apply(&mut world, create_stack("api:2", first_front));
        let mut services = create_stack("api:2", "front:2");
        services.push(("new", after("front", "new:2")));
        apply(&mut world, services.clone());
        assert_eq!(list_images(&world), "api:1 api:2 front:1");
        reject(&mut world);
        assert_eq!(list_images(&world), "api:1 front:1");
        assert_eq!(list_started_images(&world, "shop/front"), ["front:1"]);
        assert_eq!(world.service("shop/front").rollout.as_ref().unwrap().state, RolloutState::RolledBack);
        assert_eq!(world.state.services().count(), 2, "the new service has never started, and is gone");

        apply(&mut world, services);
        request(&mut world, Command::PromoteRollout { service: "shop/api".parse().unwrap() });
        assert_eq!(list_images(&world), "api:2 front:2 new:2");
    }
}

#[test]
fn a_change_returns_as_a_whole_except_for_servers_that_may_have_converted_data() {
    let create_stack = |version: u32, web: &str, other: &str| {
        vec![
            ("auth", replicated(&format!("auth:{version}"), 1)),
            ("cache", replicated(&format!("cache:{version}"), 1)),
            ("db", with_volume(after("auth", &format!("db:{version}")))),
            ("other", replicated(other, 1)),
            ("web", with_canary(add_dependency(after("db", web), "cache", Condition::Healthy))),
        ]
    };
    let mut world = World::at_newest_level(2);
    apply(&mut world, create_stack(1, "web:1", "other:1"));
    apply(&mut world, create_stack(2, "web:2", "other:1"));
    // This change has nothing to do with the canary. The next one continues the first.
    apply(&mut world, create_stack(2, "web:2", "other:2"));
    apply(&mut world, create_stack(2, "failing:3", "other:2"));
    assert_eq!(list_images(&world), "auth:2 cache:1 db:2 other:2 web:1");
    let message = &world.service("shop/cache").rollout.as_ref().unwrap().message;
    assert!(message.contains("shop/web failed in the same release: the canary has ended"), "{message}");
}

/// Returns a stack in which the update of `api` waits for a user, while the other services finish theirs.
fn create_uneven_stack(api: u32, db: u32, web: &str) -> Vec<(&'static str, ServiceSpec)> {
    vec![
        ("api", with_canary(replicated(&format!("api:{api}"), 1))),
        ("db", with_volume(after("web", &format!("db:{db}")))),
        ("web", with_rollback(replicated(web, 1))),
    ]
}

#[test]
fn overlapping_changes_return_equally_far_whichever_service_fails() {
    for last_web in ["web:4", "failing:4"] {
        let mut world = World::at_newest_level(2);
        for (api, web) in (1..).zip(["web:1", "web:2", "web:3", last_web]) {
            apply(&mut world, create_uneven_stack(api, 1, web));
        }
        if last_web == "web:4" {
            request(&mut world, undo("shop/api"));
        }
        assert_eq!(list_images(&world), "api:1 db:1 web:1", "{last_web}");
    }
}

#[test]
fn overlapping_changes_undo_neither_a_separate_change_nor_converted_data() {
    let mut world = World::at_newest_level(2);
    for (version, web) in [(1, "web:1"), (2, "web:2"), (2, "web:2b"), (3, "failing:3")] {
        apply(&mut world, create_uneven_stack(version, version, web));
    }
    assert_eq!(list_images(&world), "api:1 db:2 web:2b");
}

#[test]
fn a_canary_during_an_unfinished_update_returns_as_far_as_its_dependency() {
    let create_stack = |api: &str, web| vec![("api", replicated(api, 1)), ("web", web)];
    let monitored = modify(after("api", "web:2"), |spec| spec.update.monitor = Millis(10 * MINUTE));
    let mut world = World::at_newest_level(2);
    apply(&mut world, create_stack("api:1", after("api", "web:1")));
    apply(&mut world, create_stack("api:2", monitored));
    apply(&mut world, create_stack("api:2", with_canary(after("api", "failing:3"))));
    assert_eq!(list_images(&world), "api:1 web:1");
}

#[test]
fn the_undo_of_a_completed_update_changes_no_other_service() {
    let create_stack =
        |api: &str, front: &str| vec![("api", replicated(api, 1)), ("front", after("api", front))];
    let mut world = World::at_newest_level(1);
    apply(&mut world, create_stack("api:1", "front:1"));
    apply(&mut world, create_stack("api:2", "front:2"));
    request(&mut world, undo("shop/front"));
    assert_eq!(list_images(&world), "api:2 front:1");
}

#[test]
fn a_rollback_neither_runs_a_job_nor_waits_for_one() {
    for form in 0..2 {
        let create_stack = |migration: &str, web: &str| {
            let web = with_rollback(after_migration(replicated(web, 1)));
            vec![("migrate", list_migrations(migration)[form].clone()), ("web", web)]
        };
        let mut world = World::at_newest_level(1);
        apply(&mut world, create_stack("job:1", "web:1"));
        apply(&mut world, create_stack("job:2", "failing:2"));
        assert_eq!(list_images(&world), "web:1");
        assert_eq!(world.service("shop/migrate").spec.template.container.image, "job:1");
        apply(&mut world, create_stack("job:1", "web:1b"));
        assert_eq!(list_images(&world), "web:1b");
        assert_eq!(list_started_images(&world, "shop/migrate"), ["job:1", "job:2"]);

        // The next attempt runs the migration again, and waits for it.
        world.apply("shop", create_stack("job:2", "web:2")).unwrap();
        while list_started_images(&world, "shop/migrate").len() < 3
            || world.tasks("shop/migrate").last().unwrap().status.state != TaskState::Complete
        {
            assert!(find_unmet(&world.state, world.service("shop/web")).is_some(), "form {form}");
            assert!(world.run_round(), "form {form}: {:#?}", world.tasks("shop/migrate"));
        }
        world.run_for(MINUTE);
        assert_eq!(list_images(&world), "web:2");

        // A migration that has begun is not cut off.
        apply(&mut world, create_stack("slow:3", "web:3"));
        request(&mut world, undo("shop/web"));
        assert_eq!(list_images(&world), "slow:3 web:2", "form {form}");
        assert_eq!(world.service("shop/web").rollout.as_ref().unwrap().state, RolloutState::RolledBack);
        assert_eq!(list_started_images(&world, "shop/migrate"), ["job:1", "job:2", "job:2", "slow:3"]);
    }
}

#[test]
fn the_previous_file_runs_no_job_again_while_the_update_is_unfinished() {
    for form in 0..2 {
        let create_stack = |migration: &str, web: &str| {
            vec![
                ("migrate", list_migrations(migration)[form].clone()),
                ("web", after_migration(replicated(web, 1))),
            ]
        };
        let mut world = World::at_newest_level(1);
        apply(&mut world, create_stack("job:1", "web:1"));
        apply(&mut world, create_stack("job:2", "web:2"));
        world.agents.values_mut().for_each(|agent| agent.connected = false);
        apply(&mut world, create_stack("job:3", "web:3"));
        world.agents.values_mut().for_each(|agent| agent.connected = true);
        apply(&mut world, create_stack("job:2", "web:2"));
        assert_eq!(list_images(&world), "web:2");
        assert_eq!(list_started_images(&world, "shop/migrate"), ["job:1", "job:2", "job:3"], "form {form}");
        assert_eq!(world.service("shop/web").rollout.as_ref().unwrap().state, RolloutState::Completed);
    }
}

#[test]
fn a_plan_says_that_a_migration_stays_behind() {
    let mut world = World::at_newest_level(1);
    world.apply("shop", create_followers(0)).unwrap();
    run_migrations(&mut world, TaskState::Complete);
    let mut services = world.state.list_declared_specs("shop");
    "app:1@b".clone_into(&mut services.get_mut("web").unwrap().template.container.image);
    let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
    let notes = preview(&world.state, &spec).unwrap().notes;
    assert!(
        notes.iter().any(|note| note.text.ends_with("wharf update shop/migrate --image app:1@b")),
        "{notes:?}"
    );
}

#[test]
fn a_global_job_that_was_rolled_back_runs_only_on_new_nodes_or_on_request() {
    let create_stack = |image: &str| vec![("job", ServiceSpec { mode: Mode::GlobalJob, ..job(image, 0, 0) })];
    let mut world = World::at_newest_level(1);
    apply(&mut world, create_stack("job:1"));
    apply(&mut world, create_stack("job:2"));
    request(&mut world, undo("shop/job"));
    assert_eq!(list_started_images(&world, "shop/job"), ["job:1", "job:2"]);
    assert!(!world.service("shop/job").rollout.as_ref().unwrap().is_automatic_rollback());
    world.add_node(1_000_000_000, 1_000);
    world.run_for(MINUTE);
    assert_eq!(list_started_images(&world, "shop/job").len(), 3);
    request(&mut world, Command::RestartService { service: "shop/job".parse().unwrap() });
    assert_eq!(list_started_images(&world, "shop/job").len(), 5);
}

#[test]
fn an_unchanged_service_starts_during_a_canary_and_after_a_failed_migration() {
    let create_stack = |api: &str, migration: &str, replicas: u32| {
        let front = modify(after_migration(after("api", "front:1")), |spec| {
            spec.mode = Mode::Replicated { replicas }
        });
        vec![
            ("api", with_canary(replicated(api, 1))),
            ("front", front),
            ("migrate", list_migrations(migration)[0].clone()),
        ]
    };
    let mut world = World::at_newest_level(2);
    apply(&mut world, create_stack("api:1", "job:1", 1));
    apply(&mut world, create_stack("api:2", "failing:2", 0));
    apply(&mut world, create_stack("api:2", "failing:2", 1));
    assert_eq!(list_images(&world), "api:1 api:2 front:1");

    // A migration that has never completed is still awaited.
    let mut world = World::at_newest_level(2);
    apply(&mut world, create_stack("api:1", "failing:1", 1));
    apply(&mut world, create_stack("api:1", "failing:2", 1));
    assert_eq!(list_images(&world), "api:1");
}

/// Returns a stack whose services have one image. Only the servers follow it. The migration comes first.
fn create_followers(form: usize) -> Vec<(&'static str, ServiceSpec)> {
    let follow = |spec| ServiceSpec { image_policy: Some(Box::default()), ..spec };
    let careful = ImagePolicy { min_age: Millis(24 * 60 * MINUTE), ..ImagePolicy::default() };
    vec![
        ("migrate", list_migrations("app:1@a")[form].clone()),
        ("other", ServiceSpec { image_policy: Some(Box::new(careful)), ..replicated("app:1@a", 1) }),
        ("web", follow(with_volume(after_migration(replicated("app:1@a", 1))))),
        ("worker", follow(after("web", "app:1@a"))),
    ]
}

/// Runs the cluster, and ends each task of the migration with `result` as soon as it runs.
fn run_migrations(world: &mut World, result: TaskState) {
    for _ in 0..10 {
        world.run_for(6_000);
        for task in world.running("shop/migrate") {
            let now = world.now;
            world.agents.get_mut(&task.node.unwrap()).unwrap().set_state(task.id, result, now);
        }
    }
}

fn update_image(world: &mut World, image: &str) {
    let command = create_update(&world.state, world.service("shop/web"), image).unwrap();
    world.propose(command).unwrap();
}

#[test]
fn a_new_image_runs_its_migration_first_and_the_file_does_not_undo_that() {
    for form in 0..2 {
        let mut world = World::at_newest_level(1);
        world.apply("shop", create_followers(form)).unwrap();
        run_migrations(&mut world, TaskState::Complete);
        update_image(&mut world, "app:1@b");
        world.run_for(MINUTE);
        assert_eq!(list_images(&world), "app:1@b app:1@a app:1@a app:1@a", "only the migration has begun");
        run_migrations(&mut world, TaskState::Complete);
        assert_eq!(list_images(&world), "app:1@a app:1@b app:1@b");

        let services =
            create_followers(form).into_iter().map(|(name, spec)| (name.to_owned(), spec)).collect();
        let mut spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
        keep_followed_images(&world.state, &mut spec);
        assert_eq!(spec.services["migrate"].template.container.image, "app:1@b");
    }
}

#[test]
fn a_new_image_returns_everywhere_if_its_migration_or_any_service_fails() {
    for (form, failing) in [(0, "shop/migrate"), (1, "shop/migrate"), (0, "shop/worker"), (1, "shop/worker")]
    {
        let mut world = World::at_newest_level(1);
        let mut services = create_followers(form);
        services[3].1.update.monitor = Millis(10 * MINUTE);
        // An outside image would stay on the volume of `web`.
        services[2].1.rollback_hints.is_built = true;
        world.apply("shop", services).unwrap();
        run_migrations(&mut world, TaskState::Complete);
        update_image(&mut world, "app:1@b");
        if failing == "shop/migrate" {
            run_migrations(&mut world, TaskState::Failed);
        } else {
            run_migrations(&mut world, TaskState::Complete);
            let task = world.running(failing).remove(0);
            let now = world.now;
            world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, now);
        }
        world.run_for(MINUTE);
        let case = format!("{form} {failing}: {:#?}", world.tasks("shop/migrate"));
        assert_eq!(list_images(&world), "app:1@a app:1@a app:1@a", "{case}");
        let migrations = list_started_images(&world, "shop/migrate");
        assert_eq!(BTreeSet::from_iter(&migrations[1..]), BTreeSet::from([&"app:1@b".to_owned()]), "{case}");
        let web = world.service("shop/web");
        assert!(web.image_history.skips("app:1@b"), "{case}");
        assert!(web.rollout.as_ref().unwrap().message.contains(failing), "{case} {:?}", web.rollout);
        assert_ne!(assess(&world.state, web, world.now).unwrap().stage, Stage::Updating);
        assert_eq!(web.rollout.as_ref().unwrap().find_failed_service(), Some(failing), "{case}");
        let cause = &world.service(failing).rollout.as_ref().unwrap().cause;
        assert!(matches!(cause, Some(wharf_model::RollbackCause::Task(..))), "{case}");
    }
}

#[test]
fn the_volume_of_a_migration_gets_a_backup_before_a_new_image() {
    let mut world = crate::volume_backups::create_world();
    crate::volume_backups::apply(&mut world, "shop", "@daily", "password").unwrap();
    world.run_for(1000);
    let mut services = world.state.list_declared_specs("shop");
    let web = ServiceSpec { image_policy: Some(Box::default()), ..after_migration(replicated("app:1@a", 1)) };
    services.insert("web".to_owned(), web);
    services.insert("migrate".to_owned(), with_volume(list_migrations("app:1@a")[0].clone()));
    let spec = world.state.complete_spec(world.state.stack("shop").unwrap(), services);
    request(&mut world, Command::ApplyStack { spec, expected_version: None });
    assert_eq!(list_volumes_to_back_up(&world.state, world.service("shop/web")).join(" "), "shop_data");
}

#[test]
fn the_database_of_a_migration_gets_a_backup_before_a_new_image() {
    let mut world = crate::volume_backups::create_world();
    crate::volume_backups::apply(&mut world, "shop", "@daily", "password").unwrap();
    let mut services = world.state.list_declared_specs("shop");
    let web = ServiceSpec { image_policy: Some(Box::default()), ..after_migration(replicated("app:1@a", 1)) };
    let [migration, _] = list_migrations("app:1@a");
    services.insert("web".to_owned(), web);
    services.insert("migrate".to_owned(), add_dependency(migration, "db", Condition::Healthy));
    let spec = world.state.complete_spec(world.state.stack("shop").unwrap(), services);
    request(&mut world, Command::ApplyStack { spec, expected_version: None });
    assert_eq!(list_volumes_to_back_up(&world.state, world.service("shop/web")).join(" "), "shop_data");
}

#[test]
fn an_update_does_not_complete_while_nobody_observes_its_task() {
    let disturbances: [fn(&mut World, NodeId); 3] = [
        World::lose_node,
        |world, node| world.set_node(node, NodeState::Unknown),
        |world, _| world.limits.leader_since = Some(world.now),
    ];
    for (number, disturb) in disturbances.into_iter().enumerate() {
        let mut world = World::at_newest_level(2);
        apply(&mut world, vec![("web", replicated("web:1", 1))]);
        let web = modify(replicated("web:2", 1), |spec| spec.update.monitor = Millis(5_000));
        world.apply("shop", vec![("web", web)]).unwrap();
        world.run_for(3_000);
        let node = world.running("shop/web")[0].node.unwrap();
        world.now = world.now.plus_millis(3_000);
        disturb(&mut world, node);
        world.run_for(2_000);
        assert!(world.service("shop/web").has_open_update(), "disturbance {number}");
        world.return_node(node);
        world.run_for(MINUTE);
        assert!(!world.service("shop/web").has_open_update(), "disturbance {number}");
    }
}

#[test]
fn a_file_gives_no_service_the_image_for_which_its_companion_waits() {
    let create_stack = |image: &str| {
        let follow = |spec| ServiceSpec { image_policy: Some(Box::default()), ..spec };
        let services = [
            ("web", follow(with_volume(replicated(image, 1)))),
            ("worker", follow(after("web", image))),
            ("cron", follow(create_scheduled_job(image))),
        ];
        let volume = services[0].1.template.container.volume_names().next().unwrap().to_owned();
        let backup = BackupPolicy { repository: "/backups".to_owned(), ..BackupPolicy::default() };
        StackSpec {
            name: "shop".to_owned(),
            services: services.map(|(name, spec)| (name.to_owned(), spec)).into(),
            volumes: [(volume, VolumeSpec { backup: Some(backup.into()), ..VolumeSpec::default() })].into(),
            ..StackSpec::default()
        }
    };
    let mut world = World::at_newest_level(1);
    request(&mut world, Command::ApplyStack { spec: create_stack("app:1@a"), expected_version: None });
    let mut spec = create_stack("app:1@b");
    keep_followed_images(&world.state, &mut spec);
    assert_eq!(
        ["web", "worker", "cron"].map(|name| &*spec.services[name].template.container.image),
        ["app:1@a"; 3]
    );
}

#[test]
fn a_scheduled_job_returns_as_far_as_the_service_that_it_needs() {
    let create_stack = |version: u32| {
        let cron = add_dependency(create_scheduled_job(&format!("job:{version}")), "api", Condition::Started);
        vec![("api", with_canary(replicated(&format!("api:{version}"), 1))), ("cron", cron)]
    };
    let mut world = World::at_newest_level(2);
    (1..=3).for_each(|version| apply(&mut world, create_stack(version)));
    request(&mut world, undo("shop/api"));
    assert_eq!(list_images(&world), "api:1");
    assert_eq!(world.service("shop/cron").spec.template.container.image, "job:1");
}

#[test]
fn after_a_rollback_a_scheduled_job_still_waits_for_the_first_migration() {
    let create_stack = |version: u32| {
        let [mut migration, _] = list_migrations(&format!("job:{version}"));
        migration.template.resources.reservations.memory = 1 << 50;
        vec![
            ("api", with_canary(replicated(&format!("api:{version}"), 1))),
            ("cron", after_migration(create_scheduled_job(&format!("job:{version}")))),
            ("migrate", migration),
        ]
    };
    let mut world = World::at_newest_level(2);
    (1..=2).for_each(|version| apply(&mut world, create_stack(version)));
    request(&mut world, undo("shop/api"));
    let cron = world.service("shop/cron");
    assert_eq!(cron.spec.template.container.image, "job:1");
    assert!(wharf_replicated::dependency::find_unmet(&world.state, cron).is_some());
}

#[test]
fn a_migration_returns_as_far_as_the_service_that_waits_for_it() {
    let create_stack = |version: u32| {
        let [migration, _] = list_migrations(&format!("job:{version}"));
        vec![
            ("api", after_migration(with_canary(replicated(&format!("api:{version}"), 1)))),
            ("migrate", migration),
        ]
    };
    let mut world = World::at_newest_level(2);
    (1..=3).for_each(|version| apply(&mut world, create_stack(version)));
    request(&mut world, undo("shop/api"));
    apply(&mut world, create_stack(1));
    assert_eq!(list_started_images(&world, "shop/migrate"), ["job:1", "job:2", "job:3"]);
}

#[test]
fn the_file_gives_a_migration_that_is_behind_the_image_of_its_service() {
    let follow = |image: &str| {
        let image_policy = Some(Box::new(ImagePolicy { follow: "^1".to_owned(), ..ImagePolicy::default() }));
        ServiceSpec { image_policy, ..after_migration(replicated(image, 1)) }
    };
    let create_stack =
        |job: &str, web: &str| vec![("migrate", list_migrations(job)[0].clone()), ("web", follow(web))];
    let mut world = World::at_newest_level(1);
    apply(&mut world, create_stack("job:1.1@b", "job:1.2@c"));
    let services =
        create_stack("job:1.0@a", "job:1.0@a").into_iter().map(|(name, spec)| (name.to_owned(), spec));
    let mut spec =
        StackSpec { name: "shop".to_owned(), services: services.collect(), ..StackSpec::default() };
    keep_followed_images(&world.state, &mut spec);
    assert_eq!(spec.services["migrate"].template.container.image, "job:1.2@c");
}
