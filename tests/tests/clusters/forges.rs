//! The way from a push to a real Gitea, through its webhook, to a container with decrypted values and a
//! status at the commit.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::encrypted_files::{check_disks, encrypt, find_tool, run};
use serde_json::{Value, json};
use std::{
    fs,
    os::unix::fs::chown,
    process::Command,
    time::{Instant, SystemTime, UNIX_EPOCH},
};
use tempfile::TempDir;
use wharf_tests::{Cluster, Host, Options, Process, import_busybox, wait_for, wait_until};

const SITE: &str = "http://10.88.0.60:3000";
const NOBODY: u32 = 65534;

/// Gitea with the user `ann`. It finds `console.test` at the first node, and trusts the cluster's authority
/// for host names.
struct Gitea {
    _process: Process,
    host: Host,
    token: String,
    _directory: TempDir,
}

impl Gitea {
    fn start(cluster: &Cluster, authority: &str) -> Self {
        let host = cluster.add_host("forge", 60);
        let directory = tempfile::tempdir().unwrap();
        let home = directory.path();
        let settings = format!(
            "RUN_USER = nobody
[server]\nROOT_URL = {SITE}\nDISABLE_SSH = true\nOFFLINE_MODE = true
[database]\nDB_TYPE = sqlite3\nSQLITE_JOURNAL_MODE = WAL
[security]\nINSTALL_LOCK = true\nPASSWORD_HASH_ALGO = pbkdf2_v1
[oauth2]\nENABLED = false
[indexer]\nISSUE_INDEXER_TYPE = db
[queue]\nTYPE = channel
[webhook]\nALLOWED_HOST_LIST = console.test
[cron.update_checker]\nENABLED = false\n"
        );
        let hosts = format!("127.0.0.1 localhost\n{} console.test\n", cluster.agent_host(0).address);
        for (name, text) in [("app.ini", settings.as_str()), ("hosts", &hosts), ("authority.pem", authority)]
        {
            fs::write(home.join(name), text).unwrap();
        }
        // Gitea does not run as root, and others may be unable to read this repository.
        fs::copy(find_tool("gitea"), home.join("gitea")).unwrap();
        for path in [home.to_owned(), home.join("app.ini")] {
            chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let gitea = |arguments: &str| {
            let script = format!(
                "mount --bind hosts /etc/hosts && exec setpriv --reuid {NOBODY} --regid {NOBODY} --clear-groups \
                 $HOME/gitea --config $HOME/app.ini {arguments}"
            );
            let mut command = host.command("unshare");
            command.args(["--mount", "sh", "-c", &script]).current_dir(home).env_clear();
            command.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").env("HOME", home).env("USER", "nobody");
            command.env("SSL_CERT_FILE", home.join("authority.pem"));
            command
        };
        let process = Process::spawn(gitea("web"), cluster.path("gitea.log").as_ref());
        let is_up = || {
            let mut curl = host.command("curl");
            curl.args(["-sf", "--noproxy", "*", &format!("{SITE}/api/healthz")])
                .output()
                .unwrap()
                .status
                .success()
        };
        wait_until("Gitea answers", 120, || (is_up(), cluster.read_log("gitea")), |(is_up, _)| *is_up);
        let created = run(&mut gitea(
            "admin user create --username ann --password correct-horse --email ann@example.test \
             --must-change-password=false --access-token",
        ));
        let line = created.lines().find(|line| line.starts_with("Access token")).unwrap();
        let token = line.rsplit(' ').next().unwrap().to_owned();
        Gitea { _process: process, host, token, _directory: directory }
    }

    /// Calls the API, with POST if there is a body.
    fn call(&self, path: &str, body: Option<&Value>) -> Value {
        let mut curl = self.host.command("curl");
        curl.args([
            "-sSf",
            "--noproxy",
            "*",
            "--oauth2-bearer",
            &self.token,
            &format!("{SITE}/api/v1/{path}"),
        ]);
        if let Some(body) = body {
            curl.args(["-H", "content-type: application/json", "-d", &body.to_string()]);
        }
        serde_json::from_str(&run(&mut curl)).unwrap()
    }

    /// Waits until the latest status of a commit for a stack has this state.
    fn wait_for_status(&self, cluster: &Cluster, commit: &str, stack: &str, state: &str) -> Value {
        let read = || {
            let combined = self.call(&format!("repos/ann/shop/commits/{commit}/status"), None);
            let mut statuses = combined["statuses"].as_array().into_iter().flatten();
            let status = statuses.find(|status| status["context"] == format!("wharf/{stack}")).cloned();
            (status.unwrap_or_default(), cluster.run_line("source show shop"))
        };
        wait_until(&format!("{stack} has the status {state}"), 120, read, |(status, _)| {
            status["status"] == state
        })
        .0
    }
}

#[test]
fn a_push_to_gitea_is_deployed_with_its_secrets_and_gets_a_status() {
    let cluster = Cluster::start_with(Options { controllers: 2, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    cluster.run_line("proxy set --console-host console.test");
    let authority = wait_for("the cluster has an authority for host names", 60, || {
        String::from_utf8(cluster.run(&["certificate", "authority"]).stdout)
            .ok()
            .filter(|pem| !pem.is_empty())
    });
    let gitea = Gitea::start(&cluster, &authority);
    gitea.call("user/repos", Some(&json!({ "name": "shop", "private": true, "default_branch": "main" })));

    let checkout = cluster.path("checkout");
    fs::create_dir(&checkout).unwrap();
    let git = |arguments: &[&str]| {
        let mut command: Command = gitea.host.command("git");
        command.args(["-c", "user.name=Ann", "-c", "user.email=ann@example.test"]).args(arguments);
        run(command.current_dir(&checkout).env("no_proxy", "*").env("GIT_CONFIG_GLOBAL", "/dev/null"))
    };
    git(&["init", "--initial-branch", "main"]);
    let compose = format!(
        "services:
  web:
    image: {image}
    command: [sleep, '999']
    init: true
    restart: always
    env_file: web.env
    deploy: {{update_config: {{monitor: 1s}}}}\n"
    );
    cluster.write_file("checkout/compose.yaml", &compose);
    let commit = |password: &str, recipients: &str| {
        encrypt(&format!("{checkout}/web.env"), &format!("PASSWORD={password}\n"), recipients);
        git(&["add", "."]);
        git(&["commit", "-m", "Change the password"]);
        git(&["rev-parse", "HEAD"])
    };
    let remote = format!("{}/ann/shop.git", SITE.replace("//", &format!("//ann:{}@", gitea.token)));
    let push = |branch: &str| git(&["push", &remote, &format!("HEAD:refs/heads/{branch}")]);
    let recipient = cluster.run_line("secret recipient shop");
    let first = commit("xyzzy-1", &recipient);
    push("main");

    // Within this interval, only webhooks can start a deployment. A wrong token is shown, and its status is
    // sent later.
    let token = cluster.write_file("token", &gitea.token);
    let wrong = cluster.write_file("wrong", "wrong");
    cluster.run_line(&format!(
        "source add shop {SITE}/ann/shop.git --user ann --token-file {token} --interval 1h --previews try-* \
         --forge gitea --forge-token-file {wrong}"
    ));
    let show = || cluster.run_line("source show shop");
    wait_until("the source shows the forge's refusal", 60, show, |shown| shown.contains("401 Unauthorized"));
    cluster.run_line(&format!("source set shop --forge-token-file {token}"));
    let status = gitea.wait_for_status(&cluster, &first, "shop", "success");
    assert_eq!(status["target_url"], "https://console.test/stack?name=shop");
    let read_password =
        |stack: &str| cluster.run_ok(&["exec", &format!("{stack}/web"), "sh", "-c", "echo $PASSWORD"]);
    assert_eq!(read_password("shop"), "xyzzy-1\n");

    let url = "https://console.test/hooks/shop";
    let shown = show();
    assert!(shown.contains(url) && !shown.contains("401 Unauthorized"), "{shown}");
    let secret = shown.lines().find_map(|line| line.strip_prefix("Secret of the webhook: ")).unwrap();
    let hook = json!({
        "type": "gitea", "active": true, "events": ["push", "delete"],
        "config": { "url": url, "content_type": "json", "secret": secret },
    });
    gitea.call("repos/ann/shop/hooks", Some(&hook));

    check_webhook_ports(&cluster, url, &authority, secret);

    let old = cluster.wait_for_running("shop/web", 1, 60).remove(0).id;
    let second = commit("xyzzy-2", &recipient);
    let started = Instant::now();
    push("main");
    let duration = started.elapsed();
    let pushed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    gitea.wait_for_status(&cluster, &second, "shop", "success");
    assert_eq!(read_password("shop"), "xyzzy-2\n");
    let new = cluster.wait_for_running("shop/web", 1, 60).remove(0).id;
    assert_ne!(new, old);
    let tasks = cluster.read_json(&["get", "tasks"]);
    let task = tasks.as_array().unwrap().iter().find(|task| task["id"] == new).unwrap();
    let delay = task["created"].as_f64().unwrap() / 1e3 - pushed.as_secs_f64();
    println!("git push took {duration:.2?}; the first new task came {delay:.2} s after its end");

    // A branch gets only the files that are encrypted for previews.
    push("try-a");
    gitea.wait_for_status(&cluster, &second, "shop-preview-try-a", "failure");
    let shown = cluster.run_line("source show shop-preview-try-a");
    assert!(shown.contains("wharf secret recipient shop --previews"), "{shown}");
    let third = commit("xyzzy-3", &cluster.run_line("secret recipient shop --previews"));
    push("try-a");
    gitea.wait_for_status(&cluster, &third, "shop-preview-try-a", "success");
    assert_eq!(read_password("shop-preview-try-a"), "xyzzy-3\n");
    check_disks(&cluster);
}

/// `url` is the webhook at the proxy, whose certificate is from `authority`.
fn check_webhook_ports(cluster: &Cluster, url: &str, authority: &str, secret: &str) {
    // The controllers' own port takes webhooks, too. A follower passes them on.
    let call = |url: &str, authority: &str, secret: &str| {
        let mut curl = cluster.client_host().command("curl");
        let node = format!("console.test::{}:", cluster.agent_host(0).address);
        curl.args(["-s", "--noproxy", "*", "--connect-to", &node, "--cacert", authority, "-o", "/dev/null"]);
        let header = format!("X-Gitlab-Token: {secret}");
        let output = curl.args(["-w", "%{http_code}", "-d", "{}", "-H", &header, url]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let port = format!(
        "https://{}/hooks",
        cluster.controller_addresses()[1 - cluster.leader()].replace(":7400", ":7480")
    );
    let own = cluster.path("c1/identity/ca.pem");
    assert_eq!(call(&format!("{port}/shop"), &own, secret), "202");
    assert_eq!(call(&format!("{port}/shop"), &own, "wrong"), "401");
    assert_eq!(call(&format!("{port}/blog"), &own, secret), "401");
    let authority = cluster.write_file("authority.pem", authority);
    wait_until("the proxy takes webhooks", 90, || call(url, &authority, secret), |status| status == "202");
}
