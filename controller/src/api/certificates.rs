//! gRPC service that lists and revokes certificates, and rotates the cluster's CA (*authority*).
//!
//! A rotation has three steps. `start_rotation` creates the new CA. Each holder of a certificate calls
//! `confirm_authority` once it has the new CA. `finish_rotation` then retires the old CA.

use std::{sync::Arc, time::SystemTime};

use tonic::{Request, Response, Status};

use crate::{
    access::{
        Call,
        gate::Caller,
        holders::{SOCKET_ADMIN_ID, record_new_authority, to_holder_role},
        write,
    },
    core::{
        Core,
        authority::{SHARED_ADMIN_ID, generate_token_secrets, load_authority},
    },
};
use wharf_identity::{Authority, Identity, Role};
use wharf_model::{HolderRole, NewAuthority, keywords::Keyword};
use wharf_proto::v1::{
    CertificateIdentity, Certificates, ConfirmAuthorityRequest, FinishRotationRequest,
    ListCertificatesRequest, RevokeCertificateRequest, StartRotationRequest, WriteResponse,
    certificate_api_server::CertificateApi,
};
use wharf_replicated::{command::Command, state::KnownIdentity};

type WriteResult = Result<Response<WriteResponse>, Status>;

/// Handles requests about certificates.
pub(crate) struct CertificateService {
    pub(crate) core: Arc<Core>,
}

fn convert_identity(known: &KnownIdentity<'_>) -> CertificateIdentity {
    let used = known.holder.and_then(|holder| holder.used.as_ref());
    CertificateIdentity {
        role: known.role.to_string(),
        name: known.name.to_owned(),
        created: known.created.0,
        used: used.map(|(at, _)| at.0),
        address: used.map(|(_, address)| address.clone()).unwrap_or_default(),
        revoked: known.holder.and_then(|holder| holder.revoked).map(|at| at.0),
        needs_new_authority: known.needs_new_authority,
        locked_out: known.is_locked_out,
    }
}

#[tonic::async_trait]
impl CertificateApi for CertificateService {
    async fn list_certificates(
        &self,
        _: Request<ListCertificatesRequest>,
    ) -> Result<Response<Certificates>, Status> {
        let state = self.core.read_latest().await?.state;
        Ok(Response::new(Certificates {
            authority: load_authority(&state)?.hashes()[0].to_string(),
            new_authority: state
                .rotation()
                .map(|rotation| rotation.authority.hash.clone())
                .unwrap_or_default(),
            rotation_started: state.rotation().map(|rotation| rotation.started.0),
            identities: state.list_identities().iter().map(convert_identity).collect(),
        }))
    }

    async fn revoke_certificate(&self, request: Request<RevokeCertificateRequest>) -> WriteResult {
        let call = Call::from_request(&self.core, &request)?;
        let caller_identity = Caller::from_extensions(&request)?.identity().cloned();
        let RevokeCertificateRequest { request_id, role, id, force } = request.into_inner();
        let role = HolderRole::from_keyword(&role)
            .ok_or_else(|| Status::invalid_argument("role: must be admin or registry"))?;
        // This only validates the characters of `id`. The cluster name and the role do not matter for that.
        Identity::new("any", Role::Admin, &id)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if role == HolderRole::Admin && id == SOCKET_ADMIN_ID {
            return Err(Status::invalid_argument(format!(
                "admin {id} has no certificate: it is root on a controller, who uses its docker.sock"
            )));
        }
        // An unknown id needs `--force`. It may still be valid, because certificates from below feature level
        // 5 have no record until they are used. All admins from below that level share `SHARED_ADMIN_ID`, so
        // it is known.
        let is_known = call.published.state().certificate_holder(role, &id).is_some()
            || (role == HolderRole::Admin && id == SHARED_ADMIN_ID);
        if !force && !is_known && role.is_revocable() {
            return Err(Status::not_found(format!(
                "the cluster has not seen {role} {id}; see `wharf certificate ls`, or revoke it with --force"
            )));
        }
        if !force
            && caller_identity
                .is_some_and(|identity| to_holder_role(identity.role) == role && identity.id == id)
        {
            return Err(Status::failed_precondition(format!(
                "{role} {id} is your own identity; with --force, you then need the file admin.json of a controller (wharf context add)"
            )));
        }
        write(&call, &request_id, Command::RevokeCertificate { role, id }).await.map(Response::new)
    }

    async fn start_rotation(&self, request: Request<StartRotationRequest>) -> WriteResult {
        let call = Call::from_request(&self.core, &request)?;
        let failed =
            |error: &dyn std::fmt::Display| Status::internal(format!("cannot create an authority: {error}"));
        let current = load_authority(&call.published.state())?;
        let created =
            Authority::create(current.cluster(), SystemTime::now()).map_err(|error| failed(&error))?;
        let authority = NewAuthority {
            ca_cert: created.certificate_pem().to_owned(),
            ca_key: created.key_pem(),
            hash: created.hash().to_string(),
            replaced_hash: current.hash().to_string(),
        };
        // The join tokens are replaced together with the CA.
        let tokens = generate_token_secrets().map_err(|error| failed(&error))?;
        write(&call, &request.get_ref().request_id, Command::StartRotation { authority, tokens })
            .await
            .map(Response::new)
    }

    async fn finish_rotation(&self, request: Request<FinishRotationRequest>) -> WriteResult {
        let FinishRotationRequest { request_id, force } = request.get_ref();
        write(
            &Call::from_request(&self.core, &request)?,
            request_id,
            Command::FinishRotation { force: *force },
        )
        .await
        .map(Response::new)
    }

    async fn confirm_authority(&self, request: Request<ConfirmAuthorityRequest>) -> WriteResult {
        let caller = Caller::from_extensions(&request)?;
        let identity = caller
            .identity()
            .ok_or_else(|| Status::unauthenticated("this call needs a certificate of this cluster"))?;
        record_new_authority(
            &self.core,
            to_holder_role(identity.role),
            &identity.id,
            &request.get_ref().authority,
        )
        .await?;
        Ok(Response::new(WriteResponse {
            index: self.core.published.view().index,
            ..WriteResponse::default()
        }))
    }
}
