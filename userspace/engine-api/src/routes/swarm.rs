//! The cluster as a whole: make it, join it, change it, leave it.

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{get, post};
use serde_json::json;
use shoal_api::{
    GetUnlockKeyRequest, InitRequest, JoinClusterRequest, LeaveRequest, NodeAvailability, RaftSpec,
    UnlockRequest, UpdateClusterRequest,
};
use shoal_docker_model::document;
use shoal_docker_model::{ClusterSpec, object, root, word_or_default};

use crate::body::{Json, ok};
use crate::daemon::Daemon;
use crate::error::Error;
use crate::request::Query;
use crate::version::Version;

pub fn routes() -> Router<Daemon> {
    Router::new()
        .route("/swarm", get(inspect))
        .route("/swarm/init", post(init))
        .route("/swarm/join", post(join))
        .route("/swarm/leave", post(leave))
        .route("/swarm/update", post(update))
        .route("/swarm/unlock", post(unlock))
        .route("/swarm/unlockkey", get(unlock_key))
}

object! {
    /// A new cluster.
    Init {
        listen: String = "ListenAddr",
        advertise: String = "AdvertiseAddr",
        data_path: String = "DataPathAddr",
        data_path_port: u32 = "DataPathPort",
        pools: Vec<String> = "DefaultAddrPool",
        subnet_size: u32 = "SubnetSize",
        force: bool = "ForceNewCluster",
        spec: ClusterSpec = "Spec",
        autolock: bool = "AutoLockManagers",
        availability: String = "Availability",
    }

    /// A cluster that is there.
    Join {
        listen: String = "ListenAddr",
        advertise: String = "AdvertiseAddr",
        data_path: String = "DataPathAddr",
        remote: Vec<String> = "RemoteAddrs",
        token: String = "JoinToken",
        availability: String = "Availability",
    }

    /// What a locked manager waits for.
    Unlock { key: String = "UnlockKey", }
}

/// What Docker's client says where its user says nothing: the daemon's own setting holds then.
const LISTEN: &str = "0.0.0.0:2377";

fn listen(addr: String) -> String {
    if addr == LISTEN { String::new() } else { addr }
}

async fn inspect(State(daemon): State<Daemon>) -> Result<Response, Error> {
    let (cluster, listed) = tokio::try_join!(daemon.cluster_with_tokens(), daemon.list_nodes())?;
    let mut shown = document::cluster(&cluster, &listed.nodes);
    shown["JoinTokens"] = document::tokens(&cluster);
    Ok(ok(&shown))
}

async fn init(
    State(daemon): State<Daemon>,
    version: Version,
    Json(mut init): Json<Init>,
) -> Result<Response, Error> {
    // Fields that a client's version does not know say nothing.
    if version < Version(39) {
        (init.pools, init.subnet_size) = Default::default();
    }
    if version < Version(40) {
        init.data_path_port = 0;
    }
    let root = root(&init.spec);
    let mut spec = init.spec.into_cluster(RaftSpec::default())?;
    spec.autolock |= init.autolock;
    let request = InitRequest {
        advertise_addr: init.advertise,
        listen_addr: listen(init.listen),
        data_path_addr: init.data_path,
        data_path_port: init.data_path_port,
        address_pools: init.pools,
        subnet_size: init.subnet_size,
        availability: word_or_default::<NodeAvailability>(&init.availability)?.into(),
        spec: Some(spec),
        force_new_cluster: init.force,
        root,
        ignore_docker_user: false,
    };
    Ok(ok(&daemon.local().await?.init(request).await?.into_inner().node_id))
}

async fn join(State(daemon): State<Daemon>, Json(join): Json<Join>) -> Result<StatusCode, Error> {
    let request = JoinClusterRequest {
        addrs: join.remote,
        token: join.token,
        advertise_addr: join.advertise,
        listen_addr: listen(join.listen),
        data_path_addr: join.data_path,
        availability: word_or_default::<NodeAvailability>(&join.availability)?.into(),
        ignore_docker_user: false,
    };
    daemon.local().await?.join(request).await?;
    Ok(StatusCode::OK)
}

async fn leave(State(daemon): State<Daemon>, query: Query) -> Result<StatusCode, Error> {
    daemon.local().await?.leave(LeaveRequest { force: query.is_true("force") }).await?;
    Ok(StatusCode::OK)
}

async fn unlock(
    State(daemon): State<Daemon>,
    Json(unlock): Json<Unlock>,
) -> Result<StatusCode, Error> {
    daemon.local().await?.unlock(UnlockRequest { unlock_key: unlock.key }).await?;
    Ok(StatusCode::OK)
}

async fn update(
    State(daemon): State<Daemon>,
    query: Query,
    Json(spec): Json<ClusterSpec>,
) -> Result<StatusCode, Error> {
    let (version, root) = (query.version("swarm")?, root(&spec));
    let stored = daemon.cluster().await?.spec.unwrap_or_default();
    let mut spec = spec.into_cluster(stored.raft.unwrap_or_default())?;
    // Docker's clients do not know it, so they do not send it back.
    spec.health_port = stored.health_port;
    let rotate_unlock_key = query.flag("rotateManagerUnlockKey")?;
    // Who wants a new key wants a lock, also if docker-py sends no spec with that.
    spec.autolock |= rotate_unlock_key && stored.autolock;
    let request = UpdateClusterRequest {
        version,
        root,
        spec: Some(spec),
        rotate_worker_token: query.flag("rotateWorkerToken")?,
        rotate_manager_token: query.flag("rotateManagerToken")?,
        rotate_unlock_key,
        ..UpdateClusterRequest::default()
    };
    daemon.control().await?.update_cluster(request).await?;
    Ok(StatusCode::OK)
}

async fn unlock_key(State(daemon): State<Daemon>) -> Result<Response, Error> {
    let answer = daemon.control().await?.get_unlock_key(GetUnlockKeyRequest {}).await?.into_inner();
    Ok(ok(&json!({ "UnlockKey": answer.unlock_key })))
}
