//! Finds problems in `wharf status`, on the console's first page and in ntfy.

use std::{cell::RefCell, collections::BTreeSet, path::Path};

use wharf_tests::{Cluster, Ntfy, Process, wait_for, wait_until};

use super::remedies::Operator;

/// The three places that show problems, and the user who reads them.
pub(super) struct Observer {
    pub(super) ntfy: Ntfy,
    /// `wharf console`, the address of its first page, and the file with its cookie.
    _console: Process,
    page: String,
    cookies: String,
    /// Ids of the problems that were found so far.
    pub(super) seen: RefCell<BTreeSet<String>>,
    pub(super) operator: Operator,
}

impl Observer {
    pub(super) fn start(cluster: &Cluster) -> Self {
        let ntfy = Ntfy::start(cluster);
        cluster.run_ok(&["notify", "add", "ops", &ntfy.url("ops")]);
        let command = cluster.client_command(&["console", "--no-browser"]);
        let console = Process::spawn(command, Path::new(&cluster.path("console.log")));
        let link = wait_for("the console prints its link", 60, || {
            console.output().lines().find(|line| line.starts_with("http://")).map(str::to_owned)
        });
        let cookies = cluster.path("cookies");
        let page = run_curl(cluster, &["-c", &cookies, "-o", "/dev/null", "-w", "%{redirect_url}", &link]);
        Observer {
            ntfy,
            _console: console,
            page,
            cookies,
            seen: RefCell::default(),
            operator: Operator::default(),
        }
    }

    /// Returns the overview. The error has any other response, such as the page for a cluster without a
    /// leader.
    pub(super) fn read_page(&self, cluster: &Cluster) -> Result<String, String> {
        let page = run_curl(cluster, &["-b", &self.cookies, "-w", "%{http_code}", &self.page]);
        if page.ends_with("200") { Ok(page) } else { Err(page) }
    }

    /// Waits until `wharf status` and the page have these problems.
    pub(super) fn expect_listed(&self, cluster: &Cluster, ids: &[&str]) {
        let lacks = |text: &str| {
            Vec::from_iter(ids.iter().copied().filter(|id| !text.contains(&format!("\"{id}\""))))
        };
        let read_status = || {
            let output = cluster.run(&["status", "-o", "json"]);
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            (lacks(&text), output.status.code(), text)
        };
        wait_until("wharf status lists them", 150, read_status, |(missing, code, _)| {
            missing.is_empty() && *code == Some(1)
        });
        let read_page = || self.read_page(cluster).unwrap_or_else(|other| other);
        wait_until("the page has them", 60, || lacks(&read_page()), Vec::is_empty);
        self.seen.borrow_mut().extend(ids.iter().map(|id| (*id).to_owned()));
    }

    pub(super) fn expect(&self, cluster: &Cluster, ids: &[&str]) {
        self.expect_listed(cluster, ids);
        for id in ids {
            self.ntfy.wait_for_problem("ops", id);
        }
    }
}

fn run_curl(cluster: &Cluster, args: &[&str]) -> String {
    let mut curl = cluster.client_host().command("curl");
    let output =
        curl.args(["-s", "--noproxy", "*", "--max-time", "60"]).args(args).output().expect("curl can be run");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
