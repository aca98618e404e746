//! Postfix, which does not start if a lock file has a second link. Its queue has sockets. An entry is the
//! subject of a mail in the only mailbox.

use super::{
    ADDRESS, Application, CopyKind, Service, create_curl, run_client, split_lines, steps::check_all_steps,
};
use std::fs;
use wharf_tests::{Cluster, wait_until};

/// Fails while a mail waits for its delivery, and otherwise prints the subjects.
const READ_MAILBOX: &str = r#"cd /state
    test -z "$(find spool/incoming spool/active spool/deferred -type f)"
    find mail/ann/new -type f -exec sed -n 's/^Subject: //p' {} +"#;

/// Succeeds once the lock has been unchanged for so long that a copy takes it for an old file.
const IS_LOCK_OLD: &str = "test $(($(date +%s) - $(stat -c %Z /state/lib/master.lock))) -gt 31";

#[test]
fn it_starts_after_each_step_with_its_mail() {
    check_all_steps::<Postfix>();
}

struct Postfix;

impl Application for Postfix {
    const STACK: &str = "postfix";
    const SERVICES: &[Service] = &[Service {
        name: "server",
        image: "postfix",
        stop_signal: "SIGTERM",
        stop_message: "the mail system has stopped",
    }];
    const COPY: CopyKind = CopyKind::Snapshot;
    const IS_UPDATE_UNDONE: bool = true;
    /// In memory, the times of files do not show each write, so a point would copy an open lock file anyway.
    const HAS_REAL_DISK: bool = true;

    /// Gives the volume backups and many old bytes, as the signatures of a virus scanner are. A restore point
    /// then has the most reasons not to copy a file.
    fn set_up(cluster: &Cluster) -> Self {
        run_in_server(cluster, "yes | head -c 70000000 >/state/signatures").expect("write the old data");
        let repository = cluster.path("repository");
        fs::create_dir(&repository).expect("create a directory");
        let password = cluster.write_file("password", "correct horse battery");
        cluster.run_line(&format!(
            "backup --repository {repository} --password-file {password} --schedule @yearly"
        ));
        cluster.run_line("volume backup postfix_state");
        wait_until("the lock is old", 60, || run_in_server(cluster, IS_LOCK_OLD), Result::is_ok)
            .expect("it is old");
        Postfix
    }

    fn write(&mut self, cluster: &Cluster, entry: &str) -> Result<(), String> {
        let mail = cluster.write_file("mail", &format!("Subject: {entry}\r\n\r\nHello\r\n"));
        let envelope = ["--mail-from", "bob@shop.test", "--mail-rcpt", "ann@shop.test"];
        run_client(create_curl(cluster).args(envelope).args(["--upload-file", &mail, &locate_server()]))
            .map(drop)
    }

    fn read(&self, cluster: &Cluster) -> Result<Vec<String>, String> {
        run_client(create_curl(cluster).args(["--request", "NOOP", &locate_server()]))?;
        Ok(split_lines(&run_in_server(cluster, READ_MAILBOX)?))
    }
}

fn locate_server() -> String {
    format!("smtp://{ADDRESS}:2525/client.test")
}

fn run_in_server(cluster: &Cluster, script: &str) -> Result<String, String> {
    run_client(&mut cluster.client_command(&["exec", "postfix/server", "sh", "-ec", script]))
}
