//! `wharf wait`: prints the exit code of a task when it has ended. The control API is a fake, whose objects
//! the test sets.

use crate::support::{Cluster, service, task};
use wharf_proto::v1::{Object, Task, object};

/// Returns the task of the slot `shop/job.1` that was started as attempt `number`. With an exit code, it has
/// ended.
fn attempt(number: u64, exit_code: Option<i32>) -> Object {
    let state = if exit_code.is_some() { "complete" } else { "running" };
    let Some(object::Object::Task(found)) = task("shop/job.1", &format!("t{number}"), state, "").object
    else {
        panic!("the object is a task")
    };
    let task = Task { created: number, exit_code, ..found };
    Object { object: Some(object::Object::Task(task)) }
}

#[test]
fn earlier_attempts_do_not_count() {
    let cluster = Cluster::start(1);
    // The service has one slot, so its name also stands for the task of this slot.
    for name in ["shop/job", "shop/job.1"] {
        let objects = |exit_code| vec![service("shop/job", 1, 1), attempt(1, Some(3)), attempt(2, exit_code)];
        cluster.script.set_objects(objects(None));
        let waiting = cluster.background(&["wait", name]);
        cluster.script.set_objects(objects(Some(0)));
        assert_eq!(waiting.finish().expect_success(), "0\n", "{name}");
    }
}
