//! Values that may be passwords, in labels and in the quoted output of programs.

use wharf_model::{ContainerSpec, KnownSecrets, MASK};
use wharf_replicated::access::is_hidden_label;

#[test]
fn only_labels_for_discovery_keep_their_values() {
    for (label, value, is_hidden) in [
        ("note", "made-up", true),
        ("autoheal", "true", false),
        ("com.docker.compose.project", "shop", false),
        ("prometheus.io/port", "9100", false),
        ("wharf.route", "shop.test:80", false),
        ("wharf.backup.before", "mysqldump -pmade-up", true),
        ("traefik.http.routers.keycloak.rule", "Host(`a.test`)", false),
        ("traefik.http.middlewares.a.basicauth.users", "ann:made-up", true),
        ("traefik.http.middlewares.a.headers.customrequestheaders.Authorization", "made-up", true),
        ("traefik.http.middlewares.a.plugin.oidc.ClientSecret", "made-up", true),
    ] {
        assert_eq!(is_hidden_label(label, value), is_hidden, "{label}");
    }
}

#[test]
fn passwords_are_masked_and_other_settings_stay() {
    let environment = [
        ("DB_PASSWORD", "hunter2"),
        ("DB_PASSWORD_FILE", "/run/secrets/db"),
        ("POSTGRES_PASSWORD", "postgres"),
        ("DB_HOST", "database1:5432"),
        ("DB_URL", "postgres://ann:in.a.url@db/shop"),
        ("SALT", "9f86d081884c7d65"),
    ];
    let command = ["sh", "-c", "serve --requirepass 'hunter2!' --token=t.o.k.e.n --port 6379"];
    let container = ContainerSpec {
        environment: environment.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        command: Some(command.map(str::to_owned).into()),
        ..ContainerSpec::default()
    };
    let mut known = KnownSecrets::default();
    known.add_container(&container);
    known.add_secret("first line\nsecond line\n");
    for secret in ["hunter2", "hunter2!", "in.a.url", "9f86d081884c7d65", "t.o.k.e.n", "second line"] {
        assert_eq!(known.mask(&format!("\u{e9} {secret} fails")), format!("\u{e9} {MASK} fails"));
    }
    let plain = "postgres at database1:5432 or 6379 needs /run/secrets/db";
    assert_eq!(known.mask(plain), plain);
}
