//! `wharf compose run`: applies the dependencies of a service, and then runs `wharf run --service`.
//!
//! A run takes its settings from the service in the cluster, while Docker Compose takes them from the files.
//! So a service that does not run gets the settings of the files first, without replicas. If one runs with
//! another image, only the run gets the new one, after a restore point. Other differences cause an error: a
//! migration must not silently be that of the old version.

use super::{
    Invocation, get_short_name,
    lines::{list_flags, list_options, list_program_options},
    parse_line, up,
};
use crate::{
    cli::{Apply, Command, compose::Run},
    failure::{Failure, Result},
    output::advise_wharf,
    steps::{
        follow::{list_releases, list_stack_services},
        restarts::{has_ended, has_failed_for_good},
        stacks::{change::Change, plan::mention_plan},
    },
};
use std::{collections::BTreeSet, net::IpAddr};
use wharf_compose::{Port, Project};
use wharf_model::{RUN_IMAGE_LABEL, keywords::Keyword};
use wharf_proto::{
    plans::has_changes,
    v1::{Release, Service, service_spec::Mode},
};
use wharf_units::CommandLine;

pub(super) async fn run(invocation: Invocation<'_>, args: &Run) -> Result<()> {
    invocation.reject_dry_run()?;
    let (name, _) = args.program.split_words();
    let options =
        Apply { no_restore_point: args.no_restore_point, ..up::create_options(invocation, &args.images) };
    let mut change =
        up::begin(invocation, &options, &[name.to_owned()], args.no_deps, Some(args.remove_orphans)).await?;
    let (line, operands) = translate(&change.stack.project, args)?;
    up::prepare_images(invocation, &mut change, &args.images, /* builds_nothing */ false).await?;
    let image =
        prepare_service(invocation, &mut change, name, args.service_ports || !args.publish.is_empty())
            .await?;
    if !change.stack.spec.services.is_empty() {
        let planned = change.plan().await?;
        if has_changes(&planned.plan) {
            mention_plan(&change.stack.spec.name, &planned.plan);
        }
        up::apply(invocation, &change, planned, /* yes */ false, has_failed_for_good).await?;
    }
    let line = line.arg("--").args(operands);
    let mut command = parse_line(&line)?;
    if let Command::Run(run) = &mut command {
        run.service_image = image;
    }
    invocation.run_command(&line, command).await
}

/// Returns the value of the label that takes a point before a run with `image`. Returns `None` if an earlier
/// run with that image has its point, because later ones would have migrated data.
fn choose_point_request(present: &Service, image: &str, releases: &[Release]) -> Option<String> {
    let last = releases.last()?;
    if last.point.as_ref().is_some_and(|point| point.has_failed) {
        return Some(format!("{image} after release {}", last.number));
    }
    let earlier = present.spec.as_ref().and_then(|spec| spec.labels.get(RUN_IMAGE_LABEL));
    earlier.is_none_or(|earlier| earlier.split(' ').next() != Some(image)).then(|| image.to_owned())
}

/// Makes the change take a restore point for a service that keeps its `present` image.
fn request_point(change: &mut Change<'_>, name: &str, present: &Service, request: String) {
    let Some(wanted) = change.stack.spec.services.get_mut(name) else { return };
    wanted.labels.insert(RUN_IMAGE_LABEL.to_owned(), request);
    let running = present.spec.as_ref().and_then(|spec| spec.template.as_ref()?.container.as_ref());
    let container = wanted.template.as_mut().and_then(|template| template.container.as_mut());
    if let Some((container, running)) = container.zip(running) {
        container.image.clone_from(&running.image);
    }
}

/// Makes the change give the service the settings of the files, without starting or replacing its tasks.
/// Returns the image for the run, if the service keeps another one.
async fn prepare_service(
    invocation: Invocation<'_>,
    change: &mut Change<'_>,
    name: &str,
    needs_ports: bool,
) -> Result<Option<String>> {
    let services = list_stack_services(invocation.client, &change.stack.spec.name).await?;
    if let Some(present) =
        services.iter().find(|service| !service.removing && get_short_name(service) == name)
    {
        let plan = change.plan().await?.plan;
        let planned = plan.changes.iter().find(|planned| planned.service == present.name);
        // A service that starts, restarts or sleeps is in use too.
        let runs =
            present.stopped == 0 && (present.desired > 0 || present.scaling.is_some()) && !has_ended(present);
        if planned.is_none_or(|planned| planned.action != "update" || (runs && planned.tasks == 0)) {
            change.leave_out(&BTreeSet::from([name.to_owned()]));
            return Ok(None);
        }
        let has_only_new_image = planned.is_some_and(|planned| {
            let others = planned.settings.iter().filter(|other| !other.setting.ends_with(RUN_IMAGE_LABEL));
            Vec::from_iter(others.map(|other| other.setting.as_str())) == ["image"]
        });
        // A new major version of a database must not open the data without the question and the restore
        // point.
        let is_risky =
            plan.notes.iter().any(|note| note.service == present.name && up::warns_about_data(note));
        let template = change.stack.spec.services.get(name).and_then(|service| service.template.as_ref());
        let container = template.and_then(|template| template.container.as_ref());
        let image = container.map(|container| container.image.clone());
        if runs && has_only_new_image && !is_risky && image.is_some() {
            eprintln!("note: the run has the new image of {name}, which keeps its own until the next up");
            let has_data = plan.point.as_ref().is_some_and(|point| !point.data.is_empty());
            let releases = list_releases(invocation.client, &change.stack.spec.name).await?;
            match image.as_deref().and_then(|image| choose_point_request(present, image, &releases)) {
                // The run may be a migration, and is no release that would take a point.
                Some(request) if has_data => request_point(change, name, present, request),
                _ => change.leave_out(&BTreeSet::from([name.to_owned()])),
            }
            return Ok(image);
        }
        if runs {
            return Err(Failure::failed(format!(
                "{name} runs with another image or other settings than the project now has, and a run would get \
                 those\nto update it first: {}\nto run the new version before it does, and then up: {}\nto use the present one: {}",
                advise_wharf(["compose", "up", "-d", name]),
                advise_wharf(["compose", "stop", name]),
                advise_wharf(["run", "--rm", "--service", &present.name, "COMMAND"])
            )));
        }
        if present.stopped != 0 || present.desired > 0 {
            eprintln!("note: {name} gets its new settings, and has no replicas until the next up");
        }
    }
    let Some(service) = change.stack.spec.services.get_mut(name) else { return Ok(None) };
    let Some(Mode::Replicated(mode)) = &mut service.mode else {
        let command = advise_wharf(["compose", "up", "-d", name]);
        return Err(Failure::failed(format!(
            "{name} is a job or a global service, which starts when it is applied; apply it first: {command}"
        )));
    };
    mode.replicas = 0;
    service.scale = None;
    // A service keeps the ports of every node even without tasks.
    if needs_ports
        && let Some(container) = service.template.as_mut().and_then(|template| template.container.as_mut())
    {
        container.ports.clear();
        service.allowed_sources.clear();
    }
    Ok(None)
}

/// Returns the command line of the run, and its operands.
fn translate(project: &Project, args: &Run) -> Result<(CommandLine, Vec<String>)> {
    let (name, command) = args.program.split_words();
    let mut command = command.to_vec();
    let mut entrypoint = None;
    // Docker Compose takes a command line, and `wharf run` only a program.
    if let Some(text) = &args.entrypoint {
        let words =
            shlex::split(text).ok_or_else(|| Failure::usage("--entrypoint has a quote without an end"))?;
        let mut words = words.into_iter().chain(command);
        entrypoint =
            Some(words.next().ok_or_else(|| Failure::usage("an empty --entrypoint needs a command"))?);
        command = words.collect();
    }
    let qualify_volume = |text: &String| {
        let declared = text.split_once(':').and_then(|(key, rest)| Some((project.volumes.get(key)?, rest)));
        declared.map_or_else(|| text.clone(), |(volume, rest)| format!("{}:{rest}", volume.name))
    };
    let volumes = Vec::from_iter(args.volume.iter().map(qualify_volume));
    let mut ports = args.publish.clone();
    if args.service_ports {
        ports.extend(
            project.services.get(name).into_iter().flat_map(|service| &service.ports).map(format_port),
        );
    }
    let line = CommandLine::wharf(["run", "--service"])
        .args(list_flags([("--rm", args.rm)]))
        .args(list_program_options(&args.program))
        .args(list_options("--name", &args.name))
        .args(list_options("--entrypoint", &entrypoint))
        .args(list_options("--env-file", &args.env_from_file))
        .args(list_options("--volume", &volumes))
        .args(list_options("--publish", &ports));
    Ok((line, [format!("{}/{name}", project.name)].into_iter().chain(command).collect()))
}

/// Returns a port in the short syntax of Compose.
fn format_port(port: &Port) -> String {
    let published = port.published.map(|range| range.to_string()).unwrap_or_default();
    let target = format!("{}/{}", port.target, port.protocol.keyword());
    match port.host_ip {
        Some(IpAddr::V6(address)) => format!("[{address}]:{published}:{target}"),
        Some(IpAddr::V4(address)) => format!("{address}:{published}:{target}"),
        None if published.is_empty() => target,
        None => format!("{published}:{target}"),
    }
}
