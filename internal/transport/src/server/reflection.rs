//! gRPC reflection, so that command line tools need no .proto files.

use std::sync::LazyLock;

use tonic::service::Routes;
use tonic_reflection::server::Builder;
use tower::Service;

/// The reflection routes, built at the first request, because parsing the descriptors takes longer than the
/// rest of startup, and few servers get a reflection request.
static REFLECTION: LazyLock<Routes> = LazyLock::new(|| {
    let descriptors = || {
        Builder::configure()
            .register_encoded_file_descriptor_set(unanimo_proto::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    match (descriptors().build_v1(), descriptors().build_v1alpha()) {
        // Older tools know only v1alpha.
        (Ok(current), Ok(older)) => Routes::new(current).add_service(older),
        (Err(error), _) | (_, Err(error)) => {
            unreachable!("invalid generated file descriptors: {error}")
        }
    }
});

/// Adds gRPC reflection, which describes the coordinator, participant and gRPC health services.
pub fn with_reflection(routes: Routes) -> Routes {
    let router = routes.into_axum_router();
    router.fallback_service(tower::service_fn(reflect)).into()
}

fn reflect<R>(request: R) -> <Routes as Service<R>>::Future
where
    Routes: Service<R>,
{
    REFLECTION.clone().call(request)
}
