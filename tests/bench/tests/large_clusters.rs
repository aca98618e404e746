//! A small run of `wharf-bench cluster`. It checks what the leader sends, because that does not depend on the
//! machine's speed.

use serde_json::Value;
use wharf_tests::Switch;

const NODES: u64 = 24;
const TASKS: u64 = 400;
const NETWORK_TASKS: u64 = 24;

#[test]
fn the_messages_for_a_change_do_not_grow_with_the_cluster() {
    let switch = Switch::new();
    let directory = tempfile::tempdir().unwrap();
    let host = switch.add_host("bench", 2);
    let file = directory.path().join("results.json");
    let args = format!(
        "cluster --nodes {NODES} --tasks {TASKS} --service-size 100 --network-tasks {NETWORK_TASKS} --idle-seconds 1 --limit 180 \
         --short-services 5 --rounds 4"
    );
    let mut command = host.command(env!("CARGO_BIN_EXE_wharf-bench"));
    command
        .args(args.split(' '))
        .arg("--json")
        .arg(&file)
        .env("WHARF_BIN_DIR", wharf_tests::program_directory());
    let output = command.output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{printed}");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(printed.contains("START NO CONTAINERS"));
    let results: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let find_row = |name: &str| {
        &results["results"].as_array().unwrap().iter().find(|row| row["what"] == name).unwrap()["value"]
    };

    assert_eq!(find_row("leader-kill")["figures"]["nodes declared down or unknown"], 0.0);
    assert!(find_row("memory")["figures"]["at the end"].as_f64().unwrap() > 0.0);
    // A task in an assignment has less than 400 bytes, and one in a network less than 100. The list of a
    // network's nodes has more than 700. An election only lowers these numbers, because new sessions begin
    // with full messages.
    let replaced = find_row("nodes-lost")["figures"]["replaced tasks"].as_f64().unwrap() as u64;
    assert!(replaced > 0);
    let limits = [
        ("start", TASKS, TASKS * 400),
        ("idle", 0, 0),
        ("reads", 0, 0),
        ("restart", 4, 4 * 400),
        ("leader-kill", 0, 0),
        ("nodes-lost", 2 * replaced, 2 * replaced * 400),
        ("network-restart", 4 + 2 * NODES, 4 * 400 + NODES * 150),
        ("network-address", NODES, 1200 + NODES * 100),
        ("network-update", NETWORK_TASKS * (4 + 2 * NODES), NETWORK_TASKS * (4 * 400 + NODES * 150)),
    ];
    for (name, changes, bytes) in limits {
        let traffic = &find_row(name)["traffic"];
        let read = |field: &str| traffic[field].as_u64().unwrap();
        assert!(read("changes") <= changes && read("change_bytes") <= bytes, "{name}: {traffic}");
        assert!(read("changes") + read("full_messages") > 0 || changes == 0, "{name} has sent nothing");
    }
}
