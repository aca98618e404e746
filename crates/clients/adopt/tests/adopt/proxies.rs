//! Traefik is replaced only if each of its routes works.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use wharf_adopt::{
    ContainerFile, Content, Host, Proxy, Survey, list_wanted_container_files, proxies::examine,
};

use crate::fixtures::{bare_container, read};

const ARGUMENTS: &str = "--providers.docker --providers.docker.exposedbydefault=false \
    --entrypoints.web.address=:80 --entrypoints.websecure.address=:443 \
    --certificatesresolvers.le.acme.storage=/le/acme.json --certificatesresolvers.le.acme.email=a@shop.org";
const SHOP: &str = "enable=true ~routers.shop.rule=Host(`shop.org`) ~routers.shop.entrypoints=websecure \
    ~routers.shop.tls.certresolver=le";
/// `Y2hhaW4=` is "chain", and `a2V5` is "key".
const STORAGE: &str = r#"{"le": {"Certificates": [
    {"domain": {"main": "shop.org"}, "certificate": "Y2hhaW4=", "key": "a2V5"}
]}}"#;

/// Returns a running container. Its labels are separated by spaces, and `~` stands for `http.`.
fn create_container(name: &str, image: &str, labels: &str) -> Value {
    let labels = labels.split_whitespace().filter_map(|label| label.split_once('='));
    let labels: BTreeMap<String, &str> =
        labels.map(|(name, value)| (format!("traefik.{}", name.replace('~', "http.")), value)).collect();
    bare_container(name, json!({"Config": {"Image": image, "Labels": labels}}))
}

fn create_survey(arguments: &str, own_labels: &str, shop_labels: &str) -> Survey {
    let mut traefik = create_container("traefik", "traefik:v3.1", own_labels);
    traefik["Config"]["Cmd"] = arguments.split_whitespace().collect();
    traefik["HostConfig"]["PortBindings"] = json!({
        "80/tcp": [{"HostIp": "", "HostPort": "80"}],
        "443/tcp": [{"HostIp": "", "HostPort": "443"}],
        "22/tcp": [{"HostIp": "", "HostPort": "2222"}],
    });
    let containers = vec![read(traefik), read(create_container("shop", "traefik/whoami", shop_labels))];
    let settings = [("http-port", "80"), ("https-port", "443"), ("acme", "https://ca.test")];
    Survey {
        hosts: vec![Host { node: "a1".to_owned(), containers, ..Host::default() }],
        proxy_settings: settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        ..Survey::default()
    }
}

/// Answers the requests for Traefik's files, and returns the only proxy.
fn examine_with(mut survey: Survey, files: &[(&str, &str)]) -> Proxy {
    while let Some(wanted) = list_wanted_container_files(&survey).pop() {
        let below = files.iter().filter_map(|(path, _)| path.strip_prefix(&format!("{}/", wanted.path)));
        let names: Vec<String> = below.map(str::to_owned).collect();
        let answer = match files.iter().find(|(path, _)| *path == wanted.path) {
            Some((_, text)) => ContainerFile::File(Content(text.as_bytes().to_vec())),
            None if names.is_empty() => ContainerFile::Missing,
            None => ContainerFile::Directory(names),
        };
        survey.hosts[0].container_files.insert((wanted.container, wanted.path), answer);
    }
    let mut proxies = examine(&survey);
    assert_eq!(proxies.len(), 1, "{proxies:?}");
    proxies.remove(0)
}

fn read_file_setting(proxy: &Proxy) -> Value {
    serde_json::from_str(&proxy.settings["traefik-file"]).expect("the setting is JSON")
}

#[test]
fn the_usual_traefik_is_replaced_with_its_certificates() {
    let own = "enable=true ~routers.api.rule=Host(`traefik.shop.org`) ~routers.api.service=api@internal \
        ~routers.all.rule=PathPrefix(`/`) ~routers.all.entrypoints=web ~routers.all.middlewares=secure \
        ~middlewares.secure.redirectscheme.scheme=https";
    let proxy = examine_with(create_survey(ARGUMENTS, own, SHOP), &[("/le/acme.json", STORAGE)]);
    assert!(proxy.is_replaced, "{:?}", proxy.notes);
    assert_eq!(proxy.hosts, ["shop.org"]);
    assert_eq!(Vec::from_iter(&proxy.routed), ["shop"]);
    let [certificate] = proxy.certificates.as_slice() else { panic!("{:?}", proxy.certificates) };
    assert_eq!((certificate.name.as_str(), certificate.chain.as_str()), ("shop.org.adopted", "chain"));
    assert_eq!(certificate.key.0, b"key");
    assert_eq!(proxy.settings["email"], "a@shop.org");
    assert!(proxy.notes.iter().any(|note| note.contains("route api")), "{:?}", proxy.notes);
}

#[test]
fn a_static_file_counts_instead_of_the_arguments_and_brings_its_middlewares() {
    let files = [
        (
            "/etc/traefik/traefik.yml",
            "providers: {docker: {}, file: {directory: /rules}}\n\
             entryPoints:\n  https:\n    address: ':443'\n    http: {middlewares: [auth@file]}\n",
        ),
        ("/rules/auth.toml", "[http.middlewares.auth.basicAuth]\nusersFile = '/users'\n"),
        ("/users", "ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n"),
    ];
    let proxy =
        examine_with(create_survey("--providers.consul", "", "~routers.a.rule=Host(`a.org`)"), &files);
    assert!(proxy.is_replaced, "{:?}", proxy.notes);
    let file = read_file_setting(&proxy);
    assert!(proxy.settles_label("traefik.http.routers.a.middlewares"));
    assert!(!proxy.settles_label("traefik.http.routers.a.rule"), "the cluster may have that route already");
    assert_eq!(file["entrypoints.websecure.http.middlewares[0]"], "auth@file");
    assert_eq!(file["http.middlewares.auth.basicAuth.users[file 0]"], files[2].1.trim());
}

#[test]
fn traefik_moves_as_a_service_if_a_route_would_change() {
    let files = [("/dynamic.yml", "http: {routers: {app: {rule: 'Host(`a.org`)'}}}"), ("/broken.json", "{")];
    for (arguments, own, labels, reason) in [
        ("--providers.file.filename=/dynamic.yml", "", "", "the router app is in a file"),
        ("--providers.redis", "", "", "the provider redis"),
        ("--entrypoints.ssh.address=:22", "", "", "entry point ssh is published"),
        ("--entrypoints.websecure.address=:8443", "", "", "does not have the entry point websecure"),
        ("--certificatesresolvers.le.acme.dnschallenge.provider=ovh", "", "", "DNS-01"),
        ("--certificatesresolvers.le.acme.storage=/broken.json", "", "", "cannot be taken"),
        ("", "", "tcp.routers.db.rule=HostSNI(`*`)", "a router for tcp"),
        ("", "", "~routers.b.entrypoints=web", "route b of shop/shop"),
        ("", "", "~routers.shop.middlewares=m ~middlewares.m.plugin.x.y=z", "route shop of shop/shop"),
        ("", "enable=true ~middlewares.m.compress=true", "~routers.shop.middlewares=m", "defines m"),
        ("", "", "~routers.shop.service=other@file", "defines the service other"),
        (
            "",
            "",
            "~routers.shop.middlewares=m ~middlewares.m.forwardauth.address=http://login:80/",
            "it asks login",
        ),
    ] {
        let survey = create_survey(&format!("{ARGUMENTS} {arguments}"), own, &format!("{SHOP} {labels}"));
        let proxy = examine_with(survey, &files);
        assert!(!proxy.is_replaced && proxy.settings.is_empty(), "{reason}");
        assert!(proxy.notes.iter().any(|note| note.contains(reason)), "{reason}: {:?}", proxy.notes);
    }
}

#[test]
fn a_replacement_exposes_nothing_that_was_private() {
    let hidden = create_survey(ARGUMENTS, "", "~routers.admin.rule=Host(`admin.shop.org`)");
    assert!(!examine_with(hidden, &[]).is_replaced);
    let mut local = create_survey(ARGUMENTS, "", SHOP);
    assert!(examine_with(local.clone(), &[]).is_replaced);
    let bindings = &mut local.hosts[0].containers[0].host_config.port_bindings;
    bindings.get_mut("443/tcp").unwrap()[0].host_ip = "127.0.0.1".into();
    assert!(!examine_with(local, &[]).is_replaced);
}

#[test]
fn the_clusters_own_middlewares_are_not_lost() {
    let mut survey = create_survey(ARGUMENTS, "", SHOP);
    survey.proxy_settings.insert("traefik-file".to_owned(), "entryPoints".to_owned());
    assert!(examine_with(survey.clone(), &[]).is_replaced, "an interrupted adoption has set them");
    survey.proxy_settings.insert("traefik-file".to_owned(), "guard@file,entryPoints".to_owned());
    assert!(!examine_with(survey, &[]).is_replaced);
}

#[test]
fn other_proxies_move_as_services() {
    for image in ["caddy:2", "docker.io/jc21/nginx-proxy-manager:latest"] {
        let mut survey = create_survey("", "", "");
        survey.hosts[0].containers[0].config.image = image.into();
        let proxy = examine_with(survey, &[]);
        assert!(!proxy.is_replaced && proxy.notes[0].contains("moves as a service"), "{image}");
    }
}

#[test]
fn the_traefik_of_an_untrusted_node_gives_the_cluster_nothing() {
    let mut survey = create_survey(ARGUMENTS, "", SHOP);
    survey.hosts[0].untrusted_id = Some("n1".to_owned());
    let proxy = examine_with(survey, &[("/le/acme.json", STORAGE)]);
    assert!(!proxy.is_replaced && proxy.settings.is_empty() && proxy.certificates.is_empty(), "{proxy:?}");
    assert!(proxy.notes.iter().any(|note| note.contains("untrusted node")), "{:?}", proxy.notes);
}
