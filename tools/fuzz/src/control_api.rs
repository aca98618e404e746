//! Control API of a small cluster that exists only in this process. It accepts every command, and shows one
//! object of each kind. Endpoints of the Docker Engine API use it.

use std::{convert::Infallible, sync::Arc};

use futures::{FutureExt, future::BoxFuture, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header::CONTENT_TYPE};
use http_body_util::{BodyExt, StreamBody};
use prost::{Message, bytes::Bytes};
use tonic::{Status, body::Body};
use wharf_engine::local_channel;
use wharf_proto::v1::{self, Kind, object::Object, watch_response::Change};

/// Length of the prefix of each gRPC message: a flag and the size.
const PREFIX_LENGTH: usize = 5;
/// Document of the cluster's image.
const IMAGE_CONFIG: &[u8] = br#"{"architecture":"amd64","os":"linux","config":{"Cmd":["sh"],"Env":["A=1"]}}"#;

/// State of the cluster.
pub(crate) struct State {
    /// Settings of the only container. Each request to create one replaces them.
    pub(crate) template: v1::TaskTemplate,
    /// True if a request has created the container.
    pub(crate) is_created: bool,
    is_removed: bool,
    is_paused: bool,
    /// Addresses of the container in the networks that it has joined.
    addresses: Vec<v1::TaskAddress>,
    /// Name of the only network.
    network: String,
}

impl Default for State {
    fn default() -> Self {
        let container =
            v1::ContainerSpec { lifecycle: Some(v1::Lifecycle::default()), ..v1::ContainerSpec::default() };
        let template = v1::TaskTemplate { container: Some(container), ..v1::TaskTemplate::default() };
        State {
            template,
            is_created: false,
            is_removed: false,
            is_paused: false,
            addresses: Vec::new(),
            network: "back".to_owned(),
        }
    }
}

/// State that the API shares with the checks.
pub(crate) type SharedState = Arc<parking_lot::Mutex<State>>;

/// Returns a connection to the API. It needs a runtime.
pub(crate) fn connect(state: &SharedState) -> tonic::transport::Channel {
    let state = state.clone();
    local_channel(tower::service_fn(move |request| answer(state.clone(), request)))
}

/// Answers a call. Calls whose results the endpoints do not use all get the same response.
fn answer(
    state: SharedState,
    request: Request<Body>,
) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
    async move {
        let (parts, body) = request.into_parts();
        let call = parts.uri.path().rsplit('/').next().unwrap_or_default().to_owned();
        if call == "Interact" {
            // The stream of the client's frames stays open, so only the first one is read.
            let first = std::pin::pin!(body).frame().await.and_then(Result::ok);
            let data = first.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
            state.lock().interact(data.get(PREFIX_LENGTH..).unwrap_or_default());
            return Ok(respond(interaction_frames()));
        }
        let body = body.collect().await.map(http_body_util::Collected::to_bytes).unwrap_or_default();
        let message = body.get(PREFIX_LENGTH..).unwrap_or_default();
        Ok(match state.lock().call(&call, message) {
            Ok(messages) => respond(messages),
            Err(status) => status.into_http(),
        })
    }
    .boxed()
}

impl State {
    /// Pauses or resumes the container, if the first frame of an interaction requests it.
    fn interact(&mut self, frame: &[u8]) {
        let begin = decode::<v1::ClientFrame>(frame).ok().and_then(|frame| frame.frame);
        if let Some(v1::client_frame::Frame::Begin(begin)) = begin
            && let Some(v1::interaction::What::Pause(pause)) = begin.what
        {
            self.is_paused = pause.paused;
        }
    }

    fn call(&mut self, call: &str, message: &[u8]) -> Result<Vec<Vec<u8>>, Status> {
        let one = |message: Vec<u8>| Ok(vec![message]);
        match call {
            "Get" => {
                let objects =
                    self.objects(message)?.into_iter().map(|object| v1::Object { object: Some(object) });
                one(v1::GetResponse { objects: objects.collect(), index: 1 }.encode_to_vec())
            }
            "Watch" => {
                let change = |change: Change, object| {
                    let object = v1::Object { object };
                    v1::WatchResponse { change: change.into(), object: Some(object), index: 1 }
                        .encode_to_vec()
                };
                let added =
                    self.objects(message)?.into_iter().map(|object| change(Change::Added, Some(object)));
                // The bookmark follows the existing objects.
                Ok(added.chain([change(Change::Bookmark, None)]).collect())
            }
            "CreateContainer" => {
                let request = decode::<v1::CreateContainerRequest>(message)?;
                self.template = request.template.unwrap_or_default();
                self.is_created = true;
                self.is_removed = false;
                let service = Some(self.service());
                let task = Some(self.task());
                one(v1::CreateContainerResponse { service, task }.encode_to_vec())
            }
            "CreateNetwork" => {
                self.network = decode::<v1::CreateNetworkRequest>(message)?.name;
                one(v1::WriteResponse::default().encode_to_vec())
            }
            "ConnectTask" => {
                let network = decode::<v1::ConnectTaskRequest>(message)?.network;
                self.addresses.push(v1::TaskAddress { network, address: "10.64.0.2".to_owned() });
                one(v1::WriteResponse::default().encode_to_vec())
            }
            "DisconnectTask" => {
                let network = decode::<v1::DisconnectTaskRequest>(message)?.network;
                self.addresses.retain(|address| address.network != network);
                one(v1::WriteResponse::default().encode_to_vec())
            }
            "ApplyService" => {
                let request = decode::<v1::ApplyServiceRequest>(message)?;
                let service = v1::Service { spec: request.spec, ..self.service() };
                one(v1::ApplyServiceResponse { service: Some(service), plan: None }.encode_to_vec())
            }
            "RemoveService" => {
                self.is_removed = true;
                one(v1::WriteResponse::default().encode_to_vec())
            }
            // Streams that end without a message.
            "Logs" | "NodeImages" => Ok(Vec::new()),
            _ => one(v1::WriteResponse { index: 1, version: 1, ..Default::default() }.encode_to_vec()),
        }
    }

    /// Returns the objects of the kind in a request.
    fn objects(&self, request: &[u8]) -> Result<Vec<Object>, Status> {
        let request = decode::<v1::GetRequest>(request)?;
        let object = match request.kind() {
            Kind::Service | Kind::Task if self.is_removed && request.names.is_empty() => {
                return Ok(Vec::new());
            }
            Kind::Service | Kind::Task if self.is_removed => return Err(Status::not_found("removed")),
            Kind::Service => Object::Service(Box::new(self.service())),
            Kind::Task => Object::Task(self.task()),
            Kind::Node => Object::Node(node()),
            Kind::Network => Object::Network(v1::Network {
                name: self.network.clone(),
                spec: Some(v1::NetworkSpec { attachable: true, ..v1::NetworkSpec::default() }),
                vni: 1,
                subnet: "10.64.0.0/18".to_owned(),
                ..v1::Network::default()
            }),
            Kind::Volume => Object::Volume(v1::Volume { name: "data".to_owned(), ..v1::Volume::default() }),
            Kind::Secret | Kind::Config => {
                Object::File(v1::StoredFile { name: "file".to_owned(), ..v1::StoredFile::default() })
            }
            Kind::Registry => Object::Registry(v1::Registry {
                host: "registry:5000".to_owned(),
                cache: true,
                ..v1::Registry::default()
            }),
            _ => return Ok(Vec::new()),
        };
        Ok(vec![object])
    }

    fn service(&self) -> v1::Service {
        let spec = v1::ServiceSpec { template: Some(self.template.clone()), ..v1::ServiceSpec::default() };
        v1::Service {
            id: "1".to_owned(),
            stack: "run".to_owned(),
            name: "run/web".to_owned(),
            version: 1,
            spec: Some(spec),
            mode: "replicated".to_owned(),
            ..v1::Service::default()
        }
    }

    fn task(&self) -> v1::Task {
        let state = v1::ContainerState { phase: "running".to_owned(), ..v1::ContainerState::default() };
        let listed =
            v1::ListedContainer { spec: self.template.container.clone(), ..v1::ListedContainer::default() };
        v1::Task {
            id: "2".to_owned(),
            name: "run/web.1".to_owned(),
            service: "run/web".to_owned(),
            stack: "run".to_owned(),
            slot: 1,
            node: "a1".to_owned(),
            node_id: "3".to_owned(),
            state: "running".to_owned(),
            container: Some(state),
            paused: self.is_paused,
            addresses: self.addresses.clone(),
            networks: self.template.container.clone().unwrap_or_default().networks,
            service_id: "1".to_owned(),
            listed: Some(Box::new(listed)),
            ..v1::Task::default()
        }
    }
}

fn node() -> v1::Node {
    v1::Node {
        id: "3".to_owned(),
        name: "a1".to_owned(),
        availability: "active".to_owned(),
        state: "ready".to_owned(),
        description: Some(v1::NodeDescription::default()),
        ..v1::Node::default()
    }
}

/// Returns the frames of any interaction: an image, output, and a successful end.
fn interaction_frames() -> Vec<Vec<u8>> {
    use v1::{image_reply::Reply, server_frame::Frame};
    let image = v1::ImageDetails {
        id: format!("sha256:{}", "1".repeat(64)),
        names: vec!["web:1".to_owned()],
        config: IMAGE_CONFIG.into(),
        platform: "linux/amd64".to_owned(),
        reference: "registry:5000/web:1".to_owned(),
        ..v1::ImageDetails::default()
    };
    let frames = [
        Frame::Begun(v1::Begun {
            task: "run/web.1".to_owned(),
            node: "a1".to_owned(),
            ..v1::Begun::default()
        }),
        Frame::Image(v1::ImageReply { reply: Some(Reply::Details(image)) }),
        Frame::Output(b"output\n".as_slice().into()),
        Frame::Ended(v1::Ended::default()),
    ];
    frames.into_iter().map(|frame| v1::ServerFrame { frame: Some(frame) }.encode_to_vec()).collect()
}

fn decode<M: Message + Default>(message: &[u8]) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// Returns a successful response with these messages.
fn respond(messages: Vec<Vec<u8>>) -> Response<Body> {
    let data = messages.into_iter().map(|message| {
        let size = u32::try_from(message.len()).unwrap_or_default();
        // The flag 0 means that the message is not compressed.
        let framed = [&[0], size.to_be_bytes().as_slice(), &message].concat();
        http_body::Frame::data(Bytes::from(framed))
    });
    // In gRPC, the status follows the messages. 0 is success.
    let trailers =
        HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"))]);
    let frames = data.chain([http_body::Frame::trailers(trailers)]).map(Ok::<_, Infallible>);
    let mut response = Response::new(Body::new(StreamBody::new(stream::iter(frames.collect::<Vec<_>>()))));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
