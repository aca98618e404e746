//! `wharf config`: prints the resolved Compose model.

use super::project;
use crate::{
    cli::{Config, ConfigFormat},
    failure::{Failure, Result},
};
use std::io::{Write, stdout};

/// Prints the project in canonical form.
///
/// # Errors
/// If the files are invalid.
pub fn print_config(args: &Config) -> Result<()> {
    let project = project::load_project(&args.files)?.project;
    // Also check for settings that are valid in Compose, but not supported by the cluster.
    wharf_compose::convert::to_stack_spec(&project).map_err(Failure::usage)?;
    if args.quiet {
        return Ok(());
    }
    let mut out = stdout().lock();
    if args.services {
        for name in project.services.keys() {
            writeln!(out, "{name}")?;
        }
        return Ok(());
    }
    let text = match args.output {
        ConfigFormat::Yaml => wharf_compose::to_yaml(&project),
        ConfigFormat::Json => wharf_compose::to_json(&project),
    };
    writeln!(out, "{}", text.map_err(|error| Failure::failed(error.to_string()))?.trim_end())?;
    Ok(())
}
