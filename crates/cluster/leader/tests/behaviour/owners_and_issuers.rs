//! The stack of an object that no stack declares, and the issuers that a provider of logins may have.

use wharf_model::{Provider, ids::Millis};
use wharf_replicated::access::{Rights, find_owner, label_with_stack};

#[test]
fn an_object_belongs_to_the_stack_of_its_label_its_name_or_its_creator() {
    let swarm = "com.docker.stack.namespace";
    let project = "com.docker.compose.project";
    for (roles, name, labels, expected) in [
        ("admin", "shop_data", &[][..], "run"),
        ("admin", "data", &[(swarm, "a")], "a"),
        ("admin", "data", &[(swarm, "a"), (project, "b")], "b"),
        ("admin", "data", &[(project, "b"), ("wharf.stack", "c")], "c"),
        ("view:blog deploy:shop", "data", &[], "shop"),
        ("deploy:team-a-*", "data", &[], "team-a-run"),
        ("deploy:blog deploy:shop", "shop_data", &[], "shop"),
    ] {
        let rights: Rights = roles.split(' ').map(|role| role.parse().unwrap()).collect();
        let mut labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        label_with_stack(&rights, name, &mut labels);
        assert_eq!(find_owner(name, None, &labels), expected, "{name} of {roles}");
    }
}

#[test]
fn an_issuer_needs_https_unless_it_is_a_loopback_address() {
    for (issuer, is_accepted) in [
        ("https://id.example.com/realms/corp", true),
        ("http://127.0.0.1:9400", true),
        ("http://[::1]:9400", true),
        ("http://localhost", true),
        ("http://id.example.com", false),
        ("http://localhost.example.com", false),
        ("http://localhost@id.example.com", false),
    ] {
        let issuer = issuer.to_owned();
        let client_id = "wharf".to_owned();
        let provider = Provider { issuer, client_id, lifetime: Millis(3_600_000), ..Provider::default() };
        assert_eq!(provider.check().is_ok(), is_accepted, "{}", provider.issuer);
    }
}
