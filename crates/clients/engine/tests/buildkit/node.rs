//! Fake node that records builds and pushes. Each build has one step, and asks the client for credentials,
//! secrets and data of an SSH agent.

use std::{convert::Infallible, sync::Arc};

use bytes::Bytes;
use http::{Request as HttpRequest, Response as HttpResponse};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, body::Body, server::Grpc};
use tonic_prost::ProstCodec;
use tower::{Service, service_fn};
use wharf_proto::v1::{
    AgentData, BuildAnswers, BuildImage, BuildNeeds, BuildOutput, BuildProgress, ClientFrame, Ended,
    FoundImage, ImageAction, ImageDetails, ImageReply, Interaction, ServerFrame, client_frame, image_action,
    image_reply::Reply, interaction::What, server_frame::Frame,
};

/// Id of every image that the node builds.
pub(super) const IMAGE_ID: &str = "sha256:image";

/// Request and files that the node has received for a build.
#[derive(Default)]
pub(super) struct ReceivedBuild {
    pub(super) request: BuildImage,
    pub(super) archive: Vec<u8>,
    pub(super) answers: BuildAnswers,
    /// Reply of the client's SSH agent.
    pub(super) agent_reply: String,
}

#[derive(Clone, Default)]
pub(super) struct Node {
    build: Arc<Mutex<Option<ReceivedBuild>>>,
    pushed: Arc<Mutex<Vec<String>>>,
    refused_offers: Arc<Mutex<usize>>,
}

type Sender = mpsc::Sender<Result<ServerFrame, Status>>;

impl Node {
    /// Returns a control API that only supports interactions with this node.
    pub(super) fn service(
        &self,
    ) -> impl Service<HttpRequest<Body>, Response = HttpResponse<Body>, Error = Infallible, Future: Send>
    + Clone
    + Send
    + 'static {
        let node = self.clone();
        service_fn(move |request: HttpRequest<Body>| {
            let node = node.clone();
            async move {
                if !request.uri().path().ends_with("/Interact") {
                    return Ok(Status::unimplemented("only interactions").into_http());
                }
                let interact = service_fn(move |request: Request<Streaming<ClientFrame>>| {
                    let (sender, frames) = mpsc::channel(8);
                    let node = node.clone();
                    tokio::spawn(async move { node.interact(request.into_inner(), &sender).await });
                    async move { Ok::<_, Status>(Response::new(ReceiverStream::new(frames))) }
                });
                let codec = ProstCodec::<ServerFrame, ClientFrame>::default();
                Ok(Grpc::new(codec).streaming(interact, request).await)
            }
        })
    }

    /// Returns what the last build has received.
    pub(super) fn take_build(&self) -> ReceivedBuild {
        self.build.lock().take().unwrap()
    }

    /// Returns the pushed images with the names of the users.
    pub(super) fn pushed(&self) -> Vec<String> {
        self.pushed.lock().clone()
    }

    /// Returns the number of builds that have offered contents instead of sending them.
    pub(super) fn refused_offers(&self) -> usize {
        *self.refused_offers.lock()
    }

    async fn interact(&self, mut frames: Streaming<ClientFrame>, sender: &Sender) {
        let Some(client_frame::Frame::Begin(Interaction { what: Some(What::Image(action)), .. })) =
            next(&mut frames).await
        else {
            panic!("the first frame must be an action on images");
        };
        let ImageAction { what: Some(action), .. } = action else { panic!("the action is missing") };
        match action {
            // Like an agent of feature level 9, this node takes an offer for an archive.
            image_action::What::Build(request) if request.offers_contents => {
                read_input(&mut frames).await;
                *self.refused_offers.lock() += 1;
                return sender.send(Err(Status::invalid_argument("the archive is truncated"))).await.unwrap();
            }
            image_action::What::Build(request) => self.build(request, &mut frames, sender).await,
            image_action::What::Push(push) => {
                self.pushed.lock().push(format!("{} as {}", push.name, push.login.unwrap().user));
                let found = FoundImage { digest: "sha256:pushed".to_owned(), ..FoundImage::default() };
                reply(sender, Reply::Found(found)).await;
            }
            _ => panic!("unexpected action"),
        }
        send(sender, Frame::Ended(Ended::default())).await;
    }

    async fn build(&self, request: BuildImage, frames: &mut Streaming<ClientFrame>, sender: &Sender) {
        let archive = read_input(frames).await;
        let step = |step| BuildProgress { step, ..BuildProgress::default() };
        reply(sender, Reply::Build(BuildProgress { text: "[1/1] RUN make".to_owned(), ..step(1) })).await;
        let needs = BuildNeeds {
            registries: vec!["r.io".to_owned()],
            secrets: vec!["token".to_owned(), "other".to_owned()],
            agents: vec!["default".to_owned()],
        };
        reply(sender, Reply::Needs(needs)).await;
        let answers = BuildAnswers::decode(read_input(frames).await.as_slice()).unwrap();
        // A command of the build sends `list` to the SSH agent `default`.
        let question =
            AgentData { connection: 1, agent: "default".to_owned(), data: "list".into(), closed: false };
        reply(sender, Reply::Agent(question)).await;
        let Some(client_frame::Frame::Input(data)) = next(frames).await else { panic!("no reply") };
        let agent_reply = String::from_utf8(AgentData::decode(data).unwrap().data.to_vec()).unwrap();
        reply(sender, Reply::Build(BuildProgress { output: "made\n".into(), ..step(1) })).await;
        reply(sender, Reply::Build(BuildProgress { ended: true, ..step(1) })).await;
        match request.output() {
            BuildOutput::Files => {
                for part in ["the ", "files"] {
                    send(sender, Frame::Output(Bytes::from_static(part.as_bytes()))).await;
                }
            }
            BuildOutput::Cache => {}
            BuildOutput::Store | BuildOutput::Archive => {
                let image = ImageDetails { id: IMAGE_ID.to_owned(), ..ImageDetails::default() };
                reply(sender, Reply::Details(image)).await;
            }
        }
        *self.build.lock() = Some(ReceivedBuild { request, archive, answers, agent_reply });
    }
}

async fn next(frames: &mut Streaming<ClientFrame>) -> Option<client_frame::Frame> {
    frames.message().await.unwrap()?.frame
}

/// Reads the input until its end.
async fn read_input(frames: &mut Streaming<ClientFrame>) -> Vec<u8> {
    let mut input = Vec::new();
    while let Some(client_frame::Frame::Input(data)) = next(frames).await {
        input.extend_from_slice(&data);
    }
    input
}

async fn reply(sender: &Sender, reply: Reply) {
    send(sender, Frame::Image(ImageReply { reply: Some(reply) })).await;
}

async fn send(sender: &Sender, frame: Frame) {
    sender.send(Ok(frame.into())).await.unwrap();
}
