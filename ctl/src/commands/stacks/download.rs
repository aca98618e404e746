//! `wharf download`: writes the project of a stack to a directory. The project is the Compose files and the
//! files that they refer to, as the last `wharf apply` has stored them in the cluster.

use crate::{
    cli::Download,
    client::{Client, list_request},
    failure::{Failure, Result},
    output::{advise, print_sentence},
};
use std::path::Path;
use wharf_client::project::StoredProject;
use wharf_proto::v1::{self, Kind};
use wharf_units::CommandLine;

/// Writes the project of a stack to a new directory, and prints how to apply it.
///
/// # Errors
/// If the stack has no stored project, or the directory exists or cannot be written.
pub(crate) async fn download(client: &Client, args: &Download) -> Result<()> {
    let stack = &args.stack;
    let Some(mut project) = client.read_project(stack).await? else {
        let stacks: Vec<v1::Stack> = client.list(&list_request(Kind::Stack)).await?;
        return Err(if stacks.iter().any(|known| known.name == *stack) {
            Failure::not_found(format!(
                "the cluster has no project of stack {stack}; the next wharf apply stores it"
            ))
        } else {
            Failure::missing("stack", stack)
        });
    };
    let directory = args.directory.as_deref().unwrap_or(Path::new(stack));
    if directory.symlink_metadata().is_ok() {
        return Err(Failure::conflict(format!(
            "{} exists already; name a new directory",
            directory.display()
        )));
    }
    let environment = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    // Another user may have written the project. This keeps its Git settings and its variables from running
    // code on this machine.
    let warnings = project.prepare_download(&environment.collect());
    project.save(directory).map_err(Failure::of_file("write", directory))?;
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
    let files = match project.files().count() {
        1 => "1 file".to_owned(),
        count => format!("{count} files"),
    };
    print_sentence(&format!("Wrote {files} to {}. The stack was applied with:", directory.display()))?;
    print_sentence(&format!("  {}", format_command(&project, stack, directory)))
}

/// Returns the command that applies the project in `directory`.
fn format_command(project: &StoredProject, stack: &str, directory: &Path) -> String {
    let input = project.input(stack);
    // Converts a path in the stored project to a path in `directory`.
    let locate = |path: &Path| {
        directory.join(path.strip_prefix(project.root()).unwrap_or(path)).to_string_lossy().into_owned()
    };
    let command = CommandLine::wharf(["apply", "-p", stack])
        .args(input.files.iter().flat_map(|file| ["-f".to_owned(), locate(file)]))
        .args(input.env_files.iter().flatten().flat_map(|file| ["--env-file".to_owned(), locate(file)]))
        .args(input.profiles.iter().flat_map(|profile| ["--profile", profile]));
    advise(&command)
}
