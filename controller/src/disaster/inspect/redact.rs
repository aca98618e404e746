//! Removes secrets from data that is printed: keys, tokens, passwords, and the contents of secrets and
//! configs.

use std::sync::Arc;

use wharf_cluster::{
    command::Command,
    model::{Blob, FileKind, VolumeSpec, mask_mount_flags, mask_volume_options},
    state::SnapshotItem,
};

/// Text that replaces a secret.
const REDACTED: &str = "(redacted)";

/// Removes the secrets from a command.
pub(super) fn remove_secrets_from_command(command: &mut Command) {
    match command {
        Command::InitCluster { ca_key, tokens, .. } => {
            REDACTED.clone_into(ca_key);
            tokens.values_mut().for_each(|secret| REDACTED.clone_into(secret));
        }
        Command::RotateToken { secret, .. } => REDACTED.clone_into(secret),
        Command::ApplyStack { spec, .. } => {
            for kind in [FileKind::Secret, FileKind::Config] {
                spec.files_mut(kind).values_mut().for_each(|file| file.data = None);
            }
            mask_volumes(spec.volumes.values_mut());
        }
        Command::CreateVolume { spec, .. } => mask_volumes([spec]),
        Command::StoreFile { data, .. } => *data = no_content(),
        Command::LogIn { login, .. } => login.password = no_content(),
        _ => {}
    }
}

/// Removes the secrets from an item of the state.
pub(super) fn remove_secrets_from_item(item: &mut SnapshotItem) {
    match item {
        SnapshotItem::Cluster(cluster) => REDACTED.clone_into(&mut cluster.ca_key),
        SnapshotItem::Token(_, token) => {
            REDACTED.clone_into(&mut token.secret);
            token.replaced = None;
        }
        SnapshotItem::FileVersion(_, _, _, version) => Arc::make_mut(version).data = no_content(),
        SnapshotItem::Registry(registry) => {
            if let Some(login) = &mut Arc::make_mut(registry).login {
                login.password = no_content();
            }
        }
        SnapshotItem::Stack(stack) => mask_volumes(Arc::make_mut(stack).volumes.values_mut()),
        SnapshotItem::Volume(volume) => mask_volumes([&mut Arc::make_mut(volume).spec]),
        _ => {}
    }
}

fn mask_volumes<'a>(volumes: impl IntoIterator<Item = &'a mut VolumeSpec>) {
    for volume in volumes {
        mask_volume_options(&mut volume.options);
        volume.csi.iter_mut().for_each(|csi| mask_mount_flags(&mut Arc::make_mut(csi).mount_flags));
    }
}

fn no_content() -> Blob {
    Blob::from(Vec::new())
}
