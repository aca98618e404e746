//! Releases: their outcomes, and what a rollback or an undo restores. In the simulated cluster, containers of
//! `job` images complete, and containers of `failing` images exit with an error.

use crate::{
    changes::{list_migrations, list_started_images},
    dependencies::add_dependency,
    sources,
    world::{
        World,
        spec::{job, modify, replicated, restart_policy, with_volume},
    },
};
use wharf_leader::{
    orchestrator::{Scope, reconcile},
    releases::{find_rolled_back_build, list_rolled_back_builds, plan_stack_undo},
};
use wharf_model::{
    Condition, ExecutionState, FailureAction, Mode, Progress, Release, ReleaseOrigin, ReleaseOutcome,
    RestartCondition, RolloutState, Schedule, ServiceSpec, SourceSpec, StackSpec, TaskState, ids::Millis,
    level::Level,
};
use wharf_replicated::command::Command;

use ReleaseOutcome::{Failed, Good, Open, RolledBack, Undone};

const MINUTE: u64 = 60_000;

type Services = Vec<(&'static str, ServiceSpec)>;

/// Returns a spec as a Compose file without `update_config` gives it.
fn from_file(spec: ServiceSpec) -> ServiceSpec {
    modify(spec, |spec| {
        spec.rollback_hints.is_default = true;
        spec.template.restart.delay = Millis(1_000);
    })
}

fn server(image: &str) -> ServiceSpec {
    from_file(replicated(image, 1))
}

/// Returns a service with the project's own build, and a volume.
fn built(image: &str) -> ServiceSpec {
    modify(with_volume(server(image)), |spec| spec.rollback_hints.is_built = true)
}

fn apply(world: &mut World, services: Services) {
    world.apply("shop", services).unwrap();
    world.run_for(MINUTE);
    world.recreate_replica();
}

fn list_releases(world: &World) -> Vec<Release> {
    world.state.stack("shop").unwrap().releases.iter().map(|release| (**release).clone()).collect()
}

fn list_outcomes(world: &World) -> Vec<ReleaseOutcome> {
    list_releases(world).iter().map(|release| release.outcome).collect()
}

fn list_images(world: &World) -> String {
    let services = world.state.services_of("shop");
    services.flat_map(|service| world.running_images(&service.name.to_string())).collect::<Vec<_>>().join(" ")
}

fn undo(world: &mut World, to: Option<u64>) -> u64 {
    let (number, rollback) = plan_stack_undo(&world.state, "shop", to).unwrap();
    world.request(Command::RollBack { rollback: Box::new(rollback) }).unwrap();
    world.run_for(MINUTE);
    number
}

/// Returns a database, a worker, and a web server whose route and replicas follow the version.
fn create_shop(version: u32, web: &str) -> Services {
    let web = modify(add_dependency(built(web), "db", Condition::Started), |spec| {
        spec.mode = Mode::Replicated { replicas: version };
        spec.labels.insert("port".to_owned(), version.to_string());
    });
    let db = with_volume(server(&format!("db:{version}")));
    vec![("db", db), ("web", web), ("worker", built(&format!("app@{version}")))]
}

#[test]
fn a_failed_release_ends_in_the_same_state_by_every_way_in() {
    let ways: [fn(&mut World, char, Services); 3] = [
        |world, _, services| apply(world, services),
        |world, commit, services| drop(sources::deploy(world, commit, &services)),
        // The update pauses, and a user takes it back.
        |world, commit, mut services| {
            services.iter_mut().for_each(|(_, spec)| spec.rollback_hints.is_default = false);
            apply(world, services);
            if commit == '2' {
                assert_eq!(list_outcomes(world), [Good, Failed]);
                assert_eq!(undo(world, None), 1);
            }
        },
    ];
    for (way, deploy) in ways.into_iter().enumerate() {
        let mut world = sources::start(SourceSpec::default());
        deploy(&mut world, '1', create_shop(1, "app@1"));
        let before = world.service("shop/web").spec.clone();
        let mut services = create_shop(2, "app@failing");
        services.push(("new", server("new:2")));
        deploy(&mut world, '2', services);
        world.run_for(MINUTE);
        let releases = list_releases(&world);
        assert_eq!(list_images(&world), "db:2 app@1 app@1", "way {way}: {releases:#?}");
        assert_eq!(world.service("shop/web").spec, before, "way {way}");
        assert_eq!(list_outcomes(&world), [Good, if way == 2 { Undone } else { RolledBack }, Good]);
        assert!(releases[1].reason.starts_with("service web: "), "{releases:#?}");
        assert_eq!(Vec::from_iter(releases[2].kept.keys()), ["db"]);
        assert!(
            releases[2].kept["db"].ends_with("wharf rollout undo shop/db --accept-loss"),
            "{releases:#?}"
        );
    }
}

#[test]
fn a_database_that_fails_on_its_data_returns_only_on_request() {
    let mut world = World::at_newest_level(1);
    let create_stack = |db: &str, web: &str| {
        vec![("db", with_volume(server(db))), ("web", add_dependency(server(web), "db", Condition::Started))]
    };
    apply(&mut world, create_stack("db:1", "web:1"));
    apply(&mut world, create_stack("failing:2", "web:2"));
    assert_eq!(world.service("shop/web").spec.template.container.image, "web:1");
    let rollout = world.service("shop/db").rollout.clone().unwrap();
    assert!(rollout.state == RolloutState::Paused && rollout.message.contains("converted"), "{rollout:?}");
    assert!(list_started_images(&world, "shop/db")[1..].iter().all(|image| image == "failing:2"));
    world.request(Command::UndoRollout { service: "shop/db".parse().unwrap(), to: None }).unwrap();
    world.run_for(MINUTE);
    assert_eq!(list_images(&world), "db:1 web:1");
}

#[test]
fn a_plan_is_void_once_a_database_has_got_a_node() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, vec![("db", with_volume(server("db:1")))]);
    world.apply("shop", vec![("db", with_volume(server("db:2")))]).unwrap();
    let (_, rollback) = plan_stack_undo(&world.state, "shop", None).unwrap();
    world.run_leader();
    let rejection = world.request(Command::RollBack { rollback: Box::new(rollback) }).unwrap_err();
    assert!(rejection.to_string().contains("plan again"), "{rejection}");
    let rejection = plan_stack_undo(&world.state, "shop", None).unwrap_err();
    assert!(rejection.to_string().contains("db stays"), "{rejection}");
}

#[test]
fn a_migration_is_updating_until_its_run_ends_and_is_rolled_back_if_that_fails_late() {
    for form in 0..2 {
        let create_stack = |migration: &str, web: &str| {
            let migrate = modify(from_file(list_migrations(migration)[form].clone()), |spec| {
                spec.template.restart.max_attempts = Some(0);
            });
            vec![("migrate", migrate), ("web", add_dependency(server(web), "migrate", Condition::Completed))]
        };
        let mut world = World::at_newest_level(1);
        apply(&mut world, create_stack("job:1", "web:1"));
        apply(&mut world, create_stack("slow:2", "web:2"));
        assert_eq!(world.service("shop/migrate").rollout.as_ref().unwrap().state, RolloutState::Updating);
        assert_eq!(list_outcomes(&world), [Good, Open]);
        let task = world.running("shop/migrate").remove(0);
        let now = world.now;
        world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, now);
        world.run_for(MINUTE);
        assert_eq!(list_outcomes(&world), [Good, RolledBack, Good], "form {form}");
        let change = &list_releases(&world)[1].services["migrate"];
        assert_eq!((change.progress, change.task), (Progress::Failed, Some(task.id)));
        assert_eq!(list_images(&world), "web:1");
        assert_eq!(list_started_images(&world, "shop/migrate"), ["job:1", "slow:2"]);
    }
}

/// Returns a job that runs each minute, or one that runs on request.
fn create_report(image: &str, is_scheduled: bool) -> ServiceSpec {
    modify(from_file(job(image, 1, 1)), |spec| {
        spec.template.restart.condition = RestartCondition::None;
        if is_scheduled {
            spec.schedule = Some(Schedule { cron: "* * * * *".to_owned(), ..Schedule::default() });
        } else {
            spec.parameters.insert("FILE".to_owned());
        }
    })
}

fn request_report(world: &mut World) {
    let values = [("FILE".to_owned(), "a".to_owned())].into();
    world.request(Command::QueueRun { service: "shop/report".parse().unwrap(), values }).unwrap();
}

#[test]
fn a_waiting_run_starts_the_restored_version_after_the_migration_has_ended() {
    for (is_scheduled, fails) in [(false, false), (false, true), (true, false), (true, true)] {
        let case = format!("scheduled: {is_scheduled}, migration fails: {fails}");
        let create_stack = |migration: &str, report: &str| {
            let migrate = modify(from_file(list_migrations(migration)[0].clone()), |spec| {
                spec.template.restart.max_attempts = Some(0);
            });
            let report = add_dependency(create_report(report, is_scheduled), "migrate", Condition::Completed);
            vec![("migrate", migrate), ("report", report)]
        };
        let mut world = World::at_newest_level(1);
        apply(&mut world, create_stack("job:1", "job:1"));
        let earlier = list_started_images(&world, "shop/report").len();
        apply(&mut world, create_stack("slow:2", "job:2"));
        if !is_scheduled {
            request_report(&mut world);
        }
        world.run_for(MINUTE);
        assert!(world.unplaced_reason("shop/report").contains("waiting for migrate"), "{case}");

        let task = world.running("shop/migrate").remove(0);
        if fails {
            let now = world.now;
            world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, now);
        } else {
            let (_, rollback) = plan_stack_undo(&world.state, "shop", None).unwrap();
            world.request(Command::RollBack { rollback: Box::new(rollback) }).unwrap();
            // The scheduler sees the rollback before the orchestrator does.
            world.schedule();
            world.run_for(MINUTE);
            assert_eq!(list_started_images(&world, "shop/report").len(), earlier, "{case}");
            let now = world.now;
            world.agents.get_mut(&task.node.unwrap()).unwrap().set_state(task.id, TaskState::Complete, now);
        }
        world.run_for(MINUTE);
        let started = list_started_images(&world, "shop/report").split_off(earlier);
        assert!(!started.is_empty() && started.iter().all(|image| image == "job:1"), "{case}: {started:?}");
        let runs = &world.service("shop/report").executions;
        assert!(runs.iter().all(|run| run.state != ExecutionState::Failed), "{case}: {runs:#?}");
    }
}

#[test]
fn the_next_attempt_of_a_run_gets_the_restored_version() {
    let mut world = World::at_newest_level(1);
    for image in ["job:1", "failing:2"] {
        let report = modify(create_report(image, false), |spec| {
            spec.template.restart = restart_policy(RestartCondition::OnFailure, 10 * MINUTE, None);
        });
        apply(&mut world, vec![("report", report)]);
    }
    request_report(&mut world);
    world.run_for(MINUTE);
    assert_eq!(world.service("shop/report").executions[0].state, ExecutionState::Running);
    undo(&mut world, None);
    let state = world.service("shop/report").executions[0].state;
    assert_eq!(state, ExecutionState::Complete, "{:#?}", world.tasks("shop/report"));
}

#[test]
fn an_undo_skips_failed_releases_keeps_the_scaling_and_remembers_the_build() {
    let mut world = World::at_newest_level(1);
    for image in ["app@1", "app@failing", "app@3"] {
        apply(&mut world, vec![("web", built(image))]);
    }
    world.request(Command::ScaleServices { replicas: vec![("shop/web".parse().unwrap(), 2)] }).unwrap();
    assert_eq!(undo(&mut world, None), 3, "the rollback is the last good release");
    assert_eq!(list_images(&world), "app@1 app@1");
    assert_eq!(list_outcomes(&world), [Good, RolledBack, Good, Undone, Good]);
    let count_rolled_back = |world: &World, image: &str| {
        let services = [("web".to_owned(), built(image))].into();
        let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
        list_rolled_back_builds(&world.state, &spec).len()
    };
    assert_eq!(["app@3", "app@failing", "app@4"].map(|image| count_rolled_back(&world, image)), [1, 1, 0]);
    undo(&mut world, Some(4));
    assert_eq!(list_images(&world), "app@3 app@3");
}

#[test]
fn the_undo_of_a_failed_undo_returns_to_the_last_release_that_worked() {
    let mut world = World::at_newest_level(1);
    for image in ["app@1", "app@failing", "app@4", "app@5"] {
        apply(&mut world, vec![("web", built(image))]);
    }
    undo(&mut world, Some(2));
    assert_eq!(list_outcomes(&world), [Good, RolledBack, Undone, Undone, Undone, Failed]);
    assert_eq!(undo(&mut world, None), 5);
    assert_eq!(list_images(&world), "app@5");
}

#[test]
fn a_new_stack_does_not_return_to_a_migration_that_has_never_completed() {
    let mut world = World::at_newest_level(1);
    for image in ["slow:1", "failing:2"] {
        let migrate = modify(from_file(list_migrations(image)[0].clone()), |spec| {
            spec.template.restart.max_attempts = Some(0);
        });
        apply(
            &mut world,
            vec![
                ("migrate", migrate),
                ("web", add_dependency(server(image), "migrate", Condition::Completed)),
            ],
        );
    }
    let releases = list_releases(&world);
    assert_eq!(releases.len(), 2, "{releases:#?}");
    assert!(releases[1].reason.ends_with("there is no earlier version to return to"), "{releases:#?}");
}

#[test]
fn the_image_of_an_undone_commit_counts_as_rolled_back_whatever_its_tag_is() {
    let mut world = sources::start(SourceSpec::default());
    sources::deploy(&mut world, '1', &[("web", server("app:1"))]);
    sources::deploy(&mut world, '2', &[("web", server("app:2"))]);
    undo(&mut world, None);
    let find_kept = |digit: &str| {
        let commit = digit.repeat(40);
        find_rolled_back_build(&world.state, &"shop/web".parse().unwrap(), "app:2", Some(commit.as_str()))
            .map(|build| build.present)
    };
    assert_eq!([find_kept("2"), find_kept("3")], [Some("app:1".to_owned()), None]);
}

#[test]
fn a_build_stays_rolled_back_when_its_registry_is_replaced() {
    let mut world = World::at_newest_level(1);
    for image in ["old.lan/wiki:2@3", "old.lan/wiki:2@5"] {
        apply(&mut world, vec![("web", server(image))]);
    }
    undo(&mut world, None);
    crate::data_images::replace_registry(&mut world);
    let find_kept = |world: &World, image: &str| {
        find_rolled_back_build(&world.state, &"shop/web".parse().unwrap(), image, None)
            .map(|build| build.present)
    };
    assert_eq!(find_kept(&world, "new.lan/wiki:2@5").as_deref(), Some("old.lan/wiki:2@3"));
    for image in ["new.lan/wiki:2@3", "new.lan/wiki:2@6", "other.lan/wiki:2@5"] {
        assert_eq!(find_kept(&world, image), None, "{image}");
    }
    apply(&mut world, vec![("web", server("new.lan/wiki:2@3"))]);
    assert_eq!(find_kept(&world, "new.lan/wiki:2@5").as_deref(), Some("new.lan/wiki:2@3"));
}

#[test]
fn a_paused_update_records_whether_an_earlier_version_has_worked() {
    for (first, lacks) in [("failing:1", true), ("web:1", false)] {
        let mut world = World::at_newest_level(1);
        apply(&mut world, vec![("web", server(first))]);
        let mut second = server("failing:2");
        second.rollback_hints.is_default = lacks;
        second.update.failure_action = FailureAction::Pause;
        apply(&mut world, vec![("web", second)]);
        let service = world.service("shop/web");
        assert!(service.is_paused(), "{:?}", service.rollout);
        assert_eq!(service.rollout.as_ref().unwrap().lacks_earlier_version, Some(lacks));
        world.recreate_replica();
    }
}

#[test]
fn a_first_release_that_fails_stays_and_is_good_once_it_works() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, vec![("web", server("failing:1"))]);
    assert_eq!(list_outcomes(&world), [Failed]);
    assert!(list_releases(&world)[0].reason.ends_with("there is no earlier version to return to"));
    world.failing = false;
    world.run_for(10 * MINUTE);
    assert_eq!(list_outcomes(&world), [Good]);
}

#[test]
fn a_listed_release_keeps_its_images_and_the_last_good_one_stays_listed() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, vec![("old", server("old:1")), ("web", server("web:1"))]);
    for version in 2..15 {
        let web =
            modify(server(&format!("failing:{version}")), |spec| spec.rollback_hints.is_default = false);
        apply(&mut world, vec![("web", web)]);
    }
    assert_eq!(list_releases(&world).len(), 14);
    assert!(world.state.images_in_use().contains("old:1"));
    assert_eq!(undo(&mut world, None), 1);
    assert_eq!(list_images(&world), "old:1 web:1");
    for version in 15..25 {
        apply(&mut world, vec![("web", server(&format!("web:{version}")))]);
    }
    assert_eq!(list_outcomes(&world), [Good; 10]);
    assert!(!world.state.images_in_use().contains("old:1"));
}

#[test]
fn adding_or_removing_only_the_failure_action_counts_at_once_and_restarts_nothing() {
    for is_default in [false, true] {
        let mut world = World::at_newest_level(1);
        let create_web = |hint: bool| modify(server("web:1"), |spec| spec.rollback_hints.is_default = hint);
        apply(&mut world, vec![("web", create_web(!is_default))]);
        let tasks = world.running("shop/web");
        apply(&mut world, vec![("web", create_web(is_default))]);
        assert_eq!((list_outcomes(&world), world.running("shop/web")), (vec![Good], tasks));
        // Like `wharf update`, this begins with the stored spec.
        let mut web = (*world.service("shop/web").spec).clone();
        "failing:2".clone_into(&mut web.template.container.image);
        apply(&mut world, vec![("web", web)]);
        assert_eq!(list_outcomes(&world)[1], if is_default { RolledBack } else { Failed });
    }
}

#[test]
fn the_rollback_of_a_new_service_is_reported_until_a_user_accepts_it() {
    let find_removed = |world: &World| {
        let found = world.state.stack("shop").unwrap().find_rolled_back_creation();
        found.map(|(_, failed, name)| (failed.number, name.to_owned()))
    };
    let mut world = World::at_newest_level(1);
    apply(&mut world, vec![("web", server("web:1"))]);
    apply(&mut world, vec![("mail", server("failing:1")), ("web", server("web:1"))]);
    assert_eq!(find_removed(&world), Some((2, "mail".to_owned())), "{:#?}", list_releases(&world));
    apply(&mut world, vec![("web", server("web:1"))]);
    assert_eq!((find_removed(&world), list_outcomes(&world)), (None, vec![Good, RolledBack, Good]));
}

#[test]
fn a_job_that_nothing_waits_for_is_updating_until_its_run_ends() {
    let create_job = |image: &str| {
        let job = modify(server(image), |spec| {
            spec.mode = Mode::ReplicatedJob { completions: 1, concurrent: 0 };
            spec.template.restart.condition = RestartCondition::OnFailure;
        });
        vec![("report", job)]
    };
    let mut world = World::at_newest_level(1);
    apply(&mut world, create_job("job:1"));
    for (image, expected) in [("slow:2", RolloutState::Updating), ("job:3", RolloutState::Completed)] {
        apply(&mut world, create_job(image));
        assert_eq!(world.service("shop/report").rollout.as_ref().unwrap().state, expected, "{image}");
    }
}

#[test]
fn a_file_sets_the_deadline_of_a_slow_start() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, vec![("web", server("web:1"))]);
    let slow = modify(server("unhealthy:2"), |spec| spec.update.start_deadline = Some(Millis(20 * MINUTE)));
    apply(&mut world, vec![("web", slow)]);
    world.run_for(18 * MINUTE);
    assert_eq!(list_outcomes(&world), [Good, Open]);
    world.run_for(2 * MINUTE);
    assert_eq!(
        (list_outcomes(&world), list_images(&world)),
        (vec![Good, RolledBack, Good], "web:1".to_owned())
    );
}

#[test]
fn an_upgrade_records_the_stack_restarts_nothing_and_can_roll_an_open_update_back() {
    let mut world = World::with_nodes(1);
    world.propose(Command::RaiseLevel { to: Level::SEVENTH }).unwrap();
    let create_stack = |web: &str| {
        let web = modify(replicated(web, 1), |spec| spec.update.failure_action = FailureAction::Rollback);
        vec![("api", replicated("api:1", 1)), ("web", web)]
    };
    apply(&mut world, create_stack("web:1"));
    assert_eq!((list_images(&world).as_str(), list_outcomes(&world)), ("api:1 web:1", vec![]));

    let api = world.running("shop/api");
    world.apply("shop", create_stack("failing:3")).unwrap();
    world.propose(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
    world.run_for(MINUTE);
    assert_eq!(list_outcomes(&world), [Good, RolledBack, Good]);
    assert_eq!(list_releases(&world)[0].origin, ReleaseOrigin::Existing);
    assert_eq!((list_images(&world).as_str(), world.running("shop/api")), ("api:1 web:1", api));

    // A newer client sends hints with the same file.
    let version = world.state.stack("shop").unwrap().version;
    let mut services = create_stack("web:1");
    services.iter_mut().for_each(|(_, spec)| spec.rollback_hints.is_built = true);
    apply(&mut world, services);
    assert_eq!(world.state.stack("shop").unwrap().version, version);
    assert_eq!(reconcile(&world.state, &Scope::All, world.now, &world.limits).commands, []);
}

/// The tasks of the simulated cluster pass through `starting`, as if their images had a health check.
#[test]
fn a_new_service_is_good_once_it_has_passed_its_health_check() {
    let mut world = World::at_newest_level(1);
    let web = modify(server("web:1"), |spec| spec.update.monitor = Millis(10 * MINUTE));
    apply(&mut world, vec![("web", web.clone())]);
    assert_eq!(list_outcomes(&world), [Good]);
    let updated = modify(web, |spec| spec.template.container.image = "web:2".to_owned());
    apply(&mut world, vec![("web", updated)]);
    assert_eq!(list_outcomes(&world), [Good, Open], "an update is monitored all the same");
}

#[test]
fn an_open_release_stays_listed_with_its_predecessor() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, vec![("slow", server("slow:1")), ("web", server("web:1"))]);
    let slow = modify(server("unhealthy:2"), |spec| spec.update.start_deadline = Some(Millis(60 * MINUTE)));
    apply(&mut world, vec![("slow", slow.clone()), ("web", server("web:1"))]);
    for version in 2..14 {
        apply(&mut world, vec![("slow", slow.clone()), ("web", server(&format!("web:{version}")))]);
    }
    assert_eq!(list_outcomes(&world)[..2], [Good, Open]);
    world.run_for(60 * MINUTE);
    assert_eq!(list_images(&world), "slow:1 web:13");
}
