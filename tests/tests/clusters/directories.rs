//! Tests with real programs that a relative path is one directory for a stack. Where two agents share the
//! machine, no node uses a path of the client, which has its own network namespace.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use crate::project_files::{Project, assert_contains, run_in};
use wharf_tests::{Cluster, GitServer, Options, import_busybox, wait_until};

const DATABASE: &str = r#"name: shop
services:
  db:
    image: $IMAGE
    command:
      - sh
      - -ec
      - |
        if [ ! -e /pg/PG_VERSION ]; then
          initdb --username=shop --auth=trust --no-locale --no-sync --wal-segsize=1 /pg
          postgres --single -D /pg postgres </initdb/schema.sql
          rm -r /pg/base/[14]
        fi
        exec postgres -D /pg -k /tmp
    user: nobody
    stop_signal: SIGINT
    stop_grace_period: 60s
    volumes: [./initdb:/initdb, ./pgdata:/pg]
    deploy: {update_config: {monitor: 1s}}
"#;
const SCHEMA: &str = "CREATE TABLE orders (name text)\n";

/// Two services with the whole project and its database, and nginx with a directory that one of them writes.
const NOTES: &str = r"name: notes
x-base: &base {image: $IMAGE, command: [sleep, '1000000'], init: true, deploy: {update_config: {monitor: 1s}}}
services:
  app: {<<: *base, user: nobody, volumes: ['.:/app']}
  worker: {<<: *base, user: nobody, volumes: ['.:/app', './public:/out']}
  web: {<<: *base, command: [nginx, -c, /nginx.conf], volumes: ['./public:/www:ro', './nginx.conf:/nginx.conf:ro']}
";

/// Replicas with mounts that lack `:ro`.
const SITE: &str = r"name: site
services:
  web:
    image: $IMAGE
    command: [nginx, -c, /nginx.conf]
    volumes: ['./public:/www', './nginx.conf:/nginx.conf']
    deploy: {replicas: 2, update_config: {monitor: 1s}}
volumes:
  dir.public: {labels: {team: editors}}
";

const LARGE: &str = r"name: large
services:
  app:
    image: $IMAGE
    command: [sleep, '1000000']
    init: true
    volumes: ['./app:/app', './videos:/videos:ro']
    deploy: {update_config: {monitor: 1s}}
";

/// Copy of a directory with backups, and another volume within it.
const NESTED: &str = r"name: shop
services:
  app: {image: $IMAGE, command: [sleep, '1000000'], init: true, volumes: ['./data:/data', './data/db:/db']}
volumes:
  dir.data: {labels: {copy: 'yes'}, x-wharf-backup: {repository: REPOSITORY, secrets: {password: word}}}
secrets: {word: {file: ./password}}
";

const MIGRATED: &str = r"name: blog
services:
  migrate:
    image: $IMAGE
    command: [sh, /app/migrate]
    restart: 'no'
    volumes: ['./app:/app']
    deploy: {update_config: {failure_action: pause}}
  web:
    image: $IMAGE
    command: [sleep, '1000000']
    init: true
    volumes: ['./app:/app']
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 1s}}
# With settings, the volume is a copy even on the machine of its node.
volumes:
  dir.app: {labels: {team: editors}}
";

/// Existing database, and a path within it.
const LOCAL: &str = r"name: local
services:
  db: {image: $IMAGE, command: [sleep, '1000000'], init: true, volumes: ['./pgdata:/pg', './pgdata/base:/base:ro']}
";

const NGINX: &str = "daemon off; user root; pid /tmp/pid; error_log /dev/stderr; events {}
http {
    access_log off;
    client_body_temp_path /tmp/1; proxy_temp_path /tmp/2; fastcgi_temp_path /tmp/3; uwsgi_temp_path /tmp/4; scgi_temp_path /tmp/5;
    server { listen 8080; root /www; }
}
";

/// Adds its arguments to a database, and prints its version and all rows.
const PROGRAM: &str = "import sqlite3, sys
with sqlite3.connect('/app/db.sqlite3') as db:
    db.execute('CREATE TABLE IF NOT EXISTS notes (text)')
    db.executemany('INSERT INTO notes VALUES (?)', [[text] for text in sys.argv[1:]])
    print('VERSION', *[row[0] for row in db.execute('SELECT * FROM notes')])
";

#[test]
fn a_relative_path_is_one_directory_for_real_programs() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let database = cluster.import_server("database");
    let web = cluster.import_server("web");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let shop = Project::create(&cluster, "shop", &database);
            let old = Project::create(&cluster, "old", &database);
            check_database(&shop, &database, &old.directory.join("pgdata"));
            check_upload(&cluster, &old);
        });
        scope.spawn(|| check_shared_files(&cluster, &Project::create(&cluster, "notes", &web)));
        check_unwritten_files(&cluster, &Project::create(&cluster, "site", &web));
        check_large_files(&cluster, &Project::create(&cluster, "large", &web));
    });
}

/// Runs a script in a task until it succeeds, because its server may still be starting.
fn run_when_ready(cluster: &Cluster, task: &str, script: &str) -> String {
    let run = || cluster.run(&["exec", task, "--", "sh", "-c", script]);
    String::from_utf8(wait_until(script, 180, run, |output| output.status.success()).stdout).unwrap()
}

fn query(cluster: &Cluster, task: &str, statement: &str) -> String {
    run_when_ready(cluster, task, &format!("psql -h /tmp -U shop -d postgres -Atc \"{statement}\""))
}

fn list_nodes(cluster: &Cluster, service: &str) -> BTreeSet<String> {
    cluster.running_tasks(service).into_iter().map(|task| task.node).collect()
}

/// The data stays the same with another name of the service, on another node, and from Git. At the end,
/// `copy` gets it.
fn check_database(shop: &Project<'_>, image: &str, copy: &Path) {
    let cluster = shop.cluster;
    shop.write("compose.yaml", DATABASE);
    shop.write("initdb/schema.sql", SCHEMA);
    assert_contains(&shop.apply(&[]), &["./pgdata is in volume shop_dir.pgdata"]);
    query(cluster, "shop/db.1", "INSERT INTO orders VALUES ('tea')");
    assert!(!shop.directory.join("pgdata").exists());

    let other = if list_nodes(cluster, "shop/db").contains("a1") { "a2" } else { "a1" };
    cluster.run_ok(&["volume", "move", "shop_dir.pgdata", "--to", other, "--detach"]);
    assert_eq!(cluster.wait_for_running("shop/db", 1, 120)[0].node, other);

    let server = GitServer::start(cluster);
    let repository = server.create("shop");
    let renamed = DATABASE.replace("  db:", "  store:").replace("$IMAGE", image);
    repository.commit(&[("compose.yaml", &renamed), ("initdb/schema.sql", SCHEMA)]);
    cluster.run_line(&format!(
        "source add shop {} --token-file {}",
        server.http_url("shop"),
        server.token_file()
    ));
    assert_eq!(query(cluster, "shop/store.1", "TABLE orders"), "tea\n");

    let large = "x".repeat(11 << 20);
    repository.commit(&[("compose.yaml", &renamed.replace("./initdb:", "./large:")), ("large/file", &large)]);
    cluster.expect_refusal("source deploy shop", "10 MiB");
    cluster.run_line("source rm shop");
    cluster.run_line("down shop --yes");

    let content =
        cluster.agent_dirs(usize::from(other == "a2")).1.join("volumes/shop_dir.pgdata/_data/content");
    let copied = Command::new("cp").arg("-a").arg(content).arg(copy).status();
    assert!(copied.unwrap().success());
    cluster.run_line("volume rm shop_dir.pgdata --yes");
}

/// A database that the client has comes along once.
fn check_upload(cluster: &Cluster, old: &Project<'_>) {
    old.write("compose.yaml", &DATABASE.replace("name: shop", "name: old"));
    assert_contains(&old.apply(&[]), &["./pgdata is uploaded once"]);
    query(cluster, "old/db.1", "INSERT INTO orders VALUES ('rice')");
    assert_contains(&old.apply(&[]), &["Nothing changes.", "No file of this machine reaches it"]);
    cluster.run_line("restart old/db");
    assert_eq!(query(cluster, "old/db.1", "TABLE orders"), "tea\nrice\n");
    old.write("compose.yaml", &DATABASE.replace("name: shop", "name: old").replace("./pgdata", "./other"));
    let plan = cluster.run_ok(&["plan", "-f", &old.file()]);
    assert_contains(
        &plan,
        &["stays behind in volume old_dir.pgdata", "to keep the data, mount ./pgdata there"],
    );

    // The same directory has another relative path now.
    old.write("deploy/compose.yaml", &DATABASE.replace("name: shop", "name: old").replace("./", "../"));
    fs::copy(old.directory.join(".env"), old.directory.join("deploy/.env")).unwrap();
    let moved = old.directory.join("deploy/compose.yaml");
    let plan_moved = format!("plan -f {}", moved.display());
    cluster.expect_refusal(&plan_moved, "the Compose file has moved");
    cluster.run_line("down old --yes");
    cluster.expect_refusal(&plan_moved, "the Compose file has moved");
}

/// Services see what the others write. New code arrives beside the data, and a rollback leaves the data.
fn check_shared_files(cluster: &Cluster, notes: &Project<'_>) {
    let add_note = |task, text| run_in(cluster, task, &format!("python3.11 /app/main.py {text}"));
    for (path, text) in
        [("compose.yaml", NOTES), ("nginx.conf", NGINX), ("main.py", PROGRAM), ("settings", "1")]
    {
        notes.write(path, text);
    }
    notes.apply(&[]);
    add_note("notes/app.1", "one");
    assert_eq!(add_note("notes/worker.1", "two"), "VERSION one two\n");
    run_in(cluster, "notes/worker.1", "printf a >/out/a; printf mine >/app/settings");
    run_in(cluster, "notes/app.1", "printf b >/app/public/b");
    assert_eq!(
        run_when_ready(cluster, "notes/web.1", "wget -qO- http://127.0.0.1:8080/a && cat /www/b"),
        "ab"
    );

    notes.write("main.py", &PROGRAM.replace("VERSION", "NEW"));
    notes.write("settings", "2");
    cluster.expect_refusal(&format!("apply --yes -f {}", notes.file()), "have changed ./settings;");
    assert_eq!(add_note("notes/app.1", ""), "VERSION one two\n");
    let read_status = || cluster.read_status("notes");
    wait_until("the conflict is listed", 60, read_status, |text| text.contains("have changed ./settings"));
    cluster.run_line("volume resolve notes_project.dir --keep container");
    assert_contains(&notes.apply(&[]), &["./main.py: changed"]);
    assert_eq!(add_note("notes/app.1", "three"), "NEW one two three\n");
    assert_eq!(run_in(cluster, "notes/app.1", "cat /app/settings"), "mine");

    cluster.run_line("rollout undo notes/app");
    assert_eq!(add_note("notes/app.1", ""), "VERSION one two three\n");

    let other = if list_nodes(cluster, "notes/app").contains("a1") { "a2" } else { "a1" };
    check_nested_move(notes, other);

    let created = cluster.run_line("volume snapshot notes_project.dir --name before");
    assert_contains(&created, &["of notes_project.dir, notes_dir.public"]);
    add_note("notes/app.1", "four");
    cluster.run_line("volume restore notes_project.dir --snapshot before --yes");
    assert!(run_when_ready(cluster, "notes/app.1", "python3.11 /app/main.py").ends_with(" one two three\n"));

    // A directory that was unwritten at the time of a snapshot lacks it.
    cluster.run_line("volume snapshot notes_dir.public --name part");
    let restored = cluster.run_line("volume restore --stack notes --snapshot part --yes --detach");
    assert_contains(&restored, &["restored notes_dir.public from"]);
}

/// Volumes within one another move together, or not at all. If they are apart, the same command continues.
fn check_nested_move(notes: &Project<'_>, other: &str) {
    let cluster = notes.cluster;
    let read_node = |name: &str| {
        let volumes: serde_json::Value =
            serde_json::from_str(&cluster.run_line(&format!("volume inspect {name}"))).unwrap();
        volumes[0]["homes"][0]["node"].as_str().unwrap().to_owned()
    };
    let first = read_node("notes_dir.public");
    let line = format!("volume move notes_dir.public --to {other}");

    // The outer volume is the second to move, and finds other data in its place.
    let stray = cluster.agent_dirs(usize::from(other == "a2")).1.join("volumes/notes_project.dir/_data");
    fs::create_dir_all(&stray).unwrap();
    fs::write(stray.join("file"), "stray").unwrap();
    let read_volume = || cluster.run_line("volume inspect notes_project.dir");
    wait_until("the node reports it", 60, read_volume, |text| text.contains(&format!("\"{other}\"")));
    cluster.expect_refusal(&line, "moving volume notes_dir.public back");
    assert_eq!(["notes_dir.public", "notes_project.dir"].map(read_node), [first.clone(), first]);
    cluster.run_line(&format!("volume rm notes_project.dir --node {other} --yes"));

    // Without services, a volume moves alone. The node first has to delete its earlier copy.
    cluster.run_line("down notes --yes");
    wait_until(
        "the inner volume moves",
        120,
        || cluster.run(&Vec::from_iter(line.split(' '))),
        |output| output.status.success(),
    );
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &notes.file()]);
    let read_status = || cluster.read_status("notes");
    let remedy = format!("wharf volume move notes_project.dir --to {other}");
    wait_until("the move is advised", 120, read_status, |text| text.contains(&remedy));
    cluster.run_line(&line);
    assert_eq!(["notes_dir.public", "notes_project.dir"].map(read_node), [other, other]);
    assert_eq!(cluster.wait_for_running("notes/app", 1, 120)[0].node, other);
}

/// Code arrives beside a database that is too large to travel. So do large files that are only read.
fn check_large_files(cluster: &Cluster, large: &Project<'_>) {
    let size = 11 << 20;
    for (path, text) in
        [("compose.yaml", LARGE), ("app/main.py", "1"), ("app/old.py", ""), ("app/app.db", "seed")]
    {
        large.write(path, text);
    }
    large.write("videos/first", &"v".repeat(size));
    large.write("videos/index", "1");
    assert_contains(&large.apply(&[]), &["./videos is uploaded once"]);
    assert_eq!(run_in(cluster, "large/app.1", "wc -c </videos/first; touch /app/log"), format!("{size}\n"));

    // The database has travelled while it was small, and stays.
    large.write("app/app.db", &"d".repeat(size));
    large.write("app/main.py", "2");
    let plan = large.apply(&[]);
    assert_contains(&plan, &["./app/main.py: changed", "do not reach it: app.db"]);
    assert!(!plan.contains("removed"), "{plan}");
    assert_eq!(run_in(cluster, "large/app.1", "cat /app/main.py /app/app.db"), "2seed");
    fs::remove_file(large.directory.join("app/old.py")).unwrap();
    large.apply(&[]);
    assert_eq!(run_in(cluster, "large/app.1", "echo /app/*"), "/app/app.db /app/log /app/main.py\n");

    // The uploaded files become few enough to travel. No rollback could restore them, so they stay.
    fs::remove_file(large.directory.join("videos/first")).unwrap();
    large.write("videos/index", "2");
    cluster.expect_refusal(&format!("apply --yes -f {}", large.file()), "have changed ./videos/index;");
    cluster.run_line("volume resolve large_dir.videos --keep container");
    assert_contains(&large.apply(&[]), &["./videos (index) is merged", "uploaded once or that containers"]);
    assert_eq!(
        run_in(cluster, "large/app.1", "cat /videos/index; wc -c </videos/first"),
        format!("1{size}\n")
    );

    // A new stack begins with the database.
    assert_contains(&large.apply_as("second"), &["reach it, except those of app.db"]);
    large.write("app/main.py", "3");
    large.apply_as("second");
    assert_eq!(run_in(cluster, "second/app.1", "cat /app/main.py; wc -c </app/app.db"), format!("3{size}\n"));
    assert!(!cluster.run_line("volume inspect second_dir.app").contains("main.py"), "it is no conflict");
}

#[test]
fn a_backup_has_inner_volumes_and_data_of_the_node_is_used_in_place() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let shop = Project::create(&cluster, "shop", &image);
    let repository = cluster.path("repository");
    fs::create_dir(&repository).unwrap();
    shop.write("password", "word");
    shop.write("compose.yaml", &NESTED.replace("REPOSITORY", &repository));
    shop.apply(&[]);
    run_in(&cluster, "shop/app.1", "printf rows >/data/db/table");
    assert_contains(&cluster.run_line("volume backup shop_dir.data"), &["of shop_dir.data--db"]);
    run_in(&cluster, "shop/app.1", "rm /data/db/table");
    cluster.run_line("volume restore shop_dir.data --backup latest --yes");
    assert_eq!(run_when_ready(&cluster, "shop/app.1", "cat /db/table"), "rows");

    // A path that is added later stays a part of the volume around it.
    let added = NESTED.replace("./data/db:", "./data/new:").replace("dir.data:", "dir.data--new:");
    shop.write("compose.yaml", &added.replace("REPOSITORY", &repository));
    cluster.expect_refusal(&format!("plan -f {}", shop.file()), "is a part of volume shop_dir.data");
    check_failed_migration(&cluster, &Project::create(&cluster, "blog", &image));
    check_data_in_place(&cluster, &Project::create(&cluster, "local", &image));
    check_command_after_restart(&mut cluster, &image);
}

/// The leader fails between the commands before and after a copy. The next one runs the second command.
fn check_command_after_restart(cluster: &mut Cluster, image: &str) {
    cluster.apply(&format!(
        "name: hooks
services:
  db:
    image: {image}
    command: [sleep, '1000000']
    init: true
    volumes: ['data:/data']
    labels:
      wharf.backup.before: touch /data/dump; sleep 60
      wharf.backup.after: rm /data/dump
volumes: {{data: {{}}}}
"
    ));
    let dump = cluster.agent_dirs(0).1.join("volumes/hooks_data/_data/dump");
    let mut client = cluster.client_command(&["volume", "snapshot", "hooks_data"]).spawn().unwrap();
    wait_until("the first command runs", 60, || dump.exists(), |exists| *exists);
    cluster.kill_controller(0);
    assert!(!client.wait().unwrap().success());
    cluster.start_controller(0);
    wait_until("the second command has run", 90, || dump.exists(), |exists| !exists);
}

/// A job brings its files into a shared directory only while it runs.
fn check_failed_migration(cluster: &Cluster, blog: &Project<'_>) {
    blog.write("compose.yaml", MIGRATED);
    blog.write("app/migrate", "true");
    blog.apply(&[]);
    blog.write("app/migrate", "false");
    cluster.run_err(&["apply", "--yes", "-f", &blog.file()]);
    let read = || run_when_ready(cluster, "blog/web.1", "cat /app/migrate");
    wait_until("the running task has its files again", 60, read, |text| text == "true");
}

/// The client runs on the machine of the only node, so its database is used where it is. That needs a permit.
fn check_data_in_place(cluster: &Cluster, local: &Project<'_>) {
    local.write("compose.yaml", LOCAL);
    local.write("pgdata/PG_VERSION", "15");
    local.write("pgdata/base/table", "tea");
    let context = cluster.path("anna.json");
    cluster.run_ok(&["user", "add", "anna", "--role", "deploy:local", "--context-file", &context]);
    cluster.run_ok(&["context", "add", &context, "--name", "anna"]);
    let plan = cluster.run_ok(&["--context", "anna", "plan", "-f", &local.file()]);
    assert_contains(&plan, &["./pgdata is uploaded once"]);

    assert_contains(&local.apply(&[]), &["./pgdata is used in place"]);
    run_in(cluster, "local/db.1", "printf ' rice' >>/pg/base/table");
    assert_eq!(run_in(cluster, "local/db.1", "cat /base/table"), "tea rice");
    assert_contains(&local.apply(&[]), &["Nothing changes."]);
    let plan = cluster.run_ok(&["plan", "-p", "second", "-f", &local.file()]);
    assert_contains(&plan, &["./pgdata is uploaded once"]);

    check_copies_in_place(cluster, local);

    // A directory that is added around it is copied with it.
    local.write("compose.yaml", &LOCAL.replace("'./pgdata/base:/base:ro'", "'.:/all'"));
    local.apply(&[]);
    run_in(cluster, "local/db.1", "printf new >/all/new");
    let snapshot = || cluster.run(&["volume", "snapshot", "local_project.dir"]);
    let has_both = |output: &std::process::Output| {
        String::from_utf8_lossy(&output.stdout).contains("of local_project.dir, local_dir.pgdata")
    };
    wait_until("the write is known", 60, snapshot, has_both);

    // Another copy of the project, which lacks the data, gets the same directory.
    cluster.run_line("down local --yes");
    let checkout = Project::create(cluster, "checkout", "unused");
    fs::copy(local.directory.join(".env"), checkout.directory.join(".env")).unwrap();
    checkout.write("compose.yaml", LOCAL);
    checkout.apply(&[]);
    assert_eq!(run_in(cluster, "local/db.1", "cat /pg/base/table"), "tea rice");

    // The volume follows the directory if that has moved.
    let [earlier, moved] = [&local.directory, &checkout.directory].map(|project| project.join("pgdata"));
    fs::rename(&earlier, &moved).unwrap();
    assert_contains(&checkout.apply(&[]), &[&format!("is used in place, in {} of", moved.display())]);
    cluster.run_line("restart local/db");
    assert_eq!(run_when_ready(cluster, "local/db.1", "cat /pg/base/table"), "tea rice");

    cluster.run_line("down local --yes");
    fs::rename(&moved, &earlier).unwrap();
    let plan = cluster.run_ok(&["plan", "-p", "renamed", "-f", &local.file()]);
    assert_contains(&plan, &["./pgdata is used in place"]);
    cluster.run_line("volume rm local_dir.pgdata --yes");
    let volume = cluster.agent_dirs(0).1.join("volumes/local_dir.pgdata");
    wait_until("the node removes the volume", 60, || volume.exists(), |exists| !exists);
    assert_eq!(fs::read_to_string(local.directory.join("pgdata/base/table")).unwrap(), "tea rice");
}

/// A directory that is used in place gets its files back, and stays the same directory.
fn check_copies_in_place(cluster: &Cluster, local: &Project<'_>) {
    use std::os::unix::fs::MetadataExt;
    let status = cluster.run(&["status", "local"]);
    assert_contains(&String::from_utf8_lossy(&status.stderr), &["no backup of volume local_dir.pgdata"]);
    let repository = cluster.path("repository");
    let settings = format!(
        "volumes: {{dir.pgdata: {{x-wharf-backup: {{repository: {repository}, secrets: {{password: word}}}}}}}}\n\
         secrets: {{word: {{file: ./password}}}}\n"
    );
    local.write("password", "word");
    local.write("compose.yaml", &format!("{LOCAL}{settings}"));
    local.apply(&[]);
    let (_, refusal) = cluster.run_err(&["--context", "anna", "volume", "snapshot", "local_dir.pgdata"]);
    assert_contains(&refusal, &["wharf permit add local bind:"]);
    cluster.run_line("volume backup local_dir.pgdata");

    let directory = local.directory.join("pgdata");
    let inode = fs::metadata(&directory).unwrap().ino();
    run_in(cluster, "local/db.1", "printf lost >/pg/base/table; printf new >/pg/later");
    cluster.run_line("volume restore local_dir.pgdata --backup latest --yes");
    assert_eq!(run_when_ready(cluster, "local/db.1", "cat /base/table"), "tea rice");
    assert_eq!(fs::metadata(&directory).unwrap().ino(), inode);
    assert!(!directory.join("later").exists());
    let snapshot = cluster.run_line("volume snapshots local_dir.pgdata -o name");
    let previous = cluster.path("previous");
    cluster.run_line(&format!("cp --snapshot {} local_dir.pgdata:/later {previous}", snapshot.trim()));
    assert_eq!(fs::read_to_string(previous).unwrap(), "new");

    // A new machine would lack the directory, too.
    cluster.run_line("scale local/db=0");
    fs::remove_dir_all(&directory).unwrap();
    cluster.run_line("volume restore local_dir.pgdata --backup latest --yes");
    cluster.run_line("scale local/db=1");
    assert_eq!(run_when_ready(cluster, "local/db.1", "cat /base/table"), "tea rice");
}

/// Replicas that can write to a directory share one copy of it, even before the first write.
fn check_unwritten_files(cluster: &Cluster, site: &Project<'_>) {
    for (path, text) in [("compose.yaml", SITE), ("nginx.conf", NGINX), ("public/index.html", "hello")] {
        site.write(path, text);
    }
    assert_contains(&site.apply(&[]), &["is in volume site_dir."]);
    assert_eq!(list_nodes(cluster, "site/web").len(), 1);
    let read_tag = |task| run_when_ready(cluster, task, "wget -SO- http://127.0.0.1:8080/ 2>&1 | grep ETag");
    assert_eq!(read_tag("site/web.1"), read_tag("site/web.2"));
    assert_contains(&cluster.run_line("volume ls"), &["site_dir.public", "unwritten"]);
    assert_contains(&cluster.run_line("volume inspect site_dir.public"), &["editors"]);

    run_in(cluster, "site/web.1", "printf new >/www/new");
    assert_eq!(run_when_ready(cluster, "site/web.2", "cat /www/new"), "new");

    let canary = SITE.replace("replicas: 2,", "replicas: 2, x-wharf-canary: 10%,");
    site.write(
        "compose.yaml",
        &canary.replace("    deploy:", "    x-wharf-route: site.example.org:8080\n    deploy:"),
    );
    site.write("public/index.html", "changed");
    assert_contains(
        &cluster.run_ok(&["plan", "-f", &site.file()]),
        &["new files of ./public before the promotion"],
    );
}
