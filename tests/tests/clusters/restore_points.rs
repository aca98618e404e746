//! An update takes a restore point, and a stack returns to it with its data: by itself after a failed
//! migration, and on request after a later fault.

use wharf_tests::{
    Cluster, Options, import_busybox,
    ledger::{Writer, read_file},
};

/// `app` passes each number to `db`. Its version 2 fails in the middle of its migration, 3 finishes it, and 4
/// fails once somebody has made the file `/uploads/crash`. Version 1 cannot read migrated data.
const STACK: &str = r#"name: wiki
x-base: &base {init: true, restart: always, stop_grace_period: 1s}
services:
  db:
    <<: *base
    image: DB_IMAGE
    command: [sh, -c, 'echo started >>/data/rows; exec httpd -f -p 8000 -h /']
    volumes: ['rows:/data']
    configs: [{source: store, target: /cgi-bin/add, mode: 0755}]
    healthcheck: {test: 'wget -qO- 127.0.0.1:8000/data/rows', start_interval: 200ms, start_period: 20s}
  app:
    <<: *base
    image: APP_IMAGE
    command: [sh, /app.sh]
    depends_on: {db: {condition: service_healthy}}
    ports: ['8000:8000']
    volumes: ['uploads:/uploads']
    configs: [{source: app, target: /app.sh}, {source: forward, target: /cgi-bin/add, mode: 0755}]
    deploy: {update_config: {monitor: MONITOR}, rollback_config: {monitor: 1s}}
volumes: {rows: , uploads: }
configs:
  store:
    content: |
      #!/bin/sh
      echo "$$QUERY_STRING" >>/data/rows && printf 'Content-Type: text/plain\r\n\r\nadded'
  forward:
    content: |
      #!/bin/sh
      printf 'Content-Type: text/plain\r\n\r\n'; wget -qO- "db:8000/cgi-bin/add?$$QUERY_STRING"
  app:
    content: |
      version=$$(cat /etc/version)
      [ -e /uploads/photo ] || { echo original >/uploads/photo; echo kept >/uploads/letter; }
      if [ $$version = 1 ]; then
        grep -qx original /uploads/photo || { echo unknown schema; exit 1; }
      else
        until wget -qO- db:8000/cgi-bin/add?migrated; do sleep 1; done
        echo converted >/uploads/photo; rm -f /uploads/letter
      fi
      [ $$version != 2 ] || { echo the migration has failed; exit 1; }
      [ $$version != 4 ] || [ ! -e /uploads/crash ] || exit 1
      httpd -p 8000 -h /
      until [ $$version = 4 ] && [ -e /uploads/crash ]; do sleep 0.2; done
      exit 1
"#;

struct Wiki {
    cluster: Cluster,
    /// Images of the versions 1 to 4.
    images: [String; 4],
}

impl Wiki {
    /// Returns the command line that applies a version, and judges it for `monitor`.
    fn format_apply(&self, version: usize, monitor: &str) -> String {
        let stack =
            STACK.replace("DB_IMAGE", &self.images[0]).replace("APP_IMAGE", &self.images[version - 1]);
        format!(
            "apply --yes -f {}",
            self.cluster.write_file("stack.yaml", &stack.replace("MONITOR", monitor))
        )
    }

    fn format_address(&self) -> String {
        format!("{}:8000", self.cluster.agent_host(0).address)
    }

    fn read(&self, path: &str) -> String {
        read_file(self.cluster.client_host(), &self.format_address(), path)
    }

    fn read_rows(&self) -> String {
        self.cluster.run_line("exec wiki/db cat /data/rows")
    }

    fn start_writer(&self) -> Writer {
        Writer::start_for_ledger(self.cluster.client_host(), &self.format_address())
    }

    fn add_row(&self, row: &str) {
        assert_eq!(self.read(&format!("/cgi-bin/add?{row}")), "added");
    }

    #[track_caller]
    fn expect_first_version(&self) {
        let files = ["/etc/version", "/uploads/photo", "/uploads/letter"].map(|path| self.read(path));
        assert_eq!(files, ["1\n", "original\n", "kept\n"]);
        assert!(!self.read_rows().contains("migrated"));
    }
}

#[track_caller]
fn expect_parts(text: &str, parts: &[&str]) {
    // Plans are wrapped.
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in: {text}");
    }
}

#[test]
fn a_stack_returns_with_its_data() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let images = ["1", "2", "3", "4"].map(|tag| import_busybox(&cluster, tag));
    let wiki = Wiki { cluster, images };
    let cluster = &wiki.cluster;
    cluster.run_line(&wiki.format_apply(1, "5s"));
    cluster.expect_refusal("rollout undo wiki --with-data --yes", "has no restore point");

    // A failed migration returns by itself, and loses nothing.
    let writer = wiki.start_writer();
    let (_, output) = cluster.run_err(&Vec::from_iter(wiki.format_apply(2, "5s").split(' ')));
    expect_parts(
        &output,
        &[
            "a restore point keeps wiki_rows, wiki_uploads",
            "is rolled back",
            "the migration has failed",
            "no confirmed write is lost",
        ],
    );
    writer.check(|| wiki.read_rows());
    drop(writer);
    wiki.expect_first_version();
    let status = cluster.read_status("wiki");
    expect_parts(&status, &["was rolled back", "The data from before the update is back"]);
    assert!(!status.contains("rollout undo"), "{status}");

    // A good update is taken back later, and so is that return.
    cluster.run_line(&wiki.format_apply(3, "5s"));
    wiki.add_row("later");
    expect_parts(&cluster.run_line("rollout history wiki"), &["RESTORE POINT", "with data"]);
    cluster.expect_refusal("rollout undo wiki", "wharf rollout undo wiki --with-data --to");
    cluster.expect_refusal("rollout undo wiki/app --with-data", "wharf rollout undo wiki --with-data");
    cluster.expect_refusal("rollout undo wiki --with-data", "of writes? Confirm with --yes");
    expect_parts(&cluster.run_line("rollout undo wiki --with-data --yes"), &["sets aside"]);
    wiki.expect_first_version();
    assert!(!wiki.read_rows().contains("later"));
    cluster.run_line("rollout undo wiki --with-data --yes");
    assert_eq!([wiki.read("/etc/version"), wiki.read("/uploads/photo")], ["3\n", "converted\n"]);
    assert!(wiki.read_rows().contains("later"));
    cluster.wait_for_exit("status wiki", 0, &[]);

    // A client has written before this version fails, so only a person may set that aside.
    cluster.run_line(&format!("{} --detach", wiki.format_apply(4, "10m")));
    cluster.wait_for_output("exec wiki/app cat /etc/version", &["4\n"]);
    wiki.add_row("confirmed");
    cluster.run(&["exec", "wiki/app", "touch", "/uploads/crash"]);
    let status = cluster.wait_for_exit("status wiki", 1, &["wharf rollout undo wiki --with-data"]);
    expect_parts(&status, &["clients may have written", "sets aside all later writes"]);
    assert_eq!(status.matches("rollout undo").count(), 1, "{status}");
    assert!(wiki.read_rows().contains("confirmed"));
    cluster.run_line("rollout undo wiki --with-data --yes");
    assert_eq!(wiki.read("/etc/version"), "3\n");
    let rows = wiki.read_rows();
    assert!(rows.contains("later") && !rows.contains("confirmed"), "{rows}");
    cluster.wait_for_exit("status wiki", 0, &[]);

    let update = format!("update wiki/app --image {} --yes --no-restore-point", wiki.images[3]);
    expect_parts(&cluster.run_line(&update), &["no restore point for wiki_rows, wiki_uploads"]);
    assert_eq!(wiki.read("/etc/version"), "4\n");
}

/// Each version of the application appends its number to the rows of a database that `depends_on` omits.
/// Its repository is out of reach, which must not prevent a return.
const BUILT_STACK: &str = r#"name: shop
x-base: &base {init: true, restart: always, stop_signal: SIGKILL, deploy: {update_config: {monitor: 1s}}}
services:
  db: {<<: *base, image: IMAGE, command: [nc, -ll, -p, '5432', -e, sh, -c, 'head -n 1 >>/data/rows'], volumes: ['rows:/data']}
  app:
    <<: *base
    build: ./app
    image: REGISTRY/shop
    command: [sh, -c, 'cat /version >>/cache/starts; exec sleep 1h']
    volumes: ['cache:/cache']
volumes:
  rows: {x-wharf-backup: {repository: /no/such/directory, schedule: '@yearly', secrets: {password: word}}}
  cache: {x-wharf-restore-point: false}
secrets: {word: {file: ./word}}
"#;

#[test]
fn builds_runs_and_removed_stacks_return_with_an_undeclared_database() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let stack = BUILT_STACK.replace("IMAGE", &image).replace("REGISTRY", &cluster.registry_address());
    let file = cluster.write_file("compose.yaml", &stack);
    std::fs::create_dir(cluster.path("app")).unwrap();
    cluster.write_file("word", "word");
    let compose = |words: &str| cluster.run_line(&format!("compose -f {file} {words}"));
    let build = |version: u32| {
        cluster.write_file("app/Dockerfile", &format!("FROM {image}\nRUN echo {version} >/version\n"));
        compose("build");
    };
    let migration = "until nc db 5432 </version; do sleep 1; done";
    let migrate = || cluster.run_ok(&["exec", "shop/app", "sh", "-c", migration]);
    let read =
        || ["db cat /data/rows", "app cat /version"].map(|own| cluster.run_line(&format!("exec shop/{own}")));
    let undo = || cluster.run_line("rollout undo shop --with-data --yes --accept-loss");

    build(1);
    compose("up -d --wait");
    migrate();
    cluster.wait_for_output("volume inspect shop_cache", &["\"is_written\": true"]);
    cluster.wait_for_output("volume inspect shop_rows", &["\"is_written\": true"]);
    build(2);
    for _ in 0..2 {
        cluster.run_ok(&["compose", "-f", &file, "run", "--rm", "app", "sh", "-c", migration]);
    }
    assert_eq!(read(), ["1\n2\n2\n", "1\n"]);
    compose("up -d --wait");
    cluster.expect_refusal("rollout undo shop --with-data --yes", "lacks shop_cache");
    expect_parts(&undo(), &["replaces the data of shop_rows", "writes by db"]);
    assert_eq!(read(), ["1\n", "1\n"]);

    for (version, is_removed) in [(3, false), (4, true)] {
        if is_removed {
            compose("down");
        }
        build(version);
        compose("up -d --wait");
        migrate();
        assert_eq!(read(), [format!("1\n{version}\n"), format!("{version}\n")]);
        undo();
        assert_eq!(read(), ["1\n", "1\n"]);
    }
}

#[test]
fn a_crash_after_a_finished_rollback_is_not_blamed_on_the_data_first() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let first = import_busybox(&cluster, "1");
    let format_apply = |image: &str| {
        let stack = format!(
            "name: shop
services:
  db: {{image: '{first}', command: [sh, -c, 'echo row >>/data/rows; exec sleep 1h'], stop_signal: SIGKILL, volumes: ['rows:/data']}}
  web:
    image: '{image}'
    command: [sh, -c, 'grep -q 1 /etc/version || exit 1; until [ -e /broken ]; do sleep 0.2; done; exit 7']
    restart: always
    stop_signal: SIGKILL
    depends_on: [db]
    deploy: {{replicas: 2, update_config: {{order: start-first}}}}
volumes: {{rows: }}
"
        );
        format!("apply --yes -f {}", cluster.write_file("stack.yaml", &stack))
    };
    cluster.run_line(&format_apply(&first));
    cluster.expect_refusal(&format_apply(&import_busybox(&cluster, "2")), "is rolled back");
    cluster.run_line("exec shop/web touch /broken");
    let status =
        cluster.wait_for_exit("status shop", 1, &["shop/web keeps failing", "Only if the log shows"]);
    let failure = status.split_once("shop/web keeps failing").unwrap().1;
    assert!(failure.find("wharf logs").unwrap() < failure.find("--with-data").unwrap(), "{status}");

    // The stack continues its releases, and the failure among them is not that of this command.
    cluster.run_line("down shop --yes");
    cluster.run_line(&format_apply(&first));
    expect_parts(&cluster.run_line("rollout history shop"), &["rolled back", "down"]);
}

#[test]
fn a_version_that_fails_soon_after_a_long_migration_is_not_good() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let create_stack = |tag: &str| {
        format!(
            "name: shop
services:
  db:
    image: {}
    command: [sh, -c, 'echo row >>/data/rows; grep -q 2 /etc/version || exec httpd -f -p 80;
      sleep 7; httpd -p 80; sleep 2; exit 1']
    restart: always
    stop_signal: SIGKILL
    ports: ['8000:80']
    volumes: ['rows:/data']
volumes: {{rows: }}
",
            import_busybox(&cluster, tag)
        )
    };
    cluster.apply(&create_stack("1"));
    let file = cluster.write_file("update.yaml", &create_stack("2"));
    let (_, output) = cluster.run_err(&["apply", "--yes", "-f", &file]);
    expect_parts(&output, &["wharf rollout undo shop --with-data"]);
}
