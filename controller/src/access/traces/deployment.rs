//! Builds the trace of a deployment by comparing the successive cluster states after a request:
//!
//! ```text
//! apply stack              the request
//!   deploy shop/web        one span for each changed service (`ServiceChange`)
//!     start shop/web.1     one span for each new task, until it runs or ends (`TaskStart`)
//!       pending, ...       one span for each state of the task
//! ```
//!
//! While a service's span is open, its `end` holds the time of the latest activity. The span is closed when
//! no task has been starting for `QUIET_TIME`.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

use wharf_model::{
    Mode, RUN_STACK, RolloutState, Service, ServiceName, ServiceSpec, Task, TaskState,
    ids::{ServiceId, TaskId},
};
use wharf_replicated::{command::Command, state::State};
use wharf_traces::Span;

/// Time without a new task after which the change of a service counts as complete.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// Longest time for which a deployment is followed.
const MAX_DURATION: Duration = Duration::from_secs(30 * 60);
/// Number of restarts after which the tasks of a slot are left out, so that a service that always fails ends
/// its trace.
const MAX_RESTARTS: u32 = 2;
/// Largest number of tasks of a service that get spans.
const MAX_TASKS: usize = 500;

/// Services that a command can change.
pub(super) enum Scope {
    Stack(String),
    Services(Vec<ServiceName>),
}

impl Scope {
    /// Returns the name of a command's span and its scope, if it can start tasks.
    pub(super) fn of_command(command: &Command) -> Option<(&'static str, Scope)> {
        let only = |service: &ServiceName| Scope::Services(vec![service.clone()]);
        Some(match command {
            Command::ApplyStack { spec, .. } => ("apply stack", Scope::Stack(spec.name.clone())),
            Command::ApplyService { service, .. } => ("apply service", only(service)),
            Command::SwitchServices { stack, switch: wharf_model::Switch::Start, .. } => {
                ("start services", Scope::Stack(stack.clone()))
            }
            Command::RestartService { service } => ("restart service", only(service)),
            Command::RestartServices { stack, .. } => ("restart services", Scope::Stack(stack.clone())),
            Command::RollBack { rollback } => match &rollback.named {
                Some(name) => ("roll back service", only(&ServiceName::new(&rollback.spec.name, name))),
                None => ("roll back stack", Scope::Stack(rollback.spec.name.clone())),
            },
            Command::UndoRollout { service, .. } => ("roll back service", only(service)),
            Command::Run { name, .. } => ("run", only(&ServiceName::new(RUN_STACK, name.as_str()))),
            Command::ScaleServices { replicas } => {
                ("scale services", Scope::Services(replicas.iter().map(|(name, _)| name.clone()).collect()))
            }
            _ => return None,
        })
    }

    fn list_services<'a>(&self, state: &'a State) -> Vec<&'a Service> {
        match self {
            Scope::Stack(stack) => state.services_of(stack).map(|service| &**service).collect(),
            Scope::Services(names) => {
                names.iter().filter_map(|name| state.service_named(name)).map(|service| &**service).collect()
            }
        }
    }
}

/// Spans of one request.
pub(super) struct Deployment {
    services: BTreeMap<ServiceId, ServiceChange>,
    /// Spans that have ended, and were not exported yet.
    ended: Vec<Span>,
}

/// Spans of one changed service.
struct ServiceChange {
    span: Span,
    /// Spec that the request has set. A different spec means that another change has followed.
    spec: Arc<ServiceSpec>,
    template_version: u64,
    /// Newest task of the service before the request, if it had any. Tasks with higher ids are new.
    last_old_task: Option<TaskId>,
    /// The new tasks. A task whose span has ended stays as `None`, so that it does not get a second span.
    tasks: BTreeMap<TaskId, Option<TaskStart>>,
}

/// Open spans of a task that is starting.
struct TaskStart {
    span: Span,
    /// Span of its current state, with the name of that state.
    step: Span,
}

impl Deployment {
    /// Begins with the span of the request, and the states before and after it.
    pub(super) fn new(request: Span, scope: &Scope, before: &State, after: &State) -> Self {
        let is_changed =
            |service: &&Service| before.service(service.id).is_none_or(|old| old.version != service.version);
        let begin = |service: &Service| {
            let mut span =
                Span::begin(format!("deploy {}", service.name), Some(request.context), request.end);
            span.attributes = vec![
                ("wharf.stack", service.name.stack.to_string()),
                ("wharf.service", service.name.to_string()),
                ("container.image.name", service.spec.template.container.image.clone()),
            ];
            let last_old_task = before.tasks_of(service.id).map(|task| task.id).max();
            (
                service.id,
                ServiceChange {
                    span,
                    spec: service.spec.clone(),
                    template_version: service.template_version,
                    last_old_task,
                    tasks: BTreeMap::new(),
                },
            )
        };
        let services = scope.list_services(after).into_iter().filter(is_changed).map(begin).collect();
        Deployment { services, ended: vec![request] }
    }

    /// Records what has changed. Returns whether all spans have ended.
    pub(super) fn update(&mut self, state: &State, now: SystemTime) -> bool {
        let ended = &mut self.ended;
        self.services.retain(|id, change| match change.advance(state, *id, now, ended) {
            Progress::Continues => true,
            Progress::Ended(error) => {
                change.end_spans(error, now, ended);
                false
            }
        });
        self.services.is_empty()
    }

    pub(super) fn take_ended_spans(&mut self) -> Vec<Span> {
        std::mem::take(&mut self.ended)
    }
}

/// State of the change of a service.
enum Progress {
    Continues,
    /// Contains the reason if the change has failed or was cut short.
    Ended(Option<String>),
}

impl ServiceChange {
    /// Updates the spans, and decides whether the change has ended. It also ends if the service was changed
    /// again, rolled back or removed.
    fn advance(&mut self, state: &State, id: ServiceId, now: SystemTime, ended: &mut Vec<Span>) -> Progress {
        let Some(service) = state.service(id) else {
            return Progress::Ended(self.is_starting().then(|| "the service was removed".to_owned()));
        };
        if service.spec == self.spec {
            self.update_tasks(state, service, now, ended);
            return match self.find_progress(state, service, now) {
                Progress::Continues if now >= self.span.start + MAX_DURATION => {
                    Progress::Ended(Some("the trace has reached its longest duration".to_owned()))
                }
                progress => progress,
            };
        }
        // The service has another spec now. Unless it was rolled back, that is only an error if tasks were
        // still starting.
        Progress::Ended(match &service.rollout {
            Some(rollout) if rollout.is_automatic_rollback() && rollout.from == self.template_version => {
                Some(format!("rolled back: {}", rollout.message))
            }
            _ => self.is_starting().then(|| "another change has replaced this one".to_owned()),
        })
    }

    /// Ends the spans of the tasks that are still starting, and then the span of the service.
    fn end_spans(&mut self, error: Option<String>, now: SystemTime, ended: &mut Vec<Span>) {
        for task in self.tasks.values_mut().filter_map(Option::take) {
            self.span.end = now;
            ended.extend([
                Span { end: now, ..task.step },
                Span { end: now, error: error.clone(), ..task.span },
            ]);
        }
        // Without an error of its own, the service shows the error of its last failed task.
        let task_error = self.span.error.take();
        ended.push(Span { error: error.or(task_error), ..self.span.clone() });
    }

    /// Returns whether any task still has an open span.
    fn is_starting(&self) -> bool {
        self.tasks.values().any(Option::is_some)
    }

    /// Updates the spans of the service's new tasks.
    fn update_tasks(&mut self, state: &State, service: &Service, now: SystemTime, ended: &mut Vec<Span>) {
        for task in state.tasks_of(service.id) {
            let is_new = self.last_old_task.is_none_or(|last_old| task.id > last_old);
            if !is_new || task.restarts > MAX_RESTARTS {
                continue;
            }
            if self.tasks.len() < MAX_TASKS || self.tasks.contains_key(&task.id) {
                self.update_task(state, task, now, ended);
            } else if task.status.state < TaskState::Running {
                // The task is still on its way to `Running`. It gets no span, but counts as activity, so the
                // service's span stays open.
                self.span.end = now;
            }
        }
        // A task without a node is deleted at once if it is no longer needed. It never reaches a final state,
        // so its spans are ended here.
        for (_, start) in self.tasks.iter_mut().filter(|(id, _)| state.task(**id).is_none()) {
            if let Some(task) = start.take() {
                ended.extend([Span { end: now, ..task.step }, Span { end: now, ..task.span }]);
            }
        }
    }

    /// Decides whether the change has ended. The first matching case applies:
    ///
    /// 1. It has failed if its rollout is paused, and nothing has happened for `QUIET_TIME`.
    /// 2. It continues while the rollout is active, while tasks are missing or starting, and for `QUIET_TIME`
    ///    after the latest activity.
    /// 3. Otherwise it is complete.
    fn find_progress(&self, state: &State, service: &Service, now: SystemTime) -> Progress {
        let quiet_at = self.span.end + QUIET_TIME;
        if let Some(rollout) = &service.rollout {
            let is_paused = matches!(rollout.state, RolloutState::Paused | RolloutState::RollbackPaused);
            if is_paused && now > quiet_at {
                return Progress::Ended(Some(format!("the update is paused: {}", rollout.message)));
            }
            if rollout.state.is_active() {
                return Progress::Continues;
            }
        }
        // A busy leader may take longer than `QUIET_TIME` to create the first tasks.
        let lacks_tasks = match service.spec.mode {
            Mode::Replicated { replicas } if self.tasks.is_empty() => {
                state.tasks_of(service.id).count() < replicas as usize
            }
            _ => false,
        };
        if lacks_tasks || self.is_starting() || now < quiet_at {
            Progress::Continues
        } else {
            Progress::Ended(None)
        }
    }

    /// Begins a new step if the task's state has changed, and ends the task's span once it runs or has ended.
    fn update_task(&mut self, state: &State, task: &Task, now: SystemTime, ended: &mut Vec<Span>) {
        let parent = self.span.context;
        let reached = task.status.state;
        let entry = self.tasks.entry(task.id).or_insert_with(|| {
            let span = Span::begin(format!("start {}", state.task_name(task)), Some(parent), now);
            Some(TaskStart { step: Span::begin(reached.name(), Some(span.context), now), span })
        });
        // The start is over once the task runs or has ended.
        let is_over = reached >= TaskState::Running;
        // Nothing changes if the task's span has ended before, or if the task is still in the same state.
        // Otherwise the spans are taken out of `entry`, and are put back only if the task is still starting.
        let Some(mut start) = entry.take_if(|start| is_over || start.step.name != reached.name()) else {
            return;
        };
        let next_step = Span::begin(reached.name(), Some(start.span.context), now);
        let finished_step = std::mem::replace(&mut start.step, next_step);
        ended.push(Span { end: now, ..finished_step });
        if !is_over {
            *entry = Some(start);
            return;
        }
        let mut span = Span { end: now, ..start.span };
        span.attributes = vec![
            ("wharf.task.id", task.id.to_string()),
            ("container.id", wharf_engine::container_id(task.id)),
        ];
        if let Some(node) = task.node {
            span.attributes.push(("wharf.node", state.node_name(node)));
        }
        if !matches!(reached, TaskState::Running | TaskState::Complete) {
            span.error = Some(format!("{}: {}", reached.name(), task.status.message));
            self.span.error.clone_from(&span.error);
        }
        self.span.end = now;
        ended.push(span);
    }
}
