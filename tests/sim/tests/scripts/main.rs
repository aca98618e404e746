//! Runs the scripts in `cases`, and compares what they print with their stored output. `cases/README.md`
//! describes the steps.
//!
//! * `script`: the syntax; `session`: takes the steps; `deploy`: those that need a Compose project
//! * `cluster`: the control plane and its time; `machine`, `disk`, `registry`: stand-ins for an agent, its
//!   data and the images
//! * `api`, `calls`, `controller`: the controller's handlers of requests, without Raft and a network
//! * `remedies`: turns the advice of problems into steps; `image_updates`: a round of automatic updates
//! * `stories`, `story_project`: generate scripts about data; `ledger` judges them; `guards`: fixed ones
//! * `omissions`: the slips that need consent, and the choices that do not
//! * `text`: the layout of the output

mod api;
mod cluster;
mod controller;
mod deploy;
mod disk;
mod findings;
mod guards;
mod image_updates;
mod ledger;
mod machine;
mod omissions;
mod points;
mod registry;
mod remedies;
mod script;
mod session;
mod stories;
mod story_project;
mod text;

// The controller's source files find each other under these names.
use controller::{access, base, core, features, leader};

use std::{
    fs,
    panic::catch_unwind,
    path::{Path, PathBuf},
};

const SCRIPT: &str = "script";
const OUTPUT: &str = "out";

/// Runs each script of a directory, and returns a message for each failure.
fn check_directory(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("the directory exists");
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("it can be listed").path()).collect();
    paths.sort();
    let has_script = paths.iter().any(|path| path.extension().is_some_and(|extension| extension == SCRIPT));
    assert!(has_script, "{} has no scripts", directory.display());
    let check = |path: &PathBuf| match path.extension().and_then(|extension| extension.to_str()) {
        Some(SCRIPT) => check_script(path).err(),
        Some(OUTPUT) if path.with_extension(SCRIPT).exists() => None,
        Some(OUTPUT) => Some(format!("{}: has no script; delete it", path.display())),
        _ if path.ends_with("README.md") => None,
        _ => Some(format!("{}: would never run; the name of a script ends with .{SCRIPT}", path.display())),
    };
    paths.iter().filter_map(check).collect()
}

fn check_script(path: &Path) -> Result<(), String> {
    // A panic does not name its script.
    println!("running {}", path.display());
    let text = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let printed = script::parse(&text)
        .and_then(|lines| session::run(&lines))
        .map_err(|fault| format!("{}:{}: {}", path.display(), fault.line, fault.message))?;
    let stored_path = path.with_extension(OUTPUT);
    // The library prints the difference and panics, but the other scripts must run, too.
    catch_unwind(|| expect_test::expect_file![&stored_path].assert_eq(&printed))
        .map_err(|_| format!("{}: differs, as shown above", stored_path.display()))
}

#[test]
fn scripts_print_their_stored_output() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts/cases");
    let failures = check_directory(&directory);
    assert!(failures.is_empty(), "\n{}", failures.join("\n\n"));
}

#[test]
fn faulty_scripts_and_outputs_fail_with_their_place() {
    let directory = tempfile::tempdir().unwrap();
    let files = [
        ("changed.script", "node a1\nnode a2\n"),
        ("changed.out", "> node a1\n> node a3\n"),
        ("edit.script", "file .env\n  A=1\nedit .env B=1 B=2\n"),
        ("misnamed.scirpt", "node a1\n"),
        ("mistyped.script", "node a1\n\naply\n"),
        ("new.script", "node a1\n"),
        ("orphan.out", ""),
        ("right.script", "node a1\n"),
        ("right.out", "> node a1\n"),
    ];
    for (name, text) in files {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let failures = check_directory(directory.path());
    let prefix = format!("{}/", directory.path().display());
    let places = failures.iter().map(|failure| failure.strip_prefix(&prefix)?.split(": ").next());
    let expected =
        ["changed.out", "edit.script:3", "misnamed.scirpt", "mistyped.script:3", "new.out", "orphan.out"];
    assert_eq!(Vec::from_iter(places), expected.map(Some), "{failures:#?}");
}
