//! Chores of developers. `cargo xtask` lists them.

mod dependencies;
mod facts;
mod layers;
mod levels;
mod licences;
mod links;
mod prose;
mod sources;

use anyhow::{Context, Result, bail, ensure};
use cargo_metadata::MetadataCommand;
use std::{os::unix::process::CommandExt, path::Path, process::Command};

/// Way in which a chore is done.
enum Work {
    /// Runs this script, whose first comment describes its arguments.
    Script(&'static str),
    Function(fn() -> Result<()>),
}

/// Name, description and work of each chore.
const CHORES: [(&str, &str, Work); 16] = [
    (
        "check",
        "check the format, all lints, the libraries and the manual",
        Work::Script("tools/scripts/check"),
    ),
    ("test", "run the core of the tests; --help lists the others (root)", Work::Script("tools/scripts/test")),
    (
        "prove",
        "require that the new tests of a fix fail without it: COMMIT (root)",
        Work::Script("tools/scripts/prove.py"),
    ),
    ("tidy", "check only the project's own rules", Work::Function(tidy)),
    ("book", "build the manual as a book: [--open]", Work::Script("tools/scripts/book")),
    ("fuzz", "fuzz the parsers: [SECONDS [TARGET...]] (root)", Work::Script("tools/scripts/fuzz")),
    ("pictures", "renew the pictures of the console (root)", Work::Script("tools/scripts/pictures")),
    ("emulate", "run a command under another kernel: COMMAND (root)", Work::Script("tools/scripts/emulate")),
    ("package", "build the packages (root)", Work::Script("deploy/package")),
    ("release", "build the packages for all platforms (root)", Work::Script("deploy/release")),
    (
        "test-arm64",
        "test the packages with an emulated node (root)",
        Work::Script("tools/scripts/test-arm64"),
    ),
    (
        "test-cgroup2",
        "test the quickstart and clusters under cgroup v2, in QEMU (root)",
        Work::Script("tools/scripts/test-cgroup2"),
    ),
    (
        "test-machines",
        "test adding, upgrading and removing machines (root)",
        Work::Script("tools/scripts/test-machines"),
    ),
    (
        "test-package",
        "test the Debian package with systemd (root)",
        Work::Script("tools/scripts/test-package"),
    ),
    ("test-vm", "test two emulated machines: [linked] (root)", Work::Script("tools/scripts/test-vm")),
    ("licences", "print the licences of all libraries", Work::Function(print_licences)),
];

fn main() -> Result<()> {
    let mut arguments = std::env::args_os().skip(1);
    let Some(name) = arguments.next().filter(|name| name != "--help" && name != "-h") else {
        println!("Usage: cargo xtask CHORE [ARGUMENT...]\n");
        for (name, description, _) in CHORES {
            println!("  {name:14}{description}");
        }
        return Ok(());
    };
    match CHORES.into_iter().find(|(known, ..)| name == *known) {
        Some((.., Work::Function(run))) => run(),
        Some((.., Work::Script(script))) => {
            let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(script);
            let mut command = Command::new(&script);
            // Some build scripts watch these variables of `cargo run`, so their crates would be compiled
            // again.
            for (variable, _) in std::env::vars_os() {
                if ["CARGO_PKG_", "CARGO_MANIFEST_"]
                    .iter()
                    .any(|start| variable.to_string_lossy().starts_with(start))
                {
                    command.env_remove(variable);
                }
            }
            Err(command.args(arguments).exec()).with_context(|| format!("cannot run {}", script.display()))
        }
        None => bail!("there is no chore {}; to list them, run: cargo xtask", name.display()),
    }
}

fn print_licences() -> Result<()> {
    let metadata = MetadataCommand::new().exec().context("cannot read the workspace")?;
    print!("{}", licences::list(&metadata)?);
    Ok(())
}

/// Checks the dependencies, the layers, the source files, the links and line widths of the documentation,
/// that no fact is read from a sentence, and where feature levels are compared. Prints every problem before
/// it fails.
fn tidy() -> Result<()> {
    let metadata = MetadataCommand::new().no_deps().exec().context("cannot read the workspace")?;
    let root = metadata.workspace_root.as_std_path();
    let mut problems = dependencies::check(&metadata);
    problems.extend(dependencies::check_simulations(root)?);
    problems.extend(sources::check(&metadata, root)?);
    problems.extend(layers::check(&metadata)?);
    problems.extend(facts::check(root)?);
    problems.extend(levels::check(root)?);
    problems.extend(links::check(root)?);
    problems.extend(prose::check(root)?);
    for problem in &problems {
        eprintln!("tidy: {problem}");
    }
    ensure!(problems.is_empty(), "{} problem(s) found", problems.len());
    println!("tidy: no problems in {} crates and in the documentation", metadata.packages.len());
    Ok(())
}
