//! Ways by which one user could learn or get what belongs to another.

use super::{run_as, split};
use wharf_tests::Cluster;

const HASH: &str = "{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=";

/// The role view shows no hashes of passwords, except to a container of somebody who may read them, such as
/// Traefik.
pub fn check_password_labels(cluster: &Cluster, image: &str) {
    let admin = cluster.docker();
    let label = format!("traefik.http.middlewares.login.basicauth.users=ann:{HASH}");
    let sleeper = format!("--stop-signal KILL --entrypoint sleep {image} 1h");
    admin.run_ok(&split(&format!("run -d --name login -l wharf.stack=shop -l {label} {sleeper}")));
    admin.run_ok(&split(&format!(
        "service create -d --replicas 0 --name shop_login -l com.docker.stack.namespace=shop -l {label} {sleeper}"
    )));
    admin.run_ok(&split(&format!(
        "run -d --name traefik -l wharf.role=view -v /var/run/docker.sock:/var/run/docker.sock {sleeper}"
    )));
    for (user, sees) in [("view", false), ("operate", true)] {
        let docker = cluster.docker_as(user);
        let texts = ["inspect login", "ps --format {{.Labels}}", "service inspect shop_login"]
            .map(|line| docker.run_ok(&split(line)));
        for text in texts.into_iter().chain([run_as(cluster, user, &split("get services -o json"))]) {
            assert_eq!(text.contains(HASH), sees, "{user}: {text}");
        }
    }
    for path in ["/containers/json", "/containers/login/json"] {
        assert!(admin.run_ok(&["exec", "traefik", "request", "GET", path]).contains(HASH), "{path}");
    }
    admin.run_ok(&split("rm -f login traefik"));
    admin.run_ok(&split("service rm shop_login"));
}

/// The role view reads no password in a command, a check or a label, however the container was created.
pub fn check_commands(cluster: &Cluster, image: &str) {
    // As an argument of `sleep`, it has to be a number.
    const WORD: &str = "47114711";
    let admin = cluster.docker();
    let settings = format!(
        "-l note={WORD} --health-cmd {WORD} --health-interval 1h --stop-signal KILL \
         --entrypoint sleep {image} {WORD}"
    );
    admin.run_ok(&split(&format!("run -d --name worded -l wharf.stack=shop {settings}")));
    admin.run_ok(&split(&format!(
        "service create -d --replicas 0 --name shop_worded -l com.docker.stack.namespace=shop {settings}"
    )));
    for (user, sees) in [("view", false), ("operate", true)] {
        let docker = cluster.docker_as(user);
        let of_docker = ["inspect worded", "ps --no-trunc", "top worded", "service inspect shop_worded"]
            .map(|line| docker.run_ok(&split(line)));
        let of_wharf =
            ["get services -o json", "describe shop/worded"].map(|line| run_as(cluster, user, &split(line)));
        for text in of_docker.into_iter().chain(of_wharf) {
            assert_eq!(text.contains(WORD), sees, "{user}: {text}");
        }
    }
    admin.run_ok(&split("rm -f worded"));
    admin.run_ok(&split("service rm shop_worded"));
}

/// The error of `apply` quotes the log of a failed task, but not the password in it.
pub fn check_quoted_lines(cluster: &Cluster, image: &str) {
    // `sleep` repeats an invalid argument in its error.
    let service = format!(
        "image: {image}, entrypoint: [sleep, made.up], restart: always, environment: {{PASSWORD: made.up}}"
    );
    let file = cluster.write_file("loud.yaml", &format!("name: loud\nservices: {{web: {{{service}}}}}"));
    let (_, error) = cluster.run_err(&["apply", "--yes", "-f", &file]);
    let quoted = error.split_once("last lines of").map_or("", |(_, lines)| lines);
    assert!(quoted.contains("********") && !quoted.contains("made.up"), "{error}");
    cluster.run_ok(&split("down loud --yes"));
}

/// The author of an image that an admin runs gets no host name.
pub fn check_image_labels(cluster: &Cluster, image: &str) {
    let admin = cluster.docker();
    let labelled = format!("{}/labelled:1", cluster.registry_address());
    admin.run_ok(&split(&format!("create --name source {image} true")));
    admin.run_ok(&["commit", "-c", "LABEL wharf.route=blog.test:80 kept=yes", "source", &labelled]);
    admin.run_ok(&split(&format!("create --name labelled {labelled} true")));
    let labels = admin.run_ok(&["inspect", "-f", "{{.Config.Labels}}", "labelled"]);
    assert!(labels.contains("kept") && !labels.contains("blog.test"), "{labels}");
    admin.run_ok(&split("rm source labelled"));
}

/// Whoever gets the name of a removed container does not get its events.
pub fn check_reused_name(cluster: &Cluster, image: &str) {
    for user in ["deploy", "other"] {
        let docker = cluster.docker_as(user);
        docker.run_ok(&split(&format!("create --name reused {image} true")));
        let events = run_as(cluster, user, &split("get events"));
        let is_creation = |line: &&str| line.contains("run/reused ") && line.contains("created");
        assert_eq!(events.lines().filter(is_creation).count(), 1, "{events}");
        docker.run_ok(&split("rm reused"));
    }
}
