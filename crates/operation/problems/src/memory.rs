//! Problems of tasks that go on, although the kernel kills their processes again and again for lack of
//! memory. A server with workers replaces them, so only some requests fail.

use wharf_proto::v1::{Problem, Service, Task};

use crate::{
    Kind, Severity,
    problem::{create_problem, offer_task_log},
};

/// Returns a problem if the node of a task reports such repeated kills.
pub(crate) fn find_lack_of_memory(service: &Service, tasks: &[Task]) -> Option<Problem> {
    let task = tasks.iter().find(|task| task.lacks_memory && !task.must_stop())?;
    let title = format!("{} keeps running out of memory", service.name);
    let reason =
        format!("{} on {}: the kernel has killed {} of its processes", task.name, task.node, task.oom_kills);
    let remedies = vec![offer_task_log(task)];
    Some(create_problem(Kind::OutOfMemory, &service.name, Severity::Warning, title, &reason, remedies))
}
