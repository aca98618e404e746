//! Loads the files in `good/`, and checks that the printed project loads to the same project. Checks that the
//! files in `bad/` are rejected with the diagnostics in the text files next to them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use wharf_compose::{LoadInput, load, to_json, to_yaml};

fn directory(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(name)
}

fn fixtures(name: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(directory(name)).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = files.filter(|path| path.extension().is_some_and(|ext| ext == "yaml")).collect();
    files.sort();
    files
}

fn input(file: &Path) -> LoadInput {
    LoadInput {
        files: vec![file.to_owned()],
        working_dir: file.parent().unwrap().to_owned(),
        environment: BTreeMap::from([("HOME".to_owned(), "/home/me".to_owned())]),
        ..LoadInput::default()
    }
}

fn from_disk(path: &Path) -> std::io::Result<Vec<u8>> {
    fs::read(path)
}

#[test]
fn good_files_load_and_printing_preserves_them() {
    let files = fixtures("good");
    assert!(files.len() >= 25);
    for file in files {
        let name = file.display();
        let loaded = load(&input(&file), &from_disk).unwrap_or_else(|error| panic!("{name}\n{error}"));
        for text in [to_yaml(&loaded.project).unwrap(), to_json(&loaded.project).unwrap()] {
            // Referenced files, such as a seccomp profile, are read from disk.
            let files = |path: &Path| {
                if path.ends_with("printed.yaml") { Ok(text.clone().into_bytes()) } else { from_disk(path) }
            };
            // The printed text has no variables any more, so no `.env` file is read.
            let printed = LoadInput { env_files: Some(Vec::new()), ..input(Path::new("/printed.yaml")) };
            let again = load(&printed, &files).unwrap_or_else(|error| panic!("{name}\n{error}\n{text}"));
            assert_eq!(again.project, loaded.project, "{name}\n{text}");
        }
    }
}

#[test]
fn bad_files_cause_the_expected_diagnostics() {
    for file in fixtures("bad") {
        let name = file.display();
        let found = load(&input(&file), &from_disk).err().unwrap_or_else(|| panic!("{name} loads"));
        assert!(found.has_errors(), "{name}");
        let expected =
            fs::read_to_string(file.with_extension("txt")).unwrap_or_else(|_| panic!("{name} has no .txt"));
        assert_eq!(format!("{found}\n"), expected, "{name}");
    }
}
