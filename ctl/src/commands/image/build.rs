//! `wharf image build`: sends the build context to a node, which builds and pushes the image.

use crate::{
    cli::{BuildImage, ProgressMode},
    client::Client,
    failure::{Failure, Result},
    output::print_line,
    registries::Registries,
    steps::{
        build::{
            job::{Dockerfile, Job, Output},
            output,
            session::run_job,
        },
        generated_project::{load_generated_project, parse_ulimit},
        images::full_names::FullNames,
        stacks::builds,
    },
};
use serde_json::json;
use std::{
    collections::BTreeMap,
    io::Read,
    path::{Path, PathBuf},
};
use wharf_build::settings::CacheMode;
use wharf_compose::Build;
use wharf_units::read_text;

/// Maximum size of a secret in bytes.
const MAX_SECRET_BYTES: u64 = 512 << 10;

/// Builds an image on a node of the cluster.
///
/// # Errors
/// If the arguments, the Dockerfile or the context are invalid, or the build fails.
pub(crate) async fn build(client: &Client, args: BuildImage) -> Result<()> {
    let output = output::parse(args.output.as_deref())?;
    if args.tag.is_empty() && output == Output::Push {
        return Err(Failure::usage("the image name is missing; add it with -t NAME"));
    }
    let registries = Registries::fetch(client).await?;
    // Adds the registry to a name that has none.
    let full_name = |name: &str| Ok(registries.resolve_target(client, name)?.to_string());
    let mut names = args.tag.iter().map(|name| full_name(name)).collect::<Result<Vec<String>>>()?;
    if names.is_empty() {
        // A build needs a name even if its image is not pushed.
        names.push("localhost/nameless:latest".to_owned());
    }
    // With `-`, standard input contains only a Dockerfile, and the build has no context.
    let from_stdin = args.directory == "-";
    let dockerfile = choose_dockerfile(&args, from_stdin)?;
    let definition = build_definition(&args)?;
    let build_args = parse_pairs("build-arg", &args.build_arg, MissingValue::FromEnvironment)?;
    // `parse_cache` returns the name of a cache image and a mode. The mode only matters for writing the
    // cache.
    let cache_source = |text: &String| full_name(builds::parse_cache("cache-from", text)?.0);
    let cache_from = args.cache_from.iter().map(cache_source).collect::<Result<_>>()?;
    let (cache_to, cache_mode) = match &args.cache_to {
        Some(text) => {
            let (name, mode) = builds::parse_cache("cache-to", text)?;
            (Some(full_name(name)?), mode)
        }
        None => (None, CacheMode::default()),
    };
    let job = Job {
        names: names.clone(),
        context: (!from_stdin).then(|| PathBuf::from(&args.directory)),
        dockerfile,
        args: build_args,
        target: args.target,
        platforms: builds::parse_platforms(&args.platform)?,
        labels: parse_pairs("label", &args.label, MissingValue::Invalid)?,
        secrets: parse_secrets(&args.secret)?,
        ssh: args.ssh,
        command_settings: builds::command_settings(&definition),
        // The map is empty, because no services exist here whose images could be contexts.
        contexts: builds::resolve_contexts(&definition, &BTreeMap::new())?,
        no_cache: args.no_cache,
        pull: args.pull,
        output: output.clone(),
        progress: if args.quiet { ProgressMode::Quiet } else { args.progress },
        node: args.node.unwrap_or_default(),
        cache_from,
        cache_to,
        cache_mode,
        registries: registries.clone(),
    };
    let built = run_job(client, job).await?;
    match (output, args.quiet) {
        (Output::Push, false) => {
            names.iter().try_for_each(|name| print_line(&format!("{name} {}", built.digest)))?;
            eprintln!("To use the image in a Compose file, add:  image: {}", names[0]);
            Ok(())
        }
        (Output::Push, true) => print_line(&built.digest.to_string()),
        // The path of the output has been printed already.
        _ => Ok(()),
    }
}

/// Returns the Dockerfile that the arguments select. `is_context_stdin` is true if the build context is `-`.
fn choose_dockerfile(args: &BuildImage, is_context_stdin: bool) -> Result<Dockerfile> {
    Ok(match (&args.file, is_context_stdin) {
        (Some(_), true) => {
            return Err(Failure::usage("--file cannot be combined with - as the build context"));
        }
        (None, true) => Dockerfile::Text { text: read_stdin()?, name: "Dockerfile".to_owned() },
        (Some(file), false) if file == Path::new("-") => {
            Dockerfile::Text { text: read_stdin()?, name: "Dockerfile".to_owned() }
        }
        (Some(file), false) => Dockerfile::File(file.clone()),
        (None, false) => Dockerfile::File(Path::new(&args.directory).join("Dockerfile")),
    })
}

/// Parses the arguments that have the same syntax as keys of `build` in a Compose file, such as `--add-host`.
/// To reuse the Compose parser, it puts them into a generated Compose file. Only these keys of the result are
/// used: the project's name and the context are dummy values.
fn build_definition(args: &BuildImage) -> Result<Build> {
    let ulimits =
        args.ulimit.iter().map(|limit| parse_ulimit(limit)).collect::<Result<serde_json::Map<_, _>>>()?;
    let contexts = args.build_context.as_slice();
    let mut build = json!({
        "context": ".", "additional_contexts": contexts, "extra_hosts": args.add_host, "ulimits": ulimits,
        "entitlements": args.allow
    });
    for (key, value) in [("network", &args.network), ("shm_size", &args.shm_size)] {
        if let Some(value) = value {
            build[key] = json!(value);
        }
    }
    let project =
        load_generated_project(json!({ "name": "a", "services": { "build": { "build": build } } }))?;
    let build = project.services.into_values().find_map(|service| service.build);
    Ok(build.unwrap_or_default())
}

fn read_stdin() -> Result<String> {
    read_text(std::io::stdin().lock(), wharf_build::dockerfile::MAX_DOCKERFILE_SIZE)
        .map_err(|error| Failure::failed(format!("cannot read the Dockerfile from standard input: {error}")))
}

/// Meaning of an argument `NAME` without `=VALUE`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MissingValue {
    /// The value comes from the variable `NAME` in this process. The name is omitted if there is no such
    /// variable.
    FromEnvironment,
    Invalid,
}

/// Parses the values of an option, which have the form `NAME=VALUE`.
fn parse_pairs(
    option: &str,
    texts: &[String],
    missing_value: MissingValue,
) -> Result<BTreeMap<String, String>> {
    let mut all = BTreeMap::new();
    for text in texts {
        match text.split_once('=') {
            Some((name, value)) if !name.is_empty() => {
                all.insert(name.to_owned(), value.to_owned());
            }
            None if missing_value == MissingValue::FromEnvironment && !text.is_empty() => {
                if let Ok(value) = std::env::var(text) {
                    all.insert(text.clone(), value);
                }
            }
            _ => return Err(Failure::usage(format!("--{option} {text:?} is not NAME=VALUE"))),
        }
    }
    Ok(all)
}

/// Parses `id=NAME,src=FILE` or `id=NAME,env=VARIABLE`, and reads the secrets. `id=NAME` alone stands for the
/// variable `NAME`.
fn parse_secrets(texts: &[String]) -> Result<BTreeMap<String, Vec<u8>>> {
    let mut all = BTreeMap::new();
    for text in texts {
        let invalid =
            || Failure::usage(format!("--secret {text:?} is not id=NAME,src=FILE or id=NAME,env=VARIABLE"));
        let mut fields = BTreeMap::new();
        for field in text.split(',') {
            let (key, value) = field.split_once('=').ok_or_else(invalid)?;
            fields.insert(key.trim(), value);
        }
        let id = *fields.get("id").filter(|id| !id.is_empty()).ok_or_else(invalid)?;
        let file = fields.get("src").or(fields.get("source"));
        let value = match (file, fields.get("env")) {
            (Some(file), None) => read_secret(Path::new(file))?,
            (None, variable) => {
                let variable = variable.copied().unwrap_or(id);
                let value = std::env::var(variable)
                    .map_err(|_| Failure::usage(format!("--secret {id}: {variable} is not set")))?;
                value.into_bytes()
            }
            (Some(_), Some(_)) => return Err(invalid()),
        };
        all.insert(id.to_owned(), value);
    }
    Ok(all)
}

/// Reads the file of a secret.
///
/// # Errors
/// If the file cannot be read or is too large.
pub fn read_secret(path: &Path) -> Result<Vec<u8>> {
    let failed =
        |error: std::io::Error| Failure::failed(format!("cannot read secret {}: {error}", path.display()));
    let mut value = Vec::new();
    let file = std::fs::File::open(path).map_err(failed)?;
    // One more byte shows that the file is too large.
    file.take(MAX_SECRET_BYTES + 1).read_to_end(&mut value).map_err(failed)?;
    if value.len() as u64 > MAX_SECRET_BYTES {
        let message = format!("secret {} is larger than {MAX_SECRET_BYTES} bytes", path.display());
        return Err(Failure::failed(message));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_and_secrets_are_parsed() {
        let texts = |all: &[&str]| all.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        assert_eq!(parse_pairs("label", &texts(&["a=b=c"]), MissingValue::Invalid).unwrap()["a"], "b=c");
        assert!(parse_pairs("label", &texts(&["a"]), MissingValue::Invalid).is_err());
        let unset = parse_pairs("build-arg", &texts(&["NOT_SET_ANYWHERE"]), MissingValue::FromEnvironment);
        assert!(unset.unwrap().is_empty());
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        std::fs::write(&path, "value").unwrap();
        let found = parse_secrets(&texts(&[&format!("id=x,src={}", path.display())])).unwrap();
        assert_eq!(found["x"], b"value");
        for bad in ["x", "src=/etc/passwd", "id=,src=x", "id=x,src=a,env=b", "id=x,env=NOT_SET_ANYWHERE"] {
            assert!(parse_secrets(&texts(&[bad])).is_err(), "{bad}");
        }
    }
}
