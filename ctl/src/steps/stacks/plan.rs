//! Shows the plan of a change, and checks what it would lose.

use crate::{
    cli::ResolveImage,
    client::Client,
    failure::{Failure, Result},
    output::{self, Style},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{IsTerminal, Write as _, stderr, stdout},
};
use wharf_compose::Project;
use wharf_proto::{
    plan_text::format_plan,
    plans::{describe_unshown_losses, has_changes},
    v1::{Operation, PlanIntent, PlanStackResponse, PlannedNote, Service, StackSpec},
};
use wharf_units::text::clean_message_line;

/// Adds the options of a command to the intent of its Compose files.
pub(crate) fn add_choices(
    intent: PlanIntent,
    resolve_image: Option<ResolveImage>,
    has_built: bool,
) -> PlanIntent {
    // A user who says how tags are resolved gets exactly the resulting images. But `changed` also resolves
    // the tag of a database that was down or is renamed, and that asks for no new version.
    let takes_new_data_images = matches!(resolve_image, Some(ResolveImage::Always | ResolveImage::Never));
    PlanIntent {
        has_built,
        takes_rolled_back_builds: resolve_image.is_some(),
        takes_new_data_images,
        ..intent
    }
}

/// Fails before any question or upload if the controller would refuse a plan for its losses.
///
/// # Errors
/// If the plan has a loss that its files do not show, and the user has not accepted it.
pub(crate) fn check_losses(plan: &PlanStackResponse, accepts_loss: bool) -> Result<()> {
    if plan.has_unshown_loss && !accepts_loss {
        let losses = describe_unshown_losses(plan);
        return Err(Failure::failed(format!(
            "nothing was changed: {losses}. To accept this loss, add --accept-loss"
        )));
    }
    Ok(())
}

/// Returns the `present` services of `spec` that its plan leaves as they are, and that `needs_restart`
/// selects.
pub(crate) fn list_restarts(
    present: &[Service],
    spec: &StackSpec,
    plan: &PlanStackResponse,
    needs_restart: impl Fn(&Service) -> bool,
) -> Vec<String> {
    let wanted = BTreeSet::from_iter(spec.services.keys().map(|name| format!("{}/{name}", spec.name)));
    let unchanged = plan.changes.iter().filter(|change| change.action == "unchanged");
    let unchanged = BTreeSet::from_iter(unchanged.map(|change| &change.service));
    let restarted = present.iter().filter(|service| {
        wanted.contains(&service.name) && unchanged.contains(&service.name) && needs_restart(service)
    });
    restarted.map(|service| service.name.clone()).collect()
}

/// Shows the services of [`list_restarts`] as changes of their plan.
pub(crate) fn add_restarts(
    present: &[Service],
    spec: &StackSpec,
    plan: &mut PlanStackResponse,
    needs_restart: impl Fn(&Service) -> bool,
) {
    let restarted = list_restarts(present, spec, plan, needs_restart);
    for change in plan.changes.iter_mut().filter(|change| restarted.contains(&change.service)) {
        "restart".clone_into(&mut change.action);
    }
}

/// Shows the plan of scaling or a restart for each stack. Only a dry run has the placements, and uses
/// standard output.
///
/// # Errors
/// If no controller answers, or refuses a dry run. A dry run also fails for a loss that is not accepted.
pub(crate) async fn show_operation(
    client: &Client,
    whole: Operation,
    is_dry_run: bool,
    accepts_loss: bool,
) -> Result<()> {
    let get_stack = |name: &str| name.split_once('/').unwrap_or_default().0.to_owned();
    let mut stacks: BTreeMap<String, Operation> = BTreeMap::new();
    for (name, number) in whole.replicas {
        stacks.entry(get_stack(&name)).or_default().replicas.insert(name, number);
    }
    for name in whole.restarted {
        stacks.entry(get_stack(&name)).or_default().restarted.push(name);
    }
    for (stack, operation) in stacks {
        if is_dry_run {
            let mut plan = client.plan_operation(operation).await?;
            plan.has_unshown_loss &= !accepts_loss;
            print_plan(&stack, &plan)?;
            if plan.has_unshown_loss {
                let cause =
                    format!("the change of {stack} would be refused; to accept its loss, add --accept-loss");
                return Err(Failure::failed(cause));
            }
        } else if let Some(mut plan) = client.try_plan_operation(operation).await?
            && !plan.changes.is_empty()
        {
            plan.placements.clear();
            plan.has_unshown_loss &= !accepts_loss;
            mention_plan(&stack, &plan);
        }
    }
    Ok(())
}

/// Prints the notes about a change that has no plan.
pub(crate) fn print_warnings(notes: &[PlannedNote]) {
    for note in notes {
        let label = if note.is_warning { "warning" } else { "note" };
        eprintln!("{label}: {}", clean_message_line(&format!("{}: {}", note.service, note.text)));
    }
}

/// Prints a plan as text.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_plan(stack: &str, plan: &PlanStackResponse) -> Result<()> {
    Ok(stdout().lock().write_all(format_plan(&Style::detect(), stack, plan).as_bytes())?)
}

/// Tells why an edit of the code has no effect, if a plan has no changes, and its project builds images.
pub(crate) fn mention_unbuilt_code(plan: &PlanStackResponse, project: &Project) {
    let is_held = plan.amendments.as_ref().is_some_and(|amendments| !amendments.images.is_empty());
    let built = project.services.values().filter(|service| service.build.is_some() && !service.always_builds);
    let names = Vec::from_iter(built.map(|service| service.name.as_str())).join(", ");
    if !has_changes(plan) && !is_held && !names.is_empty() {
        eprintln!("Nothing was built. If you have edited the code of {names}, apply with --build.");
    }
}

/// Prints a plan to standard error, for a command whose standard output is that of a program.
pub(crate) fn mention_plan(stack: &str, plan: &PlanStackResponse) {
    eprint!("{}", output::clean_lines(&format_plan(&Style::detect(), stack, plan), stderr().is_terminal()));
}
