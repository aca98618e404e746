//! The behaviour of Docker Compose: written volumes of images, tasks that are never healthy, one-offs, and
//! the steps of `pre_start`.
//!
//! A further stack has one service for each of them. It is deployed beside the generated stacks at the end of
//! a run, so that it does not change the random numbers of the earlier parts.

use super::{Scenario, VERDICT_TIMEOUT, visitors::list_working_tasks};
use crate::{
    checks::{Check, Checked, ensure},
    program::JOB_COMMAND,
    time::SECOND,
};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    Availability, HealthCheck, HealthTest, Hook, Mode, Mount, MountKind, NodeState, RUN_STACK, Run,
    ServiceName, ServiceSpec, StackSpec, Task, TaskState, TaskTemplate, VolumeSpec,
    ids::{Millis, NodeId, TaskId},
};
use wharf_replicated::{
    command::{Command, ImageVolumeReport, TaskReport},
    state::State,
};

const STACK: &str = "apps";
/// Service whose image declares a volume, and the name that this volume gets.
const DB: &str = "db";
const IMAGE_VOLUME: &str = "apps_db_data-1";
/// Service with a named volume, which gets one-offs.
const STORE: &str = "store";
const STORE_VOLUME: &str = "apps_files";
/// Service with a step of `pre_start`.
const WEB: &str = "web";
const WEB_REPLICAS: u32 = 3;
/// Service whose first version never passes its health check.
const SLOW: &str = "slow";
const NEVER_HEALTHY_IMAGE: &str = "registry.test/slow:1";

/// Versions of the stack, and what its nodes have done.
#[derive(Default)]
struct Trial {
    /// Number of updates.
    updates: u32,
    /// Node on which `db` has reported a write.
    home: Option<NodeId>,
    /// Tasks whose start was checked.
    started: BTreeSet<TaskId>,
    /// Template versions of `web` whose step has run.
    prepared: BTreeSet<u64>,
}

/// Returns whether the program of a task runs, but never passes its health check.
pub(super) fn is_never_healthy(state: &State, task: &Task) -> bool {
    state.template_of(task).is_some_and(|template| template.container.image == NEVER_HEALTHY_IMAGE)
}

fn create_spec(updates: u32) -> StackSpec {
    let create = |name: &str, replicas, tag: u32| {
        let mut spec = ServiceSpec { mode: Mode::Replicated { replicas }, ..ServiceSpec::default() };
        spec.template.container.image = format!("registry.test/{name}:{tag}");
        spec
    };
    let mut store = create(STORE, 1, 1);
    let kind = MountKind::Volume { name: Some(STORE_VOLUME.to_owned()), nocopy: false, subpath: None };
    store.template.container.mounts.push(Mount { kind, target: "/files".to_owned(), read_only: false });
    let mut web = create(WEB, WEB_REPLICAS, updates + 1);
    web.template.container.hooks.pre_start.push(Hook::default());
    // All replicas are replaced at once, so only the step makes them wait for each other.
    web.update.parallelism = 0;
    let mut slow = create(SLOW, 1, updates + 1);
    slow.template.container.healthcheck = Some(HealthCheck {
        test: HealthTest::Shell("true".to_owned()),
        interval: Millis(1_000),
        timeout: Millis(1_000),
        retries: 3,
        start_period: Millis::ZERO,
        start_interval: Millis(1_000),
    });
    let services = [(DB, create(DB, 1, updates + 1)), (STORE, store), (WEB, web), (SLOW, slow)];
    StackSpec {
        name: STACK.to_owned(),
        services: services.map(|(name, spec)| (name.to_owned(), spec)).into(),
        volumes: [(STORE_VOLUME.to_owned(), VolumeSpec::default())].into(),
        ..StackSpec::default()
    }
}

fn list_tasks(state: &State, stack: &str, name: &str) -> Vec<Arc<Task>> {
    let service = state.service_named(&ServiceName::new(stack, name));
    service.into_iter().flat_map(|service| state.tasks_of(service.id)).cloned().collect()
}

impl Scenario {
    /// Deploys the stack, and checks its services during updates, drains and losses of nodes.
    pub(super) fn check_compose_behaviour(&mut self) -> Checked {
        let mut trial = Trial::default();
        self.visitors.rates.clear();
        self.restore_nodes(&mut trial)?;
        self.platform.request(Command::ApplyStack { spec: create_spec(0), expected_version: None });
        self.await_replicas(&mut trial)?;
        self.check_unhealthy_start(&mut trial)?;
        self.check_one_off(&mut trial)?;
        self.update_stack(&mut trial)?;
        self.await_condition(
            &mut trial,
            Check::NotConverged,
            "a healthy version replaces slow",
            |scenario| !scenario.list_current_tasks(SLOW).is_empty(),
        )?;
        if self.rng.chance(0.3) {
            let node = self.find_db_node().expect("db runs");
            self.platform.switch_off(node);
            let what = "db leaves a lost node on which it has written nothing";
            self.await_condition(&mut trial, Check::NotConverged, what, |scenario| {
                scenario.find_db_node().is_some_and(|other| other != node)
            })?;
            self.restore_nodes(&mut trial)?;
            self.await_replicas(&mut trial)?;
        }
        self.write_to_image_volume(&mut trial);
        for _ in 0..2 {
            self.disturb_db(&mut trial)?;
        }
        Ok(())
    }

    /// Returns the working tasks of a service that have its present version.
    fn list_current_tasks(&self, name: &str) -> Vec<&Task> {
        let Some(service) = self.state.service_named(&ServiceName::new(STACK, name)) else {
            return Vec::new();
        };
        let working = list_working_tasks(&*self.platform, &self.state, service);
        working.filter(|task| task.template_version == service.template_version).collect()
    }

    fn find_db_node(&self) -> Option<NodeId> {
        self.list_current_tasks(DB).first()?.node
    }

    /// Takes a step, and checks the tasks that have started in it.
    fn step_with(&mut self, trial: &mut Trial) -> Checked {
        // Nodes take their step with the assignments of this state.
        let (before, _) = self.platform.read_state();
        self.step()?;
        let mut list_starts = |name| {
            let mut tasks = list_tasks(&before, STACK, name);
            tasks.retain(|task| self.platform.has_started(task.id) && trial.started.insert(task.id));
            tasks
        };
        let (of_db, of_web) = (list_starts(DB), list_starts(WEB));
        for task in of_db.iter().filter(|_| trial.home.is_some()) {
            let volumes = before.volumes_of(task);
            let has_data = task.node == trial.home && volumes.iter().any(|name| **name == *IMAGE_VOLUME);
            ensure(has_data, Check::DataLost, || {
                format!("db has written on {:?}, but starts on {:?} with {volumes:?}", trial.home, task.node)
            })?;
        }
        for task in of_web {
            let version = task.template_version;
            let Some(web) = before.service(task.service) else { continue };
            if before.needs_pre_start(web, version) {
                self.findings.count("steps of pre_start");
                ensure(trial.prepared.insert(version), Check::RunRepeated, || {
                    format!("task {} runs pre_start of version {version} again", task.id)
                })?;
            }
            ensure(trial.prepared.contains(&version), Check::RunLost, || {
                format!("task {} starts before pre_start of version {version}", task.id)
            })?;
        }
        Ok(())
    }

    fn pass_time(&mut self, trial: &mut Trial, seconds: u64) -> Checked {
        let end = self.platform.now() + seconds * SECOND;
        while self.platform.now() < end {
            self.step_with(trial)?;
        }
        Ok(())
    }

    /// Runs until a condition holds. It violates `check` if that takes too long.
    fn await_condition(
        &mut self,
        trial: &mut Trial,
        check: Check,
        what: &str,
        holds: impl Fn(&Self) -> bool,
    ) -> Checked {
        let deadline = self.platform.now() + VERDICT_TIMEOUT * SECOND;
        loop {
            self.step_with(trial)?;
            if holds(self) {
                return Ok(());
            }
            ensure(self.platform.now() < deadline, check, || format!("waited in vain until {what}"))?;
        }
    }

    fn await_replicas(&mut self, trial: &mut Trial) -> Checked {
        self.await_condition(trial, Check::NotConverged, "db, store and web run", |scenario| {
            let mut wanted = [(DB, 1), (STORE, 1), (WEB, WEB_REPLICAS as usize)].into_iter();
            wanted.all(|(name, replicas)| scenario.list_current_tasks(name).len() == replicas)
        })
    }

    fn restore_nodes(&mut self, trial: &mut Trial) -> Checked {
        self.platform.end_faults();
        self.activate_nodes();
        self.await_condition(trial, Check::NotConverged, "all nodes are ready", |scenario| {
            scenario.state.nodes().all(|node| node.status.state == NodeState::Ready)
        })
    }

    fn update_stack(&mut self, trial: &mut Trial) -> Checked {
        trial.updates += 1;
        self.platform
            .request(Command::ApplyStack { spec: create_spec(trial.updates), expected_version: None });
        self.await_replicas(trial)
    }

    /// Lets the node of a task repeat its last report, with the additions in `news`.
    fn report_again(&mut self, task: &Task, news: TaskReport) {
        let node = task.node.expect("the task has started");
        let report = TaskReport { task: task.id, node, state: task.status.state, at: self.time, ..news };
        self.platform.request(Command::ReportTasks { reports: vec![report] });
    }

    /// A task that was never healthy is listed as a problem, and goes on.
    fn check_unhealthy_start(&mut self, trial: &mut Trial) -> Checked {
        let find_task = |scenario: &Self| {
            let mut tasks = list_tasks(&scenario.state, STACK, SLOW).into_iter();
            tasks.find(|task| task.status.state == TaskState::Starting)
        };
        self.await_condition(trial, Check::NotConverged, "slow starts", |scenario| {
            find_task(scenario).is_some()
        })?;
        let task = find_task(self).expect("slow has started");
        let message = "its health check fails".into();
        self.report_again(&task, TaskReport { unhealthy: true, message, ..TaskReport::default() });
        self.await_condition(trial, Check::ProblemMissed, "slow is listed", |scenario| {
            scenario.problems().iter().any(|problem| problem.id == format!("slow-start:{STACK}/{SLOW}"))
        })?;
        self.pass_time(trial, 20)?;
        self.findings.count("unhealthy starts");
        let goes_on = self.platform.is_running(task.id) && list_tasks(&self.state, STACK, SLOW).len() == 1;
        ensure(goes_on, Check::WantedTaskStopped, || {
            "slow was replaced before it was ever healthy".to_owned()
        })
    }

    /// A one-off runs once with the data of its service, which keeps its task.
    fn check_one_off(&mut self, trial: &mut Trial) -> Checked {
        const NAME: &str = "once";
        let state = self.state.clone();
        let store = state.service_named(&ServiceName::new(STACK, STORE)).expect("store runs");
        let list_places = |scenario: &Self| {
            Vec::from_iter(scenario.list_current_tasks(STORE).iter().map(|task| (task.id, task.node)))
        };
        let before = list_places(self);
        let mut requested = TaskTemplate::default();
        requested.container.command = Some(vec![JOB_COMMAND.to_owned(), NAME.to_owned()]);
        let template = match state.create_one_off(store, requested) {
            Ok(template) => template,
            Err(rejection) => return ensure(false, Check::RunLost, || format!("no one-off: {rejection}")),
        };
        let spec = ServiceSpec {
            mode: Mode::ReplicatedJob { completions: 1, concurrent: 1 },
            labels: store.name.to_one_off_labels(),
            template,
            run: Some(Run { is_one_off: true, ..Run::default() }),
            ..ServiceSpec::default()
        };
        self.platform.request(Command::Run { name: NAME.to_owned(), spec: Arc::new(spec), node: None });
        self.await_condition(trial, Check::RunLost, "the one-off completes", |scenario| {
            let tasks = list_tasks(&scenario.state, RUN_STACK, NAME);
            tasks.iter().any(|task| task.status.state == TaskState::Complete)
        })?;
        self.findings.count("one-offs");
        let nodes = Vec::from_iter(list_tasks(&self.state, RUN_STACK, NAME).iter().map(|task| task.node));
        ensure(nodes.iter().eq(before.iter().map(|(_, node)| node)), Check::DataLost, || {
            format!("the one-off ran on {nodes:?}, and its service is {before:?}")
        })?;
        ensure(list_places(self) == before, Check::WantedTaskStopped, || {
            "a one-off has replaced the task of its service".to_owned()
        })
    }

    fn write_to_image_volume(&mut self, trial: &mut Trial) {
        let task = self.list_current_tasks(DB).first().copied().cloned().expect("db runs");
        let written =
            ImageVolumeReport { written: ["/data".to_owned()].into(), ..ImageVolumeReport::default() };
        self.report_again(
            &task,
            TaskReport { image_volumes: Some(Arc::new(written)), ..TaskReport::default() },
        );
        self.findings.count("written volumes of images");
        trial.home = task.node;
    }

    /// Gives `db` a reason for a new task. `step_with` checks that this task has the data.
    fn disturb_db(&mut self, trial: &mut Trial) -> Checked {
        let node = trial.home.expect("db has written");
        match self.rng.index(4) {
            0 => return self.update_stack(trial),
            1 => {
                self.platform.request(Command::SetAvailability { node, availability: Availability::Drained });
            }
            _ => self.platform.switch_off(node),
        }
        let seconds = self.rng.pick([3, 30, 30]);
        self.pass_time(trial, seconds)?;
        self.restore_nodes(trial)?;
        self.await_replicas(trial)
    }
}
