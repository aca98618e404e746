//! PostgreSQL, whose entries are rows.

use super::{
    ADDRESS, Application, CopyKind, Service, run_client, split_lines, steps::check_all_steps, wait_for_answer,
};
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
    fn set_up(cluster: &Cluster) -> Self {
        rotate_password(cluster);
        Postgres
    }

    fn write(&mut self, cluster: &Cluster, entry: &str) -> Result<(), String> {
        run_sql(cluster, &format!("INSERT INTO entries VALUES ('{entry}')")).map(drop)
    }

    fn read(&self, cluster: &Cluster) -> Result<Vec<String>, String> {
        Ok(split_lines(&run_sql(cluster, "SELECT name FROM entries")?))
    }
}

/// Follows the manual's recipe with two users.
fn rotate_password(cluster: &Cluster) {
    const PAGE: &str = include_str!("../../../../docs/databases.md");
    let follow = |statement: &str| {
        assert!(PAGE.contains(statement), "{statement}");
        run_sql(cluster, statement).expect("the statement of the manual works");
    };
    let run_as = |login, statement| run_sql_as(cluster, login, statement);
    wait_for_answer("the database answers", || run_sql(cluster, "SELECT 1"));
    follow(
        PAGE.split("```sql\n").nth(1).and_then(|rest| rest.split("```").next()).expect("the page has SQL"),
    );
    run_as("app_a:first", "CREATE TABLE rotated (id int)").expect("the first user creates tables");
    follow("ALTER ROLE app_b LOGIN PASSWORD 'second'");
    for login in ["app_a:first", "app_b:second"] {
        run_as(login, "INSERT INTO rotated VALUES (1)").expect("both users work during the rollout");
    }
    follow("ALTER ROLE app_a NOLOGIN");
    run_as("app_a:first", "SELECT 1").expect_err("the first user is locked");
    run_as("app_b:second", "DROP TABLE rotated").expect("the second user owns the table, too");
}

fn run_sql(cluster: &Cluster, statement: &str) -> Result<String, String> {
    run_sql_as(cluster, "postgres:correct-horse", statement)
}

fn run_sql_as(cluster: &Cluster, login: &str, statement: &str) -> Result<String, String> {
    let database = format!("postgresql://{login}@{ADDRESS}:5432/shop?connect_timeout=20");
    // Debian's `psql` is a script in Perl that would only choose this program.
    let mut psql = cluster.client_host().command("/usr/lib/postgresql/15/bin/psql");
    run_client(psql.args(["--no-psqlrc", "--tuples-only", "--no-align", "-c", statement, &database]))
}
