//! Commands and items of snapshots that are printed contain no secrets.

use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    AccessValue, Account, AccountKind, AccountSecret, AuditServer, JoinRole, NewAuthority, ids::Timestamp,
};
use wharf_replicated::{
    command::{Command, Envelope},
    state::State,
};

#[test]
fn secrets_of_accounts_rotations_and_the_audit_server_are_removed() {
    let secret = || "hunter2".to_owned();
    let account = Account {
        id: "a1".into(),
        kind: AccountKind::Token,
        grants: Vec::new(),
        groups: BTreeSet::new(),
        expires: None,
        secret: Some(AccountSecret { hash: secret(), expires: None, issued: None }),
        provider: String::new(),
        addresses: Vec::new(),
    };
    let commands = [
        Command::InitCluster {
            id: "c".to_owned(),
            ca_cert: String::new(),
            ca_key: secret(),
            tokens: BTreeMap::new(),
        },
        Command::StoreAccess {
            name: "ci".to_owned(),
            value: Box::new(AccessValue::Account(account)),
            expected_version: 0,
        },
        Command::StartRotation {
            authority: NewAuthority {
                ca_cert: String::new(),
                ca_key: secret(),
                hash: String::new(),
                replaced_hash: String::new(),
            },
            tokens: [(JoinRole::Agent, secret())].into(),
        },
        Command::SetAuditServer {
            server: Some(AuditServer {
                url: secret(),
                ca_pem: String::new(),
                authorization: None,
                delivered: 0,
            }),
        },
    ];
    let mut state = State::default();
    for mut command in commands {
        state
            .execute(&Envelope { at: Timestamp(1), request: None, command: command.clone(), audit: None })
            .0
            .unwrap();
        command.remove_secrets();
        assert!(!serde_json::to_string(&command).unwrap().contains("hunter2"), "{command:?}");
    }
    for mut item in state.snapshot_items() {
        item.remove_secrets();
        assert!(!serde_json::to_string(&item).unwrap().contains("hunter2"), "{item:?}");
    }
}
