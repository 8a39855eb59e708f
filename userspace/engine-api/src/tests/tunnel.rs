//! gRPC calls from a manager's client through the tunnel to a worker's server, in the current form
//! and in that of release 0.3.0.

use axum::body::Body;
use axum::http::Request;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use http_body_util::BodyExt as _;
use hyper::client::conn::http2;
use hyper_util::rt::TokioExecutor;
use prost::Message as _;
use serde_json::json;
use shoal_api::proxy_server::{Proxy, ProxyServer};
use shoal_api::{
    CheckTasksRequest, CheckTasksResponse, ExportVolumeRequest, Finding, FlowsRequest,
    FlowsResponse, ImportVolumeResponse, ListVolumesRequest, ListVolumesResponse, ProxyPiece,
    Subject, Volume, VolumePiece, VolumeRef,
};
use shoal_client::Client;
use shoal_client::node::{NodeApi, NodeRuntime};
use shoal_client::volume::transfer::{download, upload};
use tokio::io::{AsyncWriteExt as _, duplex, split};
use tokio_util::io::ReaderStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::{Code, Status, Streaming};

use super::fake::{Fake, enter};
use super::writes::{ready, sent};
use crate::daemon::Daemon;
use crate::{ForOthers, routes, server};

/// The managers' proxy, with one worker behind it.
#[derive(Clone, Default)]
struct Worker {
    daemon: Fake,
    /// Release 0.3.0 does not know the path that switches to gRPC.
    is_0_3: bool,
}

#[tonic::async_trait]
impl Proxy for Worker {
    type OpenStream = BoxStream<'static, Result<ProxyPiece, Status>>;

    async fn open(
        &self,
        request: tonic::Request<Streaming<ProxyPiece>>,
    ) -> Result<tonic::Response<Self::OpenStream>, Status> {
        let (ours, theirs) = duplex(64 << 10);
        let server = ForOthers::new(self.daemon.services(), "/nonexistent".into(), enter());
        tokio::spawn(server.serve(theirs, CancellationToken::new()));
        let ((responses, mut requests), mut pieces, is_0_3) =
            (split(ours), request.into_inner(), self.is_0_3);
        tokio::spawn(async move {
            while let Ok(Some(ProxyPiece { mut data, .. })) = pieces.message().await {
                if is_0_3 && data.starts_with(b"POST /grpc ") {
                    data = [&data[..6], b"none", &data[10..]].concat().into();
                }
                requests.write_all(&data).await.ok();
            }
        });
        let pieces =
            ReaderStream::new(responses).map_ok(|data| ProxyPiece { data, ..<_>::default() });
        Ok(tonic::Response::new(pieces.err_into().boxed()))
    }
}

/// A worker of each release, with a client that reaches it.
fn releases() -> [(Fake, Client); 2] {
    [false, true].map(|is_0_3| {
        let worker = Worker { is_0_3, ..Worker::default() };
        (worker.daemon.clone(), Client::in_process(Routes::new(ProxyServer::new(worker))))
    })
}

fn volumes(name: String) -> ListVolumesResponse {
    ListVolumesResponse { volumes: vec![Volume { name, ..Volume::default() }] }
}

fn archive() -> [VolumePiece; 3] {
    [(1, false), (2, false), (3, true)].map(|(byte, last)| VolumePiece {
        data: vec![byte; 200_000].into(),
        last,
        ..<_>::default()
    })
}

#[tokio::test]
async fn calls_and_streams_reach_a_node_of_either_release() {
    for (worker, client) in releases() {
        let node = NodeRuntime::ready(&client, "w", "own");
        worker.answers("Runtime/ListVolumes", volumes("data".into()));
        assert_eq!(node.volumes(true).await.unwrap()[0].name, "data");
        assert!(worker.asked::<ListVolumesRequest>("Runtime/ListVolumes").sizes);

        let flows = [1, 2].map(|lost| FlowsResponse { lost, ..FlowsResponse::default() });
        worker.streams("Local/Flows", &flows);
        let received = node.flows(FlowsRequest::default()).await.unwrap();
        assert_eq!(received.try_collect::<Vec<_>>().await.unwrap(), flows);

        worker.streams("Runtime/ExportVolume", &archive());
        let exported = download(&node, ExportVolumeRequest::default()).await.unwrap();
        assert!(exported.try_collect::<Vec<_>>().await.unwrap() == archive());

        worker.answers("Runtime/ImportVolume", ImportVolumeResponse {});
        let imported =
            upload(&node, VolumeRef::default(), false, stream::iter(archive().map(Ok)).boxed());
        assert_eq!(imported.await.unwrap(), 600_000);
        assert!(worker.request("Runtime/ImportVolume").unwrap().len() > 600_000);
    }
}

#[tokio::test]
async fn a_nodes_messages_have_a_size_limit_and_its_errors_are_escaped() {
    for (worker, client) in releases() {
        let node = NodeRuntime::ready(&client, "w", "own");
        worker.answers("Runtime/ListVolumes", volumes("x".repeat(2 << 20)));
        let error = node.volumes(false).await.unwrap_err().to_string();
        assert!(error.starts_with("the response is larger than 1 MiB"), "{error}");

        worker.answers(
            "Runtime/ExportVolume",
            VolumePiece { data: vec![0; 2 << 20].into(), last: true, ..<_>::default() },
        );
        let export = async { download(&node, <_>::default()).await?.try_next().await };
        assert!(export.await.is_err());

        worker.refuses("Runtime/ListVolumes", Status::internal("a\nb\u{1b}[2J"));
        assert_eq!(node.volumes(false).await.unwrap_err().to_string(), r"a\nb\u{1b}[2J");
    }
}

#[tokio::test]
async fn a_method_outside_the_allow_list_does_not_reach_the_daemon() {
    let [(worker, client), _] = releases();
    for method in ["Runtime/CreateVolume", "Local/Leave", "Control/ListSecrets"] {
        let mut api = NodeApi::connect(&client, "w").await.unwrap();
        let error = api.post(&format!("/shoal.v1.{method}"), &json!({})).await.unwrap_err();
        assert!(error.to_string().starts_with("unexpected status 404"), "{error}");

        let switch =
            Request::post("/grpc").header("connection", "Upgrade").header("upgrade", "h2c");
        let stream = api.upgrade(switch.body(<_>::default()).unwrap()).await.unwrap();
        let (mut sender, connection) =
            http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        let request =
            Request::post(format!("http://w/shoal.v1.{method}")).body(Body::from(vec![0; 5]));
        let response = sender.send_request(request.unwrap()).await.unwrap();
        assert_eq!(
            Status::from_header_map(response.headers()).unwrap().code(),
            Code::PermissionDenied
        );
        assert_eq!(worker.request(method), None);
    }
}

#[tokio::test]
async fn release_0_3_gets_its_own_paths_and_framing() {
    let worker = Fake::default();
    let router = routes::for_others(Daemon::new(worker.services(), None, enter()));
    let post = async |path: &str, body: Vec<u8>| {
        let request = Request::post(format!("/shoal.v1.{path}")).body(Body::from(body)).unwrap();
        server::answer(router.clone(), request)
            .await
            .into_body()
            .collect()
            .await
            .unwrap()
            .to_bytes()
    };
    let listed = volumes("data".into());
    worker.answers("Runtime/ListVolumes", listed.clone());
    assert_eq!(post("Runtime/ListVolumes", Vec::new()).await, listed.encode_to_vec());

    let last = VolumePiece { last: true, ..VolumePiece::default() };
    let framed = [&[0, 0, 0, 2][..], &last.encode_to_vec()].concat();
    worker.answers("Runtime/ExportVolume", last.clone()).answers("Local/Flows", last.clone());
    assert_eq!(post("Runtime/ExportVolume/stream", Vec::new()).await, framed);
    assert_eq!(post("Local/Flows", Vec::new()).await, framed);

    worker.answers("Runtime/ImportVolume", ImportVolumeResponse {});
    assert_eq!(post("Runtime/ImportVolume/stream", framed).await, "");
    assert_eq!(worker.asked::<VolumePiece>("Runtime/ImportVolume"), last);
}

#[tokio::test]
async fn dockers_clients_get_the_preflight_check_of_every_node() {
    let (manager, worker) = (ready(), Worker::default());
    manager.answers("Runtime/CheckTasks", CheckTasksResponse::default());
    let services = manager.services().add_service(ProxyServer::new(worker.clone()));
    let router = routes::all(Daemon::new(services, None, enter()));
    let mut spec = sent();
    spec["TaskTemplate"]["ContainerSpec"]["Mounts"] =
        json!([{ "Type": "bind", "Source": "/srv", "Target": "/x" }]);
    let post = async |path: &str, spec: &serde_json::Value, subject: Subject| {
        let (key, message) = ("/x".into(), "see /srv".into());
        let finding = Finding { subject: subject.into(), key, message, rejects: true, spec: 0 };
        worker.daemon.answers("Runtime/CheckTasks", CheckTasksResponse { findings: vec![finding] });
        let request = Request::post(path).header("content-type", "application/json");
        let response =
            server::answer(router.clone(), request.body(Body::from(spec.to_string())).unwrap())
                .await;
        (response.status().as_u16(), crate::engine::object(response).await.unwrap())
    };
    let warnings = json!(["tasks of web would be rejected on n2: see /srv"]);
    for (path, expected) in [("/services/create", 201), ("/services/web/update?version=7", 200)] {
        let (status, response) = post(path, &spec, Subject::Mount).await;
        assert_eq!((status, &response["Warnings"]), (expected, &warnings), "{response}");
    }
    let checked = worker.daemon.asked::<CheckTasksRequest>("Runtime/CheckTasks");
    assert_eq!(checked.specs[0].container.as_ref().unwrap().mounts[0].source, "/srv");

    spec["Labels"] = json!({ "shoal.api": "read-only" });
    let message = "tasks of web would have full access to the API on n2: see /srv";
    assert_eq!(
        post("/services/create", &spec, Subject::ApiAccess).await,
        (400, json!({ "message": message }))
    );
}
