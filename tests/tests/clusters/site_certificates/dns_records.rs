//! The A and AAAA records of routes follow the nodes: at Knot DNS, at BIND, and at the stand-in for
//! Cloudflare's API.

use super::{
    P256,
    company::{UPDATE_KEY, start_tool},
    pebble::create_certificate,
    start_outside_servers,
};
use crate::status::{run_remedy, wait_for_end, wait_for_problem};
use serde_json::{Value, json};
use std::{collections::BTreeSet, fs};
use wharf_tests::{Cluster, Options, Process, import_busybox, wait_until};

/// Records that exist before. The foreign wildcard answers for all names that have no records.
const ZONE: &str = "@ 1 SOA ns admin 1 1 1 1 1
@ 1 NS ns
ns 1 A 10.88.0.2
* 1 A 10.88.0.70
mail 1 A 10.88.0.71
old 3600 A 10.88.0.31
old 3600 A 10.88.0.72
www 1 CNAME @
theirs 1 A 10.88.0.73
_wharf.theirs 1 TXT \"wharf-cluster=another 10.88.0.73\"
";
const HOSTS: &str = "shop.test, '*.eu.shop.test', new.shop.test, old.shop.test, www.shop.test, theirs.shop.test, \
                     shop.cloud.test, old.cloud.test";
const ALL_ADDRESSES: &str = "10.88.0.31 10.88.0.32 10.88.0.33 fd00::33";
const HEALTH_URL: &str = "http://any.test/.well-known/wharf/health";
const CLOUDFLARE_URL: &str = "http://10.88.0.2:8080";

/// Each change is written to the zone's file.
fn start_name_server(cluster: &Cluster) -> Process {
    cluster.write_file("shop.test.zone", ZONE);
    let directory = cluster.path("");
    let settings = format!(
        "server:\n  listen: 10.88.0.2@8053\n  rundir: {directory}\n\
         log:\n  - target: stdout\n    any: info\n\
         database:\n  storage: {directory}\n\
         key:\n  - id: wharf\n    algorithm: hmac-sha512\n    secret: {UPDATE_KEY}\n\
         acl:\n  - id: records\n    key: wharf\n    action: update\n    update-type: [ A, AAAA, TXT ]\n\
         template:\n  - id: default\n    storage: {directory}\n\
         zone:\n  - domain: shop.test\n    acl: records\n"
    );
    start_tool(cluster, "knotd", &["-c", &cluster.write_file("knot.conf", &settings)], "server started")
}

/// Returns the values of a name's records in Knot's file, sorted.
fn read_zone(cluster: &Cluster, name: &str, types: &[&str]) -> String {
    let zone = fs::read_to_string(cluster.path("shop.test.zone")).unwrap();
    let records = zone.lines().map(|line| Vec::from_iter(line.split_whitespace()));
    let values = records
        .filter(|fields| fields.len() > 3 && fields[0] == format!("{name}.") && types.contains(&fields[2]))
        .map(|fields| fields[3..].join(" "));
    Vec::from_iter(BTreeSet::from_iter(values)).join(" ")
}

#[track_caller]
fn wait_for_addresses(cluster: &Cluster, name: &str, expected: &str) {
    let read = || (read_zone(cluster, name, &["A", "AAAA"]), cluster.run_line("proxy show"));
    wait_until(&format!("{name} has {expected}"), 90, read, |(found, _)| found == expected);
}

fn call_cloudflare(cluster: &Cluster, path: &str, args: &[&str]) -> Value {
    let mut curl = cluster.client_host().command("curl");
    curl.args(["-sS", "--noproxy", "*", "-H", "Authorization: Bearer token"]).args(args);
    let output = curl.arg(format!("{CLOUDFLARE_URL}/zones/zone/dns_records{path}")).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Waits for the addresses of a name at Cloudflare. The addresses of proxied records end with a star.
#[track_caller]
fn wait_for_cloudflare(cluster: &Cluster, name: &str, expected: &str) {
    let read = || {
        let listed = call_cloudflare(cluster, &format!("?name={name}"), &[]);
        let addresses = listed["result"].as_array().into_iter().flatten().map(|record| {
            format!(
                "{}{}",
                record["content"].as_str().unwrap(),
                if record["proxied"] == true { "*" } else { "" }
            )
        });
        (Vec::from_iter(BTreeSet::from_iter(addresses)).join(" "), cluster.run_line("proxy show"))
    };
    wait_until(&format!("{name} has {expected}"), 90, read, |(found, _)| found == expected);
}

fn set_provider(cluster: &Cluster, name: &str, url: &str, credentials: &str, domain: &str) {
    let file = cluster.write_file("credentials", credentials);
    cluster.run_line(&format!(
        "proxy set --dns-provider {name} --dns-url {url} --dns-credentials-file {file} --dns-records {domain}"
    ));
}

#[test]
fn the_records_of_routes_follow_the_nodes() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, ..Options::with_real_timeouts() });
    let _name_server = start_name_server(&cluster);
    let image = import_busybox(&cluster, "1");
    let service = format!("image: {image}, command: [httpd, -f, -h, /etc], stop_signal: SIGKILL");
    cluster.apply(&format!(
        "name: site\nservices:\n  web: {{{service}, deploy: {{mode: global}}, x-wharf-route: [{HOSTS}]}}"
    ));
    cluster.expect_refusal("proxy set --dns-records shop.test", "needs --dns-provider");
    let key = format!("hmac-sha512:wharf:{UPDATE_KEY}");
    set_provider(&cluster, "rfc2136", "dns://10.88.0.2:8053", &key, "shop.test");
    cluster.expect_refusal("proxy set --dns-take-over mail.shop.test", "no route has mail.shop.test");
    cluster.expect_refusal("proxy set --dns-take-over old.cloud.test", "in no domain");

    let problem = wait_for_problem(&cluster, "dns-failing:shop.test", "has a public address");
    for (node, addresses) in [("a1", "10.88.0.31"), ("a2", "10.88.0.32"), ("a3", "10.88.0.33,fd00::33")] {
        let remedy = problem["remedies"][0]["command"].as_str().unwrap().trim_start_matches("wharf ");
        cluster.run_line(&remedy.replace("NODE", node).replace("ADDRESS", addresses));
    }
    for name in ["shop.test", "*.eu.shop.test", "new.shop.test"] {
        wait_for_addresses(&cluster, name, ALL_ADDRESSES);
    }
    wait_for_problem(&cluster, "dns-failing:theirs.shop.test", "another cluster");
    let problem = wait_for_problem(&cluster, "dns-failing:old.shop.test", "Wharf has not made");
    wait_for_addresses(&cluster, "old.shop.test", "10.88.0.31 10.88.0.72");
    run_remedy(&cluster, &problem, "wharf proxy set");
    wait_for_addresses(&cluster, "old.shop.test", ALL_ADDRESSES);
    wait_for_end(&cluster, "dns-failing:old.shop.test");
    let read_settings = || cluster.read_json(&["proxy", "show"])["settings"].clone();
    wait_until("the takeover has ended", 60, read_settings, |settings| settings["dns-take-over"] == "");
    let routes = cluster.run_line("get routes -o wide");
    assert!(routes.contains("10.88.0.31,10.88.0.32,10.88.0.33,fd00::33"), "{routes}");

    lose_nodes(&mut cluster);
    for (name, address) in [("*", "10.88.0.70"), ("mail", "10.88.0.71"), ("theirs", "10.88.0.73")] {
        wait_for_addresses(&cluster, &format!("{name}.shop.test"), address);
    }
    assert_eq!(read_zone(&cluster, "www.shop.test", &["A", "AAAA", "CNAME"]), "shop.test.");
    check_cloudflare(&cluster);
}

/// Afterwards, a1 and a2 serve, and a3 is off.
fn lose_nodes(cluster: &mut Cluster) {
    // The next leader has to recognize the records.
    cluster.kill_controller(0);
    cluster.cut_power(2);
    cluster.start_controller(0);
    for name in ["shop.test", "*.eu.shop.test", "old.shop.test"] {
        wait_for_addresses(cluster, name, "10.88.0.31 10.88.0.32");
    }
    assert_eq!(read_zone(cluster, "_wharf.shop.test", &["TXT"]).matches("wharf-cluster=").count(), 2);

    assert_eq!(cluster.wait_for_route(1, HEALTH_URL, &[]), "ok\n");
    let drain = cluster.run(&["node", "drain", "a2"]);
    assert!(String::from_utf8_lossy(&drain.stderr).contains("a2 has left the DNS records"), "{drain:?}");
    assert_eq!(read_zone(cluster, "shop.test", &["A"]), "10.88.0.31");
    let health = cluster.fetch_route(1, HEALTH_URL, &[]);
    assert!(health.as_ref().is_err_and(|error| error.contains("503")), "{health:?}");
    cluster.wait_for_route(1, "https://shop.test/version", &["-k"]);

    let drain = cluster.run(&["node", "drain", "a1"]);
    assert!(String::from_utf8_lossy(&drain.stderr).contains("still leads to a1: no node"), "{drain:?}");
    assert_eq!(read_zone(cluster, "shop.test", &["A"]), "10.88.0.31");
    cluster.run_line("node activate a1");
    cluster.run_line("node activate a2");
    cluster.wait_for_route(1, HEALTH_URL, &[]);
    wait_for_addresses(cluster, "shop.test", "10.88.0.31 10.88.0.32");
}

fn check_cloudflare(cluster: &Cluster) {
    create_certificate(cluster, "pebble", "IP:10.88.0.2", P256);
    let outside = start_outside_servers(cluster);
    let add_record = |name: &str, address: &str, is_proxied: bool| {
        let record =
            json!({ "type": "A", "name": name, "content": address, "ttl": 1, "proxied": is_proxied });
        let answer = call_cloudflare(cluster, "/batch", &["-d", &json!({ "posts": [record] }).to_string()]);
        assert_eq!(answer["success"], true, "{answer}");
    };
    let wait_for_note = |text: &str| {
        wait_until(text, 90, || cluster.run_line("proxy show"), |shown| shown.contains(text));
    };
    add_record("old.cloud.test", "203.0.113.1", true);
    add_record("old.cloud.test", "203.0.113.74", true);

    set_provider(cluster, "cloudflare", CLOUDFLARE_URL, "wrong", "cloud.test");
    wait_for_problem(cluster, "dns-failing:shop.cloud.test", "Invalid access token");
    set_provider(cluster, "cloudflare", CLOUDFLARE_URL, "token", "cloud.test,shop.test");
    wait_for_note("the token may read no zone");
    cluster.run_line("proxy set --dns-records cloud.test");
    wait_for_cloudflare(cluster, "shop.cloud.test", "10.88.0.31 10.88.0.32");
    cluster.run_line("proxy set --dns-take-over old.cloud.test");
    wait_for_note("is not allowed for a proxied record");
    // Nobody connects to these addresses.
    cluster.run_line("node label a1 wharf.public-address=203.0.113.1");
    cluster.run_line("node label a2 wharf.public-address=203.0.113.2");
    wait_for_cloudflare(cluster, "old.cloud.test", "203.0.113.1* 203.0.113.2*");
    wait_for_cloudflare(cluster, "shop.cloud.test", "203.0.113.1 203.0.113.2");

    add_record("shop.cloud.test", "203.0.113.75", false);
    let limit = cluster.write_file("rate-limit", "");
    cluster.run_line("node drain a1 --detach");
    wait_for_note("rate limit is reached, so the leader waits for 3 seconds");
    fs::remove_file(limit).unwrap();
    wait_for_cloudflare(cluster, "shop.cloud.test", "203.0.113.2 203.0.113.75");
    wait_for_cloudflare(cluster, "old.cloud.test", "203.0.113.2*");
    assert!(!outside.output().contains("has lost its last address"), "{}", outside.output());

    cluster.run_ok(&["proxy", "set", "--dns-records", ""]);
    wait_for_end(cluster, "dns-failing");
    wait_for_cloudflare(cluster, "old.cloud.test", "203.0.113.2*");
    wait_for_addresses(cluster, "shop.test", "10.88.0.31 10.88.0.32");
}

/// Starts BIND with two views of a zone. It shows the public one to the key and to its own machine.
fn start_name_server_with_views(cluster: &Cluster) -> Process {
    let directory = cluster.path("");
    let public = cluster.write_file("public.zone", ZONE);
    let internal = cluster.write_file("internal.zone", ZONE);
    let settings = format!(
        r#"options {{
            directory "{directory}"; pid-file none; session-keyfile none;
            listen-on port 8053 {{ any; }}; listen-on-v6 {{ none; }};
            recursion no; dnssec-validation no; notify no;
        }};
        controls {{ }};
        key wharf {{ algorithm hmac-sha256; secret "{UPDATE_KEY}"; }};
        view public {{
            match-clients {{ key wharf; 127.0.0.1; }};
            zone shop.test {{ type primary; file "{public}"; allow-update {{ key wharf; }}; }};
        }};
        view internal {{ zone shop.test {{ type primary; file "{internal}"; }}; }};
        "#
    );
    let settings = cluster.write_file("named.conf", &settings);
    start_tool(cluster, "named", &["-g", "-n", "1", "-c", &settings], " running\n")
}

#[test]
fn records_are_read_from_the_view_that_the_key_changes() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let _name_server = start_name_server_with_views(&cluster);
    let image = import_busybox(&cluster, "1");
    let service = format!("image: {image}, command: [httpd, -f, -h, /etc], stop_signal: SIGKILL");
    cluster.apply(&format!("name: site\nservices:\n  web: {{{service}, x-wharf-route: [shop.test]}}"));
    let set_key = |key: &str| set_provider(&cluster, "rfc2136", "dns://10.88.0.2:8053", key, "shop.test");
    let wait_for_public_address = |expected: &str| {
        let read = || {
            let mut lookup = cluster.client_host().command("busybox");
            lookup.args(["nslookup", "-type=a", "shop.test", "127.0.0.1:8053"]);
            let output = String::from_utf8(lookup.output().unwrap().stdout).unwrap();
            let addresses = output.lines().filter_map(|line| line.strip_prefix("Address: "));
            (Vec::from_iter(addresses).join(" "), cluster.run_line("proxy show"))
        };
        wait_until(&format!("shop.test has {expected}"), 90, read, |(found, _)| found == expected);
    };

    cluster.run_line("node label a1 wharf.public-address=10.88.0.31");
    set_key("wharf:d3Jvbmc=");
    wait_for_problem(&cluster, "dns-failing:shop.test", "check the key wharf.");
    set_key(&format!("wharf:{UPDATE_KEY}"));
    wait_for_public_address("10.88.0.31");
    // From now on the views differ, so an update fails if its prerequisites come from the internal one.
    cluster.run_line("node label a1 wharf.public-address=10.88.0.41");
    wait_for_public_address("10.88.0.41");
}
