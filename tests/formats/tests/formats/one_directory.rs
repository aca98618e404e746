//! Compares a stack's relative paths with one directory on one machine. The client's loader, the controller's
//! staging, the state machine with its orchestrator and scheduler, and the agent's merge are the real code.
//! Only containers and the network are missing.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod cluster;
mod meanings;
mod model;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use proptest::{prelude::*, test_runner::RngSeed};
use tempfile::TempDir;
use wharf_client::{
    LoadInput,
    project::{Directory, Loader, default_root},
};
use wharf_leader::releases::RiskKind;
use wharf_model::{Availability, ServiceName, Task};
use wharf_replicated::{command::Command, directories::find_inner_path};

use cluster::{Cluster, FAILING_JOB, NODES, STACK, WORKING_JOB};
use model::{Files, Model};

const NAMES: [&str; 4] = ["app", "db", "web", "worker"];
/// Name of a global service. Only examples have it.
const GLOBAL: &str = "proxy";
const SOURCES: [&str; 3] = ["./a", "./a/in", "./b"];
/// Files in each source. The project always has the first, adds and removes the second, and never has the
/// third.
const FILES: [&str; 3] = ["code", "extra", "rows"];

/// End of a mount in the short syntax. `:rw` is a sign of data, so that the directory gets its node at once.
const OPTIONS: [&str; 4] = ["", "", ":rw", ":ro"];

/// Mounts of each service: their sources with their options. A target is its source without the dot.
type Services = BTreeMap<&'static str, BTreeMap<&'static str, &'static str>>;

/// Place from which the project is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Here,
    Git,
}

#[derive(Clone, Debug)]
enum Step {
    /// Gives a file of the project new content, and applies it from the same place.
    Edit(&'static str, &'static str),
    /// Removes `extra` from a source.
    Remove(&'static str),
    ApplyFrom(Place),
    /// Adds, removes and changes services.
    Declare(Services),
    Rename,
    /// Applies new `code` in a source, with a job of this image that mounts it and that all services wait
    /// for. Then applies the project without the job, and after a failure with the previous code.
    Migrate(&'static str, &'static str),
    /// Undoes the last apply.
    RollBack,
    /// Lets a task write a file.
    Write(usize, &'static str, &'static str),
    /// Lets a task delete `code` in a source.
    Delete(usize, &'static str),
    SetAvailability(usize, Availability),
    Lose(usize),
    Return(usize),
}

/// State before an apply.
struct Release {
    services: Services,
    files: Files,
    /// Template version of each service.
    versions: BTreeMap<&'static str, u64>,
}

struct Trial {
    directory: TempDir,
    cluster: Cluster,
    model: Model,
    services: Services,
    place: Place,
    /// Source and image of the job, while the project has one.
    migration: Option<(&'static str, &'static str)>,
    previous: Option<Release>,
    /// Number of contents so far. No two contents are equal.
    contents: usize,
}

fn count_replicas(service: &str) -> usize {
    match service {
        "web" => 2,
        GLOBAL => NODES,
        _ => 1,
    }
}

fn list_paths() -> impl Iterator<Item = String> {
    SOURCES.into_iter().flat_map(|source| FILES.map(|file| format!("{source}/{file}")))
}

impl Trial {
    fn start(services: Services) -> Self {
        // A merge waits for the disk after each file.
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let cluster = Cluster::new(directory.path());
        let files = list_paths().filter(|path| !path.ends_with("rows")).map(|path| (path.clone(), path));
        let model = Model::new(files.collect());
        let mut trial = Trial {
            directory,
            cluster,
            model,
            services,
            place: Place::Here,
            migration: None,
            previous: None,
            contents: 0,
        };
        trial.apply();
        trial.compare_with_model();
        trial
    }

    fn create_content(&mut self) -> String {
        self.contents += 1;
        format!("content {}", self.contents)
    }

    /// Writes the project to the client's disk, and returns its directory.
    fn write_project(&self) -> PathBuf {
        let root = self.directory.path().join("project");
        // The first apply finds no directory.
        let _ = fs::remove_dir_all(&root);
        for (path, text) in self.model.project() {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), text).unwrap();
        }
        let job = self.migration.map(|(source, image)| {
            format!(
                "  job: {{image: {image}, network_mode: none, restart: 'no', volumes: ['{source}:/job']}}\n"
            )
        });
        let wait =
            job.as_ref().map_or("", |_| "depends_on: {job: {condition: service_completed_successfully}}, ");
        let lines = self.services.iter().map(|(name, mounts)| {
            let mounts = mounts.iter().map(|(source, end)| format!("'{source}:{}{end}'", &source[1..]));
            let mounts = Vec::from_iter(mounts).join(", ");
            let mode = if *name == GLOBAL {
                "mode: global".to_owned()
            } else {
                format!("replicas: {}", count_replicas(name))
            };
            let deploy = format!("{{{mode}, update_config: {{monitor: 1s}}}}");
            format!(
                "  {name}: {{image: app, network_mode: none, {wait}deploy: {deploy}, volumes: [{mounts}]}}\n"
            )
        });
        let text = format!("name: {STACK}\nservices:\n{}", Vec::from_iter(lines.chain(job)).concat());
        fs::write(root.join("compose.yaml"), text).unwrap();
        root
    }

    fn apply(&mut self) {
        let root = self.write_project();
        let load = |loader: Loader<'_>, root: &Path| {
            let input = LoadInput {
                files: vec!["compose.yaml".into()],
                working_dir: root.to_owned(),
                ..LoadInput::default()
            };
            loader.load_stack(&input).unwrap().spec
        };
        let checkout = Directory(root.clone());
        let relocated = default_root(STACK);
        self.cluster.apply(match self.place {
            Place::Here => load(Loader::local(), &root),
            Place::Git => load(Loader::confined(&checkout, &relocated), &relocated),
        });
    }

    fn is_complete(&self) -> bool {
        self.services.keys().all(|name| self.cluster.list_tasks(name).len() == count_replicas(name))
    }

    /// Changes the project, and applies it.
    fn release(&mut self, change: impl FnOnce(&mut Services, &mut Files)) {
        let versions =
            self.services.keys().map(|name| (*name, self.cluster.find_service(name).template_version));
        let before = Release {
            services: self.services.clone(),
            files: self.model.project().clone(),
            versions: versions.collect(),
        };
        let was_complete = self.is_complete();
        let mut files = before.files.clone();
        change(&mut self.services, &mut files);
        if self.services != before.services {
            self.model.interrupt_history();
        }
        self.model.pull(files);
        self.previous = (was_complete && before.services.keys().eq(self.services.keys())).then_some(before);
        self.apply();
    }

    /// Rolls all services back. One directory cannot have several versions, so an unfinished update is not
    /// undone.
    fn roll_back(&mut self) {
        let Some(before) = self.previous.take() else { return };
        if !self.is_complete() {
            return;
        }
        for (name, version) in before.versions {
            if self.cluster.find_service(name).template_version != version {
                self.cluster.execute(Command::UndoRollout {
                    service: ServiceName::new(STACK, name),
                    to: Some(version),
                });
            }
        }
        self.services = before.services;
        self.model.interrupt_history();
        self.model.pull(before.files);
    }

    fn migrate(&mut self, source: &'static str, image: &'static str, content: String) {
        let before = self.model.project().clone();
        self.migration = Some((source, image));
        self.model.interrupt_history();
        self.release(|_, files| drop(files.insert(format!("{source}/code"), content)));
        let versions = self.previous.take().map(|release| release.versions).unwrap_or_default();
        self.migration = None;
        if image == FAILING_JOB {
            self.model.pull(before);
            // The tasks that keep running have their own files again.
            for (name, version) in versions {
                self.compare_tasks(name, &self.cluster.list_tasks_of_version(name, version));
            }
        }
        self.apply();
    }

    /// Returns the options of the innermost mount through which a service sees a path.
    fn find_options(&self, service: &str, path: &str) -> Option<&'static str> {
        let mut mounts = self.services[service].iter().rev();
        mounts.find(|(source, _)| find_inner_path(source, path).is_some()).map(|(_, options)| *options)
    }

    /// Lets one of the tasks that may write to a path do that. Without content, it deletes the file.
    fn write(&mut self, index: usize, path: &str, content: Option<String>) {
        let writers =
            self.services.keys().filter(|name| self.find_options(name, path).is_some_and(|end| end != ":ro"));
        let tasks: Vec<Task> = writers.flat_map(|name| self.cluster.list_tasks(name)).collect();
        let Some(task) = tasks.get(index % tasks.len().max(1)) else { return };
        let before = self.cluster.read(task, path).content;
        if before != content {
            self.cluster.write(task, path, content.as_deref());
            self.model.write(path, before, content);
        }
    }

    fn take_step(&mut self, step: Step) {
        let content = self.create_content();
        match step {
            Step::Edit(source, file) => {
                self.release(|_, files| drop(files.insert(format!("{source}/{file}"), content)));
            }
            Step::Remove(source) => self.release(|_, files| drop(files.remove(&format!("{source}/extra")))),
            Step::ApplyFrom(place) => {
                if std::mem::replace(&mut self.place, place) != place {
                    self.model.interrupt_history();
                }
                self.release(|_, _| {});
            }
            Step::Declare(declared) => self.release(|services, _| *services = declared),
            Step::Rename => self.release(|services, _| {
                let free = NAMES.into_iter().find(|name| !services.contains_key(name)).unwrap();
                let (_, mounts) = services.pop_first().unwrap();
                services.insert(free, mounts);
            }),
            Step::Migrate(source, image) => self.migrate(source, image, content),
            Step::RollBack => self.roll_back(),
            Step::Write(task, source, file) => self.write(task, &format!("{source}/{file}"), Some(content)),
            Step::Delete(task, source) => self.write(task, &format!("{source}/code"), None),
            Step::SetAvailability(node, availability) => self.cluster.set_availability(node, availability),
            Step::Lose(node) => self.cluster.lose_node(node),
            Step::Return(node) => self.cluster.return_node(node),
        }
        self.cluster.settle();
        self.compare_with_model();
    }

    fn compare_tasks(&self, name: &str, tasks: &[Task]) {
        for task in tasks {
            for path in list_paths().filter(|path| self.find_options(name, path).is_some()) {
                if let Err(fault) = self.model.check(&path, &self.cluster.read(task, &path)) {
                    panic!("{name} on {:?}, {path}: {fault}\n{}", task.node, self.cluster.describe());
                }
            }
        }
    }

    /// Checks that each task sees what the model has, and that a service waits only for a reason.
    fn compare_with_model(&self) {
        for name in self.services.keys() {
            let tasks = self.cluster.list_tasks(name);
            self.compare_tasks(name, &tasks);
            if tasks.len() < count_replicas(name) {
                // The reason becomes a problem. What nobody has written to binds nobody.
                let has_reason = !self.cluster.find_service(name).unplaced.is_empty();
                assert!(
                    has_reason && self.cluster.may_lack_nodes(),
                    "{name} waits\n{}",
                    self.cluster.describe()
                );
            }
        }
    }
}

fn generate_services() -> impl Strategy<Value = Services> {
    let mounts = prop::collection::btree_map(
        prop::sample::select(&SOURCES[..]),
        prop::sample::select(&OPTIONS[..]),
        1..3,
    );
    prop::collection::btree_map(prop::sample::select(&NAMES[..]), mounts, 1..4)
}

fn generate_step() -> impl Strategy<Value = Vec<Step>> {
    let source = || prop::sample::select(&SOURCES[..]);
    let write = move || {
        (0..6_usize, source(), prop::sample::select(&FILES[..]))
            .prop_map(|(task, source, file)| Step::Write(task, source, file))
    };
    let edit = move || {
        (source(), prop::sample::select(&FILES[..2])).prop_map(|(source, file)| Step::Edit(source, file))
    };
    let of_project = prop_oneof![
        4 => edit(),
        2 => source().prop_map(Step::Remove),
        2 => prop::sample::select(&[Place::Here, Place::Git][..]).prop_map(Step::ApplyFrom),
        3 => generate_services().prop_map(Step::Declare),
        1 => Just(Step::Rename),
        2 => (source(), prop::sample::select(&[WORKING_JOB, FAILING_JOB][..]))
            .prop_map(|(source, image)| Step::Migrate(source, image)),
    ];
    let of_nodes = prop_oneof![
        1 => (0..NODES).prop_map(|node| Step::SetAvailability(node, Availability::Drained)),
        2 => (0..NODES).prop_map(|node| Step::SetAvailability(node, Availability::Active)),
        1 => (0..NODES).prop_map(Step::Lose),
        2 => (0..NODES).prop_map(Step::Return),
    ];
    prop_oneof![
        6 => of_project.prop_map(|step| vec![step]),
        6 => write().prop_map(|step| vec![step]),
        1 => (0..6_usize, source()).prop_map(|(task, source)| vec![Step::Delete(task, source)]),
        1 => (edit(), write()).prop_map(|(edit, write)| vec![edit, write, Step::RollBack]),
        1 => Just(vec![Step::RollBack]),
        4 => of_nodes.prop_map(|step| vec![step]),
    ]
}

proptest! {
    // A fixed seed, so that a failure is caused by the change under test.
    #![proptest_config(ProptestConfig {
        cases: 32,
        max_shrink_iters: 200,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn tasks_see_one_directory_or_wait(
        services in generate_services(),
        steps in prop::collection::vec(generate_step(), 1..20),
    ) {
        let mut trial = Trial::start(services);
        for step in steps.into_iter().flatten() {
            trial.take_step(step);
        }
    }
}

fn declare(services: &[(&'static str, &'static str, &'static str)]) -> Services {
    services.iter().map(|(name, source, options)| (*name, [(*source, *options)].into())).collect()
}

/// Takes the steps, and checks that all tasks run afterwards, so that they were compared.
fn run_example(services: Services, steps: Vec<Step>) -> Trial {
    let mut trial = Trial::start(services);
    for step in steps {
        trial.take_step(step);
        assert!(trial.is_complete(), "{}", trial.cluster.describe());
    }
    trial
}

#[test]
fn a_rollback_to_a_read_only_mount_keeps_the_data() {
    for written in ["./a", "./a/in"] {
        let before = declare(&[("app", written, ":ro"), ("web", "./a", ":ro")]);
        let after = declare(&[("app", written, ""), ("web", "./a", ":ro")]);
        let trial =
            run_example(before, vec![Step::Declare(after), Step::Write(0, written, "rows"), Step::RollBack]);
        assert_eq!(trial.services["app"][written], ":ro", "the rollback has happened");
        let reader = trial.cluster.list_tasks("web").remove(0);
        assert!(trial.cluster.read(&reader, &format!("{written}/rows")).content.is_some());
    }
}

#[test]
fn a_sign_of_data_on_an_inner_path_removes_no_files() {
    let both = declare(&[("app", "./a", ""), ("db", "./a/in", ":rw")]);
    let steps = vec![Step::Write(0, "./a/in", "code"), Step::Declare(both), Step::Edit("./a", "code")];
    run_example(declare(&[("app", "./a", "")]), steps);
}

#[test]
fn a_failed_migration_leaves_the_running_tasks_their_files() {
    for source in ["./a", "./a/in"] {
        let steps = vec![Step::Write(0, "./a", "rows"), Step::Migrate(source, FAILING_JOB)];
        run_example(declare(&[("web", "./a", "")]), steps);
    }
}

#[test]
fn an_undo_that_makes_a_path_writable_again_shows_its_files_to_the_readers() {
    for (written, first_read) in [("./a", "./a"), ("./a/in", "./a"), ("./a", "./b")] {
        let writing = declare(&[("app", written, ""), ("web", first_read, ":ro")]);
        let unused = declare(&[("app", "./b", ":ro"), ("web", first_read, ":ro")]);
        let reading = declare(&[("app", "./b", ":ro"), ("web", "./a", ":ro")]);
        let Trial { cluster, .. } =
            &mut run_example(writing, vec![Step::Declare(unused), Step::Declare(reading)]);
        cluster.undo("app");
        let path = format!("{written}/rows");
        cluster.write(&cluster.list_tasks("app")[0], &path, Some("new"));
        cluster.settle();
        let seen = cluster.read(&cluster.list_tasks("web")[0], &path).content;
        assert_eq!(seen.as_deref(), Some("new"), "{written}, {first_read}\n{}", cluster.describe());
    }
}

#[test]
fn a_return_that_hides_written_files_from_a_global_service_is_a_risk() {
    let writing = declare(&[("app", "./a", ""), (GLOBAL, "./b", ":ro")]);
    let unused = declare(&[("app", "./b", ":ro"), (GLOBAL, "./b", ":ro")]);
    let reading = declare(&[("app", "./b", ":ro"), (GLOBAL, "./a", ":ro")]);
    let mut trial = run_example(writing, vec![Step::Declare(unused)]);
    assert_eq!(trial.cluster.find_undo_risk("app"), None);
    trial.take_step(Step::Declare(reading));
    assert_eq!(
        trial.cluster.find_undo_risk("app"),
        Some(RiskKind::HiddenFrom(ServiceName::new(STACK, GLOBAL)))
    );
}

#[test]
fn a_rollback_that_hides_a_volume_from_another_service_is_noticed() {
    let writing = declare(&[("app", "./a", ""), ("web", "./b", ":ro")]);
    let reading = declare(&[("app", "./b", ":ro"), ("web", "./a", ":ro")]);
    // Separate changes, so that the rollback of `app` leaves `web` as it is.
    let unused = declare(&[("app", "./b", ":ro"), ("web", "./b", ":ro")]);
    let mut trial = run_example(writing.clone(), vec![Step::Declare(unused), Step::Declare(reading)]);
    trial.cluster.execute(Command::UndoRollout { service: ServiceName::new(STACK, "app"), to: None });
    trial.cluster.settle();
    assert_eq!(trial.cluster.list_readers_without_volume("app"), ["web"]);

    trial.services.insert("app", writing["app"].clone());
    trial.apply();
    assert_eq!(trial.cluster.list_readers_without_volume("app"), [""; 0]);
}
