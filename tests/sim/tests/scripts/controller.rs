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

pub mod features {
    pub use wharf_controller::features::plans;

    pub mod projects {
        use crate::{access::Call, core::propose::WriteError};
        use tonic::Status;
        use wharf_controller::features::projects::Contents;
        use wharf_proto::v1;
        use wharf_replicated::command::Command;

        pub async fn store(call: &Call, command: Command) -> Result<(), Status> {
            call.check(&call.published.state(), &command)?;
            Ok(call.published.execute(command).map_err(WriteError::from)?)
        }

        /// Encrypts and stores the chunks of a project's files.
        pub async fn upload(
            call: &Call,
            request: v1::UploadProjectRequest,
        ) -> Result<v1::UploadProjectResponse, Status> {
            let state = call.published.state();
            let key = call.vault.key_for_new_data(&state)?;
            let contents = Contents::new(key, &state, &request.stack).seal_missing_chunks(&request.chunks)?;
            store(call, Command::StoreProjectContents { stack: request.stack, contents }).await?;
            Ok(v1::UploadProjectResponse {})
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
}

pub mod core {
    pub use wharf_controller::core::{propose, vault::Vault};

    use crate::{cluster::ControlPlane, registry::Registry};

    /// The parts of a controller that handlers use.
    pub struct Core {
        pub published: ControlPlane,
        pub vault: Vault,
        pub registry: Registry,
    }
}

pub mod access {
    pub(crate) use super::{release_view as views, write_request};

    use crate::core::{
        Core,
        propose::{Committed, WriteError},
    };
    use std::{ops::Deref, sync::Arc};
    use tonic::Status;
    use wharf_controller::{access::Requester, replica::View};
    use wharf_model::{AuditEntry, ids::RequestId};
    use wharf_replicated::{
        access::{Refusal, Rights},
        command::Command,
        state::{Reply, State},
    };

    pub mod audit {
        use wharf_model::AuditEntry;
        use wharf_replicated::{command::Command, state::State};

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
            self.to_requester().check(state, command)
        }

        pub fn to_requester(&self) -> Requester<'_> {
            Requester { rights: self.rights(), account: None, vault: &self.vault, now: self.published.now() }
        }

        pub async fn propose(&self, request: RequestId, command: Command) -> Result<Committed, Status> {
            self.propose_change(request, command).await
        }

        pub async fn propose_change(&self, _: RequestId, command: Command) -> Result<Committed, Status> {
            self.check(&self.published.state(), &command)?;
            self.published.execute(command).map_err(WriteError::from)?;
            Ok(Committed { index: self.published.view().index, reply: Reply::Done })
        }

        pub fn record_failure(&self, _: AuditEntry, status: Status) -> Status {
            status
        }
    }
}
