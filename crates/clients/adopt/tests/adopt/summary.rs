//! A plan begins with a summary, and says each thing once.

use serde_json::json;
use wharf_adopt::Usage;

use crate::fixtures::{bind_mount, container, host, plan_named, volume_mount};

#[test]
fn a_plan_begins_with_what_moves_its_outage_and_its_privileges() {
    let needs_db =
        json!({"Config": {"Labels": {"com.docker.compose.depends_on": "db:service_started:false"}}});
    let monitor = json!({"HostConfig": {"Privileged": true}, "Mounts": [bind_mount("/", "/host")]});
    let mut host = host(vec![
        container("blog", "monitor", monitor),
        container(
            "shop",
            "db",
            json!({"Config": {"StopTimeout": 60}, "Mounts": [volume_mount("shop_db", "/db")]}),
        ),
        container("shop", "web", needs_db),
        container("tools", "update", json!({"Config": {"Image": "containrrr/watchtower"}})),
    ]);
    host.volume_usage.insert("shop_db".to_owned(), Usage { bytes: 5 << 20, last_write: None });
    let text = plan_named(&host, &[]).to_string();
    let expected = "\
Summary:
  moves: blog, shop, with 3 services, and 5MiB in 1 volume
  outage: about 5s for shop, and no longer for the others, plus the start of the programs; up to 1m10s more \
if they are slow to stop
  new Compose files for: blog, shop
  stays in Docker: tools-update-1

Take care:
";
    assert!(text.starts_with(expected), "{text}");
    assert!(
        text.contains("  blog: monitor has privileges that can give root on its node: privileged, bind:/\n"),
        "{text}"
    );
}

#[test]
fn sentences_that_differ_only_in_their_subject_are_merged() {
    let ended = || json!({"State": {"Running": false}});
    let own_slice = || json!({"HostConfig": {"CgroupParent": "own.slice"}});
    let host = host(vec![
        container("blog", "web", own_slice()),
        container("shop", "migrate", ended()),
        container("shop", "seed", ended()),
        container("shop", "web", own_slice()),
    ]);
    let text = plan_named(&host, &[]).to_string();
    for sentence in [
        "    each of migrate, seed does not run in Docker",
        "  each of blog/web, shop/web loses Docker's setting CgroupParent",
        "  blog, shop: Docker does not record hooks",
    ] {
        assert!(text.contains(sentence), "{sentence}:\n{text}");
    }
    assert_eq!(text.matches("does not record hooks").count(), 1, "{text}");
}
