//! `wharf update`, with a fake controller. Its `script` contains the responses and records the changes.
//! `expect_failure` checks the exit code and the message.

use crate::support::{Cluster, plan, service, stack};
use tonic::Status;
use wharf_proto::v1::{ContainerSpec, Object, ServiceSpec, TaskTemplate, object};

/// Starts a cluster with a stack in version 3, whose service has one environment variable.
fn start_shop_cluster() -> Cluster {
    let cluster = Cluster::start(1);
    // `1, 1`: one task is running, and one is desired.
    let mut web = service("shop/web", 1, 1);
    if let Object { object: Some(object::Object::Service(service)) } = &mut web {
        let container = ContainerSpec {
            image: "web:1".to_owned(),
            environment: [("A".to_owned(), "1".to_owned())].into(),
            ..ContainerSpec::default()
        };
        let template = TaskTemplate { container: Some(container), ..TaskTemplate::default() };
        service.spec = Some(ServiceSpec { template: Some(template), ..ServiceSpec::default() });
    }
    cluster.script.set_objects(vec![stack("shop"), web, service("shop/db", 1, 1)]);
    *cluster.script.plan.lock().unwrap() = plan(3, "shop/web");
    cluster
}

#[test]
fn one_service_is_changed_and_the_rest_of_the_stack_stays() {
    let cluster = start_shop_cluster();
    cluster.run(&["update", "web", "--image", "web:2"]).expect_failure(2, &["Apply these changes?", "--yes"]);
    assert!(
        cluster.run(&["update", "web", "--env", "B=2", "--plan"]).expect_success().starts_with("Stack shop:")
    );
    assert_eq!(cluster.script.writes(), []);
    let output =
        cluster.run(&["update", "web", "--image", "web:2", "--env", "B=2", "--yes"]).expect_success();
    assert!(output.contains("shop/web"), "{output}");
    let applied = cluster.script.applied.lock().unwrap();
    // A controller that does not support changes rejects a request without a spec, instead of removing the
    // other services.
    assert!(applied[0].spec.is_none() && applied[0].expected_version == Some(3), "{applied:?}");
    let changes = applied[0].changes.as_ref().unwrap();
    assert_eq!(
        (changes.name.as_str(), changes.services.keys().cloned().collect()),
        ("shop", vec!["web".to_owned()])
    );
    let container = changes.services["web"].template.clone().unwrap().container.unwrap();
    assert_eq!(container.image, "web:2");
    assert_eq!(container.environment.into_values().collect::<Vec<_>>(), ["1", "2"]);
}

#[test]
fn the_reason_for_a_failed_update_is_reported() {
    let cluster = start_shop_cluster();
    cluster.run(&["update", "web"]).expect_failure(2, &["--image"]);
    cluster.run(&["update", "shop/cache", "--env", "A=1"]).expect_failure(4, &["shop/cache"]);
    cluster.script.reject_next_write(Status::aborted("stack shop has changed since the plan was made"));
    cluster.run(&["update", "web", "--env", "A=2", "--yes"]).expect_failure(5, &["has changed"]);
    // The stack has version 3 when the client reads it, and version 4 when the cluster makes the plan.
    cluster.script.plan.lock().unwrap().version = 4;
    cluster
        .run(&["update", "web", "--env", "A=2", "--yes"])
        .expect_failure(5, &["was changed in the meantime"]);
}
