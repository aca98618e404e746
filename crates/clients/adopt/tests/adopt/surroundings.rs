//! Units, jobs of cron, processes, own files and connections of a machine, and what the plan says of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde_json::json;
use wharf_adopt::api::Container;
use wharf_adopt::connections::{Lookup, Sockets, find_connections};
use wharf_adopt::surroundings::{Machine, Process, Subject, find_jobs};
use wharf_adopt::{Choices, Host, Survey, layers};

use crate::fixtures::{
    assert_mentions, bare_container, bind_mount, container, host, load_written, plan_named, plan_stack, read,
};

const SECRET: &str = "hunter2";

struct Files(BTreeMap<PathBuf, String>);

impl Machine for Files {
    fn read(&self, path: &Path) -> Option<String> {
        self.0.get(path).cloned()
    }

    fn list(&self, directory: &Path) -> Vec<String> {
        let below = self.0.keys().filter_map(|path| path.strip_prefix(directory).ok()?.iter().next());
        BTreeSet::from_iter(below.map(|name| name.to_string_lossy().into_owned())).into_iter().collect()
    }

    fn is_executable(&self, path: &Path) -> bool {
        self.0.contains_key(path)
    }

    fn resolve(&self, path: &Path) -> PathBuf {
        path.components().collect()
    }

    fn docker_socket(&self) -> &Path {
        Path::new("/run/docker.sock")
    }
}

fn create_shop() -> Host {
    let volume = json!({
        "Type": "volume", "Name": "shop_data", "Source": "/var/lib/docker/volumes/shop_data/_data",
        "Destination": "/data", "RW": true
    });
    host(vec![
        container("shop", "db", json!({"Mounts": [volume]})),
        container("shop", "web", json!({"Mounts": [bind_mount("/srv/shop/uploads", "/uploads")]})),
    ])
}

/// Returns the refusals of a plan, or else its warnings.
fn examine(files: &[(&str, &str)], units: &str, processes: &[Process]) -> String {
    let files = Files(files.iter().map(|(path, text)| (PathBuf::from(path), (*text).to_owned())).collect());
    let mut host = create_shop();
    let subjects = Vec::from_iter(host.containers.iter().map(|container| Subject::new(container, &files)));
    host.surroundings.jobs = find_jobs(&files, processes, units, &subjects);
    assert!(!json!(host.surroundings).to_string().contains(SECRET), "{:?}", host.surroundings);
    let plan = plan_named(&host, &["shop"]);
    match plan.groups.first() {
        Some(group) => group.stacks[0].warnings.join("\n"),
        None => format!("refused: {}", plan.refusals.join("\n")),
    }
}

#[track_caller]
fn check(found: &str, expected: &str, input: &str) {
    let is_right = if expected.is_empty() { found.is_empty() } else { found.contains(expected) };
    let is_refusal = expected.contains("would start") || expected.contains("runs its containers");
    assert!(is_right && found.starts_with("refused") == is_refusal, "{input}\nexpected: {expected}\n{found}");
}

#[test]
fn jobs_of_cron_are_judged_by_what_they_do() {
    let starts = "the cron job in /etc/cron.d/jobs:3 on a1 would start its containers again";
    let old = "will get old data from Docker's volume shop_data";
    let enters = "wharf exec shop/db -- COMMAND";
    for (command, expected) in [
        ("cd /srv/shop && docker compose pull && docker compose up -d", starts),
        ("docker-compose -f $APP/compose.yaml restart web", starts),
        ("flock /run/lock sh -c 'docker compose --project-name=shop start'", starts),
        ("/usr/bin/docker restart shop-db-1 >/dev/null 2>&1", starts),
        ("for name in other shop-db-1; do docker start $name; done", starts),
        (
            "cd /srv/shop; docker compose run --rm web import",
            "would start a second writer of /srv/shop/uploads",
        ),
        ("docker run --rm -v /srv/shop/uploads/new:/in tool", "would start a second writer"),
        ("docker run --rm -e KEY=hunter2 -v shop_data:/data:ro -v $(pwd):/out busybox tar c /data", old),
        ("docker run --mount type=volume,src=shop_data,dst=/data tool", old),
        ("docker run --rm --volumes-from shop-db-1 tool", old),
        ("RESTIC_PASSWORD=hunter2 restic backup /var/lib/docker/volumes", old),
        ("docker exec shop-db-1 mysqldump -phunter2 | gzip >/backup/db.gz", enters),
        ("cd /srv/shop && docker compose exec -T db pg_dump", enters),
        ("cd /srv/shop && docker compose run --rm dump", "uses docker compose run"),
        ("for d in /srv/*/; do cd $d; docker compose up -d; done", "names only when it runs"),
        ("docker run --rm -v /srv/shop/uploads:/in:ro tool", ""),
        ("cd /srv/blog && docker compose up -d", ""),
        ("cd /srv/shop && docker compose logs && echo docker compose up", ""),
        ("cd /srv/shop && notify 'docker compose up has failed'", ""),
        ("docker -H ssh://other restart shop-db-1", ""),
        ("restic backup / --exclude /var/lib/docker", ""),
        ("docker system prune --force # docker start shop-db-1", ""),
    ] {
        let table =
            format!("APP=/srv/shop\n#0 3 * * * root docker start shop-db-1\n0 3 * * * root {command}\n");
        check(&examine(&[("/etc/cron.d/jobs", &table)], "", &[]), expected, command);
    }
}

#[test]
fn scripts_are_followed() {
    let files = [
        ("/etc/passwd", "ann:x:1000:1000::/home/ann:/bin/sh\n"),
        ("/var/spool/cron/crontabs/ann", "@reboot ~/bin/boot\n"),
        ("/home/ann/bin/boot", "#!/bin/sh\n$0\n. /home/ann/settings\nnice \"$DIRECTORY/update.sh\" up\n"),
        ("/home/ann/settings", "export TOKEN=hunter2\nDIRECTORY=/srv/shop\n"),
        ("/srv/shop/update.sh", "cd \"$(dirname \"$0\")\"\nDC='docker compose'\n$DC \\\n  \"$1\" -d\n"),
    ];
    let expected = "crontabs/ann:1 on a1, which calls /srv/shop/update.sh, would start";
    check(&examine(&files, "", &[]), expected, "a table of a user");
    let daily = [("/etc/cron.daily/save", "#!/bin/sh\ncd /var/lib/docker/volumes/shop_data\ntar c .\n")];
    check(&examine(&daily, "", &[]), "the script /etc/cron.daily/save on a1 will get old data", "a script");
}

#[test]
fn units_count_if_they_run_or_will_run() {
    let show = |state: &str| {
        format!(
            "Id=shop.service\nWorkingDirectory=/srv/shop\nEnvironment=KEY=hunter2\n{state}\nExecStart={{ \
             path=/usr/bin/docker ; argv[]=/usr/bin/docker compose up ; ignore_errors=no ; pid=0 }}\n\n\
             Id=shop.timer\nActiveState=active\n"
        )
    };
    for (state, expected, advice) in [
        (
            "SubState=running",
            "the unit shop.service on a1 runs its containers",
            "disable --now shop.service`",
        ),
        ("SubState=exited\nUnitFileState=enabled", "would start", "`systemctl disable shop.service`"),
        ("SubState=dead\nTriggeredBy=shop.timer", "would start", "`systemctl disable --now shop.timer`"),
        ("SubState=exited\nUnitFileState=disabled\nWantedBy=", "", ""),
    ] {
        let found = examine(&[], &show(state), &[]);
        check(&found, expected, state);
        assert!(found.contains(advice), "{found}");
    }
    let of_user = [
        ("/etc/passwd", "ann:x:1000:1000::/srv:/bin/sh\n"),
        ("/var/lib/systemd/linger/ann", ""),
        ("/srv/.config/systemd/user/default.target.wants/shop.service", ""),
        (
            "/srv/.config/systemd/user/shop.service",
            "WorkingDirectory=%h/shop\nExecStart=-docker compose up -d\n",
        ),
    ];
    check(&examine(&of_user, "", &[]), "shop.service of the user ann on a1 would start", "a user's unit");
}

#[test]
fn only_an_attached_process_is_refused() {
    let create = |pid: i32, line: &str| Process {
        pid,
        parent: pid - 1,
        program: "docker".to_owned(),
        words: line.split(' ').map(str::to_owned).collect(),
        variables: vec![("PWD".to_owned(), "/srv/shop".to_owned())],
        ..Process::default()
    };
    let found = examine(&[], "", &[create(7, "docker compose up"), create(8, "docker-compose compose up")]);
    check(&found, "the process 7 (docker) on a1 runs its containers", "Compose");
    assert!(!found.contains("process 8"), "{found}");
    for line in
        ["docker compose up --detach", "docker compose logs -f", "docker -H unix:///other start -a shop-db-1"]
    {
        check(&examine(&[], "", &[create(7, line)]), "", line);
    }
    let open_files = vec!["/var/lib/docker/volumes/shop_data/_data/index.html".into()];
    check(&examine(&[], "", &[Process { open_files, ..create(7, "nginx") }]), "will get old data", "nginx");
}

#[test]
fn a_stopped_writer_that_returns_at_boot_is_refused() {
    let mut host = create_shop();
    let fields = json!({"State": {"Running": false}, "Mounts": [bind_mount("/srv/shop/uploads", "/in")]});
    host.containers.push(read(bare_container("old", fields)));
    assert_mentions(&plan_stack(&host).warnings, "the stopped container old has /srv/shop/uploads too");
    host.containers[2].host_config.restart_policy.name = "always".to_owned();
    assert_mentions(&plan_named(&host, &["shop"]).refusals, "Docker would start old at the next boot");
}

#[test]
fn own_files_are_named_without_caches_and_keep_a_service_on_its_node() {
    let files = [
        ("/app/__pycache__/a.pyc", 9000),
        ("/tmp/upload", 9000),
        ("/secret.key", 32),
        ("/var/lib/app/app.db", 4096),
        ("/var/lib/app/wal/1", 4096),
    ];
    let directories = layers::summarise(files.map(|(path, bytes)| (PathBuf::from(path), Some(bytes))));
    let mut host = create_shop();
    host.surroundings.own_directories.insert("shop-db-1".to_owned(), directories);
    let survey = Survey { hosts: vec![host], cluster_nodes: 2, ..Survey::default() };
    let plan = wharf_adopt::plan(&survey, &Choices::default());
    let stack = &plan.groups[0].stacks[0];
    assert_mentions(
        &stack.warnings,
        "db has files outside of its volumes: /var/lib/app (8KiB), /secret.key (1KiB). ",
    );
    assert_eq!(Vec::from_iter(&stack.own_directories["db"]), ["/secret.key", "/var/lib/app"]);
    assert!(load_written(stack)["services"]["db"]["deploy"].to_string().contains("node.hostname"), "{plan}");
}

#[test]
fn host_gateway_keeps_its_address_if_a_port_is_only_there() {
    let bind = |address: &str| json!({"HostConfig": {"PortBindings": {"5432/tcp": [{"HostIp": address, "HostPort": "5433"}]}}});
    let client = json!({"HostConfig": {"ExtraHosts": ["machine:host-gateway"]}});
    let create = |address: &str| {
        let mut host =
            host(vec![container("shop", "app", client.clone()), container("shop", "db", bind(address))]);
        for (name, subnet) in [("bridge", "172.17.0.0/16"), ("other", "172.18.0.0/16")] {
            host.networks.push(read(json!({
                "Id": name, "Name": name, "Driver": "bridge", "Scope": "local", "Internal": false,
                "IPAM": {"Config": [{"Subnet": subnet}]}
            })));
        }
        host
    };
    let find_hosts =
        |host: &Host| load_written(&plan_stack(host))["services"]["app"]["extra_hosts"].to_string();
    assert!(find_hosts(&create("0.0.0.0")).contains("host-gateway"));
    let mut host = create("172.17.0.1");
    host.surroundings.gateway_ports.insert(5433);
    assert!(find_hosts(&host).contains("172.17.0.1"), "{}", find_hosts(&host));
    assert_mentions(&plan_named(&create("172.18.0.1"), &[]).refusals, "goes with Docker's network other");
}

#[test]
fn connections_are_found_at_either_end() {
    let create = |name: &str, last: u8, hosts: &[&str]| -> Container {
        let endpoint = json!({"IPAddress": format!("10.0.0.{last}"), "Gateway": "10.0.0.1"});
        let fields =
            json!({"NetworkSettings": {"Networks": {"net": endpoint}}, "HostConfig": {"ExtraHosts": hosts}});
        read(bare_container(name, fields))
    };
    let (app, db) = (create("app", 2, &["machine:host-gateway"]), create("db", 3, &[]));
    let parse = |pairs: &[(&str, &str)]| {
        Vec::from_iter(pairs.iter().map(|(own, remote)| (own.parse().unwrap(), remote.parse().unwrap())))
    };
    let of_app = [
        ("10.0.0.2:40000", "172.17.0.1:25"),
        ("10.0.0.2:40001", "192.0.2.7:443"),
        ("10.0.0.2:40002", "10.0.0.3:45000"),
    ];
    let of_db = [("[::ffff:10.0.0.3]:5432", "[::ffff:10.0.0.2]:40003"), ("10.0.0.3:5432", "10.0.0.1:40004")];
    let sockets = [
        Sockets { container: &app, listening: BTreeSet::new(), connected: parse(&of_app) },
        Sockets { container: &db, listening: BTreeSet::from([5432]), connected: parse(&of_db) },
    ];
    let found = find_connections(&sockets, "172.17.0.1".parse().ok());
    let found = Vec::from_iter(found.iter().map(|it| (it.source, it.target, it.address.port(), it.lookup)));
    assert_eq!(found, [("app", None, 25, Lookup::HostGateway), ("app", Some("db"), 5432, Lookup::Name)]);
}
