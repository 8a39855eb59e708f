//! The cluster at a glance: the store's objects beside the nodes' samples.

use std::cmp::Ordering;
use std::collections::{BTreeMap, HashMap};

use shoal_api::text::natural;
use shoal_api::time::Timestamp;
use shoal_api::{
    ClusterCounts, DropSample, IngressSample, Node, NodeOverview, NodeState, OverviewRequest,
    OverviewResponse, Page, Service, ServiceOverview, ServiceSpec, ServiceStatus, Task,
    TaskOverview, TaskState, Usage,
};

use super::page::{cut, figure, matches};
use super::{REASONS_MAX, Report, Samples};
use crate::id::{Hasher, Id};
use crate::service_status::service_statuses;
use crate::store::Store;

/// One request's view of the cluster.
struct View<'a> {
    store: &'a Store,
    samples: &'a Samples,
    request: &'a OverviewRequest,
    nodes: HashMap<&'a str, OfNode<'a>, Hasher>,
    services: HashMap<&'a str, OfService<'a>, Hasher>,
    /// Tasks that have not ended.
    tasks: Vec<Row<'a>>,
}

struct OfNode<'a> {
    node: &'a Node,
    report: Option<&'a Report>,
    usage: Usage,
    /// Packets and bytes.
    ingress: [f64; 2],
    tasks: Vec<Row<'a>>,
}

struct OfService<'a> {
    service: &'a Service,
    status: ServiceStatus,
    usage: Option<Usage>,
    ingress: [f64; 2],
    outdated: u64,
}

#[derive(Clone, Copy)]
struct Row<'a> {
    task: &'a Task,
    usage: Option<&'a Usage>,
    is_outdated: bool,
}

impl Samples {
    /// Answers a request, in time that grows with the tasks that it covers.
    pub fn overview(
        &mut self,
        store: &Store,
        request: &OverviewRequest,
        leader_id: &str,
        now: Timestamp,
    ) -> OverviewResponse {
        self.watched_at = Some(now);
        let view = View::new(store, self, request, now);
        let (services, matching_services) =
            request.services.as_ref().map(|it| view.services(it)).unwrap_or_default();
        let (nodes, matching_nodes) =
            request.nodes.as_ref().map(|it| view.nodes(it, leader_id)).unwrap_or_default();
        let (tasks, matching_tasks) =
            request.tasks.as_ref().map(|it| view.tasks(it)).unwrap_or_default();
        let mut usage = Usage::default();
        view.nodes.values().for_each(|node| usage += node.usage);
        let history = match request.service_id.as_str() {
            "" => Some(&self.cluster),
            id => self.services.get(&Id::of(id)),
        };
        OverviewResponse {
            time_ns: now.nanos(),
            services,
            nodes,
            tasks,
            matching_services,
            matching_nodes,
            matching_tasks,
            counts: Some(view.counts()),
            usage: Some(usage),
            history: history.into_iter().flatten().copied().collect(),
            drops: view.drops(),
            calls: request.calls.as_ref().map(|it| self.calls.sums(store, it, now)),
        }
    }
}

impl<'a> View<'a> {
    fn new(
        store: &'a Store,
        samples: &'a Samples,
        request: &'a OverviewRequest,
        now: Timestamp,
    ) -> Self {
        let is_wanted = |wanted: &str, id: &str| wanted.is_empty() || wanted == id;
        let nodes =
            store.nodes().filter(|node| is_wanted(&request.node_id, &node.id)).map(|node| {
                let report = samples.nodes.get(&Id::of(&node.id));
                let report = report.filter(|report| report.stands(store, &node.id, now));
                let (usage, ingress, tasks) = Default::default();
                (node.id.as_str(), OfNode { node, report, usage, ingress, tasks })
            });
        let services = store.services().map(|service| &**service);
        let services: Vec<&Service> = services
            .filter(|it| !it.pending_delete && is_wanted(&request.service_id, &it.id))
            .collect();
        let statuses = service_statuses(store, services.iter().copied());
        let services = services.into_iter().zip(statuses).map(|(service, status)| {
            let (usage, ingress, outdated) = Default::default();
            (service.id.as_str(), OfService { service, status, usage, ingress, outdated })
        });
        let (nodes, services) = (nodes.collect(), services.collect());
        let mut view = Self { store, samples, request, nodes, services, tasks: Vec::new() };
        view.add_tasks();
        view.add_ingress();
        view
    }

    fn add_tasks(&mut self) {
        for of_service in self.services.values_mut() {
            let service = of_service.service;
            let is_updating =
                service.update_status.as_ref().is_some_and(|it| it.state().is_unfinished());
            let spec = service.spec.as_ref().and_then(|spec| spec.task.as_ref());
            for task in self.store.tasks_and_forwarders(&service.id) {
                let node = self.nodes.get_mut(task.node_id.as_str());
                // A replaced task of a node that is down stays in the store for a long time.
                let is_given_up = task.desired_state() > TaskState::Complete
                    && node.as_ref().is_none_or(|it| it.node.state() == NodeState::Down);
                let is_elsewhere = node.is_none() && !self.request.node_id.is_empty();
                if task.state().is_terminal() || is_given_up || is_elsewhere {
                    continue;
                }
                let report = node.as_ref().and_then(|node| node.report);
                let usage = report.and_then(|it| it.tasks.get(&Id::of(&task.id))).map(|(_, it)| it);
                let is_outdated = is_updating
                    && !task.is_forwarder()
                    && task.spec_version != service.spec_version
                    && task.spec.as_ref() != spec;
                let row = Row { task, usage, is_outdated };
                of_service.outdated += u64::from(is_outdated && task.state() == TaskState::Running);
                if let Some(usage) = usage {
                    *of_service.usage.get_or_insert_default() += *usage;
                }
                if let Some(node) = node {
                    node.usage += usage.copied().unwrap_or_default();
                    node.tasks.push(row);
                }
                self.tasks.push(row);
            }
        }
    }

    fn add_ingress(&mut self) {
        for node in self.nodes.values_mut() {
            for (id, [packets, bytes]) in node.report.iter().flat_map(|report| &report.ingress) {
                let Some(service) = self.services.get_mut(id.as_str()) else { continue };
                for sum in [&mut node.ingress, &mut service.ingress] {
                    *sum = [sum[0] + packets, sum[1] + bytes];
                }
            }
        }
    }

    fn counts(&self) -> ClusterCounts {
        let count = |all: usize| u32::try_from(all).unwrap_or(u32::MAX);
        let is_degraded = |it: &&OfService<'_>| {
            !it.service.mode().is_job() && it.status.running_tasks < it.status.desired_tasks
                || it.status.backends.is_some_and(|it| it.ready < it.total)
        };
        let nodes = || self.nodes.values();
        ClusterCounts {
            nodes: count(self.nodes.len()),
            ready_nodes: count(nodes().filter(|it| it.node.state() == NodeState::Ready).count()),
            reporting_nodes: count(nodes().filter(|it| it.report.is_some()).count()),
            services: count(self.services.len()),
            degraded_services: count(self.services.values().filter(is_degraded).count()),
            running_tasks: self.services.values().map(|it| it.status.running_tasks).sum(),
        }
    }

    fn drops(&self) -> Vec<DropSample> {
        let mut sums = BTreeMap::<&str, (f64, u64)>::new();
        for drop in self.nodes.values().filter_map(|node| node.report).flat_map(|it| &it.drops) {
            let (packets, total) = sums.entry(&drop.reason).or_default();
            (*packets, *total) = (*packets + drop.packets, total.saturating_add(drop.total));
        }
        let sample = |(reason, (packets, total)): (&str, _)| DropSample {
            reason: reason.into(),
            packets,
            total,
        };
        let mut drops: Vec<DropSample> = sums.into_iter().map(sample).collect();
        drops.sort_by(|a, b| b.packets.total_cmp(&a.packets).then(b.total.cmp(&a.total)));
        drops.truncate(REASONS_MAX);
        drops
    }

    fn services(&self, page: &Page) -> (Vec<ServiceOverview>, u32) {
        let rows = self.services.values().filter(|it| matches(page, it.service.name()));
        let rows = rows.map(|it| (figure(page.sort(), it.usage.as_ref(), it.ingress[0]), it));
        let (rows, count) =
            cut(page, rows.collect(), |a, b| natural(a.service.name(), b.service.name()));
        (rows.into_iter().map(|row| self.service(row)).collect(), count)
    }

    fn service(&self, row: &OfService<'_>) -> ServiceOverview {
        let service = row.service;
        let image = |spec: Option<&ServiceSpec>| {
            let container = spec.and_then(|spec| spec.task.as_ref()?.container.as_ref());
            container.map(|container| container.image.clone()).unwrap_or_default()
        };
        let spec = service.spec.as_ref();
        let is_requested = service.id == self.request.service_id;
        let history = self.samples.services.get(&Id::of(&service.id));
        let older = history
            .map_or(0, |it| it.len().saturating_sub(self.request.points_per_service as usize));
        ServiceOverview {
            id: service.id.clone(),
            name: service.name().to_owned(),
            mode: service.mode().into(),
            image: image(spec),
            ports: service.ports.clone(),
            running_tasks: row.status.running_tasks,
            crash_loop_at_ns: row.status.crash_loop_at_ns,
            backends: row.status.backends,
            desired_tasks: row.status.desired_tasks,
            usage: row.usage,
            ingress: Some(ingress(row.ingress)),
            update: service.update_status.clone(),
            outdated_tasks: row.outdated,
            autoscale: spec.and_then(|spec| spec.autoscale.clone()),
            last_scaling: service.last_scaling.clone(),
            history: history.into_iter().flatten().skip(older).copied().collect(),
            labels: spec.filter(|_| is_requested).map(|it| it.labels.clone()).unwrap_or_default(),
            options: spec.map_or_else(BTreeMap::new, |spec| {
                let requested = spec.endpoint.clone().filter(|_| is_requested);
                let mut options = spec.balancing().options(&requested.unwrap_or_default());
                options.extend(
                    spec.readiness().into_iter().flat_map(shoal_api::ReadinessCheck::options),
                );
                options
            }),
            previous_image: image(service.previous_spec.as_ref().filter(|_| is_requested)),
        }
    }

    fn nodes(&self, page: &Page, leader_id: &str) -> (Vec<NodeOverview>, u32) {
        let rows = self.nodes.values().filter(|it| matches(page, it.node.hostname())).map(|it| {
            // A node's CPU and memory are its host's.
            let usage = it.report.map(|Report { host, .. }| Usage {
                cpu: host.cpu,
                memory_bytes: host.memory_bytes,
                ..it.usage
            });
            (figure(page.sort(), usage.as_ref(), it.ingress[0]), it)
        });
        let (rows, count) = cut(page, rows.collect(), |a, b| {
            natural(a.node.hostname(), b.node.hostname()).then_with(|| a.node.id.cmp(&b.node.id))
        });
        (rows.into_iter().map(|row| self.node(row, leader_id)).collect(), count)
    }

    fn node(&self, row: &OfNode<'a>, leader_id: &str) -> NodeOverview {
        let (node, description) = (row.node, row.node.description.as_ref());
        let page = Page { limit: self.request.tasks_per_node, ..Page::default() };
        let (tasks, task_count) =
            cut(&page, row.tasks.iter().map(|it| (0.0, *it)).collect(), by_name);
        NodeOverview {
            id: node.id.clone(),
            name: node.hostname().to_owned(),
            role: node.role().into(),
            is_leader: node.id == leader_id,
            state: node.state().into(),
            availability: node.availability().into(),
            addr: node.data_path_addr.clone(),
            nano_cpus: description.map_or(0, |it| it.nano_cpus),
            memory_bytes: description.map_or(0, |it| it.memory_bytes),
            task_count,
            weight: node.weight(),
            usage: row.report.map(|_| row.usage),
            ingress: row.report.map(|_| ingress(row.ingress)),
            host: row.report.map(|report| report.host),
            drops: row.report.iter().flat_map(|it| &it.drops).fold(0.0, |sum, it| sum + it.packets),
            tasks: tasks.into_iter().map(|row| self.task(row)).collect(),
        }
    }

    fn tasks(&self, page: &Page) -> (Vec<TaskOverview>, u32) {
        let rows =
            self.tasks.iter().filter(|it| page.filter.is_empty() || matches(page, &it.task.name()));
        let rows = rows.map(|row| (figure(page.sort(), row.usage, 0.0), *row));
        let (rows, count) = cut(page, rows.collect(), by_name);
        (rows.into_iter().map(|row| self.task(row)).collect(), count)
    }

    fn task(&self, Row { task, usage, is_outdated }: Row<'_>) -> TaskOverview {
        let node = self.nodes.get(task.node_id.as_str()).map(|it| it.node);
        let node_name = node.map_or("", Node::hostname).to_owned();
        TaskOverview {
            id: task.id.clone(),
            name: match task.per_node && !task.is_forwarder() && node.is_some() {
                true => format!("{}.{node_name}", task.service_name),
                false => task.name(),
            },
            service_id: task.service_id.clone(),
            service_name: task.service_name.clone(),
            node_id: task.node_id.clone(),
            node_name,
            state: task.state().into(),
            desired_state: task.desired_state,
            error: task.status.as_ref().map(|status| status.err.clone()).unwrap_or_default(),
            is_outdated,
            is_canary: self.store.service(&task.service_id).is_some_and(|it| it.is_canary(task)),
            traffic: task.traffic().unwrap_or_default().to_owned(),
            is_lost: node.is_some_and(|node| node.state() == NodeState::Down),
            usage: usage.copied(),
        }
    }
}

fn by_name(a: &Row<'_>, b: &Row<'_>) -> Ordering {
    let (a, b) = (a.task, b.task);
    (&a.service_name, a.slot, a.external_backend(), a.spec_version, &a.id).cmp(&(
        &b.service_name,
        b.slot,
        b.external_backend(),
        b.spec_version,
        &b.id,
    ))
}

fn ingress([packets, bytes]: [f64; 2]) -> IngressSample {
    IngressSample { service_id: String::new(), packets, bytes }
}
