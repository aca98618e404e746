//! Merges the files of a project into a node's copy of a directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::{MetadataExt, symlink},
    path::PathBuf,
    time::Instant,
};

use tempfile::TempDir;
use wharf_agent::volumes::directory::{Delivery, DirectoryCopy, record_upload};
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

fn create_listing(files: &Files) -> ProjectListing {
    ProjectListing::from_entries(files.iter().map(|(path, text)| ProjectEntry {
        path: path.clone(),
        mode: 0o640,
        size: text.len() as u64,
        chunks: vec![digest_chunk(text.as_bytes())],
        modified: TIME,
        ..ProjectEntry::default()
    }))
}

struct Node {
    volumes: TempDir,
    copy: DirectoryCopy,
    /// Paths that running tasks mount.
    mounted: Vec<String>,
}

impl Node {
    fn new() -> Self {
        // A merge waits for the disk after each file.
        let volumes = tempfile::tempdir_in("/dev/shm").unwrap();
        let copy = DirectoryCopy::new(volumes.path(), NAME);
        let is_placed = false;
        copy.create(is_placed).unwrap();
        Node { volumes, copy, mounted: Vec::new() }
    }

    fn locate(&self, path: &str) -> PathBuf {
        self.volumes.path().join(NAME).join("_data").join(path)
    }

    fn merge(&self, files: &Files, lineage: &str) {
        let chunks: BTreeMap<String, &String> =
            files.values().map(|text| (digest_chunk(text.as_bytes()), text)).collect();
        let listing = create_listing(files);
        let delivery = Delivery {
            subpath: "",
            listing: Some(&listing),
            lineage,
            writer: None,
            mount_points: &[],
            mounted_paths: &self.mounted,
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

#[test]
fn a_deletion_on_one_side_and_a_change_on_the_other_are_a_conflict() {
    let node = Node::new();
    node.merge(
        &collect_files(&[("a", "old"), ("b", "old"), ("inner/c", "old"), ("inner/deep/d", "old")]),
        "first",
    );
    fs::remove_file(node.locate("content/a")).unwrap();
    fs::remove_file(node.locate("content/b")).unwrap();
    node.write("inner/c", "mine");
    node.merge(&collect_files(&[("a", "new")]), "first");
    assert_eq!(node.read("content", &PATHS), collect_files(&[("inner/c", "mine")]));
    assert_eq!(node.read("conflicts/content", &PATHS), collect_files(&[("a", "new")]));
    assert_eq!(node.copy.list_conflicts(), ["a", "inner/c"]);

    // Both sides agree again.
    fs::remove_file(node.locate("content/inner/c")).unwrap();
    node.merge(&collect_files(&[("b", "new")]), "first");
    assert_eq!(node.read("content", &PATHS), collect_files(&[("b", "new")]));
    assert_eq!(node.copy.list_conflicts(), [""; 0]);
}

#[test]
fn a_project_takes_over_only_the_uploaded_files_that_it_has_itself() {
    let node = Node::new();
    for path in ["a", "b", "other", "inner/c", "app.db", "app.db-wal"] {
        node.write(path, "uploaded");
    }
    record_upload(&node.locate("")).unwrap();
    node.write("b", "mine");
    for text in ["uploaded", "newer"] {
        node.merge(
            &collect_files(&[("a", text), ("b", "new"), ("other", "new"), ("app.db", "new")]),
            "first",
        );
    }
    assert_eq!(node.read("content", &["a", "b"]), collect_files(&[("a", "newer"), ("b", "mine")]));
    let kept = ["other", "inner/c", "app.db"];
    assert_eq!(node.read("content", &kept), collect_files(&kept.map(|path| (path, "uploaded"))));
    assert_eq!(node.read("conflicts/content", &["other"]), collect_files(&[("other", "new")]));
    assert_eq!(
        BTreeSet::from_iter(node.copy.list_conflicts()),
        ["app.db", "b", "other"].map(String::from).into()
    );
}

#[test]
fn a_failed_migration_leaves_the_files_that_a_task_mounts_or_has_open() {
    let mut node = Node::new();
    let old = collect_files(&[("a", "old"), ("b", "old")]);
    node.merge(&old, "first");
    node.mounted.push("content/a".to_owned());
    let mounted = fs::File::open(node.locate("content/a")).unwrap();
    let open = fs::File::options().append(true).open(node.locate("content/b")).unwrap();
    let new = collect_files(&[("a", "much newer"), ("b", "much newer")]);
    for (project, expected) in [(&new, &new), (&old, &old), (&Files::new(), &old), (&old, &old)] {
        node.merge(project, "first");
        assert_eq!(&node.read("content", &PATHS), expected);
        assert_eq!([&mounted, &open].map(|file| file.metadata().unwrap().nlink()), [1, 1]);
        assert_eq!(node.copy.list_conflicts(), [""; 0]);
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

#[test]
fn an_edit_is_found_before_the_merge_which_then_follows_the_choice() {
    for (takes_project, expected) in [
        (true, [("a", "edited"), ("b", "new"), ("inner/c", "new")].as_slice()),
        (false, &[("a", "generated"), ("b", "new")]),
    ] {
        let node = Node::new();
        let check = |files: &Files| node.copy.check_delivery("", &create_listing(files)).unwrap();
        node.merge(&collect_files(&[("b", "old"), ("inner/c", "old")]), "first");
        node.write("a", "generated");
        fs::remove_file(node.locate("content/inner/c")).unwrap();
        let before = node.read("content", &PATHS);
        let project = collect_files(&[("a", "edited"), ("b", "new"), ("inner/c", "new")]);
        assert_eq!(check(&project), ["a", "inner/c"]);
        assert_eq!(node.copy.list_conflicts(), ["a", "inner/c"]);
        assert_eq!(node.copy.resolve_conflicts(takes_project).unwrap(), ["a", "inner/c"]);
        assert_eq!(node.read("content", &PATHS), before, "only the next merge changes files");
        assert_eq!(check(&project), [""; 0]);
        node.merge(&project, "first");
        assert_eq!(node.read("content", &PATHS), collect_files(expected));
        assert_eq!(node.copy.list_conflicts(), [""; 0]);
    }
}

#[test]
fn a_choice_holds_only_for_its_edit_and_a_withdrawn_edit_is_forgotten() {
    let node = Node::new();
    let check = |text| node.copy.check_delivery("", &create_listing(&collect_files(&[("a", text)]))).unwrap();
    node.write("a", "generated");
    assert_eq!(check("first"), ["a"]);
    node.copy.resolve_conflicts(/* takes_project */ true).unwrap();
    assert_eq!(check("second"), ["a"]);
    assert_eq!(check("generated"), [""; 0]);
    assert_eq!(node.copy.list_conflicts(), [""; 0]);
}

#[test]
fn a_user_resolves_conflicts_and_the_files_keep_their_owners() {
    for (takes_project, expected) in [
        (true, [("a", "new"), ("b", "mine"), ("inner/c", "new")].as_slice()),
        (false, &[("a", "a long text of mine"), ("b", "mine")]),
    ] {
        let node = Node::new();
        node.merge(&collect_files(&[("a", "old"), ("b", "old"), ("inner/c", "old")]), "first");
        node.write("a", "a long text of mine");
        node.write("b", "mine");
        fs::remove_file(node.locate("content/inner/c")).unwrap();
        let project = collect_files(&[("a", "new"), ("inner/c", "new")]);
        node.merge(&project, "first");
        // The owner stays with the inode, which also works without root.
        let find_inodes =
            || ["content", "content/a"].map(|path| fs::metadata(node.locate(path)).unwrap().ino());
        let inodes = find_inodes();
        if takes_project {
            let _writer = fs::File::options().append(true).open(node.locate("content/a")).unwrap();
            let refusal = node.copy.resolve_conflicts(takes_project).unwrap_err().to_string();
            assert!(refusal.contains("open for writing"), "{refusal}");
            assert_eq!(node.copy.list_conflicts().len(), 3);
        }
        node.copy.resolve_conflicts(takes_project).unwrap();
        assert_eq!(find_inodes(), inodes);
        node.merge(&project, "first");
        assert_eq!(node.read("content", &PATHS), collect_files(expected));
        assert_eq!(node.copy.list_conflicts(), [""; 0]);
    }
}
