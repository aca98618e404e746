//! The upgrade of a cluster below the previous release's level, in which all controllers change together. The
//! previous programs write its data, because they can still run at every older level.

use crate::programs::{TIMEOUT, list_containers, replace_agent, start_previous_with};
use wharf_tests::{Options, import_busybox, program_directory, wait_until};

#[test]
fn three_controllers_of_an_older_level_are_upgraded_together_while_one_is_behind() {
    let controller_args = vec!["--max-level=5".to_owned()];
    let mut cluster =
        start_previous_with(Options { controllers: 3, agents: 1, controller_args, ..Options::realistic() });
    let image = import_busybox(&cluster, "1");
    let create_stack = |name: &str| {
        format!(
            "name: {name}\nservices: {{web: {{image: {image}, command: sleep 1h, stop_signal: SIGKILL}}}}\n"
        )
    };
    cluster.apply(&create_stack("early"));
    let behind = if cluster.leader() == 2 { 1 } else { 2 };
    cluster.kill_controller(behind);
    cluster.apply(&create_stack("late"));
    let services = ["early/web", "late/web"];
    let containers = list_containers(&cluster, &services);

    for index in 0..3 {
        cluster.stop_controller(index);
    }
    cluster.use_programs(program_directory());
    cluster.set_controller_args(&[]);
    for index in (0..3).rev() {
        cluster.start_controller(index);
    }
    // Below the newest level, the column LEVEL has a text such as "9 of 10".
    let read = || String::from_utf8_lossy(&cluster.run(&["get", "controllers"]).stdout).into_owned();
    wait_until("the feature level rises", TIMEOUT, read, |table| {
        table.contains("leader") && !table.contains(" of ")
    });
    for address in cluster.controller_addresses() {
        let list = || {
            let mut client = cluster.client_command(&["get", "services", "--stale"]);
            let output = client.env("WHARF_CONTROLLERS", &address).output().expect("run the client");
            String::from_utf8_lossy(&output.stdout).into_owned()
        };
        wait_until(&format!("{address} has both stacks"), TIMEOUT, list, |table| {
            services.iter().all(|service| table.contains(*service))
        });
    }

    replace_agent(&mut cluster, 0, program_directory());
    assert_eq!(list_containers(&cluster, &services), containers, "containers were restarted");
    cluster.apply(&create_stack("new"));
}
