//! Loads Compose files from disk, and finds the project of the current directory.

use crate::{
    cli::{
        Command, ComposeFileArgs, ConfigFormat, LOCAL_STACK, Logs, Pause, Restart, RolloutCommand, Start,
        Stop, Update,
    },
    failure::{Failure, Result},
};
use std::path::PathBuf;
use wharf_client::{apply::Stack, project::Loader};
use wharf_compose::{DEFAULT_FILE_NAMES, Diagnostics, LoadInput, Loaded, find_similar};
use wharf_units::text::escape_value;

/// Says whether warnings about the files are printed. They only matter to commands that use their settings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Warnings {
    Shown,
    Hidden,
}

/// Loads the stack with the files of its project. The profiles of the services `names` count as active.
///
/// # Errors
/// As [`load_project`], or if the cluster would reject the stack.
pub(crate) fn load_stack(files: &ComposeFileArgs, names: &[String], warnings: Warnings) -> Result<Stack> {
    let loader = Loader::local();
    let (input, loaded) = load_with(&loader, files, names, warnings)?;
    let mut stack = loader.convert(&input, loaded)?;
    // Whoever applies the stored project again must not start all services of those profiles.
    let listing = stack.spec.project.as_mut().and_then(|project| project.listing.as_mut());
    if let Some(layout) = listing.and_then(|listing| listing.layout.as_mut()) {
        layout.profiles.clone_from(&files.profiles);
    }
    Ok(stack)
}

/// Loads the Compose project. The profiles of the services `names` count as active.
///
/// # Errors
/// If a file is missing or invalid, or the files lack one of these services. The diagnostics are printed to
/// standard error.
pub(crate) fn load_project(files: &ComposeFileArgs, names: &[String], warnings: Warnings) -> Result<Loaded> {
    Ok(load_with(&Loader::local(), files, names, warnings)?.1)
}

/// Loads the Compose project for a command that needs only its names and services, and none of its secrets.
///
/// # Errors
/// If a file is missing or invalid. The diagnostics are printed to standard error.
pub(crate) fn load_outline(files: &ComposeFileArgs, warnings: Warnings) -> Result<Loaded> {
    let (loader, mut input) = (Loader::local(), create_input(files)?);
    if input.files.is_empty() {
        find_default_files(&loader, &mut input, warnings)?;
    }
    let loaded = loader.load_outline(&input).map_err(|diagnostics| reject_files(&diagnostics))?;
    print_warnings(&loaded, warnings);
    Ok(loaded)
}

fn reject_files(diagnostics: &Diagnostics) -> Failure {
    // Each diagnostic cleans its own text, and begins its own line.
    eprint!("{}\n", crate::output::note_commands(diagnostics.to_string().trim_end()));
    Failure::failed("the Compose file is invalid; nothing was changed")
}

fn print_warnings(loaded: &Loaded, warnings: Warnings) {
    if warnings == Warnings::Shown {
        for warning in &loaded.warnings {
            eprintln!("{warning}");
        }
    }
}

/// Returns whether the current directory belongs to a project.
pub(crate) fn has_local_project() -> bool {
    create_input(&ComposeFileArgs::default()).is_ok_and(|input| Loader::local().find_files(&input).is_some())
}

/// Returns the project in the current directory, if there is a valid one. It prints nothing.
fn find_local_project() -> Option<Loaded> {
    let (loader, mut input) = (Loader::local(), create_input(&ComposeFileArgs::default()).ok()?);
    find_default_files(&loader, &mut input, Warnings::Hidden).ok()?;
    loader.load_outline(&input).ok()
}

/// Returns the name of the stack of the project in the current directory.
pub(crate) fn find_local_stack() -> Option<String> {
    Some(find_local_project()?.project.name)
}

/// Returns the full name of a service, if the project in the current directory has it.
pub(crate) fn find_local_service(name: &str) -> Option<String> {
    let Loaded { project, profiles, .. } = find_local_project()?;
    profiles.contains_key(name).then(|| format!("{}/{name}", project.name))
}

/// Puts the stack of the project in the current directory in place of a name that the command line lacks.
///
/// # Errors
/// If there is no such project, or it is invalid.
pub(crate) fn name_local_stack(command: &mut Command) -> Result<()> {
    let names = match command {
        Command::Logs(Logs { targets, .. })
        | Command::Restart(Restart { targets, .. })
        | Command::Stop(Stop { targets, .. })
        | Command::Start(Start { targets, .. })
        | Command::Pause(Pause { targets })
        | Command::Unpause(Pause { targets }) => targets.as_mut_slice(),
        Command::Update(Update { service: name, .. })
        | Command::Rollout(RolloutCommand::History { name, .. } | RolloutCommand::Undo { name, .. }) => {
            std::slice::from_mut(name)
        }
        _ => return Ok(()),
    };
    for name in names.iter_mut().filter(|name| name.as_str() == LOCAL_STACK) {
        if !has_local_project() {
            return Err(Failure::usage(
                "name a stack or a service, or run this in the directory of a project",
            ));
        }
        *name = format!("{}/", load_outline(&ComposeFileArgs::default(), Warnings::Hidden)?.project.name);
    }
    Ok(())
}

/// Returns the error for a name that no service of a project has.
pub(crate) fn reject_service<'a>(stack: &str, name: &str, known: impl Iterator<Item = &'a str>) -> Failure {
    let hint = find_similar(name, known).map(|similar| format!("; did you mean {similar}?"));
    Failure::not_found(format!(
        "no such service in {stack}: {}{}",
        escape_value(name),
        hint.unwrap_or_default()
    ))
}

fn create_input(files: &ComposeFileArgs) -> Result<LoadInput> {
    Ok(LoadInput {
        files: files.compose_files.clone(),
        project_name: files.project_name.clone(),
        project_dir: files.project_directory.clone(),
        working_dir: std::env::current_dir()?,
        environment: std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect(),
        env_files: if files.env_files.is_empty() { None } else { Some(files.env_files.clone()) },
        profiles: files.profiles.clone(),
    })
}

fn load_with(
    loader: &Loader<'_>,
    files: &ComposeFileArgs,
    names: &[String],
    warnings: Warnings,
) -> Result<(LoadInput, Loaded)> {
    let mut input = create_input(files)?;
    if input.files.is_empty() {
        find_default_files(loader, &mut input, warnings)?;
    }
    let load =
        |input: &LoadInput| loader.load_project(input).map_err(|diagnostics| reject_files(&diagnostics));
    let mut loaded = load(&input)?;
    for name in names {
        let Some(profiles) = loaded.profiles.get(name) else {
            return Err(reject_service(
                &loaded.project.name,
                name,
                loaded.profiles.keys().map(String::as_str),
            ));
        };
        if loaded.inactive_services.contains(name) {
            input.profiles.extend(profiles.iter().cloned());
        }
    }
    if input.profiles != files.profiles {
        loaded = load(&input)?;
    }
    loaded.warnings.extend(wharf_compose::convert::find_unknown_placeholders(&loaded.project));
    print_warnings(&loaded, warnings);
    Ok((input, loaded))
}

/// Finds the default files, and prints their names unless there is only the usual one.
fn find_default_files(loader: &Loader<'_>, input: &mut LoadInput, warnings: Warnings) -> Result<()> {
    let mut search = input.clone();
    if input.project_dir.is_some() {
        search.working_dir = input.find_project_dir();
    }
    let found = loader.find_files(&search).ok_or_else(|| {
        let name = DEFAULT_FILE_NAMES[0];
        Failure::usage(format!("cannot find {name} in this directory or its parents; select a file with -f"))
    })?;
    let join_names = |files: &[PathBuf]| -> String {
        let name = |file: &PathBuf| {
            escape_value(&file.strip_prefix(&input.working_dir).unwrap_or(file).to_string_lossy())
        };
        files.iter().map(name).collect::<Vec<_>>().join(", ")
    };
    let selected = join_names(&found.files);
    if warnings == Warnings::Shown && !DEFAULT_FILE_NAMES.contains(&selected.as_str()) {
        eprintln!("using {selected}");
    }
    if warnings == Warnings::Shown && !found.ignored_files.is_empty() {
        eprintln!("warning: ignoring {}; use -f to select other files", join_names(&found.ignored_files));
    }
    input.files = found.files;
    input.env_files = found.env_files;
    Ok(())
}

/// Loads a project from the text of its only file.
#[cfg(test)]
pub(super) fn load_text(text: &str) -> wharf_compose::Project {
    let files = vec!["compose.yaml".into()];
    let input =
        LoadInput { files, working_dir: "/srv".into(), env_files: Some(Vec::new()), ..LoadInput::default() };
    wharf_compose::load(&input, &|_: &std::path::Path| Ok(text.as_bytes().to_vec())).unwrap().project
}

/// Returns the project in canonical form, without a line break at its end.
///
/// # Errors
/// If it cannot be serialised.
pub(crate) fn format_project(project: &wharf_compose::Project, format: ConfigFormat) -> Result<String> {
    let text = match format {
        ConfigFormat::Yaml => wharf_compose::to_yaml(project),
        ConfigFormat::Json => wharf_compose::to_json(project),
    };
    Ok(text.map_err(|error| Failure::failed(error.to_string()))?.trim_end().to_owned())
}
