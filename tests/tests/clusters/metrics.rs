//! Metrics and service discovery, read by a real Prometheus with the files of `deploy/examples/monitoring`.

use serde_json::Value;
use std::{fs, path::Path, process::Command};
use wharf_tests::{Cluster, Options, Process, import_busybox, wait_until};

/// Metrics that rules query, and that exist only with jobs, backups, or containers of Docker's API with a
/// health check.
const ABSENT_METRICS: [&str; 5] = [
    "wharf_site_certificate_expires_soon",
    "wharf_route_unusable",
    "wharf_job_failed",
    "wharf_volume_backup_failed",
    "wharf_task_unhealthy",
];

const AGENT_TOKEN: &str = "0123456789abcdef";

fn find_file(path: &str) -> String {
    format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"))
}

fn read_example(name: &str) -> String {
    fs::read_to_string(find_file(&format!("deploy/examples/{name}"))).expect("the example exists")
}

fn find_program(name: &str) -> String {
    let program = find_file(&format!("target/prometheus/usr/bin/{name}"));
    assert!(
        Path::new(&program).exists(),
        "{name} is missing: run `deploy/test cluster metrics`, which unpacks it"
    );
    program
}

fn create_stack(image: &str) -> String {
    format!(
        r#"name: shop
x-common: &common {{image: "{image}", stop_signal: SIGKILL}}
services:
  web:
    <<: *common
    command: [sh, -c, "mkdir -p /www && echo orders_total 7 >/www/counters && exec httpd -f -p 8080 -h /www"]
    labels: {{prometheus.io/port: "8080", prometheus.io/path: /counters}}
    ports: [{{target: 8080, mode: host}}]
    deploy: {{resources: {{limits: {{cpus: "0.5", memory: 64M}}}}}}
  secure:
    <<: *common
    command: [sleep, 1h]
    labels: {{prometheus.io/port: "8443", prometheus.io/scheme: https}}
  quiet:
    <<: *common
    command: [sleep, 1h]
    labels: {{prometheus.io/port: "8080", prometheus.io/scrape: "false"}}
  crashing:
    <<: *common
    command: [sh, -c, "exit 3"]
    deploy: {{restart_policy: {{condition: any, delay: 1s, max_attempts: 2}}}}
  huge:
    <<: *common
    command: [sleep, 1h]
    deploy: {{resources: {{reservations: {{memory: 9000G}}}}}}
"#
    )
}

#[test]
fn each_alert_fires_for_its_series() {
    let rules = find_file("deploy/examples/monitoring/alerts-test.yml");
    let output = Command::new(find_program("promtool")).args(["test", "rules", &rules]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    let (alerts, tests) = (read_example("monitoring/alerts.yml"), read_example("monitoring/alerts-test.yml"));
    for name in alerts.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(tests.contains(&format!("\"{name}\"")), "{name} has no test");
    }
}

#[test]
fn prometheus_reads_the_whole_cluster_from_any_controller() {
    let agent_token = tempfile::NamedTempFile::new().unwrap();
    fs::write(&agent_token, format!("{AGENT_TOKEN}\r\n")).unwrap();
    let agent_args =
        ["--metrics-listen", "0.0.0.0:7481", "--metrics-token-file", agent_token.path().to_str().unwrap()]
            .map(str::to_owned)
            .into();
    let mut cluster =
        Cluster::start_with(Options { controllers: 2, agents: 1, agent_args, ..Options::default() });
    let file = cluster.write_file("shop.yaml", &create_stack(&import_busybox(&cluster, "1")));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    let add_token =
        |name, role| cluster.run_ok(&["auth", "token", "add", name, "--role", role]).trim().to_owned();
    let token = add_token("prometheus", "view:*");
    let other = add_token("other", "view:blog");
    let leader = cluster.leader();
    let follower = 1 - cluster.leader();
    let prometheus = start_prometheus(&cluster, follower, &token);
    for service in ["shop/web", "shop/secure", "shop/quiet"] {
        cluster.wait_for_running(service, 1, 60);
    }
    cluster.run_ok(&["update", "--yes", "--detach", "shop/huge", "--env", "A=1"]);

    check_series(&cluster, &prometheus);
    check_queries(&cluster, &prometheus);
    for path in ["/metrics", "/targets"] {
        let (status, page) = cluster.read_metrics_port(leader, path, &other);
        assert!(status == 200 && !page.contains("shop"), "{page}");
        assert_eq!(cluster.read_metrics_port(leader, path, "").0, 401);
    }
    let (_, in_network) = cluster.read_metrics_port(leader, "/targets?network=shop_default", &token);
    assert!(in_network.contains(":8080\""), "{in_network}");
    assert!(in_network.contains("\"https\"") && !in_network.contains("shop/quiet"), "{in_network}");
    cluster.run_ok(&["auth", "token", "rm", "other"]);
    assert_eq!(cluster.read_metrics_port(follower, "/metrics", &other).0, 401);

    // Without a leader, the scrape still succeeds, and names the cause.
    cluster.kill_controller(leader);
    let lost =
        format!("wharf_cluster_up == 0 and on () wharf_controller_up{{controller='c{}'}} == 0", leader + 1);
    wait_for_result(&cluster, &prometheus, &format!("{lost} and on () absent(wharf_service_running_tasks)"));
    // The agent's own port needs no controller.
    let page = read_agent_port(&cluster, AGENT_TOKEN);
    assert!(page.contains("task=\"shop/web.1\"") && page.contains("node_load1{instance=\"a1\"}"), "{page}");
    assert!(!page.contains("container_start_time_seconds"), "{page}");
    assert!(read_agent_port(&cluster, &token).starts_with("send the token"));
}

fn read_agent_port(cluster: &Cluster, token: &str) -> String {
    let mut curl = cluster.client_host().command("curl");
    curl.args([
        "-s",
        "--noproxy",
        "*",
        "--oauth2-bearer",
        token,
        &format!("http://{}:7481/metrics", cluster.agent_host(0).address),
    ]);
    String::from_utf8_lossy(&curl.output().expect("curl can be run").stdout).into_owned()
}

/// Starts Prometheus with the example's configuration, after checking the example's Compose file.
fn start_prometheus(cluster: &Cluster, controller: usize, token: &str) -> Process {
    fs::create_dir(cluster.path("monitoring")).expect("a directory can be created");
    for name in
        ["monitoring.yaml", "monitoring/prometheus.yml", "monitoring/alerts.yml", "monitoring/dashboard.json"]
    {
        cluster.write_file(name, &read_example(name));
    }
    let token_file = cluster.write_file("token.txt", &format!("{token}\n"));
    let authority = cluster.path("ca.pem");
    fs::copy(cluster.path("c1/identity/ca.pem"), &authority).expect("the controller has the authority");
    cluster.write_file("password.txt", "secret");
    let mut check = cluster.client_command(&["config", "-f", &cluster.path("monitoring.yaml")]);
    let checked = check.env("WHARF_CONTROLLER_IP", "127.0.0.1").output().expect("nsenter can be run");
    assert!(
        checked.status.success() && checked.stderr.is_empty(),
        "{}",
        String::from_utf8_lossy(&checked.stderr)
    );

    let address = cluster.controller_addresses()[controller].replace(":7400", "");
    let configuration = read_example("monitoring/prometheus.yml")
        .replace("15s", "5s")
        .replace("alertmanager:9093", "127.0.0.1:9093")
        .replace("controller.wharf.internal", &address)
        .replace("/run/secrets/token", &token_file)
        .replace("/etc/prometheus/ca.pem", &format!("{authority}, server_name: controller.wharf.internal"))
        .replace("/etc/prometheus/alerts.yml", &cluster.path("monitoring/alerts.yml"));
    let configuration = format!("{}\n{}", configuration.trim_end(), create_docker_jobs(cluster, &address));
    let mut command = cluster.client_host().command(&find_program("prometheus"));
    command.args(["--config.file", &cluster.write_file("prometheus.yml", &configuration)]);
    command.args(["--storage.tsdb.path", &cluster.path("tsdb"), "--web.listen-address", "127.0.0.1:9090"]);
    Process::spawn(command, Path::new(&cluster.path("prometheus.log")))
}

/// Returns jobs that find their targets at the endpoint of Docker's API of a controller, as the manual
/// describes it.
fn create_docker_jobs(cluster: &Cluster, address: &str) -> String {
    let printed =
        cluster.client_command(&["context", "docker"]).env("DOCKER_CONFIG", cluster.path("docker")).output();
    let printed = String::from_utf8_lossy(&printed.expect("nsenter can be run").stdout).into_owned();
    let directory = printed.split_whitespace().find_map(|word| word.strip_prefix("DOCKER_CERT_PATH="));
    let directory = directory.expect("the command prints the directory").trim_matches(['"', '\'']);
    let endpoint = format!(
        "host: 'https://{address}:2376', refresh_interval: 2s, \
         tls_config: {{ca_file: {directory}/ca.pem, cert_file: {directory}/cert.pem, key_file: {directory}/key.pem}}"
    );
    // Prometheus is in no network of the targets, so it scrapes itself for each of them.
    let itself =
        "relabel_configs: [{target_label: __address__, replacement: '127.0.0.1:9090'}], sample_limit: 1";
    format!(
        "  - {{job_name: swarm, dockerswarm_sd_configs: [{{{endpoint}, role: tasks}}], {itself}}}\n  \
         - {{job_name: docker, docker_sd_configs: [{{{endpoint}}}], {itself}}}\n"
    )
}

/// Waits until a query returns a series.
fn wait_for_result(cluster: &Cluster, prometheus: &Process, query: &str) {
    let ask = |path: &str| {
        let mut curl = cluster.client_host().command("curl");
        curl.args(["-sG", "--noproxy", "*", "--data-urlencode", &format!("query={query}")]);
        let output =
            curl.arg(format!("http://127.0.0.1:9090/api/v1/{path}")).output().expect("curl can be run");
        serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default()
    };
    let read = || match ask("query") {
        response if response["data"]["result"][0].is_object() => Ok(()),
        response => Err((response, ask("targets")["data"]["activeTargets"].to_string(), prometheus.output())),
    };
    wait_until(query, 90, read, Result::is_ok).ok();
}

fn check_series(cluster: &Cluster, prometheus: &Process) {
    let web = "container_label_com_docker_swarm_service_name='shop_web', instance='a1', id=~'/docker/.+', name=~'shop_web.1..+'";
    for query in [
        &format!("container_spec_memory_limit_bytes{{{web}, image!=''}} == 64 * 1024 * 1024"),
        &format!("container_spec_cpu_quota{{{web}}} / container_spec_cpu_period == 0.5"),
        "0 < container_memory_rss{task='shop/web.1'} <= container_memory_usage_bytes",
        "rate(container_last_seen{task='shop/web.1'}[1m]) > 0",
        "container_network_transmit_bytes_total{task='shop/web.1'} > 0",
        "container_cpu_usage_seconds_total{task='shop/web.1'} * on (container_label_com_docker_swarm_node_id) node_meta > 0",
        "container_start_time_seconds{task='shop/web.1'} > 0 and on (task) container_tasks_state{state='any'}",
        "container_fs_usage_bytes{id='/'} > 0 and on (instance) wharf_node_metrics_up == 1",
        "count(node_cpu_seconds_total{mode='idle'}) >= sum(machine_cpu_cores) > 0",
        "wharf_service_running_tasks{service='shop/web'} == wharf_service_desired_tasks == 1",
        "wharf_task_restarts_total{task='shop/crashing.1'} == 2 and on (task) wharf_task_last_exit_info{reason='error'}",
        "wharf_service_unplaced_tasks{service='shop/huge', reason=~'.*memory.*'} == 1",
        "wharf_service_waiting_seconds{service='shop/huge'} > 0",
        "count(wharf_raft_disk_write_seconds_count > 0) == 2 and sum(wharf_raft_is_leader) == 1",
        "wharf_api_calls_total{method='ControlApi/ApplyStack', code='OK'} > 0",
        "orders_total{job='shop/web', instance='shop/web.1'} == 7",
        "up{job='swarm'}",
        "up{job='docker'}",
    ] {
        wait_for_result(cluster, prometheus, query);
    }
}

/// Each panel of the dashboard has data, and each metric of the rules exists.
fn check_queries(cluster: &Cluster, prometheus: &Process) {
    let dashboard: Value =
        serde_json::from_str(&read_example("monitoring/dashboard.json")).expect("it is JSON");
    let panels = dashboard["panels"].as_array().expect("it has panels");
    for query in panels.iter().filter_map(|panel| panel["targets"][0]["expr"].as_str()) {
        wait_for_result(
            cluster,
            prometheus,
            &query.replace("$stack", ".*").replace("$__rate_interval", "1m"),
        );
    }
    let rules = read_example("monitoring/alerts.yml");
    let expressions = rules.lines().filter_map(|line| line.trim().strip_prefix("expr: "));
    let words = expressions.flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
    let is_metric =
        |word: &&str| ["wharf_", "node_", "container_"].iter().any(|prefix| word.starts_with(prefix));
    let mut names: Vec<&str> =
        words.filter(is_metric).filter(|name| !ABSENT_METRICS.contains(name)).collect();
    names.sort_unstable();
    names.dedup();
    names.into_iter().for_each(|name| wait_for_result(cluster, prometheus, name));
}
