//! `wharf restart`. The control API is a fake, which records the requests. The numbers of `service` are its
//! running and its desired tasks.

use crate::support::{Cluster, service, task};
use wharf_proto::v1::{ContainerSpec, Lifecycle, ServiceSpec, TaskTemplate, object};

#[test]
fn standalone_containers_are_restarted_and_tasks_are_replaced() {
    let cluster = Cluster::start(1);
    let mut container = service("run/web", 1, 1);
    if let Some(object::Object::Service(service)) = &mut container.object {
        let container = ContainerSpec { lifecycle: Some(Lifecycle::default()), ..ContainerSpec::default() };
        let template = TaskTemplate { container: Some(container), ..TaskTemplate::default() };
        service.spec = Some(ServiceSpec { template: Some(template), ..ServiceSpec::default() });
    }
    cluster.script.set_objects(vec![
        container,
        task("run/web.1", "t1", "running", ""),
        // A container of `wharf run` cannot be restarted, which the controller explains.
        service("run/once", 1, 1),
        task("run/once.1", "t2", "running", ""),
        service("shop/db", 1, 1),
        task("shop/db.1", "t3", "running", ""),
    ]);
    let take_writes = || std::mem::take(&mut *cluster.script.writes.lock().unwrap());
    for name in ["run/web", "run/web.1", "t1"] {
        let output = cluster.run(&["restart", name]).expect_success();
        assert_eq!(output, "container run/web restarted\n", "{name}");
        assert_eq!(take_writes(), [("restart container", b"run/web".to_vec())], "{name}");
    }
    cluster.run(&["restart", "-d", "-y", "run/once", "run/web", "db.1"]).expect_success();
    // Standalone containers are restarted last, because each one is waited for, even with `-d`.
    let kinds: Vec<_> = take_writes().into_iter().map(|(kind, _)| kind).collect();
    assert_eq!(kinds, ["restart", "restart tasks", "restart container"]);
}
