//! `wharf apply`: creates or updates the stack of a Compose file.
//!
//! 1. Load the Compose files (the *project*), decrypt their secrets, and convert them to a spec.
//! 2. Add a registry to each image name, build the missing images or all, and pin each image to a digest.
//! 3. Show the plan, and ask for confirmation.
//! 4. Upload the existing data of bind mounts, and apply the spec.
//! 5. Wait until the tasks run, and print where they can be reached.

use crate::{
    cli::Apply,
    client::Client,
    failure::Result,
    output::{advise_wharf, print_line, set_advice_project},
    project::{Warnings, load_stack},
    prompts::confirm,
    steps::{
        restarts::has_failed_for_good,
        stacks::change::{Change, ImageChoice},
    },
};
use std::time::Duration;
use wharf_client::selection::add_dependencies;
use wharf_proto::plans::has_changes;

/// Creates or updates a stack from its Compose files, and waits until its tasks run.
///
/// # Errors
/// If the files are invalid, the cluster rejects the stack, or tasks fail.
pub(crate) async fn apply<'a>(
    open_client: impl Fn() -> Result<&'a Client>,
    args: Apply,
    wait_timeout: Duration,
) -> Result<()> {
    set_advice_project(&args.files);
    let stack = load_stack(&args.files, &args.services, Warnings::Shown)?;
    let name = stack.spec.name.clone();
    let mut change = Change::begin(open_client()?, &args, stack).await?;
    if !args.services.is_empty() {
        change.keep_orphans().await?;
        change.select(&add_dependencies(&change.stack.project, &args.services));
    }
    change.prepare_images(&ImageChoice::default()).await?;
    let planned = change.plan().await?;
    change.print_plan(&planned.plan, has_failed_for_good)?;
    if args.plan {
        return Ok(());
    }
    change.check_losses(&planned.plan)?;
    if has_changes(&planned.plan) {
        confirm("Apply these changes?", args.yes).await?;
    }
    let submitted = change.submit(planned, args.yes, has_failed_for_good).await?;
    if args.detach {
        return print_line(&format!(
            "Stack {name} is being updated; to follow it: {}",
            advise_wharf(["get", "tasks", "--stack", &name, "-w"])
        ));
    }
    change.wait(&submitted, wait_timeout).await?;
    change.print_addresses().await
}
