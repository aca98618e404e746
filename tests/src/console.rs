//! The web console without a browser: `wharf console`, and curl for its pages and forms.

use crate::{cluster::Cluster, process::Process, wait::wait_for};
use std::path::Path;

/// Login to the console of a cluster. Dropping it ends `wharf console`.
pub struct Console<'a> {
    cluster: &'a Cluster,
    /// Address of the start page.
    base: String,
    _process: Process,
}

impl<'a> Console<'a> {
    /// Starts `wharf console`, and logs in with its link.
    ///
    /// # Panics
    /// If that fails.
    #[must_use]
    pub fn open(cluster: &'a Cluster) -> Self {
        // The log must not have the link of an earlier login.
        let log = cluster.write_file("console.log", "");
        let process = Process::spawn(cluster.client_command(&["console", "--no-browser"]), Path::new(&log));
        let find_link =
            || process.output().lines().find(|line| line.starts_with("http://")).map(str::to_owned);
        let link = wait_for("the console prints its link", 60, find_link);
        let base = run_curl(cluster, &["--fail", "-o", "/dev/null", "-w", "%{redirect_url}", &link]);
        Console { cluster, base, _process: process }
    }

    /// Returns the address of the start page. curl's cookies for it are in the cluster's file `cookies`.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.base
    }

    /// Returns the HTML of a page, such as `node?name=a1`.
    ///
    /// # Panics
    /// If the console does not have it.
    #[must_use]
    pub fn read(&self, page: &str) -> String {
        run_curl(self.cluster, &["--fail", &format!("{}{page}", self.base)])
    }

    /// Returns the HTML with which the console answers or refuses a form. Its fields are written as for curl.
    ///
    /// # Panics
    /// If there is no answer.
    pub fn post(&self, action: &str, fields: &[&str]) -> String {
        let origin =
            format!("Origin: http://{}", self.base.split('/').nth(2).expect("the address has a host"));
        let url = format!("{}{action}", self.base);
        let mut args = vec!["-H", origin.as_str(), url.as_str()];
        args.extend(fields.iter().flat_map(|field| ["--data-urlencode", *field]));
        run_curl(self.cluster, &args)
    }
}

impl std::fmt::Debug for Console<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Console").field("base", &self.base).finish_non_exhaustive()
    }
}

fn run_curl(cluster: &Cluster, args: &[&str]) -> String {
    let cookies = cluster.path("cookies");
    let mut curl = cluster.client_host().command("curl");
    curl.args(["-sS", "--noproxy", "*", "-b", &cookies, "-c", &cookies]).args(args);
    let output = curl.output().expect("curl can be run");
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}
