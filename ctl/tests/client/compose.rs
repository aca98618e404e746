//! The project in the current directory, for `wharf compose` and for the other commands.

use crate::support::{Cluster, service, task};
use wharf_proto::v1::{Dependency, ServiceSpec, object};

/// Starts a fake controller with two stacks, in the directory of one that is named like its service.
fn start_cluster() -> Cluster {
    let cluster = Cluster::start(1);
    let services = "gitea: {image: a}, db: {image: b}, tool: {image: c, profiles: [tools]}";
    cluster.write("compose.yaml", &format!("name: gitea\nservices: {{{services}}}\n"));
    let mut objects = Vec::new();
    for (index, name) in ["gitea/gitea", "gitea/db", "gitea/tool", "blog/db"].into_iter().enumerate() {
        objects
            .extend([service(name, 1, 1), task(&format!("{name}.1"), &format!("t{index}"), "running", "")]);
    }
    cluster.script.set_objects(objects);
    cluster
}

#[test]
fn a_name_of_a_stack_and_of_its_service_says_what_it_means() {
    let cluster = start_cluster();
    let service = cluster.run(&["ps", "-q", "gitea"]);
    assert!(
        service.err.contains("means the service gitea/gitea; for the whole stack, write gitea/"),
        "{service:#?}"
    );
    assert_eq!(service.expect_success(), "gitea/gitea.1\n");
    let stack = cluster.run(&["ps", "-q", "gitea/"]);
    assert_eq!((stack.out.lines().count(), stack.err.as_str()), (3, ""), "{stack:#?}");
    cluster.run(&["restart", "gitae/"]).expect_failure(4, &["gitae"]);
    cluster.run(&["exec", "gitea/", "ls"]).expect_failure(2, &["gitea is a stack"]);
}

#[test]
fn the_project_decides_only_where_a_command_would_fail() {
    let cluster = start_cluster();
    assert_eq!(cluster.run(&["ps", "-q"]).expect_success().lines().count(), 4);
    assert_eq!(cluster.run(&["ps", "-q", "db"]).expect_success(), "gitea/db.1\n");
    cluster.run(&["restart", "--detach"]).expect_success();
    assert_eq!(cluster.script.writes().len(), 1);
    std::fs::remove_file(cluster.directory.path().join("compose.yaml")).unwrap();
    cluster.run(&["restart"]).expect_failure(2, &["directory of a project"]);
    cluster.run(&["ps", "db"]).expect_failure(2, &["ambiguous"]);
}

#[test]
fn commands_of_docker_compose_become_command_lines() {
    let cluster = start_cluster();
    for (line, expected) in [
        ("stop --timeout 3 db", "stop --grace=3000ms -- gitea/db"),
        ("kill db", "stop --grace=0ms -- gitea/db"),
        ("kill -s HUP db", "kill --signal=HUP -- gitea/db.1"),
        ("exec -it db psql -d shop -e", "exec --interactive -- gitea/db.1 psql -d shop -e"),
        ("exec -d -u root db -e", "exec --detach --user=root -- gitea/db.1 -e"),
        (
            "exec --tty=false --detach=true --privileged=false db ls --a=true",
            "exec --detach -- gitea/db.1 ls --a=true",
        ),
        ("logs -f --tail all db", "logs --follow -- gitea/db"),
        ("-p blog restart", "restart -- blog/db"),
        ("cp db:/a ./b:c", "cp -- gitea/db.1:/a ./b:c"),
    ] {
        let words = Vec::from_iter(["compose", "--dry-run"].into_iter().chain(line.split(' ')));
        let printed = cluster.run(&words).expect_success();
        assert_eq!(shlex::split(&printed).unwrap().join(" "), format!("wharf {expected}"), "{line}");
    }
    // Without a name, the services of inactive profiles stay as they are.
    let all = cluster.run(&["compose", "stop", "--dry-run"]).expect_success();
    assert!(all.contains("gitea/db") && !all.contains("tool") && !all.contains("blog"), "{all}");
    assert!(cluster.script.writes().is_empty());
}

#[test]
fn each_failure_has_the_exit_code_1_and_names_the_way_on() {
    let cluster = start_cluster();
    cluster.run(&["compose", "logs", "tol"]).expect_failure(1, &["no such service", "did you mean tool?"]);
    cluster.run(&["compose", "rm", "-f"]).expect_failure(1, &["wharf compose down SERVICE"]);
    cluster.run(&["compose", "down", "--rmi", "all"]).expect_failure(1, &["wharf image prune"]);
    cluster.run(&["compose", "ps", "--format", "{{json .}}"]).expect_failure(1, &["--format json"]);
}

#[test]
fn down_includes_the_dependents_of_a_service() {
    let cluster = start_cluster();
    let services = [("gitea/db", None), ("gitea/gitea", Some("db")), ("gitea/tool", Some("gitea"))];
    let objects = services.map(|(name, needed)| {
        let mut found = service(name, 1, 1);
        if let Some(object::Object::Service(service)) = &mut found.object {
            let depends_on = needed.iter().map(|name| ((*name).to_owned(), Dependency::default())).collect();
            service.spec = Some(ServiceSpec { depends_on, ..ServiceSpec::default() });
        }
        found
    });
    cluster.script.set_objects(Vec::from(objects));
    for (name, removed) in [("db", "gitea/db gitea/gitea gitea/tool"), ("tool", "gitea/tool")] {
        let printed = cluster.run(&["compose", "--dry-run", "down", name]).expect_success();
        assert_eq!(printed.trim_end().split_once(" -- ").unwrap().1, removed);
    }
    cluster.run(&["compose", "down", "-v", "db"]).expect_failure(1, &["wharf volume rm"]);
}

#[test]
fn an_env_file_has_the_settings_for_orphans() {
    let cluster = start_cluster();
    cluster.script.set_objects(vec![service("gitea/gone", 1, 1)]);
    for (variables, option, warns) in [
        ("", "-d", true),
        ("COMPOSE_IGNORE_ORPHANS=true", "-d", false),
        ("COMPOSE_REMOVE_ORPHANS=1", "-d", false),
        ("COMPOSE_REMOVE_ORPHANS=1", "--remove-orphans=false", true),
    ] {
        cluster.write(".env", variables);
        let outcome = cluster.run(&["compose", "--dry-run", "up", option]);
        assert_eq!(outcome.err.contains("no longer have gitea/gone"), warns, "{variables}: {outcome:#?}");
    }
}

#[test]
fn each_option_of_docker_compose_is_accepted_or_has_advice() {
    let cluster = start_cluster();
    for line in include_str!("compose-options.txt").lines().filter(|line| !line.starts_with('#')) {
        let (verb, options) = line.split_once(':').unwrap();
        for option in options.split_whitespace() {
            // The help is only printed if the words before it are valid.
            let words = ["compose", verb, option, "--help"].into_iter().filter(|word| !word.is_empty());
            let outcome = cluster.run(&Vec::from_iter(words));
            let is_known = outcome.code == 0 || outcome.err.contains(" is not supported; ");
            assert!(is_known, "{verb} {option}: {outcome:#?}");
        }
    }
}
