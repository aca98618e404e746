//! Loop of the leader that removes the accounts of provider logins that expired long ago. They would pile up,
//! because the CI jobs of each branch of a repository get an account of their own.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use crate::core::{Core, propose::WriteError};
use wharf_model::{AccessKind, AccessValue, AccountKind, ids::Timestamp};
use wharf_replicated::{command::Command, state::State};

const INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Time for which admins still see an expired login.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

pub(crate) async fn run(core: Arc<Core>) -> Result<(), WriteError> {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let commands = plan_removals(&core.published.state(), core.proposer.now());
        core.proposer.propose_all(commands).await?;
    }
}

/// Returns the commands that remove the old accounts. An account is kept if it owns a notification channel or
/// a source, or if any template of a service (to which a rollback could return) uses it for Docker's socket.
fn plan_removals(state: &State, now: Timestamp) -> Vec<Command> {
    let templates = state.services().flat_map(|service| service.templates.values());
    let earlier = state.list_earlier_specs().map(|spec| &spec.template.container);
    let containers = templates.map(|version| &version.spec.container).chain(earlier);
    let socket_accounts: BTreeSet<&str> =
        containers.filter_map(|container| container.socket_account.find_account()).collect();
    let old = state.access_records(AccessKind::Account).filter(|record| {
        let AccessValue::Account(account) = &record.value else { return false };
        let is_old = account.expires.is_some_and(|end| now.duration_since(end) > RETENTION);
        let has_channel =
            || state.targets().any(|target| target.spec.owner.find_account() == Some(&*account.id));
        let has_source =
            || state.sources().any(|source| source.author.account.find_account() == Some(&*account.id));
        let is_in_use = || socket_accounts.contains(&*account.id) || has_channel() || has_source();
        account.kind == AccountKind::Login && is_old && !is_in_use()
    });
    old.map(|record| Command::RemoveAccess { kind: AccessKind::Account, name: record.name.to_string() })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{
        super::claims::tests::{create_provider, create_state, log_in},
        *,
    };
    use crate::base::test_commands::{apply_shop, execute};
    use wharf_model::{Principal, ServiceSpec};

    #[test]
    fn old_logins_are_removed_unless_a_container_has_their_rights() {
        let provider = create_provider(false, &[]);
        let mut state = create_state(&provider);
        let [used, unused] = ["1", "2"].map(|sub| log_in(&mut state, &provider, &json!({"sub": sub})));
        let AccessValue::Account(account) = &state.access_record(AccessKind::Account, &used).unwrap().value
        else {
            panic!()
        };
        let mut service = ServiceSpec::default();
        service.template.container.socket_account = Principal::Account(account.id.clone());
        execute(&mut state, apply_shop([("web", service)]));
        assert_eq!(plan_removals(&state, Timestamp(100).plus(RETENTION)), []);
        let expected = Command::RemoveAccess { kind: AccessKind::Account, name: unused };
        assert_eq!(plan_removals(&state, Timestamp(101).plus(RETENTION)), [expected]);
    }
}
