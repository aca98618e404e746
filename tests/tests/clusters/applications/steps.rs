//! Steps through which each application goes. After each one, the application must have exactly the entries
//! that it has confirmed, and accept a new one.

use super::{Application, CopyKind, START_SECONDS, images, run_client, wait_for_answer};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{collections::BTreeSet, fs, thread, time::Instant};
use wharf_tests::{Cluster, Options, TaskView, is_running, wait_until};

/// Deploys an application on a new cluster, and takes it through all steps.
pub fn check_all_steps<A: Application>() {
    let start = Instant::now();
    let options = if A::HAS_REAL_DISK { Options::with_real_disk() } else { Options::default() };
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..options });
    for image in BTreeSet::from_iter(A::SERVICES.iter().map(|service| service.image)) {
        images::build_versions(&cluster, image);
    }
    let _logs = LogsOnFailure { cluster: &cluster, stack: A::STACK };
    apply::<A>(&cluster, "1");
    let application = A::set_up(&cluster);
    let mut trial = Trial { cluster: &cluster, application, confirmed: Vec::new(), start };
    trial.check_and_write("start");
    let before_update = trial.confirmed.clone();
    trial.update();
    trial.check_and_write("update");
    if A::IS_UPDATE_UNDONE {
        let after_update = trial.confirmed.clone();
        trial.undo_with_data("1", before_update);
        trial.undo_with_data("2", after_update);
    }
    if let Some(migration) = A::MIGRATION {
        trial.fail_update(migration);
        trial.check_and_write("return");
    }
    trial.crash();
    trial.check_and_write("crash");
    trial.drain();
    trial.restore();
    trial.check_and_write("restore");
    trial.remove_and_apply();
    trial.check_and_write("down");
}

fn apply<A: Application>(cluster: &Cluster, version: &str) {
    let file = format!("{}/{}/compose.yaml", images::DIRECTORY, A::STACK);
    let mut apply = cluster.client_command(&["apply", "--yes", "-f", &file]);
    apply.env("REGISTRY", cluster.registry_address()).env("VERSION", format!("1.0.{version}"));
    run_client(&mut apply).unwrap_or_else(|error| panic!("{error}"));
}

/// Prints the output of a stack's containers if the test fails.
struct LogsOnFailure<'a> {
    cluster: &'a Cluster,
    stack: &'a str,
}

impl Drop for LogsOnFailure<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            let logs = run_client(&mut self.cluster.client_command(&["logs", "--tail", "20", self.stack]));
            eprintln!("--- containers\n{}", logs.unwrap_or_else(|error| error));
        }
    }
}

/// Application that runs on a cluster.
struct Trial<'a, A> {
    cluster: &'a Cluster,
    application: A,
    /// Entries that the application must have, sorted.
    confirmed: Vec<String>,
    start: Instant,
}

impl<A: Application> Trial<'_, A> {
    /// Checks the entries, and adds one that is named after the step.
    fn check_and_write(&mut self, step: &str) {
        self.check_entries(&format!("after the step {step}"));
        let written = self.application.write(self.cluster, step);
        written.unwrap_or_else(|error| panic!("cannot write after the step {step}: {error}"));
        self.confirmed.push(step.to_owned());
        self.confirmed.sort();
        self.check_entries(&format!("after writing the entry {step}"));
        eprintln!("{} s: {} has passed the step {step}", self.start.elapsed().as_secs(), A::STACK);
    }

    /// Checks the first answer. An application must not answer with missing or old data while it starts.
    fn check_entries(&self, when: &str) {
        let what = format!("{} answers {when}", A::STACK);
        let mut entries = wait_for_answer(&what, || self.application.read(self.cluster));
        entries.sort();
        assert_eq!(entries, self.confirmed, "the entries {when}");
    }

    /// Returns the task of each service, in the order of the services.
    fn list_tasks(&self) -> Vec<TaskView> {
        let names = A::SERVICES.iter().map(|service| format!("{}/{}", A::STACK, service.name));
        names.flat_map(|name| self.cluster.wait_for_running(&name, 1, START_SECONDS)).collect()
    }

    /// Waits until another task runs instead of `old`, and returns it.
    fn wait_for_successor(&self, old: &TaskView) -> TaskView {
        let is_replaced = |tasks: &Vec<TaskView>| matches!(&tasks[..], [task] if task.id != old.id);
        let list = || self.cluster.running_tasks(&old.service);
        let new =
            wait_until(&format!("{} is replaced", old.name), START_SECONDS, list, is_replaced).remove(0);
        assert!(!is_running(find_process(old)), "{} runs beside its successor", old.name);
        new
    }

    fn fetch_ended(&self, task: &TaskView) -> TaskView {
        let listed = self.cluster.all_tasks(&task.service).into_iter().find(|found| found.id == task.id);
        listed.expect("the last task is in the history")
    }

    fn update(&self) {
        let tasks = self.list_tasks();
        apply::<A>(self.cluster, "2");
        for (old, service) in tasks.iter().zip(A::SERVICES) {
            let new = self.wait_for_successor(old);
            self.cluster.run_ok(&["exec", &new.name, "ls", "/etc/updated"]);
            self.cluster.wait_for_output(&format!("logs {}", old.id), &[service.stop_message]);
            let ended = self.fetch_ended(old);
            assert_eq!(ended.exit_code, Some(0), "the exit code of {}", old.name);
            assert!(ended.message.contains(&format!("after {}", service.stop_signal)), "{ended:?}");
        }
    }

    /// Takes the last release back with its data, which gives this version with these entries.
    fn undo_with_data(&mut self, version: &str, entries: Vec<String>) {
        let tasks = self.list_tasks();
        self.cluster.run_ok(&["rollout", "undo", A::STACK, "--with-data", "--yes"]);
        for old in &tasks {
            let files = self.cluster.run_ok(&["exec", &self.wait_for_successor(old).name, "ls", "/etc"]);
            assert_eq!(files.lines().any(|file| file == "updated"), version == "2", "{}: {files}", old.name);
        }
        self.confirmed = entries;
        self.check_entries(&format!("after the return to version {version}"));
    }

    /// Updates to a version that fails in the middle of its migration. The data must return by itself.
    fn fail_update(&self, migration: &str) {
        let service = &A::SERVICES[0];
        let image = images::build_failing_version(self.cluster, service.image, migration);
        let name = format!("{}/{}", A::STACK, service.name);
        let (_, output) = self.cluster.run_err(&["update", &name, "--image", &image, "--yes"]);
        let output = Vec::from_iter(output.split_whitespace()).join(" ");
        for part in ["is rolled back", "the migration has failed", "no confirmed write is lost"] {
            assert!(output.contains(part), "{part:?} is missing in: {output}");
        }
    }

    /// Kills all containers at once.
    fn crash(&self) {
        let tasks = self.list_tasks();
        for task in &tasks {
            kill(Pid::from_raw(find_process(task).cast_signed()), Signal::SIGKILL).expect("kill a container");
        }
        for old in &tasks {
            self.wait_for_successor(old);
            assert_eq!(self.fetch_ended(old).exit_code, Some(137), "the exit code of {}", old.name);
        }
    }

    /// Drains nodes until each service has moved with its data.
    fn drain(&mut self) {
        let nodes = BTreeSet::from_iter(self.list_tasks().into_iter().map(|task| task.node));
        for node in &nodes {
            let tasks = self.list_tasks();
            self.cluster.run_ok(&["node", "drain", node, "--volumes"]);
            for old in tasks.iter().filter(|task| task.node == *node) {
                assert_ne!(self.wait_for_successor(old).node, *node, "the node of {}", old.name);
            }
            self.check_and_write(&format!("drain-of-{node}"));
            self.cluster.run_ok(&["node", "activate", node]);
        }
    }

    /// Copies the volumes while the application runs, writes an entry, and restores the copy.
    fn restore(&mut self) {
        let (copy, restore) = self.prepare_copy();
        self.cluster.run_line(&copy);
        let copied = self.confirmed.clone();
        self.check_and_write("copy");
        let tasks = self.list_tasks();
        self.cluster.run_line(&restore);
        self.confirmed = copied;
        for old in &tasks {
            self.wait_for_successor(old);
        }
    }

    /// Returns the commands that copy and restore all volumes of the stack.
    fn prepare_copy(&self) -> (String, String) {
        let stack = A::STACK;
        match A::COPY {
            CopyKind::Snapshot => (
                format!("volume snapshot --stack {stack} --name good"),
                format!("volume restore --stack {stack} --snapshot good --yes"),
            ),
            CopyKind::Backup => {
                fs::create_dir(self.cluster.path("backups")).expect("create a directory");
                let password = self.cluster.write_file("password", "correct-horse");
                self.cluster.run_ok(&["secret", "create", "backups", &password]);
                let volumes = self.cluster.run_line(&format!("volume ls --stack {stack} -o name"));
                let arguments = format!(
                    "{} --repository {} --secret password=backups",
                    volumes.trim().replace('\n', " "),
                    self.cluster.path("backups")
                );
                (
                    format!("volume backup {arguments}"),
                    format!("volume restore {arguments} --backup latest --yes"),
                )
            }
        }
    }

    fn remove_and_apply(&self) {
        let tasks = self.list_tasks();
        self.cluster.run_ok(&["down", A::STACK, "--yes"]);
        for task in &tasks {
            assert!(!is_running(find_process(task)), "{} runs after down", task.name);
        }
        apply::<A>(self.cluster, "2");
        for old in &tasks {
            self.wait_for_successor(old);
        }
    }
}

fn find_process(task: &TaskView) -> u32 {
    task.pid.expect("a running task has a process")
}
