//! Runs one script of changes, `changes/script.yaml`, against the released and the present programs.
//!
//! The script has the exit code and all effects of each step. The first test proves that these are what the
//! released programs do. The others require the same of an upgraded cluster, apart from the entries of
//! `changes/differences.yaml`.

mod effects;
mod script;

use crate::{
    programs::{TIMEOUT, find_previous, upgrade_cluster},
    shop::write_project,
};
use effects::Effects;
use script::{Client, Event, Facts, Step, read_differences, read_source, read_steps};
use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    path::Path,
    process::Output,
    time::Instant,
};
use wharf_tests::{Cluster, Options, busybox_rootfs, program_directory, wait_for, wait_until};

/// Longest time for the commands of one step, on a busy machine.
const STEP_TIMEOUT: &str = "300s";

#[test]
fn the_released_programs_do_what_the_script_says() {
    let steps = read_steps(&[]);
    let mut run = Run::start(/* client_after_upgrade */ None);
    for (step, facts) in steps {
        let output = run.check_step(&step, &facts);
        assert!(step.says.as_ref().is_none_or(|text| output.contains(text)), "it lacks {:?}", step.says);
    }
}

#[test]
fn the_present_programs_make_the_same_changes() {
    check_upgraded_cluster(Client::Present);
}

#[test]
fn the_released_client_makes_the_same_changes_in_an_upgraded_cluster() {
    check_upgraded_cluster(Client::Released);
}

fn check_upgraded_cluster(client: Client) {
    let steps = read_steps(&read_differences(client));
    let mut run = Run::start(Some(client));
    for (step, facts) in steps {
        run.check_step(&step, &facts);
    }
}

/// Cluster that goes through the script. It begins with the released programs.
struct Run {
    cluster: Cluster,
    client: Client,
    /// `None` if the cluster is not upgraded.
    client_after_upgrade: Option<Client>,
    /// Id of the last task that has run in each slot.
    tasks: BTreeMap<String, String>,
}

impl Run {
    fn start(client_after_upgrade: Option<Client>) -> Self {
        let options = Options { controllers: 1, agents: 2, ..Options::default() };
        let cluster = Cluster::start_with_programs(find_previous(), options);
        write_project(&cluster, "shop", &[("compose.yaml", &read_source("compose.yaml"))]);
        busybox_rootfs(Path::new(&cluster.path("rootfs")));
        Run { cluster, client: Client::Released, client_after_upgrade, tasks: BTreeMap::new() }
    }

    /// Runs a step, and waits until the facts are the expected ones. Returns the output of its commands.
    fn check_step(&mut self, step: &Step, expected: &Facts) -> String {
        let start = Instant::now();
        eprintln!("--- {}\n{}", step.name, step.run.trim());
        if let Some(event) = step.event {
            self.cause_event(event);
        }
        let output = self.run_shell(&step.run);
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        eprint!("{text}");
        let exit = output.status.code().expect("the shell exits").to_string();
        assert_eq!(exit, expected["exit"], "the exit code of \"{}\"", step.name);

        let compare = || {
            let Effects { mut facts, tasks } = Effects::read(&self.cluster);
            let replaced =
                tasks.iter().filter(|(slot, id)| self.tasks.get(*slot).is_some_and(|old| old != *id));
            let replaced = Vec::from_iter(replaced.map(|(slot, _)| slot.as_str())).join(" ");
            let answer = step.ask.as_ref().map(|command| self.read_answer(command)).unwrap_or_default();
            let of_step = [("exit", exit.clone()), ("replaced", replaced), ("answer", answer)];
            facts.extend(of_step.map(|(name, value)| (name.to_owned(), value)));
            (list_mismatches(expected, &facts), tasks)
        };
        let condition = format!("\"{}\" has the effects of script.yaml and differences.yaml", step.name);
        let (_, tasks) = wait_until(&condition, TIMEOUT, compare, |(mismatches, _)| mismatches.is_empty());
        self.tasks.extend(tasks);
        eprintln!("({:.1?})", start.elapsed());
        text
    }

    fn cause_event(&mut self, event: Event) {
        let cluster = &mut self.cluster;
        match event {
            Event::Upgrade => {
                if let Some(client) = self.client_after_upgrade {
                    upgrade_cluster(cluster);
                    self.client = client;
                }
            }
            Event::LoseNode => {
                // This closes the session, which the long timeouts of the cluster would keep open.
                cluster.kill_agent(0);
                cluster.cut_power(0);
            }
            Event::ReturnNode => cluster.restore_power(0),
            Event::ReplaceController => {
                cluster.kill_controller(0);
                cluster.delete_controller_data(0);
                let admin = cluster.path("admin.json");
                fs::remove_file(&admin).expect("remove a file");
                cluster.start_controller(0);
                wait_for("the new context", TIMEOUT, || {
                    fs::metadata(&admin).ok().filter(|file| file.len() > 0)
                });
            }
        }
    }

    fn read_answer(&self, command: &str) -> String {
        let output = self.run_shell(command);
        if !output.status.success() {
            return format!("{command} has failed: {output:?}");
        }
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Runs commands on the client's host, in the directory of the project.
    fn run_shell(&self, commands: &str) -> Output {
        let programs = if self.client == Client::Present { program_directory() } else { find_previous() };
        let script = format!("{}\n{commands}", read_source("functions.sh"));
        let mut shell = self.cluster.client_host().command("timeout");
        shell.args([STEP_TIMEOUT, "bash", "-euo", "pipefail", "-c", &script]);
        shell.env("PATH", format!("{}:{}", programs.display(), env::var("PATH").expect("there is a path")));
        shell.env("WHARF_CONFIG_DIR", self.cluster.path("client")).env("NO_COLOR", "1");
        shell.env("REGISTRY", self.cluster.registry_address()).env("CLUSTER", self.cluster.path("."));
        shell.current_dir(self.cluster.path("shop")).output().expect("run the shell")
    }
}

fn list_mismatches(expected: &Facts, found: &Facts) -> Vec<String> {
    let describe = |name: &String| {
        let [expected, found] = [expected, found].map(|facts| facts.get(name).map_or("null", String::as_str));
        (expected != found).then(|| format!("{name} is '{found}' instead of '{expected}'"))
    };
    BTreeSet::from_iter(expected.keys().chain(found.keys())).into_iter().filter_map(describe).collect()
}
