//! API calls for rebalancing, which moves tasks to better nodes.
//!
//! The leader stores no plan. `plan` returns a list of moves to the client. The client sends this list to
//! `continue_plan` again and again, which reports the progress of each move and starts the moves that are
//! due. `plan_loss` simulates the loss of nodes, and `set` changes the settings.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::{
    access::{Call, write, write_request::find_node},
    core::propose::{WriteError, parse_request_id},
    features::history::Reported,
    leader::{
        dispatcher::require_sessions,
        offload::{run_decision, run_preview},
    },
};
use wharf_leader::{
    preview::{Fate, LostTask, Sleeper, describe_standby_losses, plan_node_loss},
    rebalance::{MAX_MOVES, MoveProgress, RebalancePlan, Selection, follow_moves, plan_rebalance},
};
use wharf_model::{
    RebalanceGoal, RebalanceMove, ServiceName,
    ids::{Millis, NodeId, RequestId, ServiceId},
    keywords::Keyword,
};
use wharf_proto::{
    missing_error,
    v1::{self, rebalance_progress::Stage},
};
use wharf_replicated::{command::Command, state::State};

/// Largest number of moves that one call starts, so that it ends soon.
const MAX_STARTS: usize = 20;
/// Longest time for which a plan waits until the nodes have reported the resource usage of their new tasks.
const REPORT_TIME: Duration = Duration::from_secs(8);
const REPORT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Limits of `--stable-for`: the time for which a node has to be stable before tasks are moved to or from it
/// automatically.
const STABLE_TIMES: std::ops::RangeInclusive<Millis> = Millis::from_secs(1)..=Millis::from_days(1);

fn describe_panic() -> Status {
    Status::internal("cannot make the plan; the leader's log has the cause")
}

/// Returns the moves that would improve the placement of the named stacks and services, or of all. With
/// `live`, the plan has only tasks that can be moved with their memory.
pub(crate) async fn plan(
    call: &Call,
    request: v1::PlanRebalanceRequest,
) -> Result<v1::RebalancePlan, Status> {
    let state = call.read_latest().await?.state;
    let sessions = require_sessions(call)?;
    let mut selection = Selection { services: None, is_live: request.live };
    for name in &request.names {
        selection.services.get_or_insert_default().extend(find_services(&state, name)?);
    }
    drop(state);
    let deadline = Instant::now() + REPORT_TIME;
    loop {
        let state = call.published.state();
        let reports = sessions.extension::<Reported>().read_balance_reports();
        let copy = state.clone();
        let selection = selection.clone();
        let plan = run_decision(&state, move || plan_rebalance(&copy, &reports, &selection)).await;
        let plan = plan.ok_or_else(describe_panic)?;
        if !plan.lacks_reports || Instant::now() >= deadline {
            return Ok(convert_plan(&state, &plan));
        }
        sleep(REPORT_POLL_INTERVAL).await;
    }
}

/// Returns the services of a stack, or the service with this full name.
fn find_services(state: &State, name: &str) -> Result<Vec<ServiceId>, Status> {
    if let Ok(service) = name.parse::<ServiceName>() {
        return Ok(vec![state.service_named(&service).ok_or_else(|| missing_error("service", name))?.id]);
    }
    state.stack(name).ok_or_else(|| missing_error("stack", name))?;
    Ok(state.services_of(name).map(|service| service.id).collect())
}

fn convert_plan(state: &State, plan: &RebalancePlan) -> v1::RebalancePlan {
    let format_service_name =
        |id: ServiceId| state.service(id).map(|service| service.name.to_string()).unwrap_or_default();
    let moves = plan.moves.iter().map(|(step, from)| v1::RebalanceMove {
        name: state.task(step.task).map(|task| state.task_name(task)).unwrap_or_default(),
        from: state.node_name(*from),
        to: state.node_name(step.to),
        goal: step.goal.to_string(),
        task_id: step.task.to_string(),
        newest_task_id: step.newest.to_string(),
    });
    // The arrays of a plan hold the values before and after the moves.
    let services = plan.services.iter().map(|gain| v1::RebalancedService {
        name: format_service_name(gain.service),
        nodes_before: gain.nodes[0] as u64,
        nodes_after: gain.nodes[1] as u64,
        most_tasks_before: gain.most_tasks[0] as u64,
        most_tasks_after: gain.most_tasks[1] as u64,
        interrupted: gain.is_interrupted,
    });
    let nodes = plan.nodes.iter().map(|gain| v1::RebalancedNode {
        name: state.node_name(gain.node),
        tasks_before: gain.tasks[0] as u64,
        tasks_after: gain.tasks[1] as u64,
        memory_percent_before: gain.memory.map(|[before, _]| before),
        memory_percent_after: gain.memory.map(|[_, after]| after),
        stays_short: gain.stays_short,
    });
    v1::RebalancePlan {
        moves: moves.collect(),
        services: services.collect(),
        nodes: nodes.collect(),
        staying: plan
            .staying
            .iter()
            .map(|(id, reason)| (format_service_name(*id), (*reason).to_owned()))
            .collect(),
        incomplete: plan.is_incomplete,
    }
}

/// Returns the progress of each move of a plan, and starts up to `MAX_STARTS` moves that are due.
pub(crate) async fn continue_plan(
    call: &Call,
    request: v1::RebalanceRequest,
) -> Result<v1::RebalanceResponse, Status> {
    let request_id = parse_request_id(&request.request_id)?;
    if request.moves.len() > MAX_MOVES {
        return Err(Status::invalid_argument(format!("moves: must be at most {MAX_MOVES}")));
    }
    let state = call.read_latest().await?.state;
    let now = call.proposer.now();
    let moves = request.moves.iter().map(|step| parse_move(&state, step)).collect::<Option<Vec<_>>>();
    let moves = moves.ok_or_else(|| Status::invalid_argument("moves: must be those of a plan"))?;
    let copy = state.clone();
    let followed = moves.clone();
    let progress =
        run_decision(&state, move || follow_moves(&copy, &followed, now)).await.ok_or_else(describe_panic)?;
    drop(state);
    let due: Vec<usize> =
        (0..moves.len()).filter(|index| progress[*index] == MoveProgress::Due).take(MAX_STARTS).collect();
    for index in due {
        // Each move needs its own request id, and must get the same one if the client repeats the call.
        let id = RequestId(request_id.0.wrapping_add(index as u128));
        match call.propose(id, Command::RebalanceTask { step: moves[index] }).await {
            // The state has changed meanwhile. The next call finds out what that means for the move.
            Err(status) if status.code() == Code::FailedPrecondition => {}
            result => drop(result?),
        }
    }
    Ok(v1::RebalanceResponse { moves: progress.into_iter().map(convert_progress).collect() })
}

fn parse_move(state: &State, step: &v1::RebalanceMove) -> Option<RebalanceMove> {
    Some(RebalanceMove {
        task: step.task_id.parse().ok()?,
        newest: step.newest_task_id.parse().ok()?,
        // No node has this id, so a move to a node that has left is skipped.
        to: state.node_named(&step.to).map_or(NodeId(u64::MAX), |node| node.id),
        goal: RebalanceGoal::from_keyword(&step.goal)?,
    })
}

fn convert_progress(progress: MoveProgress) -> v1::RebalanceProgress {
    let (stage, reason) = match progress {
        MoveProgress::Due | MoveProgress::Waiting => (Stage::Waiting, String::new()),
        MoveProgress::Moving => (Stage::Moving, String::new()),
        MoveProgress::Done => (Stage::Done, String::new()),
        MoveProgress::Failed(reason) => (Stage::Failed, reason),
        MoveProgress::Skipped(reason) => (Stage::Skipped, reason),
    };
    v1::RebalanceProgress { stage: stage.into(), reason }
}

/// Changes some settings, and returns all.
pub(crate) async fn set(call: &Call, request: v1::SetBalanceRequest) -> Result<v1::BalanceSettings, Status> {
    let mut settings = call.read_latest().await?.state.balance_settings();
    // Zero turns the automatic rebalancing off.
    if let Some(time) = request.stable_millis.map(Millis) {
        if !time.is_zero() && !STABLE_TIMES.contains(&time) {
            return Err(Status::invalid_argument("--stable-for: must be from 1s to 24h"));
        }
        settings.stable_time = (!time.is_zero()).then_some(time);
    }
    settings.checks_node_loss = request.checks_node_loss.unwrap_or(settings.checks_node_loss);
    if request.stable_millis.is_some() || request.checks_node_loss.is_some() {
        write(call, &request.request_id, Command::SetBalance { settings }).await?;
    }
    Ok(v1::BalanceSettings {
        stable_millis: settings.stable_time.unwrap_or_default().0,
        checks_node_loss: settings.checks_node_loss,
    })
}

/// Simulates the loss of nodes. Returns what would happen to their tasks, to services that are asleep, and to
/// the tasks that would be preempted to make room. A task is *stranded* if no other node could run it.
/// `stack` is the name of a stack that only `state` has in this form.
pub(crate) async fn plan_loss(
    call: &Call,
    state: &State,
    nodes: &[String],
    stack: Option<&str>,
) -> Result<v1::NodeLossPlan, Status> {
    let nodes = nodes.iter().map(|name| find_node(call, name)).collect::<Result<BTreeSet<_>, _>>()?;
    let mut notes = describe_standby_losses(state, &nodes);
    for volume in state.volumes().filter(|volume| volume.data.has_reported_copies()) {
        let copies = state.list_copies(volume);
        let lost = copies.iter().filter(|copy| nodes.contains(&copy.node.id) && !copy.snapshot.is_empty());
        let now = call.core.proposer.now();
        notes.extend(
            lost.map(|copy| format!("volume {} would lose its copy on {}", volume.name, copy.describe(now))),
        );
    }
    for node in state.nodes().filter(|node| !nodes.contains(&node.id)) {
        let needed = wharf_problems::list_needed_programs(state, node);
        notes.extend(
            needed.into_iter().map(|(_, text)| format!("node {} would remain, but {text}", node.name)),
        );
    }
    let copy = state.clone();
    let loss = run_preview(move || plan_node_loss(&copy, &nodes)).await.ok_or_else(describe_panic)?;
    let loss = loss.map_err(WriteError::Rejected)?;
    let preempted = loss.preempted.into_iter().map(|task| v1::TaskAfterLoss {
        name: task.task,
        node: task.node,
        stranded: task.new_node.is_none(),
        new_node: task.new_node.unwrap_or_default(),
        reason: format!("preempted by {}", task.by),
    });
    let lost = loss.tasks.into_iter().filter_map(|lost| convert_lost_task(state, lost));
    let sleepers = loss.sleepers.into_iter().map(|sleeper| convert_sleeper(state, sleeper));
    let unplaced = stack.into_iter().flat_map(|stack| list_unplaced_tasks(state, stack));
    let tasks = unplaced.chain(lost).chain(sleepers).chain(preempted).collect();
    Ok(v1::NodeLossPlan { tasks, notes, includes_stack: stack.is_some() })
}

/// Returns the tasks of a stack that have no node even with all nodes.
fn list_unplaced_tasks(state: &State, stack: &str) -> Vec<v1::TaskAfterLoss> {
    let mut tasks = Vec::new();
    for service in state.services_of(stack) {
        for (version, reason) in
            service.unplaced.iter().filter(|(version, _)| !service.waits.contains(version))
        {
            tasks.extend(state.unplaced_tasks_of(service.id, *version).map(|task| v1::TaskAfterLoss {
                name: state.task_name(task),
                stranded: true,
                reason: format!("even before the loss: {reason}"),
                ..v1::TaskAfterLoss::default()
            }));
        }
    }
    tasks
}

/// Describes what the loss means for a service that is asleep (scaled to zero while idle).
fn convert_sleeper(state: &State, Sleeper { service, node, fate }: Sleeper) -> v1::TaskAfterLoss {
    // Such a service has no task, so the entry is named after the first slot.
    let task = v1::TaskAfterLoss {
        name: format!("{service}.1"),
        node: state.node_name(node),
        ..v1::TaskAfterLoss::default()
    };
    match fate {
        Fate::Restarts(node) => {
            v1::TaskAfterLoss { new_node: state.node_name(node), reason: "it is asleep".to_owned(), ..task }
        }
        Fate::Stranded(reason) => v1::TaskAfterLoss {
            stranded: true,
            reason: format!("it is asleep, and could not wake: {reason}"),
            ..task
        },
        Fate::Stops | Fate::Stays => task,
    }
}

fn convert_lost_task(state: &State, lost: LostTask) -> Option<v1::TaskAfterLoss> {
    let task = state.task(lost.task)?;
    let (new_node, stranded, reason) = match lost.fate {
        Fate::Restarts(node) => (state.node_name(node), false, lost.wait.unwrap_or_default()),
        Fate::Stranded(reason) => (String::new(), true, reason),
        Fate::Stops | Fate::Stays => (String::new(), false, String::new()),
    };
    Some(v1::TaskAfterLoss {
        name: state.task_name(task),
        node: state.node_name(task.node?),
        new_node,
        stranded,
        reason,
    })
}
