//! Tests of the names, ids and attributes that log drivers get for a container.

mod drivers;

use std::collections::BTreeMap;

use wharf_agent::spec::{LogContext, SpecError, create_log_options};
use wharf_agent::tasks::task::TaskAssignment;
use wharf_image::ImageConfig;
use wharf_model::ids::TaskId;
use wharf_proto::v1::LogConfig;
use wharf_runtime::logs::{LogDriver, LogOptions};

use crate::support::real_node::script_task;

type Pairs<'a> = &'a [(&'a str, &'a str)];

fn to_map(pairs: Pairs<'_>) -> BTreeMap<String, String> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// Returns the log settings for task 1 of a service with this full name.
fn create_options(service: &str, labels: Pairs<'_>, driver: &str, options: Pairs<'_>) -> LogOptions {
    try_create_options(service, labels, driver, options).unwrap()
}

fn try_create_options(
    service: &str,
    labels: Pairs<'_>,
    driver: &str,
    options: Pairs<'_>,
) -> Result<LogOptions, SpecError> {
    let mut task = script_task(1, "true");
    service.clone_into(&mut task.service);
    let container = task.container.as_mut().unwrap();
    container.image = "registry.invalid/app:1".into();
    container.labels = to_map(labels);
    container.environment = to_map(&[("APP_COLOUR", "red"), ("SECRET", "s")]);
    let driver = Some(driver.into());
    let options = to_map(options);
    container.logging = Some(LogConfig { driver, options, max_size: 10 << 20, max_file: 3 });
    let task = TaskAssignment::try_from(task).unwrap();
    let image = ImageConfig {
        env: vec!["APP_VERSION=7".into()],
        labels: to_map(&[("org.vendor", "acme")]),
        ..ImageConfig::default()
    };
    let context = LogContext {
        image: &image,
        image_id: format!("sha256:{}", "ab".repeat(32)),
        node_id: "1",
        node_name: "a1",
    };
    create_log_options(&task, task.container.as_ref().unwrap(), &context, LogDriver::Local)
}

#[test]
fn a_label_cannot_put_a_line_break_into_a_syslog_tag() {
    let tag = [("tag", "{{index .ContainerLabels \"app\"}}")];
    assert_eq!(create_options("shop/web", &[("app", "web")], "syslog", &tag).tag, "web");
    let error = try_create_options("shop/web", &[("app", "web\n<10>sshd")], "syslog", &tag).unwrap_err();
    assert!(error.0.contains("logging.options.tag"), "{error}");
}

#[test]
fn containers_have_the_names_and_ids_of_docker() {
    let id = wharf_engine::container_id(TaskId(1));
    for service in ["run/web", "run/web@a1"] {
        let journal = create_options(service, &[], "journald", &[]);
        assert_eq!((&journal.container_id, journal.tag.as_str()), (&id, &id[..12]));
        assert_eq!(
            journal.attrs,
            to_map(&[("CONTAINER_NAME", "web"), ("IMAGE_NAME", "registry.invalid/app:1")])
        );
        assert_eq!(create_options(service, &[], "fluentd", &[]).attrs["container_name"], "/web");
    }
    let tag = "{{.Name}} {{.FullID}} {{ .ImageID }} {{.Command}} {{index .ContainerLabels \"a\"}} {{.Other}}";
    let tag = create_options("run/web@a1", &[("a", "b")], "syslog", &[("tag", tag)]).tag;
    assert_eq!(tag, format!("web {id} abababababab sh -c true b {{{{.Other}}}}"));
}

#[test]
fn loki_gets_the_project_or_the_stack() {
    let find_labels = |service, labels| {
        let options = create_options(service, labels, "loki", &[("loki-url", "http://127.0.0.1:3100")]);
        let mut labels = options.loki.labels;
        assert!(labels.remove("container_name").is_some());
        labels
    };
    let in_project = [("compose_project", "shop"), ("compose_service", "web")];
    let of_compose = [("com.docker.compose.project", "shop"), ("com.docker.compose.service", "web")];
    assert_eq!(find_labels("run/shop-web-1@a1", &of_compose), to_map(&in_project));
    assert_eq!(find_labels("run/web", &[]), to_map(&[]));
    assert_eq!(find_labels("docker/web", &[]), to_map(&[("swarm_service", "web")]));
    let in_stack = [("swarm_stack", "shop"), ("swarm_service", "shop_web")];
    assert_eq!(find_labels("shop/web", &[]), to_map(&[in_project, in_stack].concat()));
}

#[test]
fn labels_and_variables_are_selected_by_name_or_expression() {
    let labels = [("com.docker.compose.project", "shop"), ("tier", "front"), ("other", "x")];
    let options = [("labels", "tier,missing"), ("labels-regex", "^(org|com)\\."), ("env-regex", "^APP_")];
    let expected = [
        ("com.docker.compose.project", "shop"),
        ("tier", "front"),
        ("org.vendor", "acme"),
        ("APP_COLOUR", "red"),
        ("APP_VERSION", "7"),
    ];
    assert_eq!(create_options("run/web@a1", &labels, "json-file", &options).attrs, to_map(&expected));
    let options = [("env", "APP_VERSION"), ("labels", "com.docker.swarm.service.name")];
    let expected = [("APP_VERSION", "7"), ("com.docker.swarm.service.name", "shop_web")];
    assert_eq!(create_options("shop/web", &[], "json-file", &options).attrs, to_map(&expected));
}

#[test]
fn a_stored_service_with_options_that_were_never_checked_gets_new_tasks() {
    let options = [("colour", "red"), ("labels-regex", "("), ("mode", "fast")];
    for driver in ["local", "json-file", "journald", "syslog"] {
        assert_eq!(create_options("shop/web", &[], driver, &options).driver.as_str(), driver);
    }
}
