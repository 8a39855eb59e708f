//! `Control`: what users ask. Reads come from this manager's own store, once it has caught up with
//! the leader; writes go to the leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_api::control_server::Control;
use shoal_api::events::SubjectSlot;
use shoal_api::write::Write as Kind;
use shoal_api::write_result::Result as Of;
use shoal_api::{
    CheckServiceRequest, CheckServiceResponse, Cluster, Config, CreateAddressRequest,
    CreateAddressResponse, CreateConfigRequest, CreateConfigResponse, CreateNetworkRequest,
    CreateNetworkResponse, CreateSecretRequest, CreateSecretResponse, CreateServiceRequest,
    CreateServiceResponse, FindRequest, FindResponse, GetClusterRequest, GetClusterResponse,
    GetConfigRequest, GetConfigResponse, GetDenyListResponse, GetUnlockKeyRequest,
    GetUnlockKeyResponse, ListAddressesResponse, ListConfigsResponse, ListNetworksResponse,
    ListNodesResponse, ListRequest, ListSecretsResponse, ListServicesResponse, ListTasksRequest,
    ListTasksResponse, ListVolumeLocationsRequest, ListVolumeLocationsResponse, OverviewRequest,
    OverviewResponse, Predefined, RemoveAddressRequest, RemoveAddressResponse, RemoveConfigRequest,
    RemoveConfigResponse, RemoveNetworkRequest, RemoveNetworkResponse, RemoveNodeRequest,
    RemoveNodeResponse, RemoveSecretRequest, RemoveSecretResponse, RemoveServiceRequest,
    RemoveServiceResponse, Service, StatusRequest, StatusResponse, SummaryRequest, SummaryResponse,
    Task, UpdateClusterRequest, UpdateClusterResponse, UpdateClusterWrite, UpdateConfigRequest,
    UpdateConfigResponse, UpdateDenyListRequest, UpdateDenyListResponse, UpdateNodeRequest,
    UpdateNodeResponse, UpdateSecretRequest, UpdateSecretResponse, UpdateServiceRequest,
    UpdateServiceResponse, UpdateSlotRequest, UpdateSlotResponse, UpdateTaskRequest,
    UpdateTaskResponse, UpdateVolumeLocationRequest, UpdateVolumeLocationResponse, WatchRequest,
    Write,
};
use shoal_control::{
    Refusal, Store, check_features, network_warnings, preview_volumes, service_warnings,
};
use tonic::{Request, Response, Status};

use super::shared::Shared;
use super::watching::{self, Watch};
use super::{caller, figures, find, status, subject, to_leader};

/// The service.
pub struct ControlRpc(pub Arc<Shared>);

impl ControlRpc {
    async fn write<T: Sync>(&self, request: Request<T>, kind: fn(T) -> Kind) -> Result<Of, Status> {
        let mut caller = caller::manager(&self.0, &request).await?;
        caller.user = caller::user(&self.0, &request);
        let slot = request.extensions().get::<SubjectSlot>().cloned();
        let write = kind(request.into_inner());
        if let Some((slot, subject)) = slot.zip(subject::of(&self.0.view.store(), &write)) {
            slot.get_or_init(|| subject);
        }
        // An older leader would drop new options. This manager's store may lag behind an upgrade.
        let check = || check_features(&self.0.view.store(), &write, shoal_api::Node::is_manager);
        if check().is_err() {
            to_leader::catch_up(&self.0).await?;
            check().map_err(|it| status::refused(&it))?;
        }
        let write = Write { write: Some(write) };
        let result = to_leader::write(&self.0, caller, write).await?;
        result.result.ok_or_else(status::unexpected)
    }

    /// Lets a manager read what holds now. What this manager has just caught up with may be that
    /// the caller is none any more, and a secret that was changed for that very reason.
    async fn catch_up<T: Sync>(&self, request: &Request<T>) -> Result<to_leader::Caught, Status> {
        let caller = caller::manager(&self.0, request).await?;
        let caught = to_leader::catch_up(&self.0).await?;
        caller::still_manager(&self.0.view.store(), &caller)?;
        Ok(caught)
    }

    /// All objects of a kind, as of now.
    async fn read<R: Sync, T: Clone>(
        &self,
        request: &Request<R>,
        list: impl Fn(&Store) -> Vec<Arc<T>>,
    ) -> Result<Vec<T>, Status> {
        self.catch_up(request).await?;
        Ok(list(&self.0.view.store()).into_iter().map(Arc::unwrap_or_clone).collect())
    }

    /// The cluster with its secrets, as of now.
    async fn cluster<T: Sync>(&self, request: &Request<T>) -> Result<Cluster, Status> {
        self.catch_up(request).await?;
        let store = self.0.view.store();
        store.cluster().cloned().map(Arc::unwrap_or_clone).ok_or_else(status::no_leader)
    }

    fn leader_id(&self) -> String {
        let leader = to_leader::leader(&self.0);
        leader.and_then(|(raft_id, _)| self.0.node_of(raft_id)).unwrap_or_default()
    }
}

#[tonic::async_trait]
impl Control for ControlRpc {
    async fn check_service(
        &self,
        request: Request<CheckServiceRequest>,
    ) -> Result<Response<CheckServiceResponse>, Status> {
        self.catch_up(&request).await?;
        let spec = request.into_inner().spec.unwrap_or_default();
        let checked = preview_volumes(&self.0.view.store(), spec);
        checked.map_err(|refusal| status::refused(&refusal.into()))?;
        Ok(Response::new(CheckServiceResponse {}))
    }

    async fn create_service(
        &self,
        request: Request<CreateServiceRequest>,
    ) -> Result<Response<CreateServiceResponse>, Status> {
        let store = self.0.view.store();
        match self.write(request, Kind::CreateService).await? {
            Of::Service(service) => {
                let warnings = service_warnings(&store, None, &service);
                Ok(Response::new(CreateServiceResponse { service: Some(service), warnings }))
            }
            _ => Err(status::unexpected()),
        }
    }

    async fn update_service(
        &self,
        request: Request<UpdateServiceRequest>,
    ) -> Result<Response<UpdateServiceResponse>, Status> {
        // Warnings compare with the version that the caller has read, perhaps on another manager.
        if self.0.view.store().index() < request.get_ref().version {
            self.catch_up(&request).await?;
        }
        let store = self.0.view.store();
        match self.write(request, Kind::UpdateService).await? {
            Of::Service(service) => {
                let before = store.service(&service.id).and_then(|it| it.spec.as_ref());
                let warnings = service_warnings(&store, before, &service);
                Ok(Response::new(UpdateServiceResponse { service: Some(service), warnings }))
            }
            _ => Err(status::unexpected()),
        }
    }

    async fn remove_service(
        &self,
        request: Request<RemoveServiceRequest>,
    ) -> Result<Response<RemoveServiceResponse>, Status> {
        match self.write(request, Kind::RemoveService).await? {
            Of::Removed(_) => Ok(Response::new(RemoveServiceResponse {})),
            _ => Err(status::unexpected()),
        }
    }

    async fn update_node(
        &self,
        request: Request<UpdateNodeRequest>,
    ) -> Result<Response<UpdateNodeResponse>, Status> {
        match self.write(request, Kind::UpdateNode).await? {
            Of::Node(node) => Ok(Response::new(UpdateNodeResponse { node: Some(node) })),
            _ => Err(status::unexpected()),
        }
    }

    async fn remove_node(
        &self,
        request: Request<RemoveNodeRequest>,
    ) -> Result<Response<RemoveNodeResponse>, Status> {
        match self.write(request, Kind::RemoveNode).await? {
            Of::Removed(_) => Ok(Response::new(RemoveNodeResponse {})),
            _ => Err(status::unexpected()),
        }
    }

    async fn get_cluster(
        &self,
        request: Request<GetClusterRequest>,
    ) -> Result<Response<GetClusterResponse>, Status> {
        let cluster = self.cluster(&request).await?.redacted();
        let cluster =
            if request.get_ref().without_tokens { cluster.without_tokens() } else { cluster };
        Ok(Response::new(GetClusterResponse { cluster: Some(cluster) }))
    }

    async fn update_cluster(
        &self,
        request: Request<UpdateClusterRequest>,
    ) -> Result<Response<UpdateClusterResponse>, Status> {
        // The leader draws the secrets.
        let kind = |request| {
            Kind::UpdateCluster(UpdateClusterWrite {
                request: Some(request),
                ..UpdateClusterWrite::default()
            })
        };
        match self.write(request, kind).await? {
            Of::Cluster(cluster) => {
                let cluster = Some(cluster.redacted().without_tokens());
                Ok(Response::new(UpdateClusterResponse { cluster }))
            }
            _ => Err(status::unexpected()),
        }
    }

    async fn get_unlock_key(
        &self,
        request: Request<GetUnlockKeyRequest>,
    ) -> Result<Response<GetUnlockKeyResponse>, Status> {
        let unlock_key = self.cluster(&request).await?.unlock_key.clone();
        Ok(Response::new(GetUnlockKeyResponse { unlock_key }))
    }

    async fn list_nodes(
        &self,
        request: Request<ListRequest>,
    ) -> Result<Response<ListNodesResponse>, Status> {
        let caught = self.catch_up(&request).await?;
        let store = self.0.view.store();
        let nodes: Vec<_> = store.nodes().map(|node| (**node).clone()).collect();
        let managers = nodes.iter().filter_map(|node| Some((node, node.manager.as_ref()?)));
        let reachable = managers
            .filter(|(_, manager)| caught.reachable.contains(&manager.raft_id))
            .map(|(node, _)| node.id.clone())
            .collect();
        Ok(Response::new(ListNodesResponse { nodes, leader_id: self.leader_id(), reachable }))
    }

    async fn list_services(
        &self,
        request: Request<ListRequest>,
    ) -> Result<Response<ListServicesResponse>, Status> {
        self.catch_up(&request).await?;
        let store = self.0.view.store();
        // One that is being removed is gone for users, as in Docker: its name may be another's.
        let there = || store.services().filter(|service| !service.pending_delete);
        let statuses = shoal_control::service_statuses(&store, there().map(|service| &**service));
        let services = there().map(|service| Service::clone(service).redacted()).collect();
        Ok(Response::new(ListServicesResponse { services, statuses }))
    }

    async fn list_tasks(
        &self,
        request: Request<ListTasksRequest>,
    ) -> Result<Response<ListTasksResponse>, Status> {
        let tasks = self.read(&request, |store| tasks_of(store, request.get_ref())).await?;
        let tasks = tasks.into_iter().map(Task::redacted).collect();
        Ok(Response::new(ListTasksResponse { tasks }))
    }

    async fn find(&self, request: Request<FindRequest>) -> Result<Response<FindResponse>, Status> {
        self.catch_up(&request).await?;
        let objects = find::find(&self.0.view.store(), request.get_ref())?;
        Ok(Response::new(FindResponse { objects }))
    }

    async fn list_networks(
        &self,
        request: Request<ListRequest>,
    ) -> Result<Response<ListNetworksResponse>, Status> {
        let mut networks = self.read(&request, |store| store.networks().cloned().collect()).await?;
        // No store has them.
        networks.extend(Predefined::ALL.map(Predefined::network));
        Ok(Response::new(ListNetworksResponse { networks }))
    }

    async fn create_network(
        &self,
        request: Request<CreateNetworkRequest>,
    ) -> Result<Response<CreateNetworkResponse>, Status> {
        match self.write(request, Kind::CreateNetwork).await? {
            Of::Network(network) => {
                let warnings = network_warnings(&self.0.view.store(), &network);
                Ok(Response::new(CreateNetworkResponse { network: Some(network), warnings }))
            }
            _ => Err(status::unexpected()),
        }
    }

    async fn remove_network(
        &self,
        request: Request<RemoveNetworkRequest>,
    ) -> Result<Response<RemoveNetworkResponse>, Status> {
        match self.write(request, Kind::RemoveNetwork).await? {
            Of::Removed(_) => Ok(Response::new(RemoveNetworkResponse {})),
            _ => Err(status::unexpected()),
        }
    }

    async fn create_secret(
        &self,
        request: Request<CreateSecretRequest>,
    ) -> Result<Response<CreateSecretResponse>, Status> {
        match self.write(request, Kind::CreateSecret).await? {
            Of::Secret(secret) => Ok(Response::new(CreateSecretResponse { secret: Some(secret) })),
            _ => Err(status::unexpected()),
        }
    }

    async fn update_secret(
        &self,
        request: Request<UpdateSecretRequest>,
    ) -> Result<Response<UpdateSecretResponse>, Status> {
        match self.write(request, Kind::UpdateSecret).await? {
            Of::Secret(secret) => Ok(Response::new(UpdateSecretResponse { secret: Some(secret) })),
            _ => Err(status::unexpected()),
        }
    }

    async fn remove_secret(
        &self,
        request: Request<RemoveSecretRequest>,
    ) -> Result<Response<RemoveSecretResponse>, Status> {
        match self.write(request, Kind::RemoveSecret).await? {
            Of::Removed(_) => Ok(Response::new(RemoveSecretResponse {})),
            _ => Err(status::unexpected()),
        }
    }

    async fn list_secrets(
        &self,
        request: Request<ListRequest>,
    ) -> Result<Response<ListSecretsResponse>, Status> {
        self.catch_up(&request).await?;
        let store = self.0.view.store();
        let secrets = store.secrets().map(|secret| secret.without_data()).collect();
        Ok(Response::new(ListSecretsResponse { secrets }))
    }

    async fn create_config(
        &self,
        request: Request<CreateConfigRequest>,
    ) -> Result<Response<CreateConfigResponse>, Status> {
        match self.write(request, Kind::CreateConfig).await? {
            Of::Config(config) => Ok(Response::new(CreateConfigResponse { config: Some(config) })),
            _ => Err(status::unexpected()),
        }
    }

    async fn update_config(
        &self,
        request: Request<UpdateConfigRequest>,
    ) -> Result<Response<UpdateConfigResponse>, Status> {
        match self.write(request, Kind::UpdateConfig).await? {
            Of::Config(config) => Ok(Response::new(UpdateConfigResponse { config: Some(config) })),
            _ => Err(status::unexpected()),
        }
    }

    async fn remove_config(
        &self,
        request: Request<RemoveConfigRequest>,
    ) -> Result<Response<RemoveConfigResponse>, Status> {
        match self.write(request, Kind::RemoveConfig).await? {
            Of::Removed(_) => Ok(Response::new(RemoveConfigResponse {})),
            _ => Err(status::unexpected()),
        }
    }

    async fn list_configs(
        &self,
        request: Request<ListRequest>,
    ) -> Result<Response<ListConfigsResponse>, Status> {
        self.catch_up(&request).await?;
        let store = self.0.view.store();
        let configs = store.configs().map(|config| config.without_data()).collect();
        Ok(Response::new(ListConfigsResponse { configs }))
    }

    async fn get_config(
        &self,
        request: Request<GetConfigRequest>,
    ) -> Result<Response<GetConfigResponse>, Status> {
        self.catch_up(&request).await?;
        let id = &request.get_ref().config_id;
        let config = self.0.view.store().config(id).map(|config| Config::clone(config));
        let missing = || status::refused(&Refusal::NotFound { what: "config", id: id.clone() });
        Ok(Response::new(GetConfigResponse { config: Some(config.ok_or_else(missing)?) }))
    }

    async fn create_address(
        &self,
        request: Request<CreateAddressRequest>,
    ) -> Result<Response<CreateAddressResponse>, Status> {
        match self.write(request, Kind::CreateAddress).await? {
            Of::Address(it) => Ok(Response::new(CreateAddressResponse { address: Some(it) })),
            _ => Err(status::unexpected()),
        }
    }

    async fn remove_address(
        &self,
        request: Request<RemoveAddressRequest>,
    ) -> Result<Response<RemoveAddressResponse>, Status> {
        match self.write(request, Kind::RemoveAddress).await? {
            Of::Removed(_) => Ok(Response::new(RemoveAddressResponse {})),
            _ => Err(status::unexpected()),
        }
    }

    async fn list_addresses(
        &self,
        request: Request<ListRequest>,
    ) -> Result<Response<ListAddressesResponse>, Status> {
        let addresses = self.read(&request, |store| store.addresses().cloned().collect()).await?;
        Ok(Response::new(ListAddressesResponse { addresses }))
    }

    async fn update_task(
        &self,
        request: Request<UpdateTaskRequest>,
    ) -> Result<Response<UpdateTaskResponse>, Status> {
        match self.write(request, Kind::UpdateTask).await? {
            Of::TaskId(_) => Ok(Response::new(UpdateTaskResponse {})),
            _ => Err(status::unexpected()),
        }
    }

    async fn update_slot(
        &self,
        request: Request<UpdateSlotRequest>,
    ) -> Result<Response<UpdateSlotResponse>, Status> {
        match self.write(request, Kind::UpdateSlot).await? {
            Of::Service(service) => {
                Ok(Response::new(UpdateSlotResponse { service: Some(service) }))
            }
            _ => Err(status::unexpected()),
        }
    }

    async fn update_deny_list(
        &self,
        request: Request<UpdateDenyListRequest>,
    ) -> Result<Response<UpdateDenyListResponse>, Status> {
        match self.write(request, Kind::UpdateDenyList).await? {
            Of::DenyList(counts) => Ok(Response::new(counts)),
            _ => Err(status::unexpected()),
        }
    }

    async fn list_volume_locations(
        &self,
        request: Request<ListVolumeLocationsRequest>,
    ) -> Result<Response<ListVolumeLocationsResponse>, Status> {
        let locations = self.read(&request, |store| match &request.get_ref().names[..] {
            [] => store.volume_locations().cloned().collect(),
            names => names.iter().flat_map(|name| store.copies_of(name)).cloned().collect(),
        });
        Ok(Response::new(ListVolumeLocationsResponse { locations: locations.await? }))
    }

    async fn update_volume_location(
        &self,
        request: Request<UpdateVolumeLocationRequest>,
    ) -> Result<Response<UpdateVolumeLocationResponse>, Status> {
        match self.write(request, Kind::UpdateVolumeLocation).await? {
            Of::VolumeLocations(changed) => Ok(Response::new(changed)),
            _ => Err(status::unexpected()),
        }
    }

    async fn get_deny_list(
        &self,
        request: Request<ListRequest>,
    ) -> Result<Response<GetDenyListResponse>, Status> {
        let shards = self.read(&request, |store| store.deny_lists().cloned().collect()).await?;
        Ok(Response::new(GetDenyListResponse { shards }))
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        caller::manager(&self.0, &request).await?;
        let nodes = to_leader::progress(&self.0, request.into_inner()).await?;
        let applied_index = *self.0.view.events.applied().borrow();
        Ok(Response::new(StatusResponse { leader_id: self.leader_id(), applied_index, nodes }))
    }

    async fn overview(
        &self,
        request: Request<OverviewRequest>,
    ) -> Result<Response<OverviewResponse>, Status> {
        caller::manager(&self.0, &request).await?;
        to_leader::overview(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn summary(
        &self,
        request: Request<SummaryRequest>,
    ) -> Result<Response<SummaryResponse>, Status> {
        caller::manager(&self.0, &request).await?;
        figures::summary(&self.0).await.map(Response::new)
    }

    type WatchStream = Watch;

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Watch>, Status> {
        let caller = caller::manager(&self.0, &request).await?;
        let connection = Box::new(caller::connection(&self.0, &request));
        let wishes = request.into_inner();
        Ok(Response::new(watching::from(self.0.view.clone(), caller, connection, &wishes)?))
    }
}

/// The tasks of all services and nodes that are named, each once; all where none is.
fn tasks_of(store: &Store, request: &ListTasksRequest) -> Vec<Arc<Task>> {
    // Those that attach containers of users run nothing.
    let is_shown = |task: &&Arc<Task>| {
        task.attached_container().is_none() && (request.with_forwarders || !task.is_forwarder())
    };
    if request.service_ids.is_empty() && request.node_ids.is_empty() {
        return store.tasks().filter(is_shown).cloned().collect();
    }
    let services = request.service_ids.iter().flat_map(|id| store.tasks_and_forwarders(id));
    let nodes = request.node_ids.iter().flat_map(|id| store.tasks_of_node(id));
    let tasks: BTreeMap<_, _> = services
        .chain(nodes)
        .filter(is_shown)
        .map(|task| (task.id.clone(), task.clone()))
        .collect();
    tasks.into_values().collect()
}
