//! gRPC service of the reverse proxy: routes, their TLS certificates (*site certificates*), and the proxies'
//! settings and access logs. The leader handles all calls.
//!
//! All users may list routes and certificates, and read the requests of their stacks. The other methods are
//! only for admins, which `access::gate::rules` enforces before they are called.

use std::sync::Arc;

use tonic::{Request, Response, Status};

use super::{RecordLock, access_log, pem::check_pair, renewal::store, settings};
use crate::{
    access::{Call, refuse, views::listings, write},
    core::{Core, vault::ProxySecret},
    leader::dispatcher::{Dispatcher, Sessions},
};
use wharf_leader::routing::Routing;
use wharf_model::{Issuer, ProxyRecord, SiteCertificate, ids::Timestamp};
use wharf_proto::v1::{
    AddSiteCertificateRequest, GetProxyRequest, ListRoutesRequest, ListSiteCertificatesRequest,
    ProxyDescription, ProxyLog, ReadProxyLogRequest, Routes, SetProxyRequest, SiteCertificateRequest,
    SiteCertificates, WriteResponse,
    proxy_api_server::{ProxyApi, ProxyApiServer},
};
use wharf_replicated::{access::Action, command::Command, state::State};
use wharf_routes::host::parse_host;
use wharf_units::format_utc;

/// Handles requests about routes.
pub(crate) struct ProxyService {
    core: Arc<Core>,
}

impl ProxyService {
    /// Creates the gRPC service.
    pub(crate) fn server(core: Arc<Core>) -> ProxyApiServer<Self> {
        ProxyApiServer::new(ProxyService { core })
    }

    fn find_sessions(&self) -> Result<Arc<Sessions>, Status> {
        self.core
            .extension::<Dispatcher>()
            .current_sessions()
            .ok_or_else(|| Status::unavailable("the leader is changing; try again"))
    }

    /// Returns the latest state and its routes. They are derived here, because the dispatcher's cached routes
    /// may not contain the caller's last change yet.
    async fn read_routing(&self) -> Result<(Arc<State>, Routing), Status> {
        let state = self.core.read_latest().await?.state;
        let routing = Routing::derive(&state);
        Ok((state, routing))
    }
}

#[tonic::async_trait]
impl ProxyApi for ProxyService {
    async fn list_routes(&self, request: Request<ListRoutesRequest>) -> Result<Response<Routes>, Status> {
        let call = Call::from_request(&self.core, &request)?;
        call.rights().check_anywhere(Action::Read).map_err(refuse)?;
        let (state, routing) = self.read_routing().await?;
        Ok(Response::new(listings::list_routes(
            &state,
            &routing,
            call.rights(),
            &request.get_ref().stack,
            self.core.proposer.real_time(),
        )))
    }

    async fn list_site_certificates(
        &self,
        request: Request<ListSiteCertificatesRequest>,
    ) -> Result<Response<SiteCertificates>, Status> {
        let call = Call::from_request(&self.core, &request)?;
        call.rights().check_anywhere(Action::Read).map_err(refuse)?;
        let (state, routing) = self.read_routing().await?;
        Ok(Response::new(listings::list_certificates(
            &state,
            &routing,
            call.rights(),
            self.core.proposer.real_time(),
        )))
    }

    async fn add_site_certificate(
        &self,
        request: Request<AddSiteCertificateRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let call = Call::from_request(&self.core, &request)?;
        let AddSiteCertificateRequest { request_id, name, chain, key } = request.into_inner();
        let pair =
            check_pair(&chain, &key).map_err(|error| Status::invalid_argument(format!("{error:#}")))?;
        if pair.validity.end <= self.core.proposer.real_time() {
            let end = format_utc(crate::base::clock::to_system_time(pair.validity.end));
            return Err(Status::invalid_argument(format!("the certificate has expired at {end}")));
        }
        let name =
            if name.is_empty() { pair.names.first().map_or("", String::as_str) } else { name.as_str() };
        let name = parse_host(name).map_err(|cause| Status::invalid_argument(format!("name: {cause}")))?;
        // A certificate of a user has no ACME directory.
        let command = store(pair.into_record(&self.core, Issuer::User, &name, "")?);
        write(&call, &request_id, command).await.map(Response::new)
    }

    async fn remove_site_certificate(
        &self,
        request: Request<SiteCertificateRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let call = Call::from_request(&self.core, &request)?;
        let SiteCertificateRequest { request_id, name } = request.into_inner();
        let name = parse_host(&name).map_err(|cause| Status::invalid_argument(cause.to_string()))?;
        write(&call, &request_id, Command::RemoveSiteCertificate { issuer: Issuer::User, name })
            .await
            .map(Response::new)
    }

    async fn renew_site_certificate(
        &self,
        request: Request<SiteCertificateRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let call = Call::from_request(&self.core, &request)?;
        let SiteCertificateRequest { request_id, name } = request.into_inner();
        let _changing = self.core.extension::<RecordLock>().0.lock().await;
        let name = parse_host(&name).map_err(|cause| Status::invalid_argument(cause.to_string()))?;
        let state = self.core.read_latest().await?.state;
        let known =
            state.site_certificate(Issuer::Cluster, &name).or(state.site_certificate(Issuer::Acme, &name));
        let known = known.ok_or_else(|| {
            Status::not_found(format!(
                "the cluster has not requested a certificate for {name}; see: wharf get certificates"
            ))
        })?;
        // Set the due time to the past. `renewal::keep_certificates` then renews the certificate.
        write(&call, &request_id, store(SiteCertificate { due: Timestamp(0), ..(**known).clone() }))
            .await
            .map(Response::new)
    }

    async fn get_proxy(&self, _: Request<GetProxyRequest>) -> Result<Response<ProxyDescription>, Status> {
        let (state, routing) = self.read_routing().await?;
        let sessions = self.find_sessions()?;
        let find_status =
            |node| sessions.with_dispatcher(|dispatcher, _, _| dispatcher.find_proxy_status(node));
        let mut nodes: Vec<_> = state
            .nodes()
            .map(|node| listings::describe_proxy(&state, &routing, node, find_status(node.id)))
            .collect();
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(Response::new(ProxyDescription {
            settings: settings::describe(state.proxy_settings()),
            nodes,
            dns_records: listings::list_dns_records(&state, &routing),
        }))
    }

    async fn set_proxy(&self, request: Request<SetProxyRequest>) -> Result<Response<WriteResponse>, Status> {
        let call = Call::from_request(&self.core, &request)?;
        let _changing = self.core.extension::<RecordLock>().0.lock().await;
        let request = request.into_inner();
        let state = self.core.read_latest().await?.state;
        // Fail early with a status that the client can retry, if there is no key to encrypt credentials yet.
        if ["dns-credentials-file", "eab-key-file"].iter().any(|name| request.settings.contains_key(*name)) {
            self.core.vault.key_for_new_data(&state)?;
        }
        let encrypt = |purpose: ProxySecret<'_>, plain: &[u8]| {
            self.core
                .vault
                .encrypt_for_proxy(&state, purpose, plain)
                .map_err(|status| anyhow::anyhow!("{}", status.message()))
        };
        let change_and_check = || {
            let changed = settings::change(state.proxy_settings().clone(), &request.settings, &encrypt)?;
            settings::check_floating_address(&state, &changed)?;
            settings::check_console_host(&state, &changed)?;
            settings::check_takeovers(&state, &changed)?;
            anyhow::Ok(changed)
        };
        let changed = change_and_check().map_err(|error| Status::invalid_argument(format!("{error:#}")))?;
        write(
            &call,
            &request.request_id,
            Command::StoreProxyRecord { record: ProxyRecord::Settings(Arc::new(changed)) },
        )
        .await
        .map(Response::new)
    }

    async fn read_proxy_log(
        &self,
        request: Request<ReadProxyLogRequest>,
    ) -> Result<Response<ProxyLog>, Status> {
        let rights = Call::from_request(&self.core, &request)?.rights().clone();
        rights.check_anywhere(Action::Logs).map_err(refuse)?;
        let state = self.core.published.state();
        let sessions = self.find_sessions()?;
        access_log::search(&sessions, &state, &rights, request.into_inner()).await.map(Response::new)
    }
}
