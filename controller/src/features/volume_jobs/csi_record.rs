//! Changes the record of a CSI volume with optimistic locking, because jobs and the CSI loop both write it.

use std::sync::Arc;

use anyhow::{Context, Result, anyhow};

use crate::core::{Core, propose::WriteError};
use wharf_model::{CsiVolume, error::Obstacle};
use wharf_replicated::{
    command::Command,
    state::{Rejection, State},
};

/// Changes the record of a volume, and repeats that if somebody else has changed it meanwhile. Returns the
/// result of `change`. If that is an error, the record stays as it is. The error is the rest of a sentence
/// that begins with the volume.
pub(crate) async fn change_csi_record<T>(
    core: &Core,
    name: &str,
    mut change: impl FnMut(&State, &mut CsiVolume) -> Result<T, Obstacle>,
) -> Result<T> {
    loop {
        let state = core.published.state();
        let current = state.volume(name).and_then(|volume| volume.csi.as_deref());
        let current = current.with_context(|| format!("volume {name} was removed"))?;
        let mut csi = current.clone();
        let result = change(&state, &mut csi).map_err(|reason| anyhow!("volume {name} {reason}"))?;
        if csi == *current {
            return Ok(result);
        }
        let command = Command::UpdateCsiVolume { name: name.to_owned(), csi: Arc::new(csi) };
        match core.proposer.propose_with_retry(command).await {
            Err(WriteError::Rejected(Rejection::Conflict(_))) => {}
            Err(error) => return Err(error.into()),
            Ok(_) => return Ok(result),
        }
    }
}
