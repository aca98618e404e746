//! Context of one snapshot, backup or restore on the leader, with the steps that these jobs share.
//!
//! To get consistent data, a job can:
//!
//! * run the services' own commands before and after the copy, such as a database dump
//!   (`run_commands_before`),
//! * *hold* volumes: a replicated mark that stops their tasks and starts no new ones until it is released,
//! * wake services that are scaled to zero, so that these commands can run.
//!
//! `Job::run` undoes all of this, however the job ends: it releases the hold, and runs the commands after the
//! copy. Only the hold of an unfinished restore stays (see `unfinished`).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use anyhow::{Context, Error, Result, anyhow, bail, ensure};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use ring::rand::{SystemRandom, generate};
use tokio::sync::mpsc;
use tonic::Status;

use super::{
    JobVolume, ResourceLocks, RunningJob, RunningJobs,
    agent_job::{AgentJob, find_step_failure},
    locks::{Resource, ResourceGuard},
};
use crate::{core::Core, features::scaling::Lease, leader::dispatcher::Sessions};
use wharf_leader::scaling::Purpose;
use wharf_model::{
    DataId, NodeState, PointData, TaskState, UnfinishedWork,
    ids::{NodeId, ServiceId},
};
use wharf_proto::attach_advice;
use wharf_proto::v1::{Cause, RunCommand, SavedCopy, StepFailure, VolumeJobProgress, volume_step::Step};
use wharf_replicated::{
    access::Rights,
    backup::{
        BackupCommand, CommandTime, find_commands, find_service_without_task, list_services_to_keep_awake,
    },
    command::Command,
    sleep::is_about_to_run,
    state::State,
};

/// Largest number of tasks that a note names.
const MAX_NAMED_TASKS: usize = 5;
/// Time for services to start, so that the commands before and after a copy can run in them.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);

type Client = mpsc::UnboundedSender<Result<VolumeJobProgress, Status>>;

/// State of one job. The `Mutex` fields record what `run` has to undo at the end.
pub(crate) struct Job {
    pub(super) core: Arc<Core>,
    pub(super) sessions: Arc<Sessions>,
    /// Entry in the list of running jobs, through which users see and cancel the job.
    pub(super) running: Arc<RunningJob>,
    /// `None` if a schedule has started the job.
    client: Option<Client>,
    /// Roles of the client; `None` if a schedule has started the job.
    pub(super) rights: Option<Rights>,
    /// Random id of the hold. It is set before the hold is proposed, so that a cancelled job releases it too.
    hold: Mutex<Option<u64>>,
    /// True while the volumes may have only a part of their restored data, so that the hold has to stay.
    keeps_hold: Mutex<bool>,
    /// Services whose commands after the copy have not run yet, each with a volume that it uses.
    pending_commands: Mutex<Vec<(ServiceId, JobVolume)>>,
    /// Lock on the volumes and repositories. It is kept until the commands after the copy have run, because
    /// they could otherwise delete the dump of the next job.
    guard: Mutex<Option<ResourceGuard>>,
    /// Keeps the services of the volumes awake until their commands after the copy have run.
    leases: Mutex<Vec<Lease>>,
}

impl Job {
    pub(crate) fn new(
        core: Arc<Core>,
        sessions: Arc<Sessions>,
        running: Arc<RunningJob>,
        user: Option<(Client, Rights)>,
    ) -> Self {
        let (client, rights) = user.unzip();
        Job {
            core,
            sessions,
            running,
            client,
            rights,
            hold: Mutex::default(),
            keeps_hold: Mutex::default(),
            pending_commands: Mutex::default(),
            guard: Mutex::default(),
            leases: Mutex::default(),
        }
    }

    pub(super) fn for_schedule(
        core: Arc<Core>,
        sessions: Arc<Sessions>,
        kind: &'static str,
        volumes: &[Arc<str>],
    ) -> Self {
        let volumes = volumes.iter().map(ToString::to_string).collect();
        let running = core.extension::<RunningJobs>().add(
            &core.published.state(),
            kind,
            volumes,
            /* stack */ None,
        );
        Job::new(core, sessions, running, /* user */ None)
    }

    /// Returns the job for a restore point of `stack`. It holds no volume and runs no command, so it needs no
    /// [`Job::run`].
    pub(super) fn for_point(
        core: Arc<Core>,
        sessions: Arc<Sessions>,
        kind: &'static str,
        stack: &str,
        data: &[PointData],
    ) -> Self {
        let volumes = data.iter().filter(|entry| matches!(entry.data, DataId::Volume(_)));
        let volumes = BTreeSet::from_iter(volumes.map(|entry| entry.data.as_str().to_owned()));
        let state = core.published.state();
        let running = core.extension::<RunningJobs>().add(&state, kind, Vec::from_iter(volumes), Some(stack));
        Job::new(core, sessions, running, /* user */ None)
    }

    /// Runs `work` until it ends or is cancelled, and sends the result to the client.
    pub(super) async fn run(&self, work: BoxFuture<'_, Result<()>>) {
        // A client that disconnects cancels its job, unless the job is past its point of no return.
        let disconnected = async {
            if let Some(client) = &self.client {
                client.closed().await;
                if !self.running.is_committed() {
                    return;
                }
            }
            std::future::pending::<()>().await;
        };
        let result = tokio::select! {
            result = work => result,
            () = disconnected => Err(anyhow!("the client has disconnected")),
            reason = self.running.wait_until_cancelled() => Err(reason),
            reason = wait_for_interruption(&self.core) => Err(reason),
        };
        let result = result.map_err(|reason| {
            if *self.keeps_hold.lock() {
                anyhow!(
                    "{reason:#}; the cluster finishes or undoes the restore, and the tasks wait for that (see wharf \
                     volume jobs)"
                )
            } else {
                reason
            }
        });
        self.resume_programs().await;
        *self.guard.lock() = None;
        if let Err(reason) = &result {
            tracing::warn!(reason = format!("{reason:#}"), "a job with volumes has failed");
        }
        if self.client.is_some() {
            self.core.extension::<RunningJobs>().record_end(&self.running, result.as_ref().err());
        }
        self.send(result.map(|()| VolumeJobProgress { complete: true, ..Default::default() }).map_err(
            |reason| {
                let lacks_repository = find_step_failure(&reason) == StepFailure::NoRepository;
                let kept = reason.downcast_ref::<super::kept_files::KeptFiles>();
                let lacks_backup = reason.is::<super::restore::NoBackup>();
                let cause =
                    Cause { lacks_repository, lacks_backup, keeps_files: kept.is_some(), ..Cause::default() };
                let commands = kept.map(|kept| kept.1.as_slice()).unwrap_or_default();
                attach_advice(cause.attach(Status::aborted(format!("{reason:#}"))), commands)
            },
        ));
    }

    fn send(&self, message: Result<VolumeJobProgress, Status>) {
        if let Some(client) = &self.client {
            // If the client has disconnected, `run` notices it.
            let _ = client.send(message);
        }
    }

    pub(super) fn send_note(&self, note: String) {
        self.running.begin_step(&note);
        self.send(Ok(VolumeJobProgress { note, ..Default::default() }));
    }

    pub(super) fn send_copies(&self, mut copies: Vec<SavedCopy>) {
        for copy in &mut copies {
            copy.stack = wharf_replicated::backup::StoredBackup::with_owner(&copy.stack).stack;
        }
        self.send(Ok(VolumeJobProgress { copies, ..Default::default() }));
    }

    /// Tells the client which volumes the job has instead of those of its request.
    pub(super) fn send_volumes(&self, volumes: Vec<String>) {
        self.send(Ok(VolumeJobProgress { volumes, ..Default::default() }));
    }

    /// Tells the client that its choice takes effect with the next apply.
    pub(super) fn send_awaits_apply(&self) {
        self.send(Ok(VolumeJobProgress { awaits_apply: true, ..Default::default() }));
    }

    pub(super) async fn lock_resources(&self, resources: BTreeSet<Resource>) {
        let guard = self
            .core
            .extension::<ResourceLocks>()
            .take(&self.running, resources, |note| self.send_note(note))
            .await;
        self.running.begin_step("starting");
        *self.guard.lock() = Some(guard);
    }

    pub(super) async fn open(&self, volume: &JobVolume) -> Result<AgentJob> {
        self.open_on(volume.node, volume).await
    }

    pub(super) async fn open_on(&self, node: NodeId, volume: &JobVolume) -> Result<AgentJob> {
        let state = self.core.published.state();
        volume.check_is_on_node(&state)?;
        Ok(AgentJob::open(&self.sessions, &state, node, &state.node_name(node), &volume.name, &self.running)
            .await?)
    }

    /// Rejects volumes whose tasks cannot be stopped, before any work is done.
    pub(super) fn check_hold(&self, volumes: &[&JobVolume]) -> Result<()> {
        // This is a dry run, so the id of the hold does not matter.
        let command = create_hold_command(volumes, 0);
        Ok(wharf_replicated::handlers::derive_events(&self.core.published.state(), &command).map(drop)?)
    }

    /// Stops the tasks that use the volumes, and waits until they have ended. No task starts until the hold
    /// is released.
    pub(super) async fn hold(&self, volumes: &[&JobVolume]) -> Result<()> {
        if volumes.is_empty() {
            return Ok(());
        }
        let random =
            generate(&SystemRandom::new()).ok().context("this controller cannot generate random numbers")?;
        let number = u64::from_le_bytes(random.expose());
        *self.hold.lock() = Some(number);
        self.core.proposer.propose(/* request */ None, create_hold_command(volumes, number)).await?;
        for volume in volumes {
            let nodes = volume.list_nodes(&self.core.published.state());
            wait_until_unused(&self.core, &volume.name, &nodes, &|note| self.send_note(note)).await?;
        }
        self.check_still_held(volumes)
    }

    /// Takes over the hold of an unfinished restore.
    pub(super) fn adopt_hold(&self, number: u64) {
        *self.hold.lock() = Some(number);
        self.set_keeps_hold(true);
    }

    /// Decides whether the hold outlives the job.
    pub(super) fn set_keeps_hold(&self, is_kept: bool) {
        *self.keeps_hold.lock() = is_kept;
    }

    /// Takes over the commands after a copy that an earlier job has not run.
    pub(super) fn adopt_commands(&self, services: &[ServiceId], volume: &JobVolume) {
        self.pending_commands.lock().extend(services.iter().map(|service| (*service, volume.clone())));
    }

    /// Returns whether this controller can no longer continue jobs.
    pub(super) fn is_interrupted(&self) -> bool {
        self.core.stopping.is_cancelled() || !self.core.leadership.borrow().leading
    }

    /// Records whose commands after the copy of a volume are left, so that the next leader would run them.
    pub(super) async fn record_commands(&self, volume: &str) -> Result<()> {
        let services: Vec<ServiceId> = {
            let pending = self.pending_commands.lock();
            pending.iter().filter(|(_, other)| other.name == volume).map(|(service, _)| *service).collect()
        };
        let work = (!services.is_empty()).then(|| Arc::new(UnfinishedWork::Commands(services)));
        let command = Command::RecordUnfinishedWork { volumes: vec![(volume.to_owned(), work)] };
        self.core.proposer.propose_with_retry(command).await?;
        Ok(())
    }

    /// Fails if tasks may have used the volumes since [`Job::hold`].
    pub(super) fn check_still_held(&self, volumes: &[&JobVolume]) -> Result<()> {
        let state = self.core.published.state();
        let hold = *self.hold.lock();
        volumes.iter().try_for_each(|volume| {
            volume.check_is_on_node(&state)?;
            if state.volume(&volume.name).is_some_and(|volume| volume.hold == hold) {
                Ok(())
            } else {
                Err(anyhow!("volume {} was released too early; try again", volume.name))
            }
        })
    }

    /// Keeps the services of the volumes from falling asleep, and wakes the services that have a command to
    /// run.
    async fn wake_services(&self, volumes: &[&JobVolume]) {
        let state = self.core.published.state();
        let services: BTreeSet<ServiceId> =
            volumes.iter().flat_map(|volume| list_services_to_keep_awake(&state, &volume.name)).collect();
        for service in &services {
            let lease = Lease::take(&self.sessions, *service, Purpose::Backup).await;
            self.leases.lock().push(lease);
        }
        let is_waking = |state: &State| services.iter().any(|id| is_about_to_run(state, *id));
        self.wait_while(is_waking, "waking a service that is asleep").await;
    }

    /// Waits for tasks that have a command to run but are still starting. This is common, because the first
    /// backup of a new service is due at once.
    async fn wait_for_starting_tasks(&self, volumes: &[&JobVolume]) {
        let is_starting = |state: &State| {
            volumes.iter().any(|volume| {
                find_service_without_task(state, &volume.name).is_some()
                    && state
                        .tasks_using_volume(&volume.name)
                        .any(|task| task.status.state == TaskState::Starting)
            })
        };
        self.wait_while(is_starting, "waiting for a task that is starting").await;
    }

    /// Waits up to `RESTART_TIMEOUT` while a condition holds, and sends `note` if there is anything to wait
    /// for. A timeout is ignored, because `run_commands_before` then reports the task that does not run.
    async fn wait_while(&self, condition: impl Fn(&State) -> bool + Send + Sync, note: &str) {
        if !condition(&self.core.published.state()) {
            return;
        }
        self.send_note(note.to_owned());
        let check = |state: &State| (!condition(state)).then_some(Ok(()));
        let _ = tokio::time::timeout(RESTART_TIMEOUT, wait_for_state(&self.core, check)).await;
    }

    /// Runs the commands that the services of the volumes want before a copy, once for each task.
    pub(super) async fn run_commands_before(&self, volumes: &[&JobVolume]) -> Result<()> {
        self.wake_services(volumes).await;
        self.wait_for_starting_tasks(volumes).await;
        let state = self.core.published.state();
        let mut services = BTreeSet::new();
        let mut tasks = BTreeSet::new();
        for &volume in volumes {
            if state
                .volume(&volume.name)
                .is_some_and(|found| found.backups.find_unfinished_restore().is_some())
            {
                bail!("the restore of volume {} is not finished (see wharf volume jobs)", volume.name);
            }
            if let Some(service) = find_service_without_task(&state, &volume.name) {
                bail!(
                    "service {service} has a command for the time before a copy, but no running task in which it may run"
                );
            }
            // Record the commands after the copy first, so that they also run if a command before it fails.
            // They run once for each service.
            let known_services = services.len();
            for command in find_commands(&state, &volume.name, CommandTime::After) {
                if services.insert(command.service) {
                    self.pending_commands.lock().push((command.service, volume.clone()));
                }
            }
            if services.len() > known_services {
                self.record_commands(&volume.name).await?;
            }
            for command in find_commands(&state, &volume.name, CommandTime::Before) {
                if tasks.insert(command.task) {
                    self.run_command(volume, command).await?;
                }
            }
        }
        Ok(())
    }

    /// Releases the volumes, and runs the commands that their services want after a copy. Returns why a
    /// command has failed, or an empty text.
    pub(super) async fn resume_programs(&self) -> String {
        self.release().await;
        let mut warning = String::new();
        loop {
            // An entry is removed only after its commands have run. If this call is cancelled, the call in
            // `run` repeats them.
            let Some((service, volume)) = self.pending_commands.lock().last().cloned() else {
                self.leases.lock().clear();
                return warning;
            };
            if let Err(reason) = self.run_commands_after(service, &volume).await {
                // The record of the commands stays for the next leader.
                if self.is_interrupted() {
                    self.pending_commands.lock().clear();
                    continue;
                }
                tracing::warn!(
                    volume = volume.name,
                    reason = format!("{reason:#}"),
                    "a command after the copy of a volume has failed"
                );
                warning = format!("the command after the copy has failed: {reason:#}");
                self.send_note(format!("warning: {warning}"));
            }
            self.pending_commands.lock().pop();
            // If this fails, the volume is gone, or the commands run once more.
            let _ = self.record_commands(&volume.name).await;
        }
    }

    /// Releases the hold, so that the tasks of the volumes start again.
    pub(super) async fn release(&self) {
        let Some(number) = *self.hold.lock() else { return };
        if *self.keeps_hold.lock() {
            return;
        }
        // If this fails, the next leader releases the volumes.
        let _ = self.core.proposer.propose_with_retry(Command::ReleaseVolumes { number }).await;
        *self.hold.lock() = None;
    }

    /// Waits until the service has a running task again, and runs its commands after the copy.
    async fn run_commands_after(&self, service: ServiceId, volume: &JobVolume) -> Result<()> {
        let find = |state: &State| {
            let mut commands = find_commands(state, &volume.name, CommandTime::After);
            commands.retain(|command| command.service == service);
            if commands.is_empty() { None } else { Some(Ok(commands)) }
        };
        let found = tokio::time::timeout(RESTART_TIMEOUT, wait_for_state(&self.core, find)).await;
        for command in found.ok().context("its service has no running task")?? {
            self.run_command(volume, command).await?;
        }
        Ok(())
    }

    async fn run_command(&self, volume: &JobVolume, command: BackupCommand) -> Result<()> {
        let BackupCommand { task, command, user, .. } = command;
        let state = self.core.published.state();
        let name = state.task(task).map_or_else(|| task.to_string(), |task| state.task_name(task));
        self.send_note(format!("running the command of {name}"));
        let step = Step::RunCommand(RunCommand { task: task.to_string(), command, user });
        let node = state.task(task).and_then(|task| task.node).unwrap_or(volume.node);
        self.open_on(node, volume).await?.run(step).await.map(drop)
    }
}

fn create_hold_command(volumes: &[&JobVolume], number: u64) -> Command {
    Command::HoldVolumes { names: volumes.iter().map(|volume| volume.name.clone()).collect(), number }
}

/// Waits until this controller cannot continue a job, and returns the reason.
pub(super) async fn wait_for_interruption(core: &Core) -> Error {
    let mut leadership = core.leadership.clone();
    tokio::select! {
        _ = leadership.wait_for(|current| !current.leading) => anyhow!("the leader changed"),
        () = core.stopping.cancelled() => anyhow!("this controller is stopping"),
    }
}

/// Waits until `check` has a result for the state.
pub(super) async fn wait_for_state<T>(
    core: &Core,
    mut check: impl FnMut(&State) -> Option<Result<T>>,
) -> Result<T> {
    let mut changes = core.published.subscribe();
    loop {
        if let Some(result) = check(&core.published.state()) {
            return result;
        }
        ensure!(changes.next().await.is_some(), "this controller is stopping");
    }
}

/// Waits until every task that uses a volume has ended. Fails if one of `nodes` does not respond.
pub(super) async fn wait_until_unused(
    core: &Core,
    volume: &str,
    nodes: &[NodeId],
    send_note: &(dyn Fn(String) + Sync),
) -> Result<()> {
    // Number of tasks in the last note to the client.
    let mut noted_count = 0;
    let check = |state: &State| {
        let is_lost =
            |id: &&NodeId| state.node(**id).is_none_or(|node| node.status.state != NodeState::Ready);
        if let Some(id) = nodes.iter().find(is_lost) {
            return Some(Err(anyhow!("node {} does not respond", state.node_name(*id))));
        }
        // After a failover, the task on the lost node never reports its end. If the volume is local, that
        // task cannot reach this data, so it is not waited for.
        let is_local = state.volume(volume).is_some_and(|volume| !volume.is_shared() && volume.csi.is_none());
        let is_left_behind = |node: NodeId| is_local && is_lost(&&node);
        let users = state.tasks_using_volume(volume).filter(|task| !task.node.is_some_and(is_left_behind));
        let tasks: Vec<String> = users.map(|task| state.task_name(task)).collect();
        if !tasks.is_empty() && tasks.len() != noted_count {
            noted_count = tasks.len();
            send_note(format!("stopping {}", tasks[..tasks.len().min(MAX_NAMED_TASKS)].join(", ")));
        }
        tasks.is_empty().then_some(Ok(()))
    };
    wait_for_state(core, check).await
}
