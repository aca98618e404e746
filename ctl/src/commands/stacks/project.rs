//! Loads Compose files from disk.

use crate::{
    cli::ComposeFileArgs,
    failure::{Failure, Result},
};
use std::path::PathBuf;
use wharf_client::{apply::Stack, project::Loader};
use wharf_compose::{DEFAULT_FILE_NAMES, LoadInput, Loaded};
use wharf_units::text::escape_value;

/// Loads the stack with the files of its project, and prints warnings.
///
/// # Errors
/// As [`load_project`], or if the cluster would reject the stack.
pub fn load_stack(files: &ComposeFileArgs) -> Result<Stack> {
    let loader = Loader::local();
    let (input, loaded) = load_with(&loader, files)?;
    Ok(loader.convert(&input, loaded)?)
}

/// Loads the Compose project, and prints warnings.
///
/// # Errors
/// If a file is missing or invalid. The diagnostics are printed to standard error.
pub fn load_project(files: &ComposeFileArgs) -> Result<Loaded> {
    Ok(load_with(&Loader::local(), files)?.1)
}

fn load_with(loader: &Loader<'_>, files: &ComposeFileArgs) -> Result<(LoadInput, Loaded)> {
    let mut input = LoadInput {
        files: files.compose_files.clone(),
        project_name: files.project_name.clone(),
        project_dir: None,
        working_dir: std::env::current_dir()?,
        environment: std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect(),
        env_files: if files.env_files.is_empty() { None } else { Some(files.env_files.clone()) },
        profiles: files.profiles.clone(),
    };
    if input.files.is_empty() {
        find_default_files(loader, &mut input)?;
    }
    let mut loaded = loader.load_project(&input).map_err(|diagnostics| {
        // Each diagnostic cleans its own text, and begins its own line.
        eprint!("{}\n", crate::output::add_context(diagnostics.to_string().trim_end()));
        Failure::failed("the Compose file is invalid; nothing was changed")
    })?;
    loaded.warnings.extend(wharf_compose::convert::find_unknown_placeholders(&loaded.project));
    for warning in &loaded.warnings {
        eprintln!("{warning}");
    }
    Ok((input, loaded))
}

/// Finds the default files, and prints their names unless there is only the usual one.
fn find_default_files(loader: &Loader<'_>, input: &mut LoadInput) -> Result<()> {
    let found = loader.find_files(input).ok_or_else(|| {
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
    if !DEFAULT_FILE_NAMES.contains(&selected.as_str()) {
        eprintln!("using {selected}");
    }
    if !found.ignored_files.is_empty() {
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
