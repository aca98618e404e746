//! `wharf compose up`: the steps of `wharf apply`, with the defaults of Docker Compose. Services keep their
//! images until a pull, those that the files no longer have stay, and only a risk for data causes a question.

use super::{
    Invocation, get_short_name,
    lines::{format_logs, format_stop},
};
use crate::{
    cli::{
        Apply, ProgressMode, ResolveImage,
        compose::{ImageOptions, Up},
    },
    client::Client,
    failure::{Failure, Result},
    output::{set_advice_project, time},
    project::{Warnings, load_stack},
    prompts::confirm,
    steps::{
        follow::list_stack_services,
        restarts::has_ended,
        stacks::change::{Change, ImageChoice},
    },
};
use clap::ValueEnum;
use std::{
    collections::BTreeSet,
    io::{IsTerminal, stdin},
    time::Duration,
};
use tokio::{signal::ctrl_c, time::sleep};
use wharf_client::{plan::PlannedStack, selection::add_dependencies};
use wharf_proto::{
    plans::has_changes,
    v1::{PlannedNote, Service, service_spec::Mode},
};

/// Pause between two looks at whether the attached services have ended.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn up(invocation: Invocation<'_>, args: &Up) -> Result<()> {
    let names = &args.services.names;
    let options = Apply {
        yes: args.yes,
        accept_loss: args.accept_loss,
        no_restore_point: args.no_restore_point,
        ..create_options(invocation, &args.images)
    };
    if args.grace.time.is_some() && !args.is_attached() {
        eprintln!("warning: the timeout has no effect: a replaced container gets its stop_grace_period");
    }
    let mut change = begin(invocation, &options, names, args.no_deps, args.remove_orphans).await?;
    for (name, replicas) in &args.scale {
        let mode = change.stack.spec.services.get_mut(name).and_then(|service| service.mode.as_mut());
        let Some(Mode::Replicated(mode)) = mode else {
            return Err(Failure::usage(format!("--scale: this command starts no replicated service {name}")));
        };
        mode.replicas = *replicas;
    }
    if args.no_deps {
        require_dependencies(invocation.client, &change).await?;
    }
    let is_named = |name: &str| names.is_empty() || names.iter().any(|other| other == name);
    if args.force_recreate {
        request_new_containers(invocation.client, &mut change, is_named).await?;
    }
    prepare_images(invocation, &mut change, &args.images, args.no_build).await?;
    let mut planned = change.plan().await?;
    let stack = change.stack.spec.name.clone();
    // As in Docker Compose, the services of inactive profiles, such as tools for runs, are not mentioned.
    let inactive = change.stack.spec.project.iter().flat_map(|project| &project.inactive_services);
    let inactive = Vec::from_iter(inactive.map(|name| format!("{stack}/{name}")));
    planned.plan.notes.retain(|note| note.kind != "compose" || !inactive.contains(&note.service));
    change.print_plan(&planned.plan, has_ended)?;
    if options.plan {
        return Ok(());
    }
    let since = time::format_timestamp(time::now_millis());
    apply(invocation, &change, planned, args.yes, has_ended).await?;
    change.print_addresses().await?;
    if !args.is_attached() {
        return Ok(());
    }
    let started = change.stack.spec.services.keys();
    let attached = started.clone().filter(|name| is_named(name)).map(|name| format!("{stack}/{name}"));
    let attached = Vec::from_iter(attached);
    let logs =
        format_logs(invocation, &args.style, args.timestamps).arg("--follow").arg(format!("--since={since}"));
    tokio::select! {
        // The signal is caught before the line announces that.
        biased;
        _ = ctrl_c() => {}
        result = async {
            eprintln!("following the logs; Ctrl+C stops the services");
            invocation.run_line(logs, attached.clone()).await
        } => return result,
        result = wait_until_ended(invocation.client, &stack, &attached) => return result,
    }
    let started = started.map(|name| format!("{stack}/{name}")).collect();
    tokio::select! {
        result = invocation.run_line(format_stop(args.grace.time), started) => result?,
        _ = ctrl_c() => return Err(Failure::interrupted(/* has_written */ true)),
    }
    Err(Failure::interrupted(/* has_written */ false))
}

/// Returns the options of `wharf apply` for a command.
pub(super) fn create_options(invocation: Invocation<'_>, images: &ImageOptions) -> Apply {
    let from_variable = std::env::var("WHARF_RESOLVE_IMAGE").ok();
    let from_variable =
        from_variable.and_then(|when| ResolveImage::from_str(&when, /* ignore_case */ false).ok());
    let pulls = images.pull.as_deref() == Some("always");
    Apply {
        files: invocation.args.files.clone(),
        plan: invocation.args.dry_run,
        build: images.build && !invocation.args.dry_run,
        resolve_image: if pulls { Some(ResolveImage::Always) } else { from_variable },
        ..Apply::default()
    }
}

/// Loads the project, and leaves out the services that the command does not concern.
pub(super) async fn begin<'a>(
    invocation: Invocation<'a>,
    options: &'a Apply,
    names: &[String],
    no_deps: bool,
    removes_orphans: Option<bool>,
) -> Result<Change<'a>> {
    set_advice_project(&options.files);
    let stack = load_stack(&options.files, names, Warnings::Shown)?;
    let mut change = Change::begin(invocation.client, options, stack).await?;
    if !removes_orphans.unwrap_or(change.stack.orphans.removes) {
        change.keep_orphans().await?;
    }
    if !change.orphans.is_empty() && !change.stack.orphans.ignores {
        let orphans = change.orphans.join(", ");
        eprintln!("warning: the files no longer have {orphans}; to remove that, add --remove-orphans");
    }
    if !names.is_empty() {
        let named = BTreeSet::from_iter(names.iter().cloned());
        change.select(&if no_deps { named } else { add_dependencies(&change.stack.project, names) });
    }
    Ok(change)
}

/// Makes the change replace the containers of the existing services that `is_named` selects.
async fn request_new_containers(
    client: &Client,
    change: &mut Change<'_>,
    is_named: impl Fn(&str) -> bool,
) -> Result<()> {
    client.check_recreation_level().await?;
    let spec = &mut change.stack.spec;
    let services = list_stack_services(client, &spec.name).await?;
    for service in services.iter().filter(|service| !service.removing && !service.has_runs()) {
        let name = get_short_name(service);
        let present = service.spec.as_ref().and_then(|spec| spec.template.as_ref());
        let wanted = spec.services.get_mut(name).and_then(|wanted| wanted.template.as_mut());
        if is_named(name)
            && let Some((present, wanted)) = present.zip(wanted)
        {
            wanted.recreated = present.recreated.saturating_add(1);
        }
    }
    Ok(())
}

/// Fails if a service would wait for a dependency that nothing creates.
async fn require_dependencies(client: &Client, change: &Change<'_>) -> Result<()> {
    let spec = &change.stack.spec;
    let present = list_stack_services(client, &spec.name).await?;
    let exists = |name: &str| {
        spec.services.contains_key(name) || present.iter().any(|service| get_short_name(service) == name)
    };
    for (name, service) in &spec.services {
        let mut required = service.depends_on.iter().filter(|(_, dependency)| !dependency.optional);
        if let Some((missing, _)) = required.find(|(other, _)| !exists(other)) {
            return Err(Failure::failed(format!(
                "{name} would wait for {missing}, which does not exist; leave out --no-deps, or give that \
                 dependency required: false"
            )));
        }
    }
    Ok(())
}

/// Builds and pins the images. Only a pull, or the files, give a service a newer image from outside.
pub(super) async fn prepare_images(
    invocation: Invocation<'_>,
    change: &mut Change<'_>,
    images: &ImageOptions,
    builds_nothing: bool,
) -> Result<()> {
    let keeps_images = create_options(invocation, images).resolve_image.is_none();
    let progress = if images.quiet_build { ProgressMode::Quiet } else { invocation.args.progress };
    change.prepare_images(&ImageChoice { builds_nothing, progress, keeps_images }).await
}

/// Applies a plan that the user has seen, and waits for its services.
pub(super) async fn apply(
    invocation: Invocation<'_>,
    change: &Change<'_>,
    planned: PlannedStack,
    yes: bool,
    needs_restart: impl Fn(&Service) -> bool,
) -> Result<()> {
    let plan = &planned.plan;
    change.check_losses(plan)?;
    // A script for Docker Compose expects no question.
    let yes = yes || !stdin().is_terminal();
    if plan.version != 0 && has_changes(plan) && plan.notes.iter().any(warns_about_data) {
        confirm("Apply these changes?", yes).await?;
    }
    let submitted = change.submit(planned, yes, needs_restart).await?;
    change.wait(&submitted, invocation.wait_timeout).await
}

pub(super) fn warns_about_data(note: &PlannedNote) -> bool {
    note.severity == "danger" || (note.is_warning && matches!(note.kind.as_str(), "data" | "deleted-volume"))
}

/// Waits until nothing of these services runs, or will run by itself.
async fn wait_until_ended(client: &Client, stack: &str, names: &[String]) -> Result<()> {
    loop {
        let services = list_stack_services(client, stack).await?;
        let is_over = |service: &Service| {
            let is_done = service.is_job() && !service.has_runs() && service.completed >= service.desired;
            has_ended(service) || is_done || (service.stopped != 0 && service.running == 0)
        };
        let have_ended = services.iter().filter(|service| names.contains(&service.name)).all(is_over);
        // After their end, this pause lets the last lines arrive.
        sleep(POLL_INTERVAL).await;
        if have_ended {
            return Ok(());
        }
    }
}
