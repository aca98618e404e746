//! Builds of the images that the Compose file of a stack defines, for `wharf apply --build`. Also parses the
//! build options that Compose files and `wharf image build` share.

use crate::{
    cli::ProgressMode,
    client::{Client, request_id},
    decryption::decrypt_file,
    failure::{Failure, Result, UNREACHABLE},
    registries::Registries,
    steps::{
        build::{
            job::{ContextSource, Dockerfile, Job, Output},
            session,
        },
        images::{full_names::FullNames, names},
        stacks::git_context,
    },
    stored_files::read_file,
};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};
use wharf_build::{
    dockerfile::RunNetwork,
    events::FailedOutput,
    settings::{CacheMode, CommandSettings},
};
use wharf_client::images::{Image, list_images, list_unpinned};
use wharf_compose::{Build, BuildContext, BuildNetwork, Project, convert};
use wharf_image::{ImageName, Platform};
use wharf_model::{FileKind, Ulimit};
use wharf_proto::v1::{ReportBuildRequest, StackSpec};

/// Returns the project with only the build sections that an apply runs: all of them, or those with
/// `pull_policy: build`. Returns `None` if there is nothing to build.
pub(super) fn select_builds(project: &Project, builds_all: bool) -> Option<Project> {
    let mut selected = project.clone();
    for service in selected.services.values_mut().filter(|service| !builds_all && !service.always_builds) {
        service.build = None;
    }
    selected.services.values().any(|service| service.build.is_some()).then_some(selected)
}

/// Builds and pushes the images of a stack, one after another. Images that other builds depend on come first.
/// Services whose image was built get its digest, so that no registry has to be asked for it.
///
/// # Errors
/// If a build fails.
pub(crate) async fn build_images(
    client: &Client,
    registries: &Registries,
    spec: &mut StackSpec,
    project: &Project,
    progress: ProgressMode,
) -> Result<()> {
    // Images by service.
    let mut images: BTreeMap<String, String> = list_images(spec)
        .iter()
        .map(|image| (image.service.to_owned(), image.container.image.clone()))
        .collect();
    // Names that were pushed, with their digests.
    let mut pushed: Vec<(ImageName, String)> = Vec::new();
    for (service, build) in project.sort_builds().map_err(|error| Failure::usage(error.to_string()))? {
        // The spec has every service of the project, so this never skips a build.
        let Some(image) = images.get(service).cloned() else { continue };
        eprintln!("building {image} for {}/{service}", project.name);
        let mut job = build_job(client, registries, &image, project, build)?;
        job.contexts = resolve_contexts(build, &images)?;
        job.progress = progress;
        for (id, content) in &mut job.secrets {
            *content = decrypt_file(client, &project.name, id, std::mem::take(content)).await?;
        }
        let _downloaded = match &build.repository {
            Some(address) => Some(git_context::download(client, &mut job, address).await?),
            None => None,
        };
        if let Some(built) = spec.services.get_mut(service) {
            built.base_image = job.find_base_image()?;
        }
        let names: Vec<ImageName> = job.names.iter().filter_map(|name| name.parse().ok()).collect();
        let mut output = FailedOutput::default();
        let built = session::run_recorded_job(client, job, &mut output).await;
        // A cluster that did not answer would not take the report either.
        if let Err(failure) = &built
            && failure.exit_code != UNREACHABLE
        {
            report_build(client, &project.name, service, output.describe(&failure.message)).await;
        }
        let built = built?;
        eprintln!("{image} {}", built.digest);
        // The digest ensures that the following builds do not use an older image of this name.
        images.insert(service.to_owned(), format!("{image}@{}", built.digest));
        pushed.extend(names.into_iter().map(|name| (name, built.digest.to_string())));
    }
    report_build(client, &project.name, /* failed_service */ "", String::new()).await;
    // Add the digest to each image without one that was just built, also for services without a build
    // section.
    for Image { container, .. } in list_unpinned(spec) {
        let name = container.image.parse::<ImageName>().ok();
        // If several builds push the same name, its tag refers to the last image.
        if let Some((_, digest)) = pushed.iter().rfind(|(pushed, _)| Some(pushed) == name.as_ref()) {
            container.image = format!("{}@{digest}", container.image);
        }
    }
    Ok(())
}

/// Tells the other users of a stack how its builds have ended, because a failed one makes no release.
async fn report_build(client: &Client, stack: &str, failed_service: &str, details: String) {
    let request = ReportBuildRequest {
        request_id: request_id(),
        stack: stack.to_owned(),
        failed_service: failed_service.to_owned(),
        details,
    };
    // An error does not matter, because the user has seen the result of the build.
    let _ = client.write(request, async |mut api, request| api.report_build(request).await).await;
}

/// Returns the named build contexts. `images` holds the images of services, which can also be contexts.
pub(crate) fn resolve_contexts(
    build: &Build,
    images: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, ContextSource>> {
    let context = |(name, context): (&String, &BuildContext)| {
        let context = match context {
            BuildContext::Directory(path) => ContextSource::Directory(PathBuf::from(path)),
            BuildContext::Image(image) => ContextSource::Image(image.clone()),
            BuildContext::Service(service) => {
                let image = images.get(service).ok_or_else(|| {
                    Failure::usage(format!("build context {name}: there is no service {service}"))
                })?;
                ContextSource::Image(image.clone())
            }
        };
        Ok((name.clone(), context))
    };
    build.additional_contexts.iter().map(context).collect()
}

fn build_job(
    client: &Client,
    registries: &Registries,
    image: &str,
    project: &Project,
    build: &Build,
) -> Result<Job> {
    let full_name = |name: &str| Ok(registries.resolve_target(client, name)?.to_string());
    let mut names = vec![full_name(image)?];
    for tag in &build.tags {
        names.push(full_name(tag)?);
    }
    // The Compose parser has reduced the list to one cache.
    let cache_to = build.cache_to.first().map(|text| parse_cache("cache-to", text)).transpose()?;
    let context = build.context.as_deref().map(PathBuf::from);
    let dockerfile = match (&build.dockerfile_inline, &context) {
        (Some(text), _) => Dockerfile::Text { text: text.clone(), name: "dockerfile_inline".to_owned() },
        (None, context) => {
            let file = build.dockerfile.as_deref().unwrap_or("Dockerfile");
            Dockerfile::File(context.as_deref().unwrap_or(Path::new(".")).join(file))
        }
    };
    let format_agent =
        |(id, paths): (&String, &String)| if paths.is_empty() { id.clone() } else { format!("{id}={paths}") };
    Ok(Job {
        names,
        registries: registries.clone(),
        context,
        dockerfile,
        args: build.args.clone(),
        target: build.target.clone(),
        platforms: parse_platforms(&build.platforms)?,
        labels: build.labels.clone(),
        secrets: read_secrets(project, build)?,
        ssh: build.ssh.iter().map(format_agent).collect(),
        command_settings: command_settings(build),
        // `build_images` sets them, because they can refer to images that it has built before.
        contexts: BTreeMap::new(),
        no_cache: build.no_cache,
        pull: build.pull,
        output: Output::Push,
        progress: ProgressMode::Auto,
        node: String::new(),
        cache_from: build.cache_from.iter().map(|name| full_name(name)).collect::<Result<_>>()?,
        cache_to: cache_to.map(|(name, _)| full_name(name)).transpose()?,
        cache_mode: cache_to.map_or_else(CacheMode::default, |(_, mode)| mode),
    })
}

/// Parses the platforms of an image. A platform that is named twice counts once.
pub(crate) fn parse_platforms(texts: &[String]) -> Result<Vec<Platform>> {
    let mut platforms = Vec::with_capacity(texts.len());
    for text in texts {
        let platform = names::parse_platform(Some(text))?;
        if !platforms.contains(&platform) {
            platforms.push(platform);
        }
    }
    Ok(platforms)
}

/// Parses the value of `--cache-from` or `--cache-to` into the name of the cache image and the mode. `option`
/// is the option's name, for the error message.
pub(crate) fn parse_cache<'a>(option: &str, text: &'a str) -> Result<(&'a str, CacheMode)> {
    CacheMode::parse_image(text).map_err(|reason| Failure::usage(format!("--{option} {text:?}: {reason}")))
}

/// Returns the settings for the commands of RUN instructions.
pub(crate) fn command_settings(build: &Build) -> CommandSettings {
    let limit = |(name, limit): (&String, &Ulimit)| (name.clone(), (limit.soft, limit.hard));
    CommandSettings {
        network: match build.network {
            BuildNetwork::Default => RunNetwork::Default,
            BuildNetwork::Host => RunNetwork::Host,
            BuildNetwork::None => RunNetwork::None,
        },
        allow_host_network: build.allow_host_network,
        hosts: build.extra_hosts.clone(),
        shm_size: build.shm_size,
        ulimits: build.ulimits.iter().map(limit).collect(),
    }
}

/// Reads the secrets of a build. The keys are their names in the Dockerfile.
fn read_secrets(project: &Project, build: &Build) -> Result<BTreeMap<String, Vec<u8>>> {
    let mut secrets = BTreeMap::new();
    for used in &build.secrets {
        let id = used.target.strip_prefix("/run/secrets/").unwrap_or(&used.target);
        // The Compose parser has rejected undeclared secrets.
        let Some(stored) = project.secrets.get(&used.source) else { continue };
        let content = convert::read_content(&used.source, stored, FileKind::Secret, &read_file);
        let content = content.map_err(Failure::failed)?.ok_or_else(|| {
            let name = &used.source;
            Failure::failed(format!(
                "secrets.{name}: only tasks can read secrets that are stored in the cluster; use a file for the build"
            ))
        })?;
        secrets.insert(id.to_owned(), content);
    }
    Ok(secrets)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::load_text;

    #[test]
    fn caches_have_a_name_and_a_mode() {
        for (text, wanted) in [
            ("r.io/cache:1", Some(("r.io/cache:1", CacheMode::Max))),
            ("type=registry,ref=r.io/cache:1", Some(("r.io/cache:1", CacheMode::Min))),
            ("type=registry,ref=a,mode=max,image-manifest=true", Some(("a", CacheMode::Max))),
            ("type=registry", None),
            ("type=local,dest=a", None),
            ("type=registry,ref=a,mode=all", None),
        ] {
            assert_eq!(parse_cache("cache-to", text).ok(), wanted, "{text}");
        }
    }

    #[test]
    fn a_context_can_be_a_repository() {
        for (context, is_repository) in [
            ("https://example.com/app.git#v1:docs", true),
            ("git@example.com:app", true),
            ("ssh://git@example.com/app", true),
            ("https://example.com/app.tar.gz", false),
        ] {
            let build = format!("{{context: '{context}', ssh: [default, other=/keys/a]}}");
            let project = load_text(&format!("name: a\nservices: {{web: {{build: {build}}}}}\n"));
            let build = project.services["web"].build.as_ref();
            assert_eq!(build.is_some(), is_repository, "{context}");
            let Some(build) = build else { continue };
            assert_eq!((&build.context, build.repository.as_deref()), (&None, Some(context)));
            assert_eq!([&build.ssh["default"], &build.ssh["other"]], ["", "/keys/a"]);
        }
    }

    #[test]
    fn secrets_that_only_builds_use_are_not_stored_in_the_cluster() {
        // Only a build uses `one`. A build and the tasks of `web` use `two`. The content of `far` is in the
        // cluster, where builds cannot read it.
        let text = "name: a\nsecrets: {one: {content: '1'}, two: {content: '2'}, far: {external: true}}\nservices:\n  \
                    web: {build: {context: ., secrets: [one, {source: two, target: other}]}, secrets: [two]}\n  \
                    bad: {build: {context: ., secrets: [far]}}\n";
        let project = load_text(text);
        let read = |name: &str| read_secrets(&project, project.services[name].build.as_ref().unwrap());
        let expected = [("one".to_owned(), b"1".to_vec()), ("other".to_owned(), b"2".to_vec())];
        assert_eq!(read("web").unwrap(), expected.into());
        assert!(read("bad").is_err());
        let stack = convert::to_stack_spec(&project).unwrap();
        assert_eq!(stack.secrets.keys().collect::<Vec<_>>(), ["a_two"]);
    }
}
