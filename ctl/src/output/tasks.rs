//! Columns and rows in the tables of tasks.

use super::{services::format_image, time::format_age};
use wharf_proto::display::{format_port, listed_task_state};
use wharf_proto::v1::Task;

pub(super) fn columns(wide: bool) -> &'static [&'static str] {
    if wide {
        &[
            "NAME",
            "NODE",
            "STATE",
            "RESTARTS",
            "DESIRED",
            "AGE",
            "ADDRESSES",
            "PORTS",
            "IMAGE",
            "VERSION",
            "PID",
            "ID",
            "MESSAGE",
        ]
    } else {
        &["NAME", "NODE", "STATE", "RESTARTS", "AGE", "MESSAGE"]
    }
}

pub(super) fn row(task: &Task, wide: bool) -> Vec<String> {
    let mut row =
        vec![task.name.clone(), task.node.clone(), listed_task_state(task), task.restarts.to_string()];
    if wide {
        row.push(task.desired.clone());
    }
    row.push(format_age(task.created));
    if wide {
        let ports: Vec<String> = task
            .ports
            .iter()
            .map(|port| format_port(&port.host_ip, port.published, port.target, &port.protocol))
            .collect();
        let addresses: Vec<&str> = task.addresses.iter().map(|found| found.address.as_str()).collect();
        row.extend([
            addresses.join(","),
            ports.join(","),
            format_image(&task.image),
            task.template.to_string(),
            task.pid.map_or_else(String::new, |pid| pid.to_string()),
            task.id.clone(),
        ]);
    }
    row.push(task.message.clone());
    row
}

#[cfg(test)]
mod tests {
    use super::{super::rows::render, *};
    use wharf_proto::display::task_state;
    use wharf_proto::v1::{PublishedPort, TaskAddress, object};

    #[test]
    fn a_state_of_a_newer_controller_is_shown_unchanged() {
        let task = Task { state: "migrating".to_owned(), desired: "shutdown".to_owned(), ..a_task() };
        assert_eq!(task_state(&task), "migrating");
    }

    fn a_task() -> Task {
        Task {
            id: "k3".to_owned(),
            name: "shop/web.1".to_owned(),
            node: "a1".to_owned(),
            node_state: "ready".to_owned(),
            state: "failed".to_owned(),
            desired: "running".to_owned(),
            image: "web:1@sha256:00ff".to_owned(),
            restarts: 4,
            template: 2,
            pid: Some(17),
            message: "image web:1\nnot found".to_owned(),
            ports: vec![PublishedPort { published: 32768, target: 80, ..PublishedPort::default() }],
            addresses: vec![TaskAddress { network: "shop_back".to_owned(), address: "10.64.4.7".to_owned() }],
            ..Task::default()
        }
    }

    #[test]
    fn tasks_are_formatted_as_rows() {
        let task = || object::Object::Task(a_task());
        let expected = "\
NAME        NODE  STATE   RESTARTS  AGE  MESSAGE
shop/web.1  a1    failed  4              image web:1 not found
";
        assert_eq!(render(task(), false), expected);
        let expected = "\
NAME        NODE  STATE   RESTARTS  DESIRED  AGE  ADDRESSES  PORTS      IMAGE  VERSION  PID  ID  MESSAGE
shop/web.1  a1    failed  4         running       10.64.4.7  32768->80  web:1  2        17   k3  image web:1 not found
";
        assert_eq!(render(task(), true), expected);
    }

    #[test]
    fn the_state_of_a_running_task_is_unknown_if_its_node_is_down() {
        let task = Task { state: "running".to_owned(), node_state: "down".to_owned(), ..a_task() };
        assert!(render(object::Object::Task(task), false).contains("unknown"));
    }

    #[test]
    fn a_task_with_a_restart_delay_is_waiting() {
        let delayed =
            Task { state: "ready".to_owned(), desired: "ready".to_owned(), hold_until: Some(5), ..a_task() };
        assert_eq!(task_state(&delayed), "waiting");
        // A task that an update has prepared is not delayed.
        assert_eq!(task_state(&Task { hold_until: None, ..delayed.clone() }), "ready");
        assert_eq!(
            task_state(&Task {
                state: "running".to_owned(),
                desired: "running".to_owned(),
                ..delayed.clone()
            }),
            "running"
        );
        let stopping = Task { state: "running".to_owned(), desired: "shutdown".to_owned(), ..delayed };
        assert_eq!(task_state(&stopping), "stopping");
    }
}
