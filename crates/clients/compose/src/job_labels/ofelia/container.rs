//! Converts the labels of one job of ofelia (a cron daemon for Docker) to the settings of its container.
//!
//! `JobLabels::take` removes a label from the set of unread labels, and the caller warns about those that
//! remain. So a `take` whose result is dropped accepts a setting that needs no action.

use std::path::Path;

use wharf_model::{
    ContainerSpec, Mount, MountKind, NetworkMode, NetworkUse, Submounts,
    docker_socket::{CLUSTER_SOCKET, is_docker_socket},
    ids::Millis,
};

use super::{JobLabels, LabelledService};
use crate::job_labels::{LabelProblem, is_true};
use crate::parse::command::split_words;

/// Docker's default time between the stop signal and SIGKILL.
const STOP_GRACE_PERIOD: Millis = Millis::from_secs(10);

/// Converts a `job-exec`: a command in a running container of a service.
pub(super) fn parse_exec(
    service: LabelledService<'_>,
    labels: &mut JobLabels<'_>,
) -> Result<ContainerSpec, LabelProblem> {
    let target = match labels.take("container") {
        None => service.name.to_owned(),
        Some((label, container)) => (service.find_service)(container).ok_or_else(|| {
            let hint = "move the job's labels to the service in which the command runs";
            LabelProblem::new(label, format!("{container:?} is not a service of this stack"), hint)
        })?,
    };
    // Nobody reads or writes the terminal, and the output is in the log without a terminal, too.
    labels.take("tty");
    Ok(ContainerSpec {
        exec_in: Some(target),
        command: Some(parse_command(labels.require("command")?)?),
        // The command runs in the container of `target`, so the job needs no network of its own.
        network_mode: NetworkMode::None,
        ..parse_process(labels)?
    })
}

/// Converts a `job-run` or a `job-service-run`: a new container for each run.
pub(super) fn parse_run(labels: &mut JobLabels<'_>) -> Result<ContainerSpec, LabelProblem> {
    // Both settings refer to an existing container, which Wharf does not support for this kind of job.
    if let Some((label, _)) = labels.take("container").or_else(|| labels.take("volumes-from")) {
        let hint = "declare the job as a service with deploy.x-wharf-schedule";
        return Err(LabelProblem::new(label, "is not supported", hint));
    }
    let mut container = parse_process(labels)?;
    let (_, image) = labels.require("image")?;
    image.clone_into(&mut container.image);
    let command = labels.take("command").map(parse_command).transpose()?;
    // The command of a service in Swarm replaces the image's entrypoint.
    match labels.kind {
        "job-service-run" => container.entrypoint = command,
        _ => container.command = command,
    }
    container.terminal.tty = is_true(labels.take_value("tty"));
    container.hostname = labels.take_value("hostname").map(str::to_owned);
    match labels.take_value("network") {
        None | Some("" | "bridge") => {}
        Some("host") => container.network_mode = NetworkMode::Host,
        Some("none") => container.network_mode = NetworkMode::None,
        Some(name) => {
            container.networks.insert(name.to_owned(), NetworkUse::default());
        }
    }
    if let Some((label, list)) = labels.take("volume") {
        let mounts = split_list(list).into_iter().map(|text| parse_mount(label, &text));
        container.mounts = mounts.collect::<Result<_, _>>()?;
    }
    // Nodes pull a missing image, delete the container of each run, and keep its log.
    labels.take("pull");
    labels.take("delete");
    Ok(container)
}

/// Converts the settings that all kinds of jobs have.
fn parse_process(labels: &mut JobLabels<'_>) -> Result<ContainerSpec, LabelProblem> {
    // ofelia's default is root, not the user of the image. The number also works for images without
    // `/etc/passwd`.
    let user = labels.take_value("user").filter(|user| !user.is_empty()).unwrap_or("0");
    let mut container = ContainerSpec {
        user: Some(user.to_owned()),
        stop_grace_period: STOP_GRACE_PERIOD,
        ..Default::default()
    };
    if let Some((label, list)) = labels.take("environment") {
        for variable in split_list(list) {
            let pair = variable.split_once('=').filter(|(name, _)| !name.is_empty());
            let invalid = || LabelProblem::new(label, "is invalid", r#"write A=1 or ["A=1", "B=2"]"#);
            let (name, value) = pair.ok_or_else(invalid)?;
            container.environment.insert(name.to_owned(), value.to_owned());
        }
    }
    Ok(container)
}

fn parse_command((label, line): (&str, &str)) -> Result<Vec<String>, LabelProblem> {
    split_words(line).map_err(|reason| LabelProblem::new(label, reason, "correct the quotes"))
}

/// Splits a value that is a list in JSON, or a single entry.
fn split_list(text: &str) -> Vec<String> {
    serde_json::from_str(text).unwrap_or_else(|_| vec![text.to_owned()])
}

/// Parses a mount in the form of `docker run --volume`.
fn parse_mount(label: &str, text: &str) -> Result<Mount, LabelProblem> {
    let invalid = || {
        let hint = "write /PATH:/TARGET or VOLUME:/TARGET, and :ro for a read-only mount";
        LabelProblem::new(label, format!("{text:?} is not supported"), hint)
    };
    let (source, target, read_only) = match text.split(':').collect::<Vec<_>>()[..] {
        [source, target] | [source, target, "rw"] => (source, target, false),
        [source, target, "ro"] => (source, target, true),
        _ => return Err(invalid()),
    };
    if !target.starts_with('/') {
        return Err(invalid());
    }
    let bind = |source: &str, create_host_path| MountKind::Bind {
        source: source.to_owned(),
        create_host_path,
        propagation: None,
        submounts: Submounts::Included,
    };
    let kind = if is_docker_socket(Path::new(source)) {
        // The job gets Wharf's endpoint of Docker's API instead. The agent provides this socket, so no
        // directory is created for it.
        bind(CLUSTER_SOCKET, /* create_host_path */ false)
    } else if source.starts_with('/') {
        // As with `docker run --volume`, a missing directory is created.
        bind(source, /* create_host_path */ true)
    } else if source.starts_with(|c: char| c.is_ascii_alphanumeric()) && !source.contains('/') {
        MountKind::Volume { name: Some(source.to_owned()), nocopy: false, subpath: None }
    } else {
        return Err(invalid());
    };
    Ok(Mount { kind, target: target.to_owned(), read_only })
}
