//! Types the commands of the manual's tutorials into a terminal, as a new user would.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

use std::{fs, path::PathBuf, process::Command};
use wharf_tests::{Cluster, Host, Options, Process, Terminal, wait_until};

/// Questions of the commands, and the prompt of a container's shell, with what the user types then.
const ANSWERS: [(&str, &str); 2] = [("[y/N] ", "y\n"), ("/ # ", "exit\n")];

/// Stands for the official image, with the same program, port and directory.
const NGINX: &str = r#"FROM web:1
COPY <<"EOF" /etc/nginx/nginx.conf
daemon off;
user root;
events {}
http { access_log /dev/stdout; server { listen 80; root /usr/share/nginx/html; } }
EOF
RUN mkdir -p /usr/share/nginx/html /var/lib/nginx /var/log/nginx /run && echo Welcome >/usr/share/nginx/html/index.html
CMD ["nginx"]
"#;

/// Stands for the official image, with the same program, directory and variable.
const POSTGRES: &str = r#"FROM database:1
COPY <<"EOF" /start
data=/var/lib/postgresql/data/db
if [ ! -e $data ]; then
  rm -rf $data.new
  initdb --username=postgres --pwfile="$POSTGRES_PASSWORD_FILE" --auth-local=trust --auth-host=md5 --no-locale --no-sync $data.new
  echo "host all all all md5" >>$data.new/pg_hba.conf
  mv $data.new $data
fi
exec postgres -D $data -h '*' -k /tmp
EOF
ENV PGHOST=/tmp
USER nobody
WORKDIR /var/lib/postgresql/data
STOPSIGNAL SIGINT
CMD ["sh", "-e", "/start"]
"#;

/// Reader of a page, with a directory and a shell on the client's host.
struct Reader<'a> {
    cluster: &'a Cluster,
    page: String,
    directory: PathBuf,
}

impl<'a> Reader<'a> {
    /// Opens a page, in which the second text of each pair replaces the first.
    fn open(cluster: &'a Cluster, name: &str, replacements: &[(&str, &str)]) -> Self {
        let mut page = fs::read_to_string(format!("{}/../docs/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        for (text, replacement) in replacements {
            assert!(page.contains(text), "{name} no longer contains {text}");
            page = page.replace(text, replacement);
        }
        let directory = PathBuf::from(cluster.path("reader"));
        fs::create_dir(&directory).unwrap();
        Reader { cluster, page, directory }
    }

    /// Saves the files of a section, and runs its commands. Returns what they have printed.
    fn follow(&self, heading: &str) -> String {
        let (_, rest) = self.page.split_once(&format!("\n## {heading}\n")).expect(heading);
        let section = rest.split("\n## ").next().unwrap().replace("|\n    ", "|");
        let mut lines = section.lines();
        let mut file_name = "";
        let mut printed = String::new();
        while let Some(line) = lines.next() {
            if line == "```yaml" {
                let content: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
                fs::write(self.directory.join(file_name), content.join("\n")).unwrap();
            } else if let Some(command) = line.strip_prefix("    $ ") {
                printed += &self.run(command);
                // The rest of the block is an example of its output.
                lines.by_ref().find(|line| line.is_empty());
            } else if line.starts_with("    ") {
                printed += &self.run(line.trim());
            } else if let Some(name) = line.strip_prefix('`').and_then(|line| line.strip_suffix("`:")) {
                file_name = name;
            }
        }
        printed
    }

    /// Runs a command, which must succeed, and returns what it has printed.
    fn run(&self, line: &str) -> String {
        let mut terminal =
            Terminal::start(self.create_shell(&format!("{line}\necho \"[exit $?]\"")), 50, 200);
        let mut is_answered = false;
        let read = || {
            let screen = terminal.screen();
            if let Some((_, answer)) =
                ANSWERS.iter().find(|(prompt, _)| !is_answered && screen.contains(prompt))
            {
                terminal.send_keys(answer.as_bytes());
                is_answered = true;
            }
            screen
        };
        let screen =
            wait_until(line, 300, read, |screen| screen.contains("[exit ") && screen.ends_with("]\r\n"));
        assert!(screen.ends_with("[exit 0]\r\n"), "{line}\n{screen}");
        screen
    }

    /// Returns a shell with the program `wharf`.
    fn create_shell(&self, script: &str) -> Command {
        let wharf = self.cluster.client_command(&[]);
        let mut shell = self.cluster.client_host().command("bash");
        let program = PathBuf::from(wharf.get_args().last().unwrap());
        let path = format!("{}:{}", program.parent().unwrap().display(), std::env::var("PATH").unwrap());
        shell.envs(wharf.get_envs().filter_map(|(name, value)| Some((name, value?))));
        shell.args(["-o", "pipefail", "-c", script]).env("PATH", path).current_dir(&self.directory);
        shell
    }
}

/// Starts a cluster that has the images of the pages.
fn start_cluster(options: Options) -> Cluster {
    let cluster = Cluster::start_with(options);
    // So no name of an image means Docker Hub.
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--default"]);
    cluster.import_servers();
    build_image(&cluster, "nginx:1.27-alpine", NGINX);
    build_image(&cluster, "nginx:1.28-alpine", &format!("{NGINX}ENV VERSION=1.28"));
    build_image(&cluster, "postgres:17", POSTGRES);
    cluster
}

fn build_image(cluster: &Cluster, name: &str, dockerfile: &str) {
    let output = cluster.run_with_input(&["build", "-t", name, "-"], dockerfile.as_bytes());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn assert_contains(printed: &str, expected: &str) {
    assert!(printed.contains(expected), "{expected} is missing in {printed}");
}

/// Checks "The default restart policy" in docs/compose.md.
fn check_default_restart_policy(reader: &Reader) {
    let apply = |deploy: &str| {
        let service = "image: 'web:1', command: [sleep, '1000'], init: true";
        let file = format!("services: {{seed: {{{service}}}, app: {{{service}, deploy: {{{deploy}}}}}}}");
        fs::write(reader.directory.join("policy.yaml"), file).unwrap();
        reader.run("wharf apply --yes --detach -p policy -f policy.yaml")
    };
    let priority = "placement: {x-wharf-priority: 1}";
    assert_contains(&apply(priority), "it is not started again");
    assert_contains(&apply(&format!("{priority}, replicas: 1")), "it now also restarts after exit code 0");
    // The stack is now as an older client would have created it from the first file.
    assert_contains(&apply(priority), "Nothing changes");
    reader.run("wharf rm policy");
}

/// Starts `sshd` with a user `saver`. This machine's own users and its directory `/run` stay as they are.
const START_SFTP: &str = r#"
ssh-keygen -q -t ed25519 -N '' -f host_key
printf 'saver:*:0:0::%s:/bin/sh\nsshd:*:100:65534::/run/sshd:/bin/false\n' "$PWD" > passwd
mount --bind passwd /etc/passwd && mount -t tmpfs none /run && mkdir -m 755 /run/sshd || exit
exec "$0" -D -e -r -f /dev/null -h "$PWD/host_key" -o PidFile=none -o StrictModes=no -o PermitRootLogin=yes \
    -o PasswordAuthentication=no -o "AuthorizedKeysFile=$PWD/authorized_keys" -o 'Subsystem=sftp internal-sftp'
"#;

/// Starts another machine with SFTP, on which the user's home is `directory`.
fn start_file_server(cluster: &Cluster, directory: &str) -> (Host, Process) {
    fs::create_dir(directory).unwrap();
    let host = cluster.add_host("files", 62);
    let sshd = format!("{}/../target/ssh-server/sshd", env!("CARGO_MANIFEST_DIR"));
    let mut command = host.command("unshare");
    command.args(["--mount", "sh", "-c", START_SFTP, &sshd]).current_dir(directory).env("PWD", directory);
    let log = cluster.path("sshd.log");
    let server = Process::spawn(command, log.as_ref());
    let read_log = || fs::read_to_string(&log).unwrap_or_default();
    wait_until("the file server listens", 30, read_log, |text| text.contains("listening"));
    (host, server)
}

/// `tools/scripts/test-machines` types the first step, which needs a machine with SSH and systemd.
#[test]
fn the_first_guide_works_on_one_server() {
    let cluster = start_cluster(Options { controllers: 1, agents: 1, ..Options::with_real_timeouts() });
    let served = cluster.path("served");
    let (host, _server) = start_file_server(&cluster, &served);
    let copy_key = format!("cp backup-key.pub {served}/authorized_keys");
    // The example's name is not in DNS, and gets its certificate from the cluster's CA.
    let curl = format!(
        "wharf certificate authority >ca.pem && curl -sSf --retry 30 --retry-delay 1 --retry-all-errors \
         --noproxy '*' --cacert ca.pem --connect-to ::{}: https:",
        cluster.agent_host(0).address
    );
    let replacements = [
        ("ssh-copy-id -i backup-key saver@198.51.100.9", copy_key.as_str()),
        ("198.51.100.9", host.address.as_str()),
        ("curl https:", curl.as_str()),
    ];
    let reader = Reader::open(&cluster, "one-server.md", &replacements);

    let printed = reader.follow("2. Set up backups");
    assert_contains(&printed, "each written volume is saved");
    assert!(printed.contains("created backup") && !printed.contains("same disk"), "{printed}");
    assert_contains(&reader.follow("3. Deploy"), "Welcome");
    assert_contains(&reader.follow("4. Update, and go back"), "nginx:1.28-alpine");
    let tasks = cluster.wait_for_running("shop/web", 1, 60);
    assert!(tasks.iter().all(|task| task.image.contains("nginx:1.27-alpine")), "{tasks:#?}");
    let printed = reader.follow("5. Try the backup");
    for expected in ["DROP TABLE", " 4711", "(1 row)"] {
        assert_contains(&printed, expected);
    }
}

#[test]
fn the_steps_from_a_first_service_to_updates_work() {
    let cluster = start_cluster(Options { controllers: 1, agents: 2, ..Options::default() });
    let reader = Reader::open(&cluster, "services.md", &[("//NODE:", "//10.88.0.32:")]);
    let list_nodes =
        |service| Vec::from_iter(cluster.running_tasks(service).into_iter().map(|task| task.node));

    let printed = reader.follow("A first service");
    for expected in ["[y/N]", "Welcome", "site/web.1", "GET / HTTP/1.1"] {
        assert_contains(&printed, expected);
    }
    let printed = reader.follow("Replicas and health checks");
    assert_contains(&printed, "site/web: scaling down removes");
    let nodes = list_nodes("site/web");
    assert!(nodes.len() == 3 && nodes.iter().any(|node| *node != nodes[0]), "{nodes:?}");
    assert_contains(&reader.follow("Configs"), "Hello from Wharf");
    assert_eq!(list_nodes("site/web").len(), 1, "apply undoes the scaling");

    assert_contains(&reader.follow("Secrets and volumes"), "shop_data");
    let printed = reader.follow("Jobs and start order");
    assert_contains(&printed, "| CREATE TABLE");
    assert_contains(&printed, "psql (PostgreSQL)");
    let list_runs = || Vec::from_iter(cluster.all_tasks("shop/migrate").into_iter().map(|task| task.id));
    let runs = list_runs();
    reader.run("wharf apply -f shop.yaml");
    assert_eq!(list_runs(), runs, "the unchanged job does not run again");

    reader.follow("Choose nodes with labels");
    assert_eq!((list_nodes("tools/cache"), list_nodes("tools/status").len()), (vec!["a1".to_owned()], 2));
    assert_contains(&reader.follow("Updates"), "nginx:1.28-alpine");
    let tasks = cluster.wait_for_running("site/web", 3, 60);
    assert!(tasks.iter().all(|task| task.image.contains("nginx:1.27-alpine")), "{tasks:#?}");

    check_default_restart_policy(&reader);
    reader.follow("When a task does not run");
    reader.follow("Remove stacks");
    for kind in ["stacks", "volumes"] {
        wait_until("nothing is left", 60, || cluster.run_ok(&["get", kind, "-o", "name"]), String::is_empty);
    }
}
