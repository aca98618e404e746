//! The key `deploy.x-wharf-scale`.

use wharf_model::{ScalePolicy, ids::Millis};

use crate::common::{Files, load_all};

fn load(deploy: &str, scale: &str) -> Result<ScalePolicy, String> {
    let text = format!("services: {{web: {{image: web, deploy: {{{deploy} x-wharf-scale: {scale}}}}}}}");
    let loaded = load_all(&Files::new([("compose.yaml", text.as_str())]), &["compose.yaml"])?;
    Ok(loaded.project.services["web"].deploy.scale.unwrap())
}

#[test]
fn targets_are_amounts_or_shares_of_the_reservation_or_the_limit() {
    assert_eq!(load("", "{min: 0}"), Ok(ScalePolicy { min: 0, ..ScalePolicy::default() }));
    let expected = ScalePolicy {
        max: 4,
        nano_cpus: 250_000_000,
        memory: 50 << 20,
        milli_requests: 500,
        cooldown: Millis(60_000),
        ..ScalePolicy::default()
    };
    assert_eq!(load("", "{max: 4, cpus: 0.25, memory: 50m, requests: 0.5, cooldown: 1m}"), Ok(expected));
    let resources = "resources: {limits: {cpus: 2, memory: 100m}, reservations: {cpus: 0.5}},";
    assert_eq!(
        load(resources, "{max: 4, cpus: 50%, memory: 50%, requests: 0.5, cooldown: 1m}"),
        Ok(expected)
    );
}

#[test]
fn errors_name_their_key() {
    for (deploy, scale, expected) in [
        ("", "{requests: 5}", "x-wharf-scale: the key max is missing"),
        ("", "{min: 3, max: 2, requests: 5}", "max must be at least 3"),
        ("", "{min: 0, max: 0}", "max must be at least 1"),
        ("", "{max: 2}", "needs a target for one task"),
        ("", "{max: 2, cpus: 70%}", "cpus: a percentage needs a reservation or a limit"),
        ("", "{max: 2, memory: 0}", "memory: must be more than 0"),
        ("", "{max: 2, requests: NaN}", "requests: expected requests per second"),
        ("", "{min: 0, cooldown: 10ms}", "cooldown must be between a second and a week"),
        ("resources: {limits: {cpus: 1}},", "{max: 2, cpus: -5%}", "cpus: expected a percentage"),
        ("mode: global,", "{min: 0}", "is only possible in the mode replicated"),
    ] {
        let error = load(deploy, scale).unwrap_err();
        assert!(error.contains(expected), "{scale}: {error}");
    }
}
