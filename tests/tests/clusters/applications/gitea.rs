//! Gitea with SQLite, in a directory of its project. An entry is a commit, which a user of the database
//! pushes to a private repository.

use super::{ADDRESS, Application, CopyKind, Service, run_client, split_lines, steps::check_all_steps};
use std::fs;
use wharf_tests::Cluster;

#[test]
fn pushed_commits_survive_each_step() {
    check_all_steps::<Gitea>();
}

struct Gitea;

impl Application for Gitea {
    const STACK: &str = "gitea";
    const SERVICES: &[Service] = &[Service {
        name: "server",
        image: "gitea",
        stop_signal: "SIGTERM",
        stop_message: "Gitea Web Finished",
    }];
    const COPY: CopyKind = CopyKind::Backup;

    fn set_up(cluster: &Cluster) -> Self {
        cluster.run_line(
            "exec --user git gitea/server -- gitea admin user create --username ann --password correct-horse \
             --email ann@example.test --must-change-password=false",
        );
        // The first push creates the repository.
        fs::create_dir(cluster.path("clone")).expect("create a directory");
        for line in ["init --initial-branch main", "commit --allow-empty -m Begin"] {
            run_git(cluster, line).expect("create a repository");
        }
        run_git(cluster, &format!("push {} main", format_url())).expect("push the first commit");
        Gitea
    }

    fn write(&mut self, cluster: &Cluster, entry: &str) -> Result<(), String> {
        cluster.write_file(&format!("clone/{entry}"), entry);
        for line in ["add .", &format!("commit -m {entry}"), "push"] {
            run_git(cluster, line)?;
        }
        Ok(())
    }

    /// Replaces the clone, so that all its objects come from the server.
    fn read(&self, cluster: &Cluster) -> Result<Vec<String>, String> {
        let clone = cluster.path("clone");
        fs::remove_dir_all(&clone).expect("remove the clone");
        fs::create_dir(&clone).expect("create a directory");
        run_git(cluster, &format!("clone {} .", format_url()))?;
        Ok(split_lines(&run_git(cluster, "ls-files")?))
    }
}

fn format_url() -> String {
    format!("http://ann:correct-horse@{ADDRESS}:3000/ann/shop.git")
}

/// Runs Git in the clone, with arguments that are separated by spaces.
fn run_git(cluster: &Cluster, line: &str) -> Result<String, String> {
    let mut git = cluster.client_host().command("git");
    git.args(["-c", "user.name=Ann", "-c", "user.email=ann@example.test"]).args(line.split(' '));
    git.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_TERMINAL_PROMPT", "0");
    run_client(git.current_dir(cluster.path("clone")))
}
