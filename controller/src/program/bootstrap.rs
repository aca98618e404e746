//! Creates a cluster: its certificate authority, join tokens, first controller and first admin.
//!
//! 1. `create_init_command` generates the certificate authority and the join tokens, and writes them to the
//!    file `founding` as the cluster's first Raft command.
//! 2. `prepare_data_dir` creates the certificates, keys and the Raft log from that command.
//! 3. `commit_init_command` commits the command once Raft runs, and deletes the file.
//!
//! After a crash, the next start finds the file and repeats the steps 2 and 3, which are idempotent.

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use ring::rand::{SecureRandom, SystemRandom};

use crate::{
    base::{clock, data_dir::DataDir, settings::Settings},
    core::{
        Core,
        authority::{CONTEXT_NAME, generate_token_secrets},
        credentials::{issue_admin_credentials, issue_controller_credentials},
        propose::WriteError,
    },
    raft::{self, LogStore, ProposeError},
};
use wharf_codec::{decode_command, encode_command};
use wharf_identity::{Authority, ClientContext, VaultError, VaultKey};
use wharf_model::{ids::ControllerId, level::Level};
use wharf_replicated::{
    command::{Command, Envelope},
    state::Rejection,
};

/// Id of a cluster's first controller.
pub const FIRST_CONTROLLER: ControllerId = ControllerId(1);
/// Longest time until the only controller is elected.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

const WRONG_COMMAND: &str = "the file \"founding\" in the data directory holds no command that creates a cluster; \
                             move the directory away and start again";

/// Generates the first command of a new cluster and saves it.
///
/// # Errors
/// When keys cannot be generated or the command cannot be saved.
pub fn create_init_command(data_dir: &DataDir) -> Result<()> {
    let mut random = [0; 8];
    SystemRandom::new()
        .fill(&mut random)
        .map_err(|_| anyhow!("cannot read random numbers from the system"))?;
    let id = format!("{:016x}", u64::from_be_bytes(random));
    let authority = Authority::create(&id, SystemTime::now())?;
    let tokens = generate_token_secrets()?;
    let command = Command::InitCluster {
        id,
        ca_cert: authority.certificate_pem().to_owned(),
        ca_key: authority.key_pem(),
        tokens,
    };
    // No client has sent this command, so it has neither a request id nor an audit entry.
    let envelope = Envelope { at: clock::now(), request: None, command, audit: None };
    Ok(data_dir.init_command_file().write(&encode_command(&envelope))?)
}

/// Returns the first command of the cluster that is being created here, if there is one.
///
/// # Errors
/// When the file cannot be read.
pub fn load_init_command(data_dir: &DataDir) -> Result<Option<Command>> {
    let Some(bytes) = data_dir.init_command_file().read()? else { return Ok(None) };
    let envelope = decode_command(&bytes, Level::NEWEST).map_err(|error| {
        anyhow!("the file \"founding\" in the data directory is corrupt ({error}); move the directory away and start again")
    })?;
    ensure!(matches!(envelope.command, Command::InitCluster { .. }), WRONG_COMMAND);
    Ok(Some(envelope.command))
}

/// Creates the missing parts of the data directory: the first controller's certificate, the key that encrypts
/// secrets, the admin's context and the Raft log. `command` is the cluster's first command.
///
/// A context is a file with the address and the credentials with which a client connects. It is written to
/// each path in `contexts` that does not exist yet.
///
/// # Errors
/// When a part cannot be created or saved.
pub fn prepare_data_dir(
    settings: &Settings,
    data_dir: &DataDir,
    store: &LogStore,
    command: &Command,
    contexts: &[PathBuf],
) -> Result<()> {
    let Command::InitCluster { ca_cert, ca_key, .. } = command else { bail!(WRONG_COMMAND) };
    let authority = Authority::from_pem(ca_cert, ca_key)?;
    if data_dir.identity().load()?.is_none() {
        let credentials = issue_controller_credentials(&authority, FIRST_CONTROLLER, settings)?;
        data_dir.identity().save(&credentials)?;
    }
    create_vault_key(&data_dir.vault_key()).context("cannot create the key that encrypts secrets")?;
    let missing: Vec<&Path> = contexts.iter().map(PathBuf::as_path).filter(|path| !path.exists()).collect();
    if !missing.is_empty() {
        let credentials = issue_admin_credentials(&authority, &settings.name)?;
        let context = ClientContext::new(CONTEXT_NAME, vec![settings.advertise.clone()], &credentials);
        for path in missing {
            context.save(path)?;
            tracing::info!(path = %path.display(), "wrote the first admin's context");
        }
    }
    // A log without a controller id is empty. It is initialized with this controller as the only voter.
    if store.id()?.is_none() {
        raft::bootstrap(store, FIRST_CONTROLLER.0, settings.advertise.as_bytes())?;
    }
    Ok(())
}

/// Creates the key that encrypts secrets, unless an interrupted start has done that.
fn create_vault_key(path: &Path) -> Result<(), VaultError> {
    if VaultKey::load(path)?.is_none() { VaultKey::generate()?.save(path) } else { Ok(()) }
}

/// Commits the first command, unless that happened before a crash, and deletes its file.
///
/// # Errors
/// When the command cannot be committed in time.
pub(crate) async fn commit_init_command(
    core: &Core,
    settings: &Settings,
    data_dir: &DataDir,
    command: Command,
) -> Result<()> {
    let mut leadership = core.leadership.clone();
    let failed = "the cluster's first command failed";
    match tokio::time::timeout(ELECTION_TIMEOUT, leadership.wait_for(|current| current.leading)).await {
        Ok(Ok(_)) => {}
        // The sender of `leadership` was dropped, so Raft has stopped.
        Ok(Err(_)) => return Err(WriteError::Raft(ProposeError::Stopped)).context(failed),
        Err(_) => bail!("the first controller did not become leader within {} s", ELECTION_TIMEOUT.as_secs()),
    }
    match core.proposer.propose(/* request */ None, command).await {
        // A conflict means that the command was committed before a crash.
        Ok(_) | Err(WriteError::Rejected(Rejection::Conflict(_))) => {}
        Err(error) => return Err(error).context(failed),
    }
    // Adds this controller to the cluster's table of controllers.
    let set_address = Command::SetControllerAddress {
        controller: FIRST_CONTROLLER,
        name: settings.name.clone(),
        address: settings.advertise.clone(),
    };
    core.proposer.propose(/* request */ None, set_address).await.context(failed)?;
    data_dir.init_command_file().remove()?;
    let id = core.published.state().cluster().map(|info| info.id.clone()).unwrap_or_default();
    tracing::info!(cluster = id, "created a cluster");
    Ok(())
}
