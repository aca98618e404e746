//! Moves the volume of PostgreSQL while a client writes to it, and repeats the request of a move.

use std::collections::BTreeSet;
use wharf_client::{Client, contexts::Contexts, request_id, v1::MoveVolumeRequest};
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

/// Returns a stack with the database, and a client that prints the number of each confirmed row.
fn create_stack(image: &str) -> String {
    format!(
        r#"name: shop
services:
  db:
    image: {image}
    command:
      - sh
      - -ec
      - |
        if [ ! -e /data/db ]; then
          initdb --username=shop --auth=trust --no-locale --no-sync --wal-segsize=1 --data-checksums /data/db
          echo "host all all all trust" >>/data/db/pg_hba.conf
          echo "CREATE TABLE orders (id bigint PRIMARY KEY)" | postgres --single -D /data/db postgres
          rm -r /data/db/base/[14]
        fi
        exec postgres -D /data/db -h '*' -k /tmp
    user: nobody
    stop_signal: SIGINT
    stop_grace_period: 60s
    volumes: ["data:/data"]
  client:
    image: {image}
    command:
      - sh
      - -c
      - |
        while connection=$$((connection + 1)); do
          row=$$((connection * 1000000))
          while echo "INSERT INTO orders VALUES ($$((row += 1))) RETURNING id;"; do usleep 20000; done |
            psql -h db -U shop -d postgres -qAt -v ON_ERROR_STOP=1 2>/dev/null
          sleep 0.2
        done
    environment: {{PGCONNECT_TIMEOUT: 2}}
    stop_signal: SIGKILL
volumes:
  data:
"#
    )
}

fn parse_numbers(text: &str) -> BTreeSet<u64> {
    text.lines().filter_map(|line| line.split_whitespace().last()?.parse().ok()).collect()
}

#[test]
fn a_database_under_load_loses_no_confirmed_row_in_ten_moves() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_disk() });
    cluster.apply(&create_stack(&cluster.import_server("database")));
    let read_confirmed = || parse_numbers(&cluster.run_ok(&["logs", "shop/client"]));
    let wait_for_rows = || {
        let before = read_confirmed().len();
        wait_until("the client stores rows", 120, || read_confirmed().len(), |count| *count > before + 5);
    };
    let mut node = cluster.wait_for_running("shop/db", 1, 60)[0].node.clone();
    for _ in 0..10 {
        wait_for_rows();
        node = if node == "a1" { "a2" } else { "a1" }.to_owned();
        // A node refuses the volume until it has deleted its copy from the previous move. `volume inspect`
        // does not show that.
        let request_move = || cluster.run(&["volume", "move", "shop_data", "--to", &node, "--detach"]);
        let output = wait_until("the previous copy is deleted", 60, request_move, |output| {
            !String::from_utf8_lossy(&output.stderr).contains("is still deleting older data")
        });
        let notes = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && notes.contains("while its tasks run"), "{notes}");
        assert!(notes.contains("getting the image"), "{notes}");
        assert_eq!(cluster.wait_for_running("shop/db", 1, 60)[0].node, node);
    }
    wait_for_rows();
    let confirmed = read_confirmed();
    let query = [
        "exec",
        "shop/db.1",
        "--",
        "psql",
        "-h",
        "/tmp",
        "-U",
        "shop",
        "-d",
        "postgres",
        "-Atc",
        "TABLE orders",
    ];
    let stored = parse_numbers(&cluster.run_ok(&query));
    let lost: Vec<&u64> = confirmed.difference(&stored).collect();
    assert!(lost.is_empty(), "{} of {} confirmed rows are lost: {lost:?}", lost.len(), confirmed.len());
}

#[test]
fn a_request_that_is_repeated_while_the_tasks_stop_gets_the_result_of_the_first() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    // The program ignores the signal, so its stop takes the whole grace period.
    cluster.apply(&format!(
        "name: shop
services:
  db: {{image: '{image}', command: [sleep, 1h], restart: always, stop_grace_period: 15s, volumes: ['data:/data']}}
volumes: {{data: }}
"
    ));
    let to = if cluster.wait_for_running("shop/db", 1, 60)[0].node == "a1" { "a2" } else { "a1" };
    cluster.run_ok(&["exec", "shop/db", "sh", "-c", "echo order >/data/rows"]);
    let contexts = Contexts::in_directory(cluster.path("client").into());
    let context = contexts.load(&contexts.select(None).unwrap()).unwrap();
    let client = Client::new(context.addresses.clone(), context.credentials().unwrap());
    let request = MoveVolumeRequest {
        request_id: request_id(),
        name: "shop_data".to_owned(),
        to: to.to_owned(),
        followers: Vec::new(),
    };
    let moving = cluster.client_host().spawn(async move {
        let send = || {
            client.write(request.clone(), |mut api, request| async move { api.move_volume(request).await })
        };
        let mut first = send().await.unwrap();
        while !first.message().await.unwrap().unwrap().note.starts_with("stopping") {}
        let mut second = send().await.unwrap();
        let mut notes = Vec::new();
        while let Some(progress) = second.message().await.unwrap() {
            notes.push(progress.note);
        }
        notes.join("\n")
    });
    let notes = moving.join().unwrap();
    assert!(!notes.contains("copying"), "{notes}");
    assert_eq!(cluster.wait_for_running("shop/db", 1, 60)[0].node, to);
    assert_eq!(cluster.run_ok(&["exec", "shop/db", "cat", "/data/rows"]).trim(), "order");
}
