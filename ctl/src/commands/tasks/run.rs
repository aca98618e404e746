//! `wharf run`: runs a single task from an image, without a Compose file, or with the settings of a service.

pub(in crate::commands) mod compose;

use crate::{
    cli::Run,
    client::{Client, request_id},
    failure::Result,
    interact::{SessionOptions, Terminal, open_run_session},
    names, output,
    project::find_local_service,
    registries::Registries,
    steps::images::{full_names::FullNames, node_requests},
    suggestions,
};
use std::time::Duration;
use wharf_image::ImageName;
use wharf_model::{PullPolicy, Terminal as TerminalSpec};
use wharf_proto::v1;

/// Timeout for asking the registry whether it has the image.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Characters of the random part of generated names, without similar ones such as 0 and o.
const NAME_CHARACTERS: &[u8] = b"23456789abcdefghjkmnpqrstuvwxyz";
/// Number of these characters in a generated name.
const RANDOM_LENGTH: usize = 5;
/// Maximum number of characters of the image's name in a generated name.
const MAX_IMAGE_NAME_LENGTH: usize = 40;

/// Runs a one-off task, and exits with its exit code.
///
/// # Errors
/// If the task cannot run, or exits with another code than 0.
pub(crate) async fn run(client: &Client, mut args: Run) -> Result<()> {
    // With `--detach`, the task still gets a terminal, but it is not connected to the terminal of the user.
    let terminal = Terminal::requested(args.tty && !args.detach, args.interactive)?;
    let options = SessionOptions {
        terminal,
        input: args.interactive,
        ..SessionOptions::from_detach_args(&args.detach_args)?
    };
    if let Some(service) = find_meant_service(client, &args).await {
        eprintln!("note: there is no image {}, so the service {service} is used", args.image);
        (args.service, args.image) = (true, service);
    }
    let mut spec = compose::create_service(&args)?;
    let container = &mut spec.template.container;
    let service = if args.service {
        client.check_controllers().await?;
        // The controller adds the settings of the service, and its image unless one is given.
        container.image = args.service_image.clone().unwrap_or_default();
        names::resolve_service(client, &args.image).await?
    } else {
        container.image = Registries::fetch(client).await?.resolve_image(client, &container.image).await?;
        if args.pull.is_none() {
            container.pull_policy = choose_pull_policy(client, &container.image).await;
        }
        String::new()
    };
    let size = if args.tty { Terminal::size().unwrap_or_default() } else { v1::WindowSize::default() };
    let to_u16 = |number| u16::try_from(number).unwrap_or(u16::MAX);
    spec.template.container.terminal = TerminalSpec {
        tty: args.tty,
        stdin_open: args.interactive,
        size: (to_u16(size.rows), to_u16(size.columns)),
        ..TerminalSpec::default()
    };
    let name = args.name.clone().unwrap_or_else(|| generate_name(&args.image));
    let volumes: Vec<&str> = spec.template.container.volume_names().collect();
    suggestions::warn_about_new_volumes(client, &volumes).await;
    let run = v1::Run {
        request_id: request_id(),
        name: name.clone(),
        labels: spec.labels.clone(),
        template: Some((&spec.template).into()),
        remove: args.rm,
        detach: args.detach,
        input: args.interactive,
        // `open_run_session` repeats the request if the connection is lost, so controllers must keep the run.
        resumable: true,
        service,
    };
    let session = open_run_session(client, run).await?;
    if args.detach {
        // This session ends as soon as the task has been created.
        session.run(SessionOptions::default()).await?;
        // The cluster keeps each such task as a service in the stack `run`.
        return output::print_line(&format!("{}/{name}", wharf_model::RUN_STACK));
    }
    session.run(options).await
}

/// Returns the service of the project in the current directory that has the name of the image, if the
/// registry has no such image.
async fn find_meant_service(client: &Client, args: &Run) -> Option<String> {
    if args.service || args.image.contains([':', '/', '@']) || args.has_settings_of_services() {
        return None;
    }
    let service = find_local_service(&args.image)?;
    let image = Registries::fetch(client).await.ok()?.resolve_image(client, &args.image).await.ok()?;
    let name = image.parse::<ImageName>().ok()?;
    let resolved =
        tokio::time::timeout(RESOLVE_TIMEOUT, node_requests::resolve_digest(client, &name)).await.ok()?;
    resolved.is_err_and(|cause| cause.is_final()).then_some(service)
}

/// Chooses the pull policy if the user has given none. It is `Always` if the registry resolves the tag, so
/// that the task gets the current image. Otherwise it is `Missing`, so that a node can still use the image
/// that it has.
async fn choose_pull_policy(client: &Client, image: &str) -> PullPolicy {
    // The cluster rejects invalid names. An image with a digest never changes.
    let Some(name) = image.parse::<ImageName>().ok().filter(|name| name.digest().is_none()) else {
        return PullPolicy::Missing;
    };
    // Ask through a node, because this machine may not reach the registry.
    let resolved = tokio::time::timeout(RESOLVE_TIMEOUT, node_requests::resolve_digest(client, &name)).await;
    let cause = match resolved {
        Ok(Ok(_)) => return PullPolicy::Always,
        // The registry lacks the image or denies access. A node may still have the image.
        Ok(Err(cause)) if cause.is_final() => return PullPolicy::Missing,
        Ok(Err(cause)) => cause.message,
        Err(_) => "its registry does not respond in time".to_owned(),
    };
    eprintln!(
        "warning: cannot check whether there is a newer {image}, so a node uses its own, if it has one: {cause}"
    );
    PullPolicy::Missing
}

/// Returns a name that consists of the image name and a random suffix: `example.org/team/web:2` gives a name
/// like `web-x7k2m`.
fn generate_name(image: &str) -> String {
    let image = wharf_units::strip_digest(image);
    let without_registry = image.rsplit('/').next().unwrap_or(image);
    let short: String = without_registry
        .split(':')
        .next()
        .unwrap_or(without_registry)
        .chars()
        .take(MAX_IMAGE_NAME_LENGTH)
        .collect();
    let random = uuid::Uuid::new_v4();
    let suffix = random.as_bytes()[..RANDOM_LENGTH]
        .iter()
        .map(|byte| char::from(NAME_CHARACTERS[usize::from(*byte) % NAME_CHARACTERS.len()]));
    format!("{short}-{}", suffix.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_names_start_with_the_image_name() {
        // The name is `app-` and the random part.
        let name = generate_name("registry:5000/team/app:1.2@sha256:00");
        assert!(name.starts_with("app-") && name.len() == 9, "{name}");
    }
}
