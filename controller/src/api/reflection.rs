//! Serves gRPC reflection, through which tools such as `grpcurl` learn the calls and their messages.

use std::{
    convert::Infallible,
    sync::LazyLock,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use tonic::{Status, body::Body, server::NamedService, service::Routes};
use tonic_reflection::server::{Builder, Error};
use tower::Service;

/// Both versions of the protocol. The descriptors are decoded at the first call, because most clusters never
/// get one.
static ROUTES: LazyLock<Result<Routes, Error>> = LazyLock::new(|| {
    let configure = || {
        Builder::configure()
            .register_encoded_file_descriptor_set(wharf_proto::DESCRIPTORS)
            .with_service_name("wharf.v1.ControlApi")
            .with_service_name("wharf.v1.IdentityApi")
    };
    Ok(Routes::new(configure().build_v1()?).add_service(configure().build_v1alpha()?))
});

/// Adds both versions of the protocol. Python's library knows only the earlier one.
pub(super) fn add_reflection(routes: Routes) -> Routes {
    routes.add_service(Reflection::<false>).add_service(Reflection::<true>)
}

/// One version of the protocol.
#[derive(Clone)]
struct Reflection<const IS_ALPHA: bool>;

impl<const IS_ALPHA: bool> NamedService for Reflection<IS_ALPHA> {
    const NAME: &'static str = if IS_ALPHA {
        "grpc.reflection.v1alpha.ServerReflection"
    } else {
        "grpc.reflection.v1.ServerReflection"
    };
}

impl<const IS_ALPHA: bool> Service<http::Request<Body>> for Reflection<IS_ALPHA> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        match &*ROUTES {
            // Routes are always ready.
            Ok(routes) => Box::pin(routes.clone().call(request)),
            Err(error) => {
                let status = Status::internal(format!("cannot read the descriptions of the API: {error}"));
                let response: Self::Response = status.into_http();
                Box::pin(std::future::ready(Ok(response)))
            }
        }
    }
}
