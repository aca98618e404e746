//! `wharf rebalance`: shows the moves that even out the load of the nodes, and makes them.

use super::balance_settings::set_balance;
use crate::{
    cli::{Format, Rebalance, Switch},
    client::Client,
    failure::{Failure, Result},
    names::{self, ResolvedName},
    operations::shortfalls::count_tasks,
    output::{Table, advise_wharf, print_line, print_value},
    prompts::confirm,
    steps::{rebalancing::replace_tasks, task_moves::request_move},
};
use std::time::Duration;
use wharf_model::{RebalanceGoal, keywords::Keyword};
use wharf_proto::v1::{
    PlanRebalanceRequest, RebalanceMove, RebalancePlan, RebalancedNode, RebalancedService, Task,
};
use wharf_units::text::clean_output_line;

/// Time for which a node must have been ready before automatic rebalancing moves tasks to it or from it.
const DEFAULT_STABLE_TIME: Duration = Duration::from_secs(300);

/// Runs the command.
///
/// # Errors
/// If the cluster rejects a request, or a planned task has not moved.
pub(crate) async fn rebalance(client: &Client, args: Rebalance, wait_timeout: Duration) -> Result<()> {
    if let Some(switch) = args.auto {
        return set_automatic(client, switch, args.stable_for).await;
    }
    let request = &PlanRebalanceRequest { names: resolve_names(client, &args.names).await?, live: args.live };
    let plan = client.call(|mut api| async move { api.plan_rebalance(request.clone()).await }).await?;
    match args.output {
        Format::Table | Format::Wide => print_line(&describe_plan(&plan))?,
        Format::Json | Format::Yaml => print_value(&plan, args.output)?,
        Format::Name => plan.moves.iter().try_for_each(|step| print_line(&step.name))?,
    }
    if args.dry_run || plan.moves.is_empty() {
        return Ok(());
    }
    let tasks = count_tasks(plan.moves.len());
    confirm(&format!("Move {tasks}?"), args.yes).await?;
    let (moved, advice) = if args.live {
        (move_with_memory(client, &plan.moves).await?, "to replace the others instead: wharf rebalance")
    } else {
        (
            replace_tasks(client, &plan.moves, wait_timeout).await?,
            "to see where the others run: wharf get tasks",
        )
    };
    if moved < plan.moves.len() {
        return Err(Failure::failed(format!("moved {moved} of {tasks}; {advice}")));
    }
    print_line(&format!("moved {tasks}"))
}

/// Returns the full names of the given stacks and services. An empty list stands for all.
async fn resolve_names(client: &Client, given: &[String]) -> Result<Vec<String>> {
    if given.is_empty() {
        return Ok(Vec::new());
    }
    let convert = |named| match named {
        ResolvedName::Stack(name) | ResolvedName::Service(name) => Ok(name),
        ResolvedName::Task(name) => Err(Failure::usage(format!(
            "{name} is a task; to move it: {}",
            advise_wharf(["move", &name, "--to", "NODE"])
        ))),
    };
    names::resolve(client, given).await?.into_iter().map(convert).collect()
}

/// Moves one task after the other, and prints the results. Returns the number of moved tasks.
async fn move_with_memory(client: &Client, moves: &[RebalanceMove]) -> Result<usize> {
    let mut moved = 0;
    for step in moves {
        let task = Task { id: step.task_id.clone(), name: step.name.clone(), ..Task::default() };
        // The inner error is the reason why this task has not moved. The other moves are still tried.
        let restart = false;
        match request_move(client, &task, &step.to, restart).await? {
            Ok(()) => {
                moved += 1;
                print_line(&format!("task {} is now on {}", step.name, step.to))?;
            }
            Err(refusal) => eprintln!("{}", refusal.message()),
        }
    }
    Ok(moved)
}

fn describe_plan(plan: &RebalancePlan) -> String {
    let mut parts = Vec::new();
    if plan.moves.is_empty() {
        parts.push(format!(
            "no move would improve the balance\na task with a volume stays on that volume's node; to move both: {}",
            advise_wharf(["volume", "move", "VOLUME", "--to", "NODE"])
        ));
    } else {
        let mut moves = Table::new(&["TASK", "FROM", "TO", "REASON"]);
        for step in &plan.moves {
            let reason = RebalanceGoal::from_keyword(&step.goal).map_or(&*step.goal, |goal| goal.explain());
            moves.add_row(vec![step.name.clone(), step.from.clone(), step.to.clone(), reason.to_owned()]);
        }
        let mut services = Table::new(&["SERVICE", "NODES", "MOST ON ONE"]);
        for service in &plan.services {
            services.add_row(describe_service(service));
        }
        let mut nodes = Table::new(&["NODE", "TASKS", "MEMORY"]);
        for node in &plan.nodes {
            nodes.add_row(describe_node(node));
        }
        parts.extend([moves, services, nodes].map(|table| table.render().trim_end().to_owned()));
    }
    let notes = list_notes(plan);
    if !notes.is_empty() {
        parts.push(notes.join("\n"));
    }
    parts.join("\n\n")
}

/// Returns the drawbacks and limits of a plan.
fn list_notes(plan: &RebalancePlan) -> Vec<String> {
    let mut notes = Vec::new();
    for service in plan.services.iter().filter(|service| service.interrupted) {
        notes.push(format!("{} is down while its only task moves", service.name));
    }
    for (service, reason) in &plan.staying {
        notes.push(format!("{service} stays: {}", clean_output_line(reason)));
    }
    for node in plan.nodes.iter().filter(|node| node.stays_short) {
        notes.push(format!("node {} stays short of memory", node.name));
    }
    if plan.incomplete {
        notes.push("the plan is full; another one may find more moves".to_owned());
    }
    notes
}

fn describe_change(before: u64, after: u64, unit: &str) -> String {
    if before == after { format!("{before}{unit}") } else { format!("{before}{unit} -> {after}{unit}") }
}

fn describe_service(service: &RebalancedService) -> Vec<String> {
    vec![
        service.name.clone(),
        describe_change(service.nodes_before, service.nodes_after, ""),
        describe_change(service.most_tasks_before, service.most_tasks_after, ""),
    ]
}

fn describe_node(node: &RebalancedNode) -> Vec<String> {
    let memory = node.memory_percent_before.zip(node.memory_percent_after);
    vec![
        node.name.clone(),
        describe_change(node.tasks_before, node.tasks_after, ""),
        memory.map_or_else(|| "-".to_owned(), |(before, after)| describe_change(before, after, "%")),
    ]
}

/// Turns automatic rebalancing on or off, and prints the setting. Without `switch`, only prints it.
async fn set_automatic(client: &Client, switch: Option<Switch>, stable_time: Option<Duration>) -> Result<()> {
    if stable_time.is_some() && switch != Some(Switch::On) {
        return Err(Failure::usage("--stable-for needs --auto on"));
    }
    // In the request, a stable time of 0 turns rebalancing off. So `--stable-for 0s` is sent as 1 ms, and the
    // leader checks whether the time is within its limits.
    let millis =
        u64::try_from(stable_time.unwrap_or(DEFAULT_STABLE_TIME).as_millis()).unwrap_or(u64::MAX).max(1);
    let stable_millis = switch.map(|switch| if switch == Switch::On { millis } else { 0 });
    print_line(&match set_balance(client, stable_millis, /* checks_node_loss */ None).await?.stable_millis {
        0 => "automatic rebalancing is off".to_owned(),
        millis => format!(
            "automatic rebalancing is on, between nodes that have been stable for {}",
            humantime::format_duration(Duration::from_millis(millis))
        ),
    })
}
