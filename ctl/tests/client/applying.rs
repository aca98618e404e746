//! `wharf apply`, `scale`, `rm` and `node drain`: plans, confirmations, waiting and timeouts. The controllers
//! are fakes, whose responses are in `script`. The first argument of `expect_failure` is the expected exit
//! code. The objects of the cluster are created by `service(name, running tasks, desired tasks)` and
//! `task(name, id, state, message)`.

use crate::support::{Cluster, Objects, SHORT_TIMEOUT, node, plan, service, task};
use tokio::sync::watch;
use tonic::Status;
use wharf_proto::v1::{
    ContainerState, Object, Placement, Rollout, Service, ServiceSpec, Task, TaskTemplate, Volume, object,
};

const STACK: &str = "name: shop\nservices:\n  web:\n    image: web:1\n";

/// Starts a cluster that returns a plan for the stack, and writes the stack's Compose file. `version` is the
/// current version of the stack, or 0 if it does not exist yet.
fn start_cluster_with_plan(version: u64) -> Cluster {
    let cluster = Cluster::start(1);
    cluster.write("stack.yaml", STACK);
    *cluster.script.plan.lock().unwrap() = plan(version, "shop/web");
    cluster
}

fn change_service(object: Object, change: impl FnOnce(&mut Service)) -> Object {
    let Some(object::Object::Service(mut service)) = object.object else { panic!("the object is a service") };
    change(&mut service);
    Object { object: Some(object::Object::Service(service)) }
}

/// Returns a function for `on_next_write` that sets the cluster's objects to each of these states in turn.
fn play_states(states: Vec<Objects>) -> impl Fn(&watch::Sender<Objects>) + Send + 'static {
    move |objects| {
        let objects = objects.clone();
        let states = states.clone();
        tokio::spawn(async move {
            for state in states {
                objects.send_replace(state);
                tokio::task::yield_now().await;
            }
        });
    }
}

#[test]
fn apply_plans_a_stack_and_waits_until_it_runs() {
    let cluster = start_cluster_with_plan(4);
    cluster.script.on_next_write(play_states(vec![
        vec![service("shop/web", 0, 1)],
        vec![service("shop/web", 1, 1), task("shop/web.1", "t1", "running", "")],
    ]));
    let outcome = cluster.run(&["apply", "--yes", "-f", "stack.yaml"]);
    assert_eq!(outcome.code, 0, "{outcome:#?}");
    assert!(outcome.out.contains("+ create     shop/web  starts 1 task"), "{}", outcome.out);
    assert!(
        outcome.out.contains("SERVICE   NODE  TASKS  SLOTS\n  shop/web  a1    1      1\n"),
        "{}",
        outcome.out
    );
    assert!(outcome.err.contains("shop/web: 1 of 1"), "{}", outcome.err);
    let applied = cluster.script.applied.lock().unwrap();
    assert_eq!(applied.len(), 1);
    assert_eq!(applied[0].expected_version, Some(4));
    let spec = applied[0].spec.as_ref().unwrap();
    assert_eq!((spec.name.as_str(), spec.services.len()), ("shop", 1));
}

#[test]
fn a_plan_changes_nothing() {
    let cluster = start_cluster_with_plan(0);
    for line in ["plan -f", "apply --plan -f", "apply --dry-run -f", "stack deploy shop --dry-run -c"] {
        let args = &Vec::from_iter(line.split(' ').chain(["stack.yaml"]));
        assert!(cluster.run(args).expect_success().starts_with("Stack shop is new.\n"));
    }
    let json: serde_json::Value =
        serde_json::from_str(&cluster.run(&["plan", "-f", "stack.yaml", "-o", "json"]).expect_success())
            .unwrap();
    assert_eq!(json["placements"][0]["node"], "a1");
    cluster.run(&["apply", "-f", "stack.yaml"]).expect_failure(2, &["--yes"]);
    assert_eq!(cluster.script.writes(), []);
}

#[test]
fn a_stack_that_changed_after_the_plan_is_a_conflict() {
    let cluster = start_cluster_with_plan(1);
    cluster.script.on_next_write(|_| panic!("nothing must be applied"));
    let message = "stack shop has changed since the plan was made: plan again";
    cluster.script.reject_next_write(Status::aborted(message));
    cluster.run(&["apply", "--yes", "-f", "stack.yaml"]).expect_failure(5, &[message]);
}

#[test]
fn repeated_failures_end_the_wait_with_their_reason() {
    let cluster = start_cluster_with_plan(0);
    let failed = |number: u32| task("shop/web.1", &format!("t{number}"), "failed", "no such image web:1");
    let failing = change_service(service("shop/web", 0, 1), |service| {
        service.verdict.get_or_insert_default().repeated_failures =
            ["t1", "t2", "t3"].map(str::to_owned).into();
    });
    cluster.script.on_next_write(play_states(vec![
        vec![service("shop/web", 0, 1)],
        (1..=3).map(failed).chain([failing]).collect(),
    ]));
    // The service is new, so all failures count, even if the client receives them with its first list of
    // tasks.
    let outcome = cluster.run(&["apply", "--yes", "-f", "stack.yaml", "--timeout", "20s"]);
    outcome.expect_failure(1, &["service shop/web: shop/web.1 failed 3 times: no such image web:1"]);
}

#[test]
fn a_timeout_names_a_canary_that_runs_without_a_verdict() {
    let cluster = start_cluster_with_plan(1);
    cluster.script.set_objects(vec![change_service(service("shop/web", 3, 2), |service| {
        service.up_to_date = 1;
        service.rollout = Some(Rollout { state: "updating".to_owned(), canary: true, ..Rollout::default() });
    })]);
    let outcome = cluster.run(&["apply", "--yes", "-f", "stack.yaml", "--timeout", SHORT_TIMEOUT]);
    outcome.expect_failure(1, &["the canary has no verdict after", "wharf rollout promote shop/web"]);
}

#[test]
fn a_service_without_a_matching_node_fails_at_once_with_the_command_that_helps() {
    let cluster = start_cluster_with_plan(0);
    let reason = "3 of 3 nodes: constraint node.labels.disk==ssd";
    cluster.script.on_next_write(move |objects| {
        let web = change_service(service("shop/web", 0, 1), |service| {
            let constraints = vec!["node.labels.disk==ssd".to_owned()];
            let placement = Some(Placement { constraints, ..Placement::default() });
            let template = Some(TaskTemplate { placement, ..TaskTemplate::default() });
            service.spec = Some(ServiceSpec { template, ..ServiceSpec::default() });
            service.unplaced.insert(1, reason.to_owned());
            service.unplaceable = true;
        });
        let pending = task("shop/web.1", "t1", "pending", reason);
        objects.send_replace(vec![web, pending, service("shop/db", 1, 1), node("a1", "ready")]);
    });
    let outcome = cluster.run(&["apply", "--yes", "-f", "stack.yaml"]);
    outcome.expect_failure(1, &["still running: shop/db 1/1", "wharf node label a1 disk=ssd"]);
    assert_eq!(outcome.err.matches(reason).count(), 1, "{}", outcome.err);
}

#[test]
fn a_timeout_is_reported_with_the_reasons() {
    let cluster = start_cluster_with_plan(0);
    cluster.script.on_next_write(|objects| {
        let waiting = task("shop/web.1", "t1", "pending", "3 of 3 nodes: not enough memory");
        objects.send_replace(vec![service("shop/web", 0, 1), waiting]);
    });
    let outcome = cluster.run(&["apply", "--yes", "-f", "stack.yaml", "--timeout", SHORT_TIMEOUT]);
    let waited = format!("after {SHORT_TIMEOUT}");
    outcome.expect_failure(1, &[waited.as_str(), "shop/web.1 is pending: 3 of 3 nodes: not enough memory"]);
}

#[test]
fn apply_waits_until_old_services_are_removed() {
    let cluster = start_cluster_with_plan(1);
    let removing = || change_service(service("shop/old", 0, 0), |service| service.removing = true);
    cluster.script.set_objects(vec![service("shop/web", 1, 1), service("shop/old", 1, 1)]);
    cluster.script.on_next_write(play_states(vec![
        vec![service("shop/web", 1, 1), removing()],
        vec![service("shop/web", 1, 1)],
    ]));
    cluster.run(&["apply", "--yes", "-f", "stack.yaml", "--timeout", "20s"]).expect_success();
}

#[test]
fn services_are_in_the_stacks_network_and_their_ports_on_every_node() {
    let cluster = start_cluster_with_plan(0);
    cluster.write("stack.yaml", &format!("{STACK}    ports: [\"8080:80\"]\n"));
    let outcome = cluster.run(&["apply", "--yes", "--detach", "-f", "stack.yaml"]);
    assert!(outcome.code == 0 && !outcome.err.contains("warning"), "{outcome:#?}");
    let applied = cluster.script.applied.lock().unwrap();
    let spec = applied[0].spec.as_ref().unwrap();
    let template = spec.services["web"].template.as_ref().unwrap();
    let container = template.container.as_ref().unwrap();
    let port = &container.ports[0];
    assert_eq!((port.target, port.published, port.mode.as_str()), (80, Some(8080), "ingress"));
    assert!(container.networks.contains_key("shop_default") && spec.networks.contains_key("shop_default"));
}

#[test]
fn an_invalid_file_is_reported_without_a_request() {
    let cluster = start_cluster_with_plan(0);
    cluster.write("bad.yaml", "name: bad\nservices:\n  web:\n    imag: x\n");
    let outcome = cluster.run(&["apply", "--yes", "-f", "bad.yaml"]);
    assert!(outcome.code == 1 || outcome.code == 2, "{outcome:#?}");
    assert!(outcome.err.contains("bad.yaml:4:5") && outcome.err.contains("image"), "{outcome:#?}");
    cluster.run(&["apply", "--yes", "-f", "missing.yaml"]).expect_failure(1, &["missing.yaml"]);
    cluster.run(&["apply", "--yes"]).expect_failure(2, &["-f"]);
    assert_eq!(cluster.script.writes(), []);
}

#[test]
fn scaling_down_waits_until_the_surplus_tasks_have_stopped() {
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![service("shop/web", 2, 2)]);
    let stopping = task("shop/web.2", "t2", "running", "");
    let stopping = match stopping.object {
        Some(object::Object::Task(mut task)) => {
            task.desired = "shutdown".to_owned();
            Object { object: Some(object::Object::Task(task)) }
        }
        _ => panic!("the object is a task"),
    };
    cluster.script.on_next_write(move |objects| {
        objects.send_replace(vec![service("shop/web", 1, 1), stopping.clone()]);
    });
    cluster.run(&["scale", "web=1", "--timeout", SHORT_TIMEOUT]).expect_failure(1, &["not all tasks run"]);
    cluster.script.on_next_write(|objects| {
        objects.send_replace(vec![service("shop/web", 1, 1)]);
    });
    cluster.run(&["scale", "web=1", "--timeout", "20s"]).expect_success();
}

#[test]
fn rm_waits_until_all_services_are_removed() {
    let removing = || change_service(service("shop/web", 0, 0), |service| service.removing = true);
    for (args, request) in [
        (&["rm", "shop", "--yes"][..], "remove stack"),
        (&["rm", "service", "web", "--yes"], "remove service"),
    ] {
        let cluster = Cluster::start(1);
        cluster.script.set_objects(vec![service("shop/web", 1, 1)]);
        cluster.script.on_next_write(play_states(vec![vec![removing()], vec![]]));
        cluster.run(args).expect_success();
        let writes = cluster.script.writes();
        assert_eq!((writes.len(), writes[0].0), (1, request));
    }
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![service("shop/web", 1, 1)]);
    cluster.script.on_next_write(move |objects| {
        objects.send_replace(vec![removing()]);
    });
    cluster
        .run(&["rm", "shop", "--yes", "--timeout", SHORT_TIMEOUT])
        .expect_failure(1, &["stack shop is not removed yet", "shop/web"]);
}

#[test]
fn down_with_volumes_keeps_one_that_the_stack_no_longer_names() {
    let volume = Volume { name: "shop_data".to_owned(), stack: "shop".to_owned(), ..Volume::default() };
    let volume = Object { object: Some(object::Object::Volume(volume)) };
    let cluster = Cluster::start(1);
    cluster.script.set_objects(vec![service("shop/web", 1, 1), volume.clone()]);
    cluster.script.on_next_write(play_states(vec![vec![volume]]));
    assert_eq!(
        cluster.run(&["down", "shop", "--volumes", "--yes"]).expect_success(),
        "removed shop; kept volume shop_data (delete: wharf volume rm shop_data)\n"
    );
}

#[test]
fn rm_names_the_volumes_that_it_keeps_or_removes_them() {
    let used_by = vec!["shop/web".to_owned()];
    let volume =
        Volume { name: "shop_data".to_owned(), stack: "shop".to_owned(), used_by, ..Volume::default() };
    let volume = Object { object: Some(object::Object::Volume(volume)) };
    for (args, requests, expected) in [
        (
            &["rm", "shop", "--yes"][..],
            1,
            "removed shop; kept volume shop_data (delete: wharf volume rm shop_data)\n",
        ),
        (&["rm", "stack", "shop", "--volumes", "--yes"], 2, "removed shop\nvolume shop_data removed\n"),
        (&["down", "shop", "--volumes", "--yes"], 2, "removed shop\nvolume shop_data removed\n"),
        (
            &["volume", "rm", "shop_data", "--node", "a1", "--yes"],
            1,
            "removed the unused copy of volume shop_data on a1\n",
        ),
    ] {
        let cluster = Cluster::start(1);
        cluster.script.set_objects(vec![service("shop/web", 1, 1), volume.clone()]);
        cluster.script.on_next_write(play_states(vec![vec![volume.clone()]]));
        assert_eq!(cluster.run(args).expect_success(), expected);
        assert_eq!(cluster.script.writes().len(), requests);
    }
}

/// Returns a task of node a1, after `change`.
fn create_task_on_node(name: &str, state: &str, change: impl FnOnce(&mut Task)) -> Object {
    let Some(object::Object::Task(mut found)) = task(name, name, state, "").object else {
        panic!("the object is a task")
    };
    "a1".clone_into(&mut found.node);
    change(&mut found);
    Object { object: Some(object::Object::Task(found)) }
}

#[test]
fn drain_waits_until_the_node_is_empty() {
    let cluster = Cluster::start(1);
    cluster.script.on_next_write(|objects| {
        objects.send_replace(vec![create_task_on_node("shop/web.1", "running", |_| {})]);
    });
    cluster
        .run(&["node", "drain", "a1", "--timeout", SHORT_TIMEOUT])
        .expect_failure(1, &["draining a1: 1 task left\n", "1 task is still on a1"]);
    let stopped = create_task_on_node("shop/web.1", "shutdown", |_| {});
    cluster.script.on_next_write(play_states(vec![vec![stopped]]));
    let outcome = cluster.run(&["node", "drain", "a1", "--timeout", "20s"]);
    let expected = "a1 is drained; to let it run new tasks again: wharf node activate a1\n";
    assert_eq!(outcome.expect_success(), expected);
}

#[test]
fn drain_names_containers_that_stay_and_does_not_wait_for_them() {
    // Task with the state of a standalone container.
    let container = |name: &str, state: &str, desired: &str| {
        create_task_on_node(name, state, |task| {
            task.container = Some(ContainerState::default());
            desired.clone_into(&mut task.desired);
        })
    };
    let cluster = Cluster::start(1);
    // Containers stay even if they have exited, as `run/old`. `run/web` is being removed, so the drain waits
    // for it.
    let staying =
        [container("run/db.1", "running", "running"), container("run/old.1", "complete", "running")];
    let with_removed = [&staying[..], &[container("run/web.1", "running", "remove")]].concat();
    cluster.script.on_next_write(play_states(vec![with_removed, staying.to_vec()]));
    let out = cluster.run(&["node", "drain", "a1", "--timeout", "20s"]).expect_success();
    assert!(out.contains("standalone containers stay on a1: run/db, run/old\n"), "{out}");
}
