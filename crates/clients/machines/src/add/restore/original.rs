//! Finds the time of a lost cluster's state, and checks whether its context is the current one.

use crate::{client::Client, contexts::Contexts, failure::Result};
use wharf_proto::v1::{ClusterRepository, GetClusterRepositoryRequest, SavedCopy};

/// Returns the time from which backups of volumes are newer than the restored state. `chosen` is the backup
/// of that state, unless an earlier run has restored it.
pub(super) async fn fetch_state_time(client: &Client, chosen: Option<&SavedCopy>) -> Result<u64> {
    let request = GetClusterRepositoryRequest {};
    let repository = client.call(|mut api| async move { api.get_cluster_repository(request).await }).await?;
    Ok(find_state_time(chosen, &repository))
}

fn find_state_time(chosen: Option<&SavedCopy>, repository: &ClusterRepository) -> u64 {
    // A state knows the backup before its own. A silent cluster makes no other.
    let previous = repository.last_backup.as_ref().map_or(0, |backup| backup.at);
    chosen.map_or(previous, |state| state.created)
}

/// Returns whether the current context is for the cluster of the context `restored`, or for its original.
/// Otherwise it has to stay, or commands without `--context` would change the wrong cluster.
pub(super) fn is_current(contexts: &Contexts, restored: &str) -> bool {
    let find_cluster = |name: &str| {
        let credentials = contexts.load(name).ok()?.credentials().ok()?;
        Some(credentials.identity().cluster.clone())
    };
    let current = contexts.select(/* given */ None).ok().and_then(|name| find_cluster(&name));
    current.is_some() && current == find_cluster(restored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, SystemTime};
    use wharf_identity::{Authority, ClientContext, Credentials, Identity, KeyAndRequest, Role};
    use wharf_proto::v1::BackupResult;

    #[test]
    fn a_repetition_dates_the_state_by_the_backup_before_it() {
        let last_backup = Some(BackupResult { at: 5, ..BackupResult::default() });
        let repository = ClusterRepository { last_backup, ..ClusterRepository::default() };
        assert_eq!(find_state_time(Some(&SavedCopy { created: 7, ..SavedCopy::default() }), &repository), 7);
        assert_eq!(find_state_time(None, &repository), 5);
        assert_eq!(find_state_time(None, &ClusterRepository::default()), 0);
    }

    #[test]
    fn only_the_context_of_the_original_gives_way() {
        let directory = tempfile::tempdir().unwrap();
        let contexts = Contexts::in_directory(directory.path().to_owned());
        let now = SystemTime::now();
        for (name, cluster) in [("lost", "c1"), ("restored", "c1"), ("other", "c2")] {
            let authority = Authority::create(cluster, now).unwrap();
            let key = KeyAndRequest::generate().unwrap();
            let identity = Identity::new(cluster, Role::Admin, "ann").unwrap();
            let cert = authority.issue(&key.csr_pem, &identity, &[], now, Duration::from_secs(3600)).unwrap();
            let credentials =
                Credentials::from_pem(authority.certificate_pem(), &cert, &key.key_pem).unwrap();
            contexts
                .save(&ClientContext::new(name, vec!["192.0.2.1:7400".to_owned()], &credentials))
                .unwrap();
        }
        for (current, expected) in [("lost", true), ("restored", true), ("other", false)] {
            contexts.update_settings(|settings| settings.current = Some(current.to_owned())).unwrap();
            assert_eq!(is_current(&contexts, "restored"), expected, "{current}");
        }
    }
}
