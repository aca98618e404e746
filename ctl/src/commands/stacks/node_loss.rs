//! `wharf plan --without-node`: what happens if a node is lost.

use crate::{
    cli::Format,
    client::Client,
    failure::{Failure, Result},
    operations::shortfalls::count_tasks,
    output::{Table, print_line, print_name, print_sentence, print_value},
};
use wharf_proto::v1::{NodeLossPlan, PlanNodeLossRequest, StackSpec};

/// Asks where the tasks of `nodes` would go: now, or after the final spec `stack` has been applied.
///
/// # Errors
/// If the cluster rejects the request.
pub(super) async fn fetch(
    client: &Client,
    nodes: &[String],
    mut stack: Option<StackSpec>,
) -> Result<NodeLossPlan> {
    // A plan needs only the digests of the project's files.
    if let Some(project) = stack.as_mut().and_then(|stack| stack.project.as_mut()) {
        project.chunks.clear();
    }
    let request = &PlanNodeLossRequest { nodes: nodes.to_vec(), stack };
    let plan = client.call(|mut api| async move { api.plan_node_loss(request.clone()).await }).await?;
    if request.stack.is_some() && !plan.includes_stack {
        return Err(Failure::failed(
            "the controllers cannot plan the loss of a node for a file; upgrade them first",
        ));
    }
    Ok(plan)
}

/// Prints the plan for the loss of `nodes`.
///
/// # Errors
/// If the output cannot be written.
pub(super) fn print(plan: &NodeLossPlan, nodes: &[String], format: Format) -> Result<()> {
    match format {
        Format::Table | Format::Wide => {
            print_line(&describe_plan(plan, &nodes.join(" and ")))?;
            plan.notes.iter().try_for_each(|note| print_sentence(note))
        }
        Format::Json | Format::Yaml => print_value(plan, format),
        Format::Name => {
            plan.tasks.iter().filter(|task| task.stranded).try_for_each(|task| print_name(&task.name))
        }
    }
}

fn describe_plan(plan: &NodeLossPlan, nodes: &str) -> String {
    if plan.tasks.is_empty() {
        return format!("without {nodes}, no task would move");
    }
    let mut table = Table::new(&["TASK", "NODE", "NEW NODE", "REASON"]);
    for task in &plan.tasks {
        // A task without a new node is either stranded, which means that no node can take it, or needs no
        // replacement.
        let new_node = match &*task.new_node {
            "" if task.stranded => "no place",
            "" => "not needed",
            node => node,
        };
        table.add_row(vec![task.name.clone(), task.node.clone(), new_node.to_owned(), task.reason.clone()]);
    }
    let moved = count_tasks(plan.tasks.iter().filter(|task| !task.new_node.is_empty()).count());
    let result = match plan.tasks.iter().filter(|task| task.stranded).count() {
        0 => "and none would be left without a place".to_owned(),
        stranded => format!("and {stranded} would find no place"),
    };
    format!("{}\n\nwithout {nodes}, {moved} would move, {result}", table.render().trim_end())
}
