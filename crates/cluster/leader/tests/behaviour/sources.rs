//! Sources: which commits are deployed, when they count as working, and what happens if they do not.

use crate::{
    changes::{list_migrations, list_started_images},
    dependencies::add_dependency,
    world::{
        World,
        spec::{job, modify, replicated, update_config, volume_mount, with_volume},
    },
};
use std::collections::BTreeMap;
use wharf_leader::sources::{
    Listing, Remote, adapt_for_preview, check_source, judge_trial, list_changes_by_hand, list_poll_arguments,
    plan_poll, plan_skip,
};
use wharf_model::{
    Blob, Commit, Condition, Delegate, Deployment, DeploymentMessage, DeploymentState, FailureAction,
    FileKind, FileSpec, FileUse, Grant, Order, Port, ServiceName, ServiceSpec, Source, SourceSecret,
    SourceSpec, SourceStack, StackSpec,
    ids::{Millis, Timestamp},
    level::Level,
};
use wharf_replicated::{
    access::Rights,
    command::{Command, DeploymentStep, Preparation, SourceChange},
    handlers::check_command,
    state::{Outcome, SnapshotItem},
};

const URL: &str = "git@forge.test:team/shop.git";

pub fn start(spec: SourceSpec) -> World {
    start_at(Level::NEWEST, spec)
}

fn start_at(level: Level, spec: SourceSpec) -> World {
    let mut world = World::with_nodes(2);
    world.propose(Command::RaiseLevel { to: level }).unwrap();
    let secrets = [(SourceSecret::Token, Blob::from(b"sealed".to_vec()))].into();
    let source = Box::new(Source { name: "shop".into(), spec, secrets, ..Source::default() });
    world.request(SourceChange::Set { source }.into()).unwrap();
    world
}

/// Returns the listing of a repository whose references have commits of one repeated digit.
fn list(references: &[(&str, char)]) -> Listing {
    let lines =
        references.iter().map(|(name, digit)| format!("{}\trefs/{name}\n", digit.to_string().repeat(40)));
    Listing::parse(&format!("ref: refs/heads/main\tHEAD\n{}", lines.collect::<String>()))
}

/// Looks at a repository, and returns whether that has shown something new.
fn look(world: &mut World, references: &[(&str, char)]) -> bool {
    let change = plan_poll(&world.state, world.state.source("shop").unwrap(), Ok(list(references)));
    change.map(|change| world.propose(change.into()).unwrap()).is_some()
}

fn read_stack(world: &World, name: &str) -> SourceStack {
    SourceStack::clone(&world.state.source("shop").unwrap().stacks[name])
}

fn read_last(world: &World) -> Deployment {
    Deployment::clone(read_stack(world, "shop").deployments.last().unwrap())
}

fn take_step(world: &mut World, name: &str, create: impl FnOnce(Preparation) -> DeploymentStep) -> Outcome {
    let last = read_stack(world, name).deployments.pop().unwrap();
    let commit = Commit { author: "Ann".to_owned(), ..last.commit.clone() };
    let step =
        Box::new(create(Preparation { fingerprint: commit.id.clone(), commit, ..Preparation::default() }));
    world.propose(SourceChange::Advance { stack: name.to_owned(), number: last.number, step }.into())
}

fn create_spec(name: &str, services: &[(&str, ServiceSpec)]) -> StackSpec {
    let services = services.iter().map(|(name, spec)| ((*name).to_owned(), spec.clone())).collect();
    StackSpec { name: name.to_owned(), services, ..StackSpec::default() }
}

fn apply(world: &mut World, spec: StackSpec) -> Outcome {
    let name = spec.name.clone();
    let command = Box::new(Command::ApplyStack { spec, expected_version: None });
    take_step(world, &name, |prepared| DeploymentStep::Apply { prepared, command })
}

/// Runs the cluster until the applied commit has its result, but at most `seconds`. Returns the last
/// deployment.
fn await_verdict(world: &mut World, seconds: u64) -> Deployment {
    for _ in 0..seconds {
        world.run_for(1000);
        let source = world.state.source("shop").unwrap();
        if let Some(command) = judge_trial(&world.state, source, "shop", world.now, Timestamp(0)) {
            world.propose(command).unwrap();
        }
        if read_stack(world, "shop").trial.is_none() {
            break;
        }
    }
    world.recreate_replica();
    read_last(world)
}

pub fn deploy(world: &mut World, commit: char, services: &[(&str, ServiceSpec)]) -> Deployment {
    assert!(look(world, &[("heads/main", commit)]));
    apply(world, create_spec("shop", services)).unwrap();
    await_verdict(world, 700)
}

fn watch(image: &str, replicas: u32) -> ServiceSpec {
    modify(replicated(image, replicas), |spec| {
        spec.update = update_config(1, Order::StopFirst, FailureAction::Pause);
        spec.template.restart.delay = Millis(1000);
    })
}

#[test]
fn a_commit_waits_for_the_start_of_a_stopped_stack() {
    use crate::stops::{STOP, switch};
    use wharf_model::Switch;
    let mut world = start(SourceSpec::default());
    deploy(&mut world, '1', &[("web", watch("web:1", 1))]);
    switch(&mut world, &[], STOP);
    look(&mut world, &[("heads/main", '2')]);
    let second = || create_spec("shop", &[("web", watch("web:2", 1))]);
    assert!(apply(&mut world, second()).is_err());

    // A stop during the trial does not use up the commit's time.
    switch(&mut world, &[], Switch::Start);
    apply(&mut world, second()).unwrap();
    switch(&mut world, &[], STOP);
    assert_eq!(await_verdict(&mut world, 700).state, DeploymentState::Deploying);
    switch(&mut world, &[], Switch::Start);
    assert_eq!(await_verdict(&mut world, 60).state, DeploymentState::Deployed);
    assert_eq!(world.running_images("shop/web"), ["web:2"]);
}

#[test]
fn a_failed_commit_is_rolled_back_as_a_whole_and_skipped() {
    let mut world = start(SourceSpec::default());
    let with_secret = |version: &str, services: &[(&str, ServiceSpec)]| {
        let mut spec = create_spec("shop", services);
        let file =
            FileSpec { version: version.to_owned(), data: Some(vec![1].into()), ..FileSpec::default() };
        spec.secrets.insert("shop_key".to_owned(), file);
        spec
    };
    let key = FileUse {
        kind: FileKind::Secret,
        source: "shop_key".to_owned(),
        version: String::new(),
        target: "/key".to_owned(),
        uid: 0,
        gid: 0,
        mode: 0o400,
    };
    let old = modify(with_volume(watch("old:1", 1)), |spec| spec.template.container.files = vec![key]);
    look(&mut world, &[("heads/main", '1')]);
    apply(
        &mut world,
        with_secret("a", &[("web", watch("web:1", 3)), ("api", watch("api:1", 1)), ("old", old)]),
    )
    .unwrap();
    assert_eq!(
        await_verdict(&mut world, 3).state,
        DeploymentState::Deploying,
        "new tasks are watched for 5 s"
    );
    assert_eq!(await_verdict(&mut world, 9).state, DeploymentState::Deployed);

    // The second commit is not known to work when the third one comes, so the stack returns to the first.
    look(&mut world, &[("heads/main", '2')]);
    apply(&mut world, with_secret("b", &[("web", watch("web:1", 3)), ("api", watch("api:2", 1))])).unwrap();
    world.run_for(1000);
    look(&mut world, &[("heads/main", '3')]);
    let third = [("web", watch("failing:3", 3)), ("api", watch("api:2", 1)), ("new", watch("new:1", 1))];
    apply(&mut world, with_secret("c", &third)).unwrap();
    let failed = await_verdict(&mut world, 60);
    assert_eq!(failed.state, DeploymentState::RolledBack, "{failed:?}");
    assert!(failed.message.starts_with("service web: "), "{}", failed.message);
    world.run_for(60_000);
    assert_eq!(world.running_images("shop/web"), ["web:1"; 3]);
    assert_eq!([world.running_images("shop/api"), world.running_images("shop/old")], [["api:1"], ["old:1"]]);
    assert_eq!(world.service("shop/old").spec.template.container.files[0].version, "a");
    assert!(world.state.service_named(&ServiceName::new("shop", "new")).is_none());
    assert!(world.state.volume("shop_data").is_some_and(|volume| !volume.removing));
    let stack = read_stack(&world, "shop");
    assert_eq!(stack.running.as_ref().unwrap().commit.id, "1".repeat(40));
    assert!(list_changes_by_hand(&world.state, "shop", &stack).is_empty());
    assert!(!look(&mut world, &[("heads/main", '3')]), "the commit is skipped");
    let is_record = |action: &str| {
        let mut history = world.state.history().iter();
        history.any(|record| &*record.action == action && record.message.starts_with("commit 3333333 by Ann"))
    };
    assert!(is_record("deploying") && is_record("rolled-back"));
    world.request(SourceChange::Request { stack: "shop".to_owned(), accepts_loss: false }.into()).unwrap();
    assert_eq!(read_last(&world).state, DeploymentState::Preparing);
}

#[test]
fn new_services_jobs_and_tasks_without_a_node_are_judged() {
    let mut world = start(SourceSpec::default());
    let first = deploy(&mut world, '1', &[("web", watch("failing:1", 1))]);
    assert_eq!(first.state, DeploymentState::Failed);
    assert!(first.message.ends_with("there is no earlier version to return to"), "{}", first.message);
    let web = ("web", watch("web:1", 1));
    assert_eq!(
        deploy(&mut world, '2', &[web.clone(), ("seed", job("job:1", 2, 2))]).state,
        DeploymentState::Deployed
    );
    assert_eq!(
        deploy(&mut world, '3', &[web.clone(), ("new", watch("failing:1", 1))]).state,
        DeploymentState::RolledBack
    );
    let huge = modify(watch("new:1", 1), |spec| spec.template.resources.reservations.memory = 5000);
    let late = deploy(&mut world, '4', &[web, ("new", huge)]);
    assert_eq!(late.state, DeploymentState::RolledBack);
    assert!(
        late.message.contains("no progress for 600s") && late.message.contains("memory"),
        "{}",
        late.message
    );
}

#[test]
fn a_commit_waits_for_its_canary_for_any_time() {
    let mut world = start(SourceSpec::default());
    let web = |image| ("web", modify(watch(image, 2), |spec| spec.canary = Some(Default::default())));
    assert_eq!(deploy(&mut world, '1', &[web("web:1")]).state, DeploymentState::Deployed);
    assert_eq!(deploy(&mut world, '2', &[web("web:2")]).state, DeploymentState::Deploying);
    world.request(Command::PromoteRollout { service: ServiceName::new("shop", "web") }).unwrap();
    assert_eq!(await_verdict(&mut world, 60).state, DeploymentState::Deployed);
    let failed = deploy(&mut world, '3', &[web("failing:3")]);
    assert!(
        failed.state == DeploymentState::RolledBack && failed.message.contains("the canary"),
        "{failed:?}"
    );
    world.run_for(60_000);
    assert_eq!(world.running_images("shop/web"), ["web:2"; 2]);
}

#[test]
fn the_rollback_of_a_commit_runs_no_job_and_ends_when_the_stack_runs() {
    for form in 0..2 {
        let mut world = start(SourceSpec::default());
        let create_stack = |migration: &str, api: &str| {
            let api = add_dependency(watch(api, 1), "migrate", Condition::Completed);
            vec![("migrate", list_migrations(migration)[form].clone()), ("api", api)]
        };
        let mut first = create_stack("job:1", "api:1");
        first.push(("seed", job("job:1", 1, 1)));
        assert_eq!(deploy(&mut world, '1', &first).state, DeploymentState::Deployed);
        let failed = deploy(&mut world, '2', &create_stack("job:2", "failing:2"));
        assert_eq!(failed.state, DeploymentState::RolledBack, "{failed:?}");
        assert_eq!(world.running_images("shop/api"), ["api:1"], "the state means that the stack runs");
        world.run_for(60_000);
        assert_eq!(list_started_images(&world, "shop/migrate"), ["job:1", "job:2"]);
        assert_eq!(list_started_images(&world, "shop/seed"), ["job:1"], "the commit had removed this job");
        assert!(list_changes_by_hand(&world.state, "shop", &read_stack(&world, "shop")).is_empty());
        assert_eq!(deploy(&mut world, '3', &create_stack("job:2", "api:3")).state, DeploymentState::Deployed);
        assert_eq!(list_started_images(&world, "shop/migrate"), ["job:1", "job:2", "job:2"]);
    }
}

#[test]
fn no_commit_succeeds_while_the_stack_does_not_run() {
    let mut world = start(SourceSpec::default());
    // This image works until the test lets it fail.
    world.failing = false;
    let create_stack = |web: &str| [("api", watch("failing:1", 1)), ("web", watch(web, 1))];
    assert_eq!(deploy(&mut world, '1', &create_stack("web:1")).state, DeploymentState::Deployed);
    let push_same = |world: &mut World, commit: char| {
        look(world, &[("heads/main", commit)]);
        let state = world.state.clone();
        let now = world.now;
        let fingerprint = read_stack(world, "shop").running.unwrap().fingerprint.clone();
        take_step(world, "shop", |prepared| {
            plan_skip(&state, "shop", Preparation { fingerprint, ..prepared }, now)
        })
        .unwrap();
        await_verdict(world, 700)
    };
    assert_eq!(push_same(&mut world, '2').state, DeploymentState::Unchanged);

    world.failing = true;
    let task = world.running("shop/api").remove(0);
    let now = world.now;
    world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, now);
    world.run_for(100);
    let results = [
        push_same(&mut world, '3'),
        deploy(&mut world, '4', &create_stack("web:4")),
        deploy(&mut world, '5', &create_stack("failing:5")),
    ];
    for result in results {
        assert!(
            result.state == DeploymentState::Failed && result.message.contains("service api: "),
            "{result:?}"
        );
    }
    world.failing = false;
    world.run_for(600_000);
    assert_eq!(world.running_images("shop/web"), ["web:4"], "only the commit that has caused a failure goes");
    assert_eq!(push_same(&mut world, '6').state, DeploymentState::Unchanged);
}

#[test]
fn a_commit_whose_canary_a_user_rejects_is_not_deployed() {
    let mut world = start(SourceSpec::default());
    let web = |image| ("web", modify(watch(image, 2), |spec| spec.canary = Some(Default::default())));
    deploy(&mut world, '1', &[web("web:1")]);
    deploy(&mut world, '2', &[web("web:2")]);
    world.request(Command::UndoRollout { service: ServiceName::new("shop", "web"), to: None }).unwrap();
    let result = await_verdict(&mut world, 60);
    assert!(
        result.state == DeploymentState::Failed && result.message.contains("undone by hand"),
        "{result:?}"
    );
}

#[test]
fn a_lost_node_fails_no_commit() {
    let mut world = start(SourceSpec::default());
    deploy(&mut world, '1', &[("db", with_volume(watch("db:1", 1)))]);
    let node = world.running("shop/db")[0].node.unwrap();
    world.lose_node(node);
    assert_eq!(
        deploy(&mut world, '2', &[("db", with_volume(watch("db:2", 1)))]).state,
        DeploymentState::Deploying
    );
    world.return_node(node);
    assert_eq!(await_verdict(&mut world, 60).state, DeploymentState::Deployed);
}

#[test]
fn changes_by_hand_are_shown_and_kept() {
    let mut world = start(SourceSpec::default());
    deploy(&mut world, '1', &[("web", watch("web:1", 2)), ("api", watch("api:1", 1))]);
    let web = ServiceName::new("shop", "web");
    world.request(Command::RestartService { service: web.clone() }).unwrap();
    assert!(list_changes_by_hand(&world.state, "shop", &read_stack(&world, "shop")).is_empty());
    world.request(Command::ScaleServices { replicas: vec![(web, 0)] }).unwrap();
    world
        .request(Command::RemoveService { service: ServiceName::new("shop", "api"), volumes: false })
        .unwrap();
    look(&mut world, &[("heads/main", '2')]);
    assert!(take_step(&mut world, "shop", |prepared| DeploymentStep::Skip { prepared }).is_err());
    let same = |prepared: Preparation| DeploymentStep::Skip {
        prepared: Preparation { fingerprint: "1".repeat(40), ..prepared },
    };
    take_step(&mut world, "shop", same).unwrap();
    let stack = read_stack(&world, "shop");
    assert_eq!(stack.running.as_ref().unwrap().commit.id, "2".repeat(40));
    assert_eq!(
        list_changes_by_hand(&world.state, "shop", &stack),
        ["api was removed", "web: deploy.replicas"]
    );

    // A rollback does not undo the repair that somebody makes meanwhile.
    look(&mut world, &[("heads/main", '3')]);
    let broken = ("api", watch("failing:1", 1));
    apply(&mut world, create_spec("shop", &[("web", watch("web:3", 1)), broken.clone()])).unwrap();
    world.apply("shop", vec![("web", watch("web:repaired", 1)), broken]).unwrap();
    assert_eq!(await_verdict(&mut world, 60).state, DeploymentState::Failed);
    assert_eq!(world.service("shop/web").spec.template.container.image, "web:repaired");
}

#[test]
fn a_rollback_stays_within_the_rights_of_the_author() {
    let mut world = start(SourceSpec::default());
    deploy(&mut world, '1', &[("web", watch("web:1", 1))]);
    let author = Delegate {
        name: "bob".to_owned(),
        account: wharf_model::Principal::Account("removed".into()),
        ..Delegate::default()
    };
    let source = Box::new(Source { author, ..Source::clone(world.state.source("shop").unwrap()) });
    let command = Command::from(SourceChange::Set { source });
    let rights = |role: &str| Rights::from_iter([role.parse::<Grant>().unwrap()]);
    assert!(check_command(&world.state, &rights("operate:shop"), &command).is_err());
    assert!(check_command(&world.state, &rights("deploy:shop"), &command).is_ok());
    world.request(command).unwrap();
    let failed = deploy(&mut world, '2', &[("web", watch("failing:1", 1))]);
    assert!(
        failed.state == DeploymentState::Failed && failed.message.contains("can't go back"),
        "{failed:?}"
    );
}

#[test]
fn late_looks_steps_and_approvals_change_nothing() {
    let mut world = start(SourceSpec::default());
    let slow = plan_poll(&world.state, world.state.source("shop").unwrap(), Ok(list(&[("heads/main", '1')])))
        .unwrap();
    look(&mut world, &[("heads/main", '2')]);
    assert!(world.propose(slow.into()).is_err());
    let wait = |prepared| DeploymentStep::Wait { prepared, plan: b"plan".to_vec().into() };
    let approve = |number| Command::from(SourceChange::Approve { stack: "shop".to_owned(), number });
    take_step(&mut world, "shop", wait).unwrap();
    let first = read_last(&world).number;
    let spec = create_spec("shop", &[("web", watch("web:1", 1))]);
    assert!(apply(&mut world, spec.clone()).is_err(), "the plan is not approved");
    let mut item = SnapshotItem::Source(world.state.source("shop").unwrap().clone());
    item.remove_secrets();
    assert_eq!(format!("{item:?}").matches("Blob(0 bytes)").count(), 2, "{item:?}");
    world.request(approve(first)).unwrap();
    take_step(&mut world, "shop", wait).unwrap();
    assert!(world.request(approve(first)).is_err(), "this is another plan");
    world.request(approve(read_last(&world).number)).unwrap();
    apply(&mut world, spec.clone()).unwrap();
    assert!(apply(&mut world, spec).is_err(), "a commit is applied once");
}

#[test]
fn tags_are_followed_by_their_range() {
    let mut world = start(SourceSpec { tags: "^1.2".to_owned(), ..SourceSpec::default() });
    look(&mut world, &[("heads/main", '1'), ("tags/v2.0.0", '2')]);
    assert!(
        world.state.source("shop").unwrap().error.as_ref().unwrap().message.contains("no tag in the range")
    );
    look(
        &mut world,
        &[("tags/v1.9.0", '3'), ("tags/v1.10.0", '4'), ("tags/v1.10.0^{}", '5'), ("tags/v1.11.0-rc1", '6')],
    );
    let last = read_last(&world);
    assert_eq!((last.reference.as_str(), last.commit.id), ("refs/tags/v1.10.0", "5".repeat(40)));
}

#[test]
fn previews_come_and_go_with_their_branches() {
    let mut world =
        start(SourceSpec { previews: "f*/*".to_owned(), max_previews: 2, ..SourceSpec::default() });
    world.apply("shop-preview-f-taken", vec![("web", watch("web:1", 1))]).unwrap();
    let mut branches =
        vec![("heads/main", '1'), ("heads/f/Log_in", '2'), ("heads/f/taken", '3'), ("heads/other/x", '4')];
    look(&mut world, &branches);
    let preview = "shop-preview-f-log-in";
    apply(&mut world, create_spec(preview, &[("db", with_volume(watch("db:1", 1)))])).unwrap();
    world.run_for(1000);
    let long = format!("heads/f/{}", "a".repeat(80));
    branches.extend([(long.as_str(), '5'), ("heads/f/b", '6'), ("heads/f/Log-in", '7')]);
    look(&mut world, &branches);
    let source = Source::clone(world.state.source("shop").unwrap());
    assert_eq!(source.stacks.keys().map(|name| name.len()).collect::<Vec<_>>(), [4, 40, preview.len()]);
    assert_eq!(read_stack(&world, preview).wanted.unwrap().commit, "2".repeat(40));
    assert_eq!(source.skipped_branches.len(), 3, "{:?}", source.skipped_branches);

    // An empty or unreadable repository removes nothing.
    look(&mut world, &[]);
    let failed = plan_poll(&world.state, world.state.source("shop").unwrap(), Err("no route".to_owned()));
    world.propose(failed.unwrap().into()).unwrap();
    assert!(world.state.stack(preview).is_some());
    look(&mut world, &[("heads/main", '1')]);
    world.run_for(60_000);
    assert!(world.state.stack(preview).is_none() && world.state.stack("shop-preview-f-taken").is_some());
    assert!(world.state.volume("shop_data").is_some_and(|volume| !volume.removing));
    assert_eq!(world.state.source("shop").unwrap().stacks.len(), 1);
}

#[test]
fn a_preview_gets_no_requests_ports_or_data_of_the_main_stack() {
    let adapt = |change: &dyn Fn(&mut ServiceSpec)| {
        let mut spec = create_spec("shop-preview-x", &[("web", modify(watch("web:1", 1), change))]);
        adapt_for_preview("shop", &mut spec)
            .map(|()| spec.services.remove("web").unwrap())
            .map_err(|error| error.0)
    };
    let label = |key: &str, value: &str| {
        let adapted = adapt(&|spec| spec.labels = BTreeMap::from([(key.to_owned(), value.to_owned())]));
        adapted.map(|spec| spec.labels[key].clone())
    };
    assert_eq!(
        label("wharf.route", "a.test:80/api, http://*.A.test").unwrap(),
        "preview-x.a.test:80/api, http://*.preview-x.A.test"
    );
    let rule = "traefik.http.routers.web.rule";
    assert_eq!(
        label(rule, "Host(`a.test`) || Host(`www.a.test`)").unwrap(),
        "Host(`preview-x.a.test`) || Host(`preview-x.www.a.test`)"
    );
    assert!(
        label(rule, "Host(`a.test`) || PathPrefix(`/api`)").unwrap_err().contains("give its rule a Host()")
    );
    let port = Port { target: 80, published: Some(8080), ..Port::default() };
    assert_eq!(
        adapt(&|spec| spec.template.container.ports = vec![port.clone()]).unwrap().template.container.ports
            [0]
        .published,
        None
    );
    assert!(
        adapt(&|spec| spec.template.container.mounts = vec![volume_mount("shop-preview-x_data")]).is_ok()
    );
    assert!(
        adapt(&|spec| spec.template.container.mounts = vec![volume_mount("shop_data")])
            .unwrap_err()
            .contains("shop_data")
    );
}

#[test]
fn a_look_asks_for_all_references_only_to_find_the_default_branch() {
    for (branch, tags, previews, expected) in [
        ("", "", "", "--symref origin HEAD refs/heads/*"),
        ("main", "", "", "--heads origin refs/heads/main"),
        ("main", "", "try-*", "--heads origin"),
        ("", "^1", "", "--tags origin"),
        ("", "^1", "try-*", "--heads --tags origin"),
    ] {
        let [branch, tags, previews] = [branch, tags, previews].map(str::to_owned);
        let spec = SourceSpec { branch, tags, previews, ..SourceSpec::default() };
        assert_eq!(list_poll_arguments(&spec)[1..].join(" "), expected);
    }
}

#[test]
fn only_addresses_of_servers_are_accepted() {
    for (text, host, port) in [
        (URL, "forge.test", 22),
        ("ssh://git@[::1]:2222/a", "::1", 2222),
        ("https://forge.test/a%20b", "forge.test", 443),
    ] {
        let remote = Remote::parse(text).unwrap();
        assert_eq!((remote.host.as_str(), remote.port, remote.to_string().as_str()), (host, port, text));
    }
    for text in [
        "/var/lib/wharf",
        "file:///a/b",
        "ext::sh",
        "git://a/b",
        "-o@a:b",
        "git@-o:b",
        "git@a:-b",
        "git@a:b@[c]:d",
        "ssh://git@a/%40b",
        "https://a/",
    ] {
        assert!(Remote::parse(text).is_err(), "{text}");
    }
    assert!(!Remote::parse("https://ann:secret@forge.test/a").unwrap_err().0.contains("secret"));
    let remote = Remote::parse(URL).unwrap();
    assert_eq!(remote.join("../lib.git").unwrap().to_string(), "git@forge.test:team/lib.git");
    assert!(remote.join("../../../etc").is_err() && remote.join("/etc").is_err());
    let https = remote.join("https://ann@forge.test:8443/a").unwrap();
    assert_eq!(
        https.convert_ssh_address(&remote).unwrap().to_string(),
        "https://forge.test:8443/team/shop.git"
    );
    assert_eq!(https.convert_ssh_address(&Remote::parse("git@other.test:a").unwrap()), None);
    assert!(remote.join("https://ann:secret@forge.test/a").is_err());
    let valid = SourceSpec { url: URL.to_owned(), ..SourceSpec::default() };
    assert!(check_source("shop", &valid).is_ok() && check_source("Shop", &valid).is_err());
    for invalid in [
        SourceSpec { directory: "a/../..".to_owned(), ..valid.clone() },
        SourceSpec { files: vec!["/etc/compose.yaml".to_owned()], ..valid.clone() },
        SourceSpec { branch: "--upload-pack=x".to_owned(), ..valid.clone() },
        SourceSpec { interval: Millis(999), ..valid.clone() },
        SourceSpec { max_previews: 101, ..valid.clone() },
    ] {
        assert!(check_source("shop", &invalid).is_err(), "{invalid:?}");
    }
}

#[test]
fn the_upgrade_moves_the_details_of_a_refusal_out_of_its_summary() {
    let summary = "nothing was deployed, because the commit has failed before";
    let expected = DeploymentMessage { summary, details: "RUN make\nTOKEN=made-up" };
    let forms = [
        (Level::NINTH, summary.to_owned(), Some(expected.details.to_owned())),
        (Level::EIGHTH, expected.to_string(), None),
    ];
    for (level, message, details) in forms {
        let mut world = start_at(level, SourceSpec::default());
        look(&mut world, &[("heads/main", '1')]);
        let refuse = |prepared: Preparation| DeploymentStep::Refuse {
            commit: prepared.commit,
            message,
            details,
            is_repetition: false,
        };
        take_step(&mut world, "shop", refuse).unwrap();
        assert_eq!(DeploymentMessage::of(&read_last(&world)).summary, summary);
        world.propose(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
        let refused = read_last(&world);
        assert_eq!(DeploymentMessage::of(&refused), expected);
        // The words count only in a record that has no field for the fact.
        assert_eq!(refused.is_repetition, level == Level::EIGHTH);
    }
}

#[test]
fn the_upgrade_ends_a_trial_without_releases_openly_and_restarts_nothing() {
    let mut world = start_at(Level::SEVENTH, SourceSpec::default());
    look(&mut world, &[("heads/main", '1')]);
    apply(&mut world, create_spec("shop", &[("web", watch("web:1", 1))])).unwrap();
    world.run_for(10_000);
    take_step(&mut world, "shop", |_| DeploymentStep::Succeed).unwrap();
    let second = [("web", watch("web:1", 1)), ("api", watch("api:1", 1))];
    look(&mut world, &[("heads/main", '2')]);
    apply(&mut world, create_spec("shop", &second)).unwrap();
    world.run_for(10_000);
    let list_tasks = |world: &World| {
        ["shop/web", "shop/api"].map(|name| Vec::from_iter(world.running(name).iter().map(|task| task.id)))
    };
    let tasks = list_tasks(&world);
    assert!(tasks.iter().all(|running| running.len() == 1));

    // A controller of level 9 could still judge the commit, and needs the fallback for that.
    world.propose(Command::RaiseLevel { to: Level::NINTH }).unwrap();
    assert_eq!(await_verdict(&mut world, 20).state, DeploymentState::Deploying);
    assert!(read_stack(&world, "shop").trial.unwrap().fallback.is_some());

    world.propose(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
    let ended = await_verdict(&mut world, 1);
    assert_eq!((ended.state, read_stack(&world, "shop").trial), (DeploymentState::Failed, None));
    assert!(ended.message.ends_with("wharf source deploy shop"), "{}", ended.message);
    assert_eq!(deploy(&mut world, '3', &second).state, DeploymentState::Deployed);
    assert_eq!(list_tasks(&world), tasks);
}

#[test]
fn the_upgrade_keeps_a_trial_that_has_releases() {
    let mut world = start_at(Level::NINTH, SourceSpec::default());
    deploy(&mut world, '1', &[("web", watch("web:1", 1))]);
    look(&mut world, &[("heads/main", '2')]);
    apply(&mut world, create_spec("shop", &[("web", watch("failing:2", 1))])).unwrap();
    world.propose(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
    assert_eq!(await_verdict(&mut world, 700).state, DeploymentState::RolledBack);
    assert_eq!(world.running_images("shop/web"), ["web:1"]);
}

#[test]
fn level_8_accepts_the_rollback_of_a_commit_in_its_rollouts_and_stores_no_details() {
    for level in [Level::EIGHTH, Level::NEWEST] {
        let mut world = start_at(level, SourceSpec::default());
        deploy(&mut world, '1', &[("web", watch("web:1", 1))]);
        let failed = deploy(&mut world, '2', &[("web", watch("failing:2", 1))]);
        assert_eq!(failed.state, DeploymentState::RolledBack, "{failed:?}");
        let is_older = level == Level::EIGHTH;
        assert_eq!(world.service("shop/web").rollout.as_ref().unwrap().is_accepted, is_older);
        assert_eq!(
            world.state.stack("shop").unwrap().releases.last().unwrap().acceptance.is_none(),
            is_older
        );
        assert_eq!(failed.details.is_none(), is_older);
        assert_eq!(read_stack(&world, "shop").running.unwrap().details.is_none(), is_older);
    }
}
