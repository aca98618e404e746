//! Fuzz target for the Compose loader, with files that use variables, and that include or extend other files.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use wharf_compose::{LoadInput, load, to_yaml};

/// Loads the text as a project. Every other file that it refers to has the same text. The project must stay
/// the same when it is printed and loaded again.
#[allow(clippy::expect_used, reason = "a failed check must stop the fuzzer")]
pub fn check(data: &[u8]) {
    let files = |_: &Path| Ok(data.to_vec());
    let Ok(loaded) = load(&input("compose.yaml"), &files) else { return };
    let printed = to_yaml(&loaded.project).expect("a project can be printed");
    let files = |path: &Path| -> io::Result<Vec<u8>> {
        Ok(if path.ends_with("printed.yaml") { printed.clone().into_bytes() } else { data.to_vec() })
    };
    // The printed text contains the values of all variables, so it is loaded without env files.
    let reloaded = load(&LoadInput { env_files: Some(Vec::new()), ..input("printed.yaml") }, &files);
    let reloaded =
        reloaded.unwrap_or_else(|error| panic!("cannot load the printed project: {error}\n{printed}"));
    assert_eq!(reloaded.project, loaded.project, "{printed}");
}

/// Returns the settings for a project with one file. Its variables can use `HOME`.
fn input(file: &str) -> LoadInput {
    LoadInput {
        files: vec![file.into()],
        working_dir: "/work".into(),
        environment: BTreeMap::from([("HOME".to_owned(), "/home/me".to_owned())]),
        ..LoadInput::default()
    }
}

/// Returns the valid and invalid files of the loader's own tests.
pub fn seeds() -> Vec<Vec<u8>> {
    [
        crate::read_files("crates/clients/compose/tests/good"),
        crate::read_files("crates/clients/compose/tests/bad"),
    ]
    .concat()
}
