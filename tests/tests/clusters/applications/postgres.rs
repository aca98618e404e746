//! PostgreSQL, whose entries are rows.

use super::{ADDRESS, Application, CopyKind, Service, run_client, split_lines, steps::check_all_steps};
use wharf_tests::Cluster;

#[test]
fn rows_survive_each_step() {
    check_all_steps::<Postgres>();
}

struct Postgres;

impl Application for Postgres {
    const STACK: &str = "postgres";
    // The temporary server of the first start logs the same message, but is not the first process.
    const SERVICES: &[Service] = &[Service {
        name: "db",
        image: "postgres",
        stop_signal: "SIGINT",
        stop_message: "[1] LOG:  received fast shutdown request",
    }];
    const COPY: CopyKind = CopyKind::Backup;
    const MIGRATION: Option<&str> = Some(include_str!("../../../applications/postgres/migration.sh"));

    /// The entrypoint has created the table.
    fn set_up(_: &Cluster) -> Self {
        Postgres
    }

    fn write(&mut self, cluster: &Cluster, entry: &str) -> Result<(), String> {
        run_sql(cluster, &format!("INSERT INTO entries VALUES ('{entry}')")).map(drop)
    }

    fn read(&self, cluster: &Cluster) -> Result<Vec<String>, String> {
        Ok(split_lines(&run_sql(cluster, "SELECT name FROM entries")?))
    }
}

fn run_sql(cluster: &Cluster, statement: &str) -> Result<String, String> {
    let database = format!("postgresql://postgres:correct-horse@{ADDRESS}:5432/shop?connect_timeout=20");
    // Debian's `psql` is a script in Perl that would only choose this program.
    let mut psql = cluster.client_host().command("/usr/lib/postgresql/15/bin/psql");
    run_client(psql.args(["--no-psqlrc", "--tuples-only", "--no-align", "-c", statement, &database]))
}
