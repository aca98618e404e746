//! The crate `wharf-client`, as other programs use it.

use crate::support::{Cluster, controller, plan, service, task};
use std::{collections::BTreeMap, time::Duration};
use tonic::Status;
use wharf_client::{
    Client, ErrorKind,
    apply::{ApplyError, Stack, Step},
    images::{self, CurrentImages, PreferredRegistry, Reason, Resolver, Unresolved},
    rollout::{Progress, ServiceStatus},
    step_images::{Refresh, pin_step_images},
};
use wharf_proto::v1::{ContainerSpec, ServiceSpec, TaskTemplate, object};

const TIMEOUT: Duration = Duration::from_secs(20);

fn parse(services: &str) -> Stack {
    let variables = BTreeMap::from([("TAG".to_owned(), "1".to_owned())]);
    Stack::parse("shop", &format!("services: {services}"), variables).unwrap()
}

/// Runs a function in a task of its own, as servers do.
fn run<F>(cluster: &Cluster, function: impl FnOnce(Client) -> F) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    let context = cluster.context();
    let client = Client::new(context.addresses.clone(), context.credentials().unwrap());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(runtime.spawn(function(client))).unwrap()
}

/// Deploys a stack, and returns its steps as text.
fn deploy(cluster: &Cluster, stack: Stack) -> Result<Vec<String>, ApplyError> {
    run(cluster, |client| async move {
        let mut steps = Vec::new();
        let record = |step: Step<'_>| match step {
            Step::Unpinned(problem) => steps.push(format!("unpinned {}", problem.image)),
            Step::Planned(plan) => steps.push(format!("planned {}", plan.version)),
            Step::Rollout(Progress::Status(service, ServiceStatus::Done)) => steps.push(service.name.clone()),
            Step::Rollout(_) => {}
        };
        client.deploy(stack, TIMEOUT, record).await?;
        Ok(steps)
    })
}

#[test]
fn a_text_is_deployed_with_one_request_id() {
    let cluster = Cluster::start(2);
    *cluster.script.plan.lock().unwrap() = plan(4, "shop/web");
    cluster.script.reject_next_write(Status::unavailable("no leader"));
    cluster.script.on_next_write(|objects| {
        objects.send_replace(vec![service("shop/web", 1, 1), task("shop/web.1", "t1", "running", "")]);
    });
    // The fake controllers cannot ask registries.
    let steps = deploy(&cluster, parse("{web: {image: 'web:${TAG}'}}")).unwrap();
    assert_eq!(steps, ["unpinned web:1", "planned 4", "shop/web"]);
    let writes = cluster.script.writes();
    assert!(writes.len() == 2 && writes[0] == writes[1], "{writes:?}");
    assert_eq!(cluster.script.applied.lock().unwrap()[0].expected_version, Some(4));
}

#[test]
fn errors_name_the_step_that_has_failed() {
    let invalid =
        Stack::parse("shop", "services: {web: {image: a, env_file: /etc/hostname}}", BTreeMap::new());
    assert!(matches!(invalid, Err(ApplyError::InvalidFile(_))));

    let cluster = Cluster::start(1);
    cluster.script.reject_next_write(Status::aborted("the stack has changed"));
    let conflict = deploy(&cluster, parse("{web: {image: web}}"));
    assert!(matches!(conflict, Err(ApplyError::Call(error)) if error.kind == ErrorKind::Conflict));

    cluster.script.on_next_write(|objects| {
        let failed = ["t1", "t2", "t3"].map(|id| task("shop/web.1", id, "failed", "exit code 1"));
        let mut failing = service("shop/web", 0, 1);
        let Some(object::Object::Service(found)) = &mut failing.object else { panic!("it is a service") };
        found.verdict.get_or_insert_default().repeated_failures =
            ["t1", "t2", "t3"].map(str::to_owned).into();
        objects.send_replace(failed.into_iter().chain([failing]).collect());
    });
    let Err(ApplyError::Rollout(error)) = deploy(&cluster, parse("{web: {image: web}}")) else {
        panic!("the tasks fail")
    };
    assert_eq!((error.failed_services, error.is_timeout), (vec!["shop/web".to_owned()], false));
}

/// Registries whose answers depend on the end of the image's name.
struct FakeRegistries;

#[tonic::async_trait]
impl Resolver for FakeRegistries {
    async fn resolve_tag(&self, image: &str) -> Result<images::Resolved, Unresolved> {
        match image {
            "own.example/mine" | "public" => Ok(images::Resolved::confirm("sha256:new")),
            "cached" => Ok(images::Resolved { digest: "sha256:remembered".to_owned(), is_unconfirmed: true }),
            _ if image.ends_with("silent") => Err(Unresolved::new(Reason::Unanswered, "no answer")),
            _ => Err(Unresolved::new(Reason::Missing, "no such image")),
        }
    }
}

#[test]
fn images_get_a_registry_and_a_digest() {
    let cluster = Cluster::start(1);
    let mut running = service("shop/c", 1, 1);
    let Some(object::Object::Service(found)) = &mut running.object else { panic!("it is a service") };
    let container = Some(ContainerSpec { image: "silent@sha256:old".to_owned(), ..ContainerSpec::default() });
    let template = Some(TaskTemplate { container, ..TaskTemplate::default() });
    found.spec = Some(ServiceSpec { template, ..ServiceSpec::default() });
    cluster.script.set_objects(vec![running]);
    let Stack { mut spec, .. } = parse(
        "{a: {image: mine}, b: {image: public}, c: {image: silent}, d: {image: silent}, e: {image: gone}, \
         f: {image: gone, pull_policy: never}}",
    );
    run(&cluster, |client| async move {
        let summarize = |problems: Vec<images::ImageProblem>| {
            let lines = problems.iter().map(|found| format!("{} {}", found.service, found.is_error));
            lines.collect::<Vec<_>>()
        };
        let current = CurrentImages::fetch(&client, "shop").await.unwrap();
        let preferred =
            PreferredRegistry { host: "own.example", default_registry: "docker.io", built: [].into() };
        let unchecked = preferred.apply(images::list_unpinned(&mut spec), &current, &FakeRegistries).await;
        assert_eq!(summarize(unchecked), ["c false", "d true"]);
        let unpinned = images::pin_images(images::list_unpinned(&mut spec), &current, &FakeRegistries).await;
        assert_eq!(summarize(unpinned), ["c false", "d false", "e true", "f false"]);
        let pinned = images::list_images(&mut spec);
        let names: Vec<&str> = pinned.iter().map(|image| image.container.image.as_str()).collect();
        assert_eq!(
            names[..4],
            ["own.example/mine@sha256:new", "public@sha256:new", "silent@sha256:old", "silent"]
        );
    });
}

#[test]
fn the_images_of_steps_are_pinned_unless_that_alone_would_restart_a_service() {
    let cluster = Cluster::start(1);
    let with_step = |image: &str| format!("{{image: web, pre_start: [{{image: '{image}', command: [x]}}]}}");
    let mut running = service("shop/old", 1, 1);
    let Some(object::Object::Service(found)) = &mut running.object else { panic!("it is a service") };
    found.spec = parse(&format!("{{old: {}}}", with_step("public"))).spec.services.remove("old");
    cluster.script.set_objects(vec![running]);
    let [public, own, silent] = ["public", "web", "silent"].map(with_step);
    let Stack { spec, .. } =
        parse(&format!("{{new: {public}, old: {public}, own: {own}, silent: {silent}}}"));
    run(&cluster, |client| async move {
        for (refresh, old) in [(Refresh::Pinned, "public"), (Refresh::All, "public@sha256:new")] {
            let mut spec = spec.clone();
            let warnings =
                pin_step_images(&client, &mut spec, "docker.io", refresh, &FakeRegistries).await.unwrap();
            assert_eq!(Vec::from_iter(warnings.iter().map(|note| note.service.as_str())), ["shop/silent"]);
            let services = images::list_images(&mut spec);
            let steps =
                services.iter().flat_map(|found| &found.container.hooks).flat_map(|hooks| &hooks.pre_start);
            let names = Vec::from_iter(steps.filter_map(|step| step.image.as_deref()));
            assert_eq!(names, ["public@sha256:new", old, "web", "silent"]);
        }
    });
}

#[test]
fn a_digest_that_only_the_cache_remembers_is_reported_and_replaces_no_other() {
    let cluster = Cluster::start(1);
    let mut running = service("shop/a", 1, 1);
    let Some(object::Object::Service(found)) = &mut running.object else { panic!("it is a service") };
    let container = Some(ContainerSpec { image: "cached@sha256:own".to_owned(), ..ContainerSpec::default() });
    let template = Some(TaskTemplate { container, ..TaskTemplate::default() });
    found.spec = Some(ServiceSpec { template, ..ServiceSpec::default() });
    cluster.script.set_objects(vec![running]);
    let Stack { mut spec, .. } = parse("{a: {image: cached}, b: {image: cached}}");
    run(&cluster, |client| async move {
        let current = CurrentImages::fetch(&client, "shop").await.unwrap();
        let problems = images::pin_images(images::list_unpinned(&mut spec), &current, &FakeRegistries).await;
        let problems: Vec<_> = problems.iter().map(|found| (found.cause.reason, found.is_error)).collect();
        assert_eq!(problems, [(Reason::Unconfirmed, false); 2]);
        let pinned = images::list_images(&mut spec);
        let names: Vec<&str> = pinned.iter().map(|image| image.container.image.as_str()).collect();
        assert_eq!(names, ["cached@sha256:own", "cached@sha256:remembered"]);
    });
}

#[test]
fn a_short_name_does_not_move_a_service_to_another_registry() {
    let cluster = Cluster::start(1);
    let create = |name: &str, image: &str| {
        let mut running = service(name, 1, 1);
        let Some(object::Object::Service(found)) = &mut running.object else { panic!("it is a service") };
        let container = Some(ContainerSpec { image: image.to_owned(), ..ContainerSpec::default() });
        let template = Some(TaskTemplate { container, ..TaskTemplate::default() });
        found.spec = Some(ServiceSpec { template, ..ServiceSpec::default() });
        running
    };
    let own =
        ["shop/moved", "shop/agreed", "shop/other"].map(|name| create(name, "own.example/mine:1@sha256:old"));
    let others =
        [create("shop/public", "docker.io/library/redis:7"), create("shop/mirrored", "lost.example/mine:1")];
    cluster.script.set_objects(own.into_iter().chain(others).collect());
    let Stack { mut spec, .. } = parse(
        "{moved: {image: 'mine:2'}, agreed: {image: 'docker.io/mine:1'}, other: {image: nginx}, public: {image: redis}, \
         mirrored: {image: 'mine:1'}, new: {image: 'mine:1'}}",
    );
    run(&cluster, |client| async move {
        let current = CurrentImages::fetch(&client, "shop").await.unwrap();
        let short_names = images::ShortNames::find(&mut spec);
        let host = "lost.example".to_owned();
        let mirrors = vec!["new.example".to_owned()];
        let registries = [wharf_proto::v1::Registry { host, mirrors, ..Default::default() }];
        for (default_registry, expected) in
            [("docker.io", ["mirrored", "moved"]), ("new.example", ["moved", "public"])]
        {
            let mut spec = spec.clone();
            images::qualify_images(images::list_images(&mut spec), default_registry);
            let moves = short_names.list_moves(&mut spec, &current, &registries);
            assert_eq!(moves.iter().map(|found| found.service.as_str()).collect::<Vec<_>>(), expected);
        }
    });
}

#[test]
fn controllers_from_before_the_previous_release_are_refused() {
    let cluster = Cluster::start(1);
    for level in [8, 9] {
        let mut leader = controller("c1", "leader");
        let Some(object::Object::Controller(found)) = &mut leader.object else {
            panic!("it is a controller")
        };
        found.level = level;
        cluster.script.set_objects(vec![leader]);
        let spec = parse("{a: {image: a}}").spec;
        let checked = run(&cluster, |client| async move { client.check_stack_level(&spec).await });
        let is_refused = checked.is_err_and(|error| error.message.contains("too old for this client"));
        assert_eq!(is_refused, level == 8, "level {level}");
    }
}
