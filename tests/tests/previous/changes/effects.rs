//! Reads what runs where, and with which files. The files come from the processes themselves, so the client
//! under test cannot misreport them.

use super::script::Facts;
use serde_json::Value;
use std::{collections::BTreeMap, fs, io};
use wharf_tests::{Cluster, TaskView};

/// Facts of a slot that are files of its container. Every image has the last one, so a process that has ended
/// does not look like one without data.
const FILES: [(&str, &str); 3] = [("page", "www/page"), ("data", "data/rows"), ("image", "version")];

/// State of the slots and the volumes at one moment.
pub struct Effects {
    pub facts: Facts,
    /// Id of the running task of each slot.
    pub tasks: BTreeMap<String, String>,
}

impl Effects {
    pub fn read(cluster: &Cluster) -> Self {
        let mut effects = Effects { facts: Facts::new(), tasks: BTreeMap::new() };
        let tasks: Vec<TaskView> =
            serde_json::from_value(cluster.read_json(&["get", "tasks"])).expect("a list of tasks");
        for task in tasks.iter().filter(|task| task.node_state != "down") {
            effects.add_task(task);
        }
        for volume in cluster.read_json(&["get", "volumes"]).as_array().expect("a list of volumes") {
            let read_text = |value: &Value| value.as_str().expect("a name").to_owned();
            let homes = volume["homes"].as_array().expect("a list of nodes");
            let nodes = Vec::from_iter(homes.iter().map(|home| read_text(&home["node"])));
            effects.add_fact(&format!("volume {}", read_text(&volume["name"])), "node", &nodes.join(" "));
        }
        effects
    }

    fn add_task(&mut self, task: &TaskView) {
        match (task.state.as_str(), task.desired.as_str(), task.pid) {
            ("running", "running", Some(pid)) => {
                self.tasks.insert(task.name.clone(), task.id.clone());
                self.add_fact(&task.name, "node", &task.node);
                if let Err(error) = self.add_process(&task.name, pid) {
                    self.add_fact(&task.name, "error", &error.to_string());
                }
            }
            ("pending", ..) => self.add_fact(&task.name, "node", "waiting"),
            // No step expects such a task, so the test waits until it has started or ended.
            (state, desired, _) => self.add_fact(&task.name, "state", &format!("{state}, to be {desired}")),
        }
    }

    fn add_process(&mut self, slot: &str, pid: u32) -> io::Result<()> {
        let variables = fs::read_to_string(format!("/proc/{pid}/environ"))?;
        if let Some(mode) = variables.split('\0').find_map(|variable| variable.strip_prefix("MODE=")) {
            self.add_fact(slot, "mode", mode);
        }
        for (field, path) in FILES {
            match fs::read_to_string(format!("/proc/{pid}/root/{path}")) {
                Err(error) if error.kind() == io::ErrorKind::NotFound && field != "image" => {}
                text => self.add_fact(slot, field, text?.trim()),
            }
        }
        Ok(())
    }

    /// Adds a fact. If a slot has two tasks, it gets the values of both.
    fn add_fact(&mut self, object: &str, field: &str, value: &str) {
        let fact = self.facts.entry(format!("{object}: {field}"));
        fact.and_modify(|other| *other += &format!(" and {value}")).or_insert_with(|| value.to_owned());
    }
}
