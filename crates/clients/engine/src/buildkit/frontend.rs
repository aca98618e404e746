//! Service for calls of the frontend, the part of BuildKit that reads Dockerfiles. `buildx` uses it in three
//! steps:
//!
//! 1. It starts a build without a frontend (`control.rs`), which registers a `Job` and waits.
//! 2. It calls `solve` here with the build's options. Wharf only stores this call, and returns a result ID.
//! 3. It selects a result with `return`. The waiting build then executes the stored call.

use std::{collections::BTreeMap, sync::Arc};

use tonic::{Request, Response, Status};

use super::{
    api::frontend::{
        Capability, Definition, EvaluateRequest, EvaluateResponse, FrontendResult, PingRequest, PingResponse,
        Reference, ReturnRequest, ReturnResponse, SolveRequest, SolveResponse, frontend_result::Images,
        llb_bridge_server::LlbBridge,
    },
    control::{check_frontend, to_status},
    jobs::{FrontendCall, Job},
    options, results,
};
use crate::{engine::Engine, error::ApiError};

/// Metadata with the id of the build to which a call belongs.
const BUILD_KEY: &str = "buildkit-controlapi-buildid";
/// Calls and formats that this service supports.
const FRONTEND_CAPABILITIES: [&str; 6] =
    ["solve.base", "return", "returnmap", "proto.refarray", "reference.output", "gateway.evaluate"];
/// Capabilities of builds. The list must not be empty, because clients would then assume further ones.
const BUILD_CAPABILITIES: [&str; 2] = ["source.image", "source.local"];

/// Service for one connection.
pub(super) struct FrontendService(pub(super) Arc<Engine>);

impl FrontendService {
    /// Returns the build to which a request belongs.
    async fn job<T>(&self, request: &Request<T>) -> Result<Arc<Job>, Status> {
        let id = build_id(request);
        let job = self.0.buildkit.jobs.find(&id).await;
        job.ok_or_else(|| Status::not_found(format!("no such job {id}")))
    }

    /// Returns the builds whose results a call uses as build contexts.
    async fn find_inputs(
        &self,
        definitions: BTreeMap<String, Definition>,
    ) -> Result<BTreeMap<String, Arc<Job>>, ApiError> {
        let mut inputs = BTreeMap::new();
        for (name, definition) in definitions {
            let build = results::decode(&definition).ok_or_else(|| {
                ApiError::unsupported(format!(
                    "build context {name}: Wharf supports directories, images and other targets, but not definitions in \
                     BuildKit's own language (LLB)"
                ))
            })?;
            let job = self.0.buildkit.jobs.find(&build).await.ok_or_else(|| {
                ApiError::not_found(format!("build context {name}: its build {build} has ended too long ago"))
            })?;
            inputs.insert(name, job);
        }
        Ok(inputs)
    }
}

/// Returns the id of the build to which a request belongs.
fn build_id<T>(request: &Request<T>) -> String {
    let id = request.metadata().get(BUILD_KEY).and_then(|id| id.to_str().ok());
    id.unwrap_or_default().to_owned()
}

fn capabilities(ids: &[&str]) -> Vec<Capability> {
    ids.iter().map(|id| Capability { id: (*id).to_owned(), enabled: true }).collect()
}

/// Checks a call of the frontend. The call is executed only later, but its caller should get the errors now.
fn check_call(request: &SolveRequest) -> Result<(), ApiError> {
    let has_definition =
        request.definition.as_ref().is_some_and(|definition| !definition.operations.is_empty());
    check_frontend(&request.frontend, has_definition)?;
    options::parse(&request.attributes).map(drop)
}

/// Returns the id of the selected result. It is empty if the client needs none: the build then ends
/// successfully without executing any call.
fn selected_id(result: Option<FrontendResult>) -> Result<String, ApiError> {
    let references = match result.and_then(|result| result.images) {
        None => return Ok(String::new()),
        Some(Images::One(reference)) => return Ok(reference.id),
        Some(Images::ByPlatform(map)) => map.references,
    };
    if references.len() > 1 {
        return Err(ApiError::unsupported("this endpoint builds for one platform at a time"));
    }
    Ok(references.into_values().next().unwrap_or_default().id)
}

#[tonic::async_trait]
impl LlbBridge for FrontendService {
    async fn ping(&self, request: Request<PingRequest>) -> Result<Response<PingResponse>, Status> {
        self.job(&request).await?;
        Ok(Response::new(PingResponse {
            frontend_capabilities: capabilities(&FRONTEND_CAPABILITIES),
            build_capabilities: capabilities(&BUILD_CAPABILITIES),
        }))
    }

    async fn solve(&self, request: Request<SolveRequest>) -> Result<Response<SolveResponse>, Status> {
        let build = build_id(&request);
        let job = self.job(&request).await?;
        let request = request.into_inner();
        check_call(&request).map_err(to_status)?;
        let inputs = self.find_inputs(request.inputs).await.map_err(to_status)?;
        // The call is executed when the client selects its result.
        let id = job.add_call(FrontendCall { attributes: request.attributes, inputs });
        // Another build can use the result as a build context. It then sends this definition back (see
        // `find_inputs`).
        let images = Some(Images::One(Reference { id, definition: Some(results::encode(&build)) }));
        Ok(Response::new(SolveResponse { result: Some(FrontendResult { images }) }))
    }

    async fn evaluate(
        &self,
        _request: Request<EvaluateRequest>,
    ) -> Result<Response<EvaluateResponse>, Status> {
        // There is nothing to wait for: builds that use the result wait for it themselves.
        Ok(Response::new(EvaluateResponse {}))
    }

    async fn r#return(&self, request: Request<ReturnRequest>) -> Result<Response<ReturnResponse>, Status> {
        let job = self.job(&request).await?;
        let ReturnRequest { result, failure } = request.into_inner();
        // The build waits for a selection, so each failure has to end it too.
        if let Some(failure) = failure {
            job.fail(ApiError::invalid(failure.message));
        } else if let Err(error) = selected_id(result).and_then(|id| job.select(&id)) {
            job.fail(error.clone());
            return Err(to_status(error));
        }
        Ok(Response::new(ReturnResponse {}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buildkit::api::frontend::ReferenceMap;

    #[test]
    fn only_dockerfiles_are_built() {
        let request = SolveRequest { frontend: "dockerfile.v0".to_owned(), ..SolveRequest::default() };
        assert!(check_call(&request).is_ok());
        let operations = vec!["op".into()];
        let definition = Some(Definition { operations, ..Definition::default() });
        for (request, expected) in [
            (SolveRequest { frontend: "gateway.v0".to_owned(), ..request.clone() }, "gateway.v0"),
            (SolveRequest { definition, ..request }, "LLB"),
        ] {
            assert!(check_call(&request).unwrap_err().message.contains(expected), "{expected}");
        }
    }

    #[test]
    fn one_result_is_selected() {
        let reference = |id: &str| Reference { id: id.to_owned(), definition: None };
        let by_platform = |ids: &[&str]| {
            let references = ids.iter().map(|id| ((*id).to_owned(), reference(id))).collect();
            Some(FrontendResult { images: Some(Images::ByPlatform(ReferenceMap { references })) })
        };
        let one = Some(FrontendResult { images: Some(Images::One(reference("a"))) });
        assert_eq!(selected_id(one).unwrap(), "a");
        assert_eq!(selected_id(by_platform(&["b"])).unwrap(), "b");
        assert_eq!(selected_id(None).unwrap(), "");
        assert!(selected_id(by_platform(&["a", "b"])).is_err());
    }
}
