//! Loads projects with their files: what is offered to the cluster, and what a confined tree cannot reach.

use std::{
    fs,
    os::unix::fs::{MetadataExt, symlink},
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;
use wharf_client::{
    LoadInput,
    project::{Directory, Loader, StoredProject},
    v1::{
        Project, ProjectEntry, ProjectListing,
        offered_mount::{Content, Meaning},
    },
};

/// Directory with the project `shop`, and with room for files beside it.
struct Machine(TempDir);

impl Machine {
    /// A path that ends with a slash is a directory.
    fn with(files: &[(&str, &str)]) -> Self {
        let machine = Machine(tempfile::tempdir().unwrap());
        for (path, content) in files {
            let file = machine.path(path);
            fs::create_dir_all(if path.ends_with('/') { file.as_path() } else { file.parent().unwrap() })
                .unwrap();
            if !path.ends_with('/') {
                fs::write(file, content).unwrap();
            }
        }
        machine
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join("shop").join(path)
    }

    fn load(&self, compose: &str, variables: &[(&str, &str)]) -> Result<Project, String> {
        fs::write(self.path("compose.yaml"), compose).unwrap();
        let mut input = create_input(&self.0.path().join("shop"));
        input.environment =
            variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Ok(Loader::local().load_stack(&input).map_err(|error| error.to_string())?.spec.project.unwrap())
    }
}

fn create_input(directory: &Path) -> LoadInput {
    LoadInput {
        files: vec!["compose.yaml".into()],
        working_dir: directory.to_owned(),
        ..LoadInput::default()
    }
}

fn mount(volumes: &str) -> String {
    format!("services: {{web: {{image: a, volumes: [{volumes}]}}}}")
}

fn contains(project: &Project, text: &str) -> bool {
    project.chunks.values().any(|chunk| String::from_utf8_lossy(chunk).contains(text))
}

#[test]
fn the_files_of_a_mount_suggest_its_meaning() {
    let machine = Machine::with(&[
        ("nginx.conf", "a"),
        ("conf/a.conf", "a"),
        ("empty/sub/", ""),
        ("kept/.gitkeep", ""),
        ("pg/PG_VERSION", "16"),
        ("app/app.sqlite", "a"),
        ("acme.json", ""),
        ("server/main.js", "a"),
        ("server/logs/.gitkeep", ""),
        ("many/", ""),
        ("../beside/a", "a"),
    ]);
    fs::File::create(machine.path("large")).unwrap().set_len((10 << 20) + 1).unwrap();
    for number in 0..2000 {
        fs::write(machine.path(&format!("many/{number}")), "").unwrap();
    }
    let absolute = machine.path("conf").display().to_string();
    let long = |source: &str, from: &str| {
        format!("{{type: bind, source: '{source}', target: /data, x-wharf-from: {from}}}")
    };
    let to_node = long("./conf", "node");
    let to_project = long("./conf", "project");
    let chosen = long(&absolute, "project");
    for (volume, meaning, reason) in [
        ("./nginx.conf:/etc/nginx.conf", Meaning::Project, ""),
        ("./conf:/var/lib/grafana/dashboards", Meaning::Project, ""),
        ("./conf:/data:ro", Meaning::Project, ""),
        ("./empty:/a:ro", Meaning::Project, ""),
        (to_project.as_str(), Meaning::Project, ""),
        (chosen.as_str(), Meaning::Project, ""),
        ("./conf:/a:rw", Meaning::Copy, ":rw"),
        ("./conf:/app/data", Meaning::Copy, "programs write to /app/data"),
        ("./conf:/var/lib/app", Meaning::Copy, "programs write"),
        ("./app:/a", Meaning::Copy, "app.sqlite"),
        ("./server:/a", Meaning::Copy, "contains logs"),
        ("./acme.json:/a", Meaning::Copy, "programs write"),
        ("./missing:/a", Meaning::Node, "does not exist"),
        ("./empty:/a", Meaning::Node, "empty"),
        ("./kept:/a", Meaning::Node, "empty"),
        ("./pg:/a", Meaning::Node, "database"),
        ("./large:/a:ro", Meaning::Node, "10 MiB"),
        ("./many:/a:ro", Meaning::Node, "2000 entries"),
        ("../beside:/a:ro", Meaning::Node, "outside"),
        (to_node.as_str(), Meaning::Node, ""),
    ] {
        let offer = machine.load(&mount(volume), &[]).unwrap().mounts.remove(0);
        assert!(offer.meaning() == meaning && offer.reason.contains(reason), "{volume}: {offer:?}");
    }
    assert_eq!(machine.load(&mount(&format!("{absolute}:/a:ro")), &[]).unwrap().mounts, []);
    let error = machine.load(&mount(&long("./large", "project")), &[]).unwrap_err();
    assert!(error.contains("./large has x-wharf-from: project, but it has more than 10 MiB"), "{error}");

    for name in ["first", "second", "third"] {
        fs::File::create(machine.path(name)).unwrap().set_len(7 << 20).unwrap();
    }
    let offers = machine.load(&mount("./first:/a:ro, ./second:/b:ro, ./third:/c:ro"), &[]).unwrap().mounts;
    assert!(offers[1].reason.is_empty() && offers[2].reason.contains("more than 20 MiB"), "{offers:?}");

    // A reader sees what another service writes.
    let both =
        "services: {a: {image: a, volumes: ['./conf:/a:ro']}, b: {image: a, volumes: ['./conf:/data']}}";
    assert!(machine.load(both, &[]).unwrap().mounts.iter().all(|offer| offer.meaning() == Meaning::Copy));
    // A repository is the project.
    fs::create_dir(machine.path("../.git")).unwrap();
    let project = machine.load(&mount("../beside:/a:ro"), &[]).unwrap();
    assert_eq!(
        (project.mounts[0].meaning(), project.mounts[0].source.as_str()),
        (Meaning::Project, "../beside")
    );
    assert_eq!(project.listing.unwrap().layout.unwrap().directory, "shop");
}

#[test]
fn the_code_beside_data_travels() {
    let machine = Machine::with(&[
        (".gitignore", "media"),
        ("main.py", "PROGRAM"),
        ("media/photo", "PRIVATE"),
        ("var/app.db-wal", "PRIVATE"),
        ("var/pg/PG_VERSION", "PRIVATE"),
    ]);
    fs::File::create(machine.path("var/app.db")).unwrap().set_len(11 << 20).unwrap();
    assert!(Command::new("git").args(["init", "--quiet"]).arg(machine.path("")).status().unwrap().success());
    let project = machine.load(&mount(".:/app"), &[]).unwrap();
    assert_eq!(project.mounts[0].content(), Content::Data);
    assert_eq!(project.partial_trees[""].data, ["media", "var/app.db", "var/app.db-wal", "var/pg"]);
    assert!(contains(&project, "PROGRAM") && !contains(&project, "PRIVATE"));

    // These directories have nothing but data.
    fs::File::create(machine.path("media/video")).unwrap().set_len(11 << 20).unwrap();
    for volume in ["./var:/a", "./var/pg:/a", "./media:/a"] {
        let project = machine.load(&mount(volume), &[]).unwrap();
        assert!(project.mounts[0].content() == Content::Data && project.partial_trees.is_empty(), "{volume}");
    }
}

#[test]
fn only_what_the_stack_needs_leaves_the_machine() {
    let machine = Machine::with(&[
        (".env", "TAG=1"),
        ("notes.txt", "PRIVATE"),
        ("app/main.py", "PROGRAM"),
        ("app/.git/config", "PRIVATE"),
        ("app/pg/PG_VERSION", "PRIVATE"),
        ("../outside.env", "A=PRIVATE"),
        ("../key", "PRIVATE"),
    ]);
    symlink(machine.path("../key"), machine.path("app/link")).unwrap();
    let compose = "services:\n  web:\n    image: a:${TAG}\n    env_file: ../outside.env\n    \
                   environment: {TOKEN: fixed, LEVEL: $LEVEL}\n    volumes: ['./app:/app', './app/pg:/pg']\n    \
                   build: {context: ., args: [NPM=$NPM]}\n";
    let variables = [("LEVEL", "debug"), ("TOKEN", "PRIVATE"), ("NPM", "PRIVATE"), ("OTHER", "PRIVATE")];
    let project = machine.load(compose, &variables).unwrap();
    assert!(contains(&project, "PROGRAM") && contains(&project, "TAG=1") && !contains(&project, "PRIVATE"));
    let paths: Vec<&str> = project.trees["app"].entries.iter().map(|entry| entry.path.as_str()).collect();
    assert_eq!(paths, ["", "link", "main.py"]);
    let variables = project.listing.unwrap().layout.unwrap().variables;
    assert_eq!(variables, [("LEVEL".to_owned(), "debug".to_owned())].into());
}

#[test]
fn a_confined_tree_leads_to_nothing_outside() {
    let machine = Machine::with(&[("../key", "A=PRIVATE"), (".git/config", "A=PRIVATE"), ("sub/own", "A=1")]);
    let outside = machine.path("../key").canonicalize().unwrap().display().to_string();
    for (link, target) in [
        ("up", "../key"),
        ("absolute", outside.as_str()),
        ("git", ".git"),
        ("loop", "loop"),
        ("inner", "sub/own"),
    ] {
        symlink(target, machine.path(link)).unwrap();
    }
    let tree = Directory(machine.path(""));
    let root = Path::new("/projects/shop");
    let load = |compose: &str| {
        fs::write(machine.path("compose.yaml"), compose).unwrap();
        Loader::confined(&tree, root).load_stack(&create_input(root)).map_err(|error| error.to_string())
    };
    for path in ["../key", outside.as_str(), "./up", "./absolute", "./.git/config", "./git/config", "./loop"]
    {
        for keys in [
            format!("env_file: {path}}}}}"),
            format!("label_file: {path}}}}}"),
            format!("extends: {{file: {path}, service: a}}}}}}"),
            format!("security_opt: ['seccomp={path}']}}}}"),
            format!("}}}}\ninclude: [{path}]"),
            format!("}}}}\nsecrets: {{a: {{file: {path}}}}}"),
            format!("}}}}\nconfigs: {{a: {{file: {path}}}}}"),
            format!("volumes: [{{type: bind, source: {path}, target: /a, x-wharf-from: project}}]}}}}"),
        ] {
            let error = load(&format!("services: {{web: {{image: a, {keys}")).err().unwrap_or_default();
            let is_refused = error.contains("not part of the project") || error.contains("too many levels");
            assert!(is_refused && !error.contains("PRIVATE"), "{keys}: {error}");
        }
        let project = load(&mount(&format!("'{path}:/a:ro', '.:/all:ro'"))).unwrap().spec.project.unwrap();
        assert!(!contains(&project, "PRIVATE"), "{path}");
    }

    // The stored project has the link and its target, so it can be loaded again.
    let stack = load("services: {web: {image: a, env_file: inner}}").unwrap();
    let mut stored = StoredProject::try_from(stack.spec.project.clone().unwrap()).unwrap();
    assert_eq!(stored.loader().load_stack(&stored.input("shop")).unwrap().spec, stack.spec);
    stored.write_file("inner", b"A=2").unwrap();
    assert_eq!(stored.read_file("sub/own").unwrap(), b"A=2");
}

#[test]
fn no_project_has_a_directory_of_git() {
    let machine = Machine::with(&[("app/.GIT/config", "PRIVATE"), ("app/.gitignore", "a")]);
    let project = machine.load(&mount("./app:/app:ro"), &[]).unwrap();
    assert!(!contains(&project, "PRIVATE"));
    for (path, is_valid) in
        [(".git/config", false), ("a/.GIT", false), (".g\u{200c}it", false), (".github", true)]
    {
        let listing = ProjectListing::from_entries([ProjectEntry::directory(path.to_owned(), 0o755)]);
        assert_eq!(listing.check().is_ok(), is_valid, "{path}");
    }
}

#[test]
fn a_download_has_its_variables_in_a_file_and_is_no_repository() {
    let machine = Machine::with(&[
        (".env", "TAG=1\nLEVEL=info\nUNUSED=${SHARED}"),
        ("app/HEAD", "ref: refs/heads/main"),
        ("app/objects/", ""),
        ("app/docs/HEAD", "a"),
        ("variables.env", "A=1"),
    ]);
    for (link, target) in
        [("app/up", "../../key"), ("app/absolute", "/etc/hostname"), ("app/inner", "../.env")]
    {
        symlink(target, machine.path(link)).unwrap();
    }
    let compose = "services: {web: {image: 'a:$TAG', env_file: variables.env, volumes: ['./app:/app:ro'], \
                   environment: [LD_PRELOAD, LEVEL, SHARED]}}";
    let variables = [("LD_PRELOAD", "./x.so"), ("LEVEL", "a\\\" '$b' \\n\r\n# c\\"), ("SHARED", "1")];
    let mut project = machine.load(compose, &variables).unwrap();
    // The controllers add the files of mounts in this way.
    let listing = project.listing.take().unwrap();
    let tree = &project.trees["app"].entries;
    let mounted = tree.iter().map(|entry| ProjectEntry {
        path: format!("app/{}", entry.path).trim_end_matches('/').to_owned(),
        ..entry.clone()
    });
    let entries = ProjectListing::from_entries(listing.entries.into_iter().chain(mounted)).entries;
    project.listing = Some(ProjectListing { entries, layout: listing.layout });
    let mut stored = StoredProject::try_from(project).unwrap();
    let load =
        |stored: &StoredProject| stored.loader().load_stack(&stored.input("shop")).unwrap().spec.services;
    let services = load(&stored);

    let warnings = stored.prepare_download(&[("LEVEL".to_owned(), "own".to_owned())].into());
    let expected =
        ["app/HEAD is left out", "link app/absolute", "link app/up", "another LEVEL", "uses SHARED"];
    let is_expected = warnings.iter().zip(expected).all(|(warning, part)| warning.contains(part));
    assert!(is_expected && warnings.len() == expected.len(), "{warnings:#?}");
    assert!(stored.variables().is_empty());
    assert_eq!(load(&stored), services);
    stored.save(&machine.path("../copy")).unwrap();
    assert!(!machine.path("../copy/app/HEAD").exists() && machine.path("../copy/app/docs/HEAD").exists());
    assert_eq!(fs::metadata(machine.path("../copy/variables.2.env")).unwrap().mode() & 0o777, 0o600);
}
