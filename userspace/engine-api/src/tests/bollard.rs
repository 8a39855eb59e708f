//! bollard, whose types are strict about what they read, does its calls of Swarm mode.

use bollard::query_parameters::{
    ListServicesOptionsBuilder, LogsOptions, UpdateServiceOptionsBuilder,
};
use bollard::{API_DEFAULT_VERSION, Docker};
use futures::StreamExt as _;
use shoal_api::{
    CreateServiceResponse, LogMessage, RemoveServiceResponse, SubscribeLogsResponse,
    UpdateServiceRequest, UpdateServiceResponse,
};
use tokio::net::UnixListener;

use super::cluster::{manager, service};
use super::fake::enter;

#[tokio::test]
async fn bollard_reads_and_writes() {
    let fake = manager();
    let line = LogMessage { data: b"hello\n".to_vec(), ..LogMessage::default() };
    fake.answers(
        "Control/CreateService",
        CreateServiceResponse { service: Some(service()), warnings: vec![] },
    )
    .answers(
        "Control/UpdateService",
        UpdateServiceResponse { service: Some(service()), warnings: vec![] },
    )
    .answers("Control/RemoveService", RemoveServiceResponse {})
    .answers(
        "Logs/Subscribe",
        SubscribeLogsResponse { messages: vec![line], warning: String::new() },
    );
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("socket");
    let listener = UnixListener::bind(&path).unwrap();
    tokio::spawn(crate::serve(listener, fake.services(), None, enter()));
    let path = path.display().to_string();
    let docker = Docker::connect_with_unix(&path, 20, API_DEFAULT_VERSION).unwrap();
    let docker = docker.negotiate_version().await.unwrap();

    assert_eq!(docker.ping().await.unwrap(), "OK");
    assert_eq!(docker.version().await.unwrap().api_version.unwrap(), "1.56");
    let swarm = docker.info().await.unwrap().swarm.unwrap();
    assert_eq!((swarm.nodes, swarm.control_available), (Some(2), Some(true)));
    let tokens = docker.inspect_swarm().await.unwrap().join_tokens.unwrap();
    assert_eq!(tokens.worker.unwrap(), "SWMTKN-w");
    let nodes = docker.list_nodes(None).await.unwrap();
    assert_eq!(nodes[0].manager_status.as_ref().unwrap().leader, Some(true));
    assert_eq!(docker.list_tasks(None).await.unwrap()[0].slot, Some(1));
    assert_eq!(docker.list_networks(None).await.unwrap()[0].name.as_deref(), Some("back"));
    assert_eq!(docker.list_secrets(None).await.unwrap().len(), 1);
    assert_eq!(docker.list_configs(None).await.unwrap().len(), 1);

    let status = ListServicesOptionsBuilder::default().status(true).build();
    let listed = docker.list_services(Some(status)).await.unwrap().remove(0);
    assert_eq!(listed.service_status.unwrap().desired_tasks, Some(2));
    let spec = listed.spec.unwrap();
    assert_eq!(docker.create_service(spec.clone(), None).await.unwrap().id.unwrap(), "svc1");
    let options = UpdateServiceOptionsBuilder::default().version(7).build();
    docker.update_service("web", spec, options, None).await.unwrap();
    let asked = fake.asked::<UpdateServiceRequest>("Control/UpdateService");
    // What bollard read and wrote back changes nothing.
    let task = |spec: shoal_api::ServiceSpec| {
        let mut task = spec.task.unwrap().into_inner();
        task.container.as_mut().unwrap().pull_options = None;
        task
    };
    assert_eq!(task(asked.spec.unwrap()), task(service().spec.unwrap()));
    let wish = LogsOptions { stdout: true, ..LogsOptions::default() };
    let lines: Vec<_> = docker.service_logs("web", Some(wish)).collect().await;
    assert_eq!(lines[0].as_ref().unwrap().to_string(), "hello\n");
    docker.delete_service("web").await.unwrap();
}
