//! What the handlers in `api` import from the rest of the controller. Parts without I/O are its own source
//! files. The others work on the state of a script, as an admin and without an audit log.

#[path = "../../../../controller/src/base"]
#[allow(clippy::unwrap_used, reason = "only the unit tests of the included files use it")]
pub mod base {
    pub mod test_commands;
}

#[path = "../../../../controller/src/access/views/release.rs"]
#[allow(dead_code, reason = "an admin sees all values")]
pub mod release_view;

#[path = "../../../../controller/src/access/write_request.rs"]
#[allow(dead_code, reason = "the file also serves handlers that no step calls")]
pub mod write_request;
// That file imports this from its parent.
use access::Call;

#[path = "../../../../controller/src/features/projects"]
#[allow(dead_code, reason = "the files also serve handlers that no step calls")]
pub mod projects {
    mod contents;
    mod directories;
    mod existing_data;
    mod in_place;
    mod legacy_mounts;
    mod limits;
    mod mount_kinds;
    mod node_paths;
    mod source_contents;
    mod staging;
    mod versions;

    pub(crate) use limits::check_stack_files;
    pub use staging::StagedProject;

    use crate::access::Call;
    use std::collections::BTreeMap;
    use tonic::Status;
    use wharf_cluster::command::Command;
    use wharf_proto::{project::digest_chunk, v1};

    async fn store(call: &Call, command: Command) -> Result<(), Status> {
        call.check(&call.published.state(), &command)?;
        Ok(call.published.execute(command).map_err(crate::core::propose::WriteError::from)?)
    }

    /// Encrypts and stores the chunks of a project's files.
    pub async fn upload(
        call: &Call,
        request: v1::UploadProjectRequest,
    ) -> Result<v1::UploadProjectResponse, Status> {
        let state = call.published.state();
        let sealer = contents::Contents::new(call.vault.key_for_new_data(&state)?, &state, &request.stack);
        let mut contents = BTreeMap::new();
        for chunk in &request.chunks {
            let id = sealer.compute_chunk_id(&digest_chunk(chunk));
            contents.insert(id.clone(), sealer.seal(&id, chunk, Vec::new())?);
        }
        store(call, Command::StoreProjectContents { stack: request.stack.clone(), contents }).await?;
        Ok(v1::UploadProjectResponse {})
    }
}

pub mod features {
    pub(crate) use super::projects;

    pub mod volume_jobs {
        use std::convert::Infallible;
        use wharf_cluster::model::Node;
        use wharf_proto::v1::DirectoryIdentity;

        /// Cannot be called, because there are no sessions.
        pub async fn check_directory(
            sessions: &Infallible,
            _: &Node,
            _: String,
            _: DirectoryIdentity,
        ) -> Result<(), Infallible> {
            match *sessions {}
        }
    }
}

pub mod leader {
    pub mod offload {
        /// Runs a preview on this thread, so that a panic ends the test.
        pub async fn run_preview<T>(preview: impl FnOnce() -> T) -> Option<T> {
            Some(preview())
        }
    }

    pub mod dispatcher {
        use std::convert::Infallible;
        use tonic::Status;

        pub fn require_sessions(_: &crate::core::Core) -> Result<Infallible, Status> {
            Err(Status::unimplemented("the agents of scripts have no sessions"))
        }
    }
}

pub mod core {
    pub use wharf_controller::core::propose;

    use crate::cluster::ControlPlane;
    use tonic::Status;
    use wharf_cluster::{
        model::{FileKind, StackSpec},
        state::State,
    };
    use wharf_identity::VaultKey;

    /// The parts of a controller that handlers use.
    pub struct Core {
        pub published: ControlPlane,
        pub proposer: ControlPlane,
        pub vault: Vault,
    }

    /// Key of the cluster, without a file.
    pub struct Vault(pub VaultKey);

    impl Vault {
        pub fn key_for_new_data(&self, _: &State) -> Result<VaultKey, Status> {
            Ok(self.0.clone())
        }

        pub fn key_for_stored_data(&self, _: &State) -> Result<VaultKey, Status> {
            Ok(self.0.clone())
        }

        /// Sets the versions of secrets and configs. No agent reads them, so they are not encrypted.
        pub fn encode_stack_contents(&self, state: &State, spec: &mut StackSpec) -> Result<(), Status> {
            for kind in [FileKind::Secret, FileKind::Config] {
                for (name, file) in spec.files_mut(kind) {
                    let Some(plain) = file.data.take() else { continue };
                    file.version = self.0.digest(name, plain.bytes());
                    if state.file_version(kind, name, &file.version).is_none() {
                        file.data = Some(plain);
                    }
                }
            }
            Ok(())
        }
    }
}

pub mod access {
    pub(crate) use super::{release_view as views, write_request};

    use crate::core::{
        Core,
        propose::{Committed, WriteError},
    };
    use std::{collections::BTreeMap, ops::Deref, sync::Arc};
    use tonic::Status;
    use wharf_cluster::{
        access::{Refusal, Rights, SocketUpdate, assign_socket_account, record_author},
        command::Command,
        handlers::{check_command, check_quotas},
        ids::RequestId,
        model::{AuditEntry, NetworkSpec, ServiceName, ServiceSpec},
        preview::check_taken_ports,
        routing::needs_ingress,
        state::{Reply, State},
    };
    use wharf_controller::replica::View;

    pub mod audit {
        use wharf_cluster::{command::Command, model::AuditEntry, state::State};

        pub fn describe(_action: &str, _object: impl Into<String>) -> AuditEntry {
            AuditEntry::default()
        }

        pub fn describe_command(_: &State, _: &Command) -> AuditEntry {
            AuditEntry::default()
        }
    }

    pub fn refuse(refusal: Refusal) -> Status {
        Status::permission_denied(refusal.0)
    }

    /// Call of an admin. The methods are those of the controller's `Call`.
    #[derive(Clone)]
    pub struct Call {
        pub core: Arc<Core>,
    }

    impl Deref for Call {
        type Target = Core;

        fn deref(&self) -> &Core {
            &self.core
        }
    }

    impl Call {
        pub fn rights(&self) -> &Rights {
            const { &Rights::ADMIN }
        }

        pub async fn read_latest(&self) -> Result<View, Status> {
            Ok(self.published.view())
        }

        pub fn check(&self, state: &State, command: &Command) -> Result<(), Status> {
            check_command(state, self.rights(), command).map_err(refuse)?;
            check_quotas(state, command).map_err(refuse)?;
            Ok(check_taken_ports(state, self.rights(), command).map_err(WriteError::from)?)
        }

        pub async fn propose(&self, _: RequestId, command: Command) -> Result<Committed, Status> {
            self.check(&self.published.state(), &command)?;
            self.published.execute(command).map_err(WriteError::from)?;
            Ok(Committed { index: self.published.view().index, reply: Reply::Done })
        }

        pub fn record_failure(&self, _: AuditEntry, status: Status) -> Status {
            status
        }

        pub fn prepare_spec(
            &self,
            state: &State,
            name: Option<&ServiceName>,
            spec: &mut ServiceSpec,
            networks: &BTreeMap<String, NetworkSpec>,
            update: SocketUpdate,
        ) -> Result<(), Status> {
            let previous = name.and_then(|name| state.service_named(name)).map(|service| &*service.spec);
            record_author(state, self.rights(), previous, spec, update);
            spec.template.container.joins_ingress = needs_ingress(state, spec, networks);
            assign_socket_account(state, (None, self.rights()), previous, spec, update)
                .map_err(|refusal| Status::invalid_argument(refusal.0))
        }
    }
}
