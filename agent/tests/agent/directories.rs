//! Merges the files of a project into a node's copy of a directory. A random test compares the disk with a model.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::{MetadataExt, symlink},
    path::PathBuf,
    time::Instant,
};

use proptest::{prelude::*, test_runner::RngSeed};
use tempfile::TempDir;
use wharf_agent::volumes::directory::{Delivery, DirectoryCopy};
use wharf_proto::{
    project::digest_chunk,
    v1::{ProjectEntry, ProjectListing},
};

const NAME: &str = "shop_dir.data";
const PATHS: [&str; 4] = ["a", "b", "inner/c", "inner/deep/d"];
const TIME: u64 = 1_700_000_000;

/// Contents by path.
type Files = BTreeMap<String, String>;

fn collect_files(files: &[(&str, &str)]) -> Files {
    files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect()
}

struct Node {
    volumes: TempDir,
    copy: DirectoryCopy,
}

impl Node {
    fn new() -> Self {
        // A merge waits for the disk after each file.
        let volumes = tempfile::tempdir_in("/dev/shm").unwrap();
        let copy = DirectoryCopy::new(volumes.path(), NAME);
        let is_placed = false;
        copy.create(is_placed).unwrap();
        Node { volumes, copy }
    }

    fn locate(&self, path: &str) -> PathBuf {
        self.volumes.path().join(NAME).join("_data").join(path)
    }

    fn merge(&self, files: &Files, lineage: &str) {
        let chunks: BTreeMap<String, &String> =
            files.values().map(|text| (digest_chunk(text.as_bytes()), text)).collect();
        let listing = ProjectListing::from_entries(files.iter().map(|(path, text)| ProjectEntry {
            path: path.clone(),
            mode: 0o640,
            size: text.len() as u64,
            chunks: vec![digest_chunk(text.as_bytes())],
            modified: TIME,
            ..ProjectEntry::default()
        }));
        let delivery = Delivery {
            subpath: "",
            listing: Some(&listing),
            lineage,
            writer: None,
            mount_points: &[],
            read_chunk: &|digest| Ok(chunks[digest].as_bytes().to_vec()),
        };
        self.copy.merge(&delivery).unwrap();
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.locate("content").join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn read(&self, directory: &str, paths: &[&str]) -> Files {
        let read = |path: &&str| {
            Some(((*path).to_owned(), fs::read_to_string(self.locate(directory).join(path)).ok()?))
        };
        paths.iter().filter_map(read).collect()
    }
}

/// Directory in which somebody runs `git pull`.
#[derive(Default)]
struct Model {
    pulled: Files,
    disk: Files,
    /// Versions of the project that have not arrived.
    conflicts: Files,
    is_written: bool,
}

impl Model {
    fn pull(&mut self, project: &Files) {
        for path in PATHS.into_iter().filter(|path| self.pulled.get(*path) != project.get(*path)) {
            self.conflicts.remove(path);
            let found = self.disk.get(path);
            let is_untouched =
                found.is_none() || found == self.pulled.get(path) || found == project.get(path);
            match project.get(path) {
                Some(text) if is_untouched => _ = self.disk.insert(path.to_owned(), text.clone()),
                Some(text) => _ = self.conflicts.insert(path.to_owned(), text.clone()),
                None if is_untouched => _ = self.disk.remove(path),
                None => {}
            }
        }
        self.pulled.clone_from(project);
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// Changes or removes a file of the project, and applies it.
    Edit(&'static str, Option<String>),
    /// Changes or removes a file in a container.
    Write(&'static str, Option<String>),
    RollBack,
    Restart,
}

fn generate_step() -> impl Strategy<Value = Step> {
    let change = || {
        let text = (0..4_u8).prop_map(|number| number.to_string());
        (prop::sample::select(&PATHS[..]), prop::option::weighted(0.75, text))
    };
    prop_oneof![
        5 => change().prop_map(|(path, text)| Step::Edit(path, text)),
        3 => change().prop_map(|(path, text)| Step::Write(path, text)),
        2 => Just(Step::RollBack),
        1 => Just(Step::Restart),
    ]
}

fn change_file(files: &mut Files, path: &str, text: Option<String>) {
    files.remove(path);
    files.extend(text.map(|text| (path.to_owned(), text)));
}

proptest! {
    // A fixed seed, so that a failure is caused by the change under test.
    #![proptest_config(ProptestConfig {
        cases: 128,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_copy_has_what_one_directory_would_have(steps in prop::collection::vec(generate_step(), 1..30)) {
        compare_with_model(steps);
    }
}

fn compare_with_model(steps: Vec<Step>) {
    let node = Node::new();
    let mut model = Model::default();
    let mut versions = vec![collect_files(&[("a", "0")])];
    for step in [Step::Restart].into_iter().chain(steps) {
        let is_start = !matches!(step, Step::Write(..));
        match step {
            Step::Edit(path, text) => {
                let mut project = model.pulled.clone();
                change_file(&mut project, path, text);
                versions.push(project);
            }
            Step::Write(path, text) => {
                match &text {
                    Some(text) => node.write(path, text),
                    None if model.disk.contains_key(path) => {
                        fs::remove_file(node.locate("content").join(path)).unwrap();
                    }
                    None => continue,
                }
                change_file(&mut model.disk, path, text);
                model.is_written = true;
            }
            Step::RollBack => versions.truncate((versions.len() - 1).max(1)),
            Step::Restart => {}
        }
        if is_start {
            node.merge(versions.last().unwrap(), "first");
            model.pull(versions.last().unwrap());
        }
        assert_eq!(node.read("content", &PATHS), model.disk);
        assert_eq!(node.read("conflicts/content", &PATHS), model.conflicts);
        assert_eq!(
            BTreeSet::from_iter(node.copy.list_conflicts()),
            model.conflicts.keys().cloned().collect()
        );
        assert_eq!(node.copy.check_unwritten().unwrap(), !model.is_written);
    }
}

#[test]
fn a_project_from_another_place_removes_no_data() {
    let node = Node::new();
    node.merge(&collect_files(&[("a", "code"), ("b", "photo")]), "laptop");
    node.write("inner/c", "row");
    node.merge(&collect_files(&[("a", "new code")]), "git");
    assert_eq!(
        node.read("content", &PATHS),
        collect_files(&[("a", "new code"), ("b", "photo"), ("inner/c", "row")])
    );
    let file = fs::metadata(node.locate("content/a")).unwrap();
    assert_eq!((file.mode() & 0o777, u64::try_from(file.mtime())), (0o640, Ok(TIME)));
}

#[test]
fn a_database_whose_rows_are_in_its_journal_is_not_replaced() {
    let node = Node::new();
    node.merge(&collect_files(&[("app.db", "seed")]), "first");
    node.write("app.db-wal", "row");
    node.merge(&collect_files(&[("app.db", "other")]), "first");
    assert_eq!(node.read("content", &["app.db"]), collect_files(&[("app.db", "seed")]));
    assert_eq!(node.copy.list_conflicts(), ["app.db"]);
}

#[test]
fn links_of_a_container_lead_no_file_out_of_its_directory() {
    let node = Node::new();
    let outside = node.volumes.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("c"), "old").unwrap();
    node.merge(&collect_files(&[("a", "old"), ("inner/c", "old")]), "first");
    fs::remove_dir_all(node.locate("content/inner")).unwrap();
    fs::remove_file(node.locate("content/a")).unwrap();
    symlink(&outside, node.locate("content/inner")).unwrap();
    symlink(outside.join("c"), node.locate("content/a")).unwrap();

    node.merge(&collect_files(&[("a", "new"), ("inner/c", "new"), ("inner/deep/d", "new")]), "first");
    assert_eq!(node.copy.list_conflicts().len(), 3);
    node.merge(&collect_files(&[("b", "new")]), "first");
    assert_eq!(fs::read_to_string(outside.join("c")).unwrap(), "old");
    assert_eq!(fs::read_dir(outside).unwrap().count(), 1);
}

#[test]
fn a_write_to_any_file_of_the_largest_mount_is_found() {
    let node = Node::new();
    node.merge(&(1..2000).map(|number| (number.to_string(), "a".to_owned())).collect(), "first");
    let start = Instant::now();
    assert!(node.copy.check_unwritten().unwrap());
    println!("the check of 2,000 entries takes {:?}", start.elapsed());
    node.write("1234", "b");
    assert!(!node.copy.check_unwritten().unwrap());
}
