//! Fake list of problems, which has those of the nodes and services of a [`Script`].

use super::Script;
use std::{sync::Arc, time::UNIX_EPOCH};
use tonic::{Request, Response, Status};
use wharf_model::ids::{Timestamp, to_millis};
use wharf_problems::{find_node_problem, find_service_problem, list_at_once};
use wharf_proto::v1::{ListProblemsRequest, Problems, Task, object::Object, problem_api_server::ProblemApi};

pub(super) struct FakeProblems(pub(super) Arc<Script>);

#[tonic::async_trait]
impl ProblemApi for FakeProblems {
    async fn list_problems(&self, _: Request<ListProblemsRequest>) -> Result<Response<Problems>, Status> {
        let now = Timestamp(to_millis(UNIX_EPOCH.elapsed().unwrap()));
        let all = self.0.objects.borrow().clone();
        let objects = || all.iter().filter_map(|object| object.object.as_ref());
        let list_tasks = |service: &str| -> Vec<Task> {
            let own = objects().filter_map(|object| match object {
                Object::Task(task) if task.service == service => Some(Task::clone(task)),
                _ => None,
            });
            own.collect()
        };
        let found = Vec::from_iter(objects().filter_map(|object| match object {
            Object::Node(node) => find_node_problem(node),
            Object::Service(service) => find_service_problem(service, &list_tasks(&service.name), now),
            _ => None,
        }));
        Ok(Response::new(Problems { problems: list_at_once(&found), ..Problems::default() }))
    }
}
