//! Events as users read them, with Docker's words and attributes.
//!
//! Source: moby, daemon/events.go and daemon/cluster/events.go, for the names of the attributes.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use serde_json::{Value, json};

use crate::object::Object as Of;
use crate::{
    Event, EventAction, Node, Service, Task, TaskCondition, TaskState, VolumeLocation, VolumeState,
};

/// The actions of tasks.
pub const TASK_ACTIONS: [&str; 9] =
    ["start", "complete", "fail", "unready", "ready", "eject", "readmit", "drain", "resume"];

/// Extension of a request to a manager: who sent it to the daemon.
#[derive(Clone, Debug)]
pub struct User(pub String);

/// Extension of a write, in which the manager tells the audit log what the write concerns.
pub type SubjectSlot = Arc<OnceLock<Subject>>;

/// The stored object that a write changes or removes.
pub struct Subject {
    /// Its name.
    pub name: String,
    /// For an update, its stored spec and the requested one, both encoded.
    pub specs: Option<[Vec<u8>; 2]>,
}

/// One event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// `service`, `node`, `network`, `secret`, `config`, `address`, `volume` or `task`.
    pub kind: &'static str,
    /// `create`, `update` or `remove`; of a service also `flood`; of a task one of
    /// [`TASK_ACTIONS`]; of a volume `empty`, `outdated`, `move` or `release`.
    pub action: &'static str,
    /// Of the object.
    pub id: String,
    /// Its name, and what changed.
    pub attributes: BTreeMap<&'static str, String>,
    /// The object's own.
    pub labels: BTreeMap<String, String>,
    /// By the leader's clock.
    pub time_ns: u64,
}

impl Message {
    /// `None` for an object that has no events, and for a network of which only what the managers
    /// keep for themselves has changed, such as the address that is given out next.
    #[must_use]
    pub fn of(event: &Event, now_ns: u64) -> Option<Self> {
        let mut message = Self::of_object(event, now_ns)?;
        message.attributes.extend((!event.user.is_empty()).then(|| ("user", event.user.clone())));
        Some(message)
    }

    fn of_object(event: &Event, now_ns: u64) -> Option<Self> {
        let object = event.object.as_ref()?;
        if let Of::Task(task) = object.object.as_ref()? {
            // How it ended was told when it did.
            if event.action() == EventAction::Remove {
                return None;
            }
            let old = event.old.as_ref().and_then(|old| match old.object.as_ref()? {
                Of::Task(old) => Some(old),
                _ => None,
            });
            return self::task(task, old, time(event).unwrap_or(now_ns));
        }
        let old = event.old.as_ref().and_then(|old| old.object.as_ref());
        let (kind, name, labels) = match object.object.as_ref()? {
            Of::Service(it) => ("service", it.name(), it.spec.as_ref().map(|spec| &spec.labels)),
            Of::Node(it) => ("node", it.hostname(), it.spec.as_ref().map(|spec| &spec.labels)),
            Of::Network(it) => ("network", it.name(), it.spec.as_ref().map(|spec| &spec.labels)),
            Of::Secret(it) => ("secret", it.name(), it.spec.as_ref().map(|spec| &spec.labels)),
            Of::Config(it) => ("config", it.name(), it.spec.as_ref().map(|spec| &spec.labels)),
            Of::Address(it) => ("address", it.name(), it.spec.as_ref().map(|spec| &spec.labels)),
            Of::VolumeLocation(new) => {
                let Of::VolumeLocation(old) = old? else { return None };
                return volume(old, new, time(event).unwrap_or(now_ns));
            }
            Of::Cluster(_) | Of::Task(_) | Of::DenyList(_) => return None,
        };
        let mut action = match event.action() {
            EventAction::Create => "create",
            EventAction::Update => "update",
            EventAction::Remove => "remove",
        };
        let mut attributes = BTreeMap::from([("name", name.to_owned())]);
        match (object.object.as_ref()?, old) {
            // A removed service is kept until its tasks have ended; for its owner it is gone.
            (Of::Service(new), Some(Of::Service(old))) if new.pending_delete => {
                if old.pending_delete {
                    return None;
                }
                action = "remove";
            }
            (Of::Service(new), None) if new.pending_delete => return None,
            (Of::Service(new), Some(Of::Service(old))) => {
                action = service_change(&mut attributes, old, new)?;
            }
            (Of::Node(new), Some(Of::Node(old))) => node(&mut attributes, old, new),
            (Of::Network(new), Some(Of::Network(old))) if new.spec == old.spec => return None,
            _ => {}
        }
        Some(Self {
            kind,
            action,
            id: object.id().to_owned(),
            attributes,
            labels: labels.cloned().unwrap_or_default(),
            time_ns: time(event).unwrap_or(now_ns),
        })
    }

    /// With the keys of Docker's events.
    #[must_use]
    pub fn json(&self) -> Value {
        json!({
            "Type": self.kind,
            "Action": self.action,
            "Actor": { "ID": self.id, "Attributes": self.attributes },
            "scope": "swarm",
            "time": self.time_ns / 1_000_000_000,
            "timeNano": self.time_ns,
        })
    }

    /// Adds both values of what differs.
    pub fn differ(
        attributes: &mut BTreeMap<&'static str, String>,
        [old_key, new_key]: [&'static str; 2],
        old: impl ToString,
        new: impl ToString,
    ) {
        let (old, new) = (old.to_string(), new.to_string());
        if old != new {
            attributes.insert(old_key, old);
            attributes.insert(new_key, new);
        }
    }
}

/// What its owner wants to hear of a task: that it runs, and where, whether it gets traffic, and
/// how it ended.
fn task(task: &Task, old: Option<&Task>, time_ns: u64) -> Option<Message> {
    let is_new = old.map(Task::state) != Some(task.state());
    let action = match task.state() {
        TaskState::Running if is_new => "start",
        TaskState::Complete if is_new => "complete",
        TaskState::Failed | TaskState::Rejected if is_new => "fail",
        TaskState::Starting | TaskState::Running => traffic_change(old?, task)?,
        _ => return None,
    };
    let status = task.status.clone().unwrap_or_default();
    let mut attributes = BTreeMap::from([
        ("name", task.name()),
        ("service", task.service_name.clone()),
        ("service.id", task.service_id.clone()),
        ("node.id", task.node_id.clone()),
    ]);
    if !status.err.is_empty() {
        attributes.insert("error", status.err);
    }
    let labels = BTreeMap::new();
    Some(Message { kind: "task", action, id: task.id.clone(), attributes, labels, time_ns })
}

fn traffic_change(old: &Task, new: &Task) -> Option<&'static str> {
    if old.drained != new.drained {
        return Some(if new.drained { "drain" } else { "resume" });
    }
    match (old.condition(), new.condition()) {
        (old, new) if old == new => None,
        (_, TaskCondition::NotReady) => Some("unready"),
        (_, TaskCondition::Ejected) => Some("eject"),
        (TaskCondition::NotReady, _) => Some("ready"),
        (TaskCondition::Ejected, _) => Some("readmit"),
        _ => None,
    }
}

/// A task has started without the volume's current data, or a copy has gone out of use.
fn volume(old: &VolumeLocation, new: &VolumeLocation, time_ns: u64) -> Option<Message> {
    let mut attributes =
        BTreeMap::from([("name", new.name.clone()), ("node.id", new.node_id.clone())]);
    let action = if let Some(start) = new.start.as_ref().filter(|_| new.start != old.start) {
        attributes.extend([("task", start.task_name.clone()), ("task.id", start.task_id.clone())]);
        if start.empty { "empty" } else { "outdated" }
    } else if new.state == old.state || new.state() != VolumeState::Outdated {
        return None;
    } else if let Some(moving) = &old.moving {
        attributes.insert("target.id", moving.target_node_id.clone());
        "move"
    } else {
        "release"
    };
    let (id, labels) = (new.name.clone(), BTreeMap::new());
    Some(Message { kind: "volume", action, id, attributes, labels, time_ns })
}

/// When it happened, by the leader's clock; `None` where nobody wrote it down. A removed object's
/// last change is its removal.
#[must_use]
pub fn time(event: &Event) -> Option<u64> {
    let meta = event.object.as_ref()?.meta()?;
    let at = match event.action() {
        EventAction::Create => meta.created_at_ns,
        EventAction::Update | EventAction::Remove => meta.updated_at_ns,
    };
    (at != 0).then_some(at)
}

/// A SYN flood is one event, at its end.
fn service_change(
    attributes: &mut BTreeMap<&'static str, String>,
    old: &Service,
    new: &Service,
) -> Option<&'static str> {
    service(attributes, old, new);
    if let Some(flood) = new.syn_flood.filter(|it| it.ended_at_ns != 0)
        && old.ongoing_flood().is_some()
    {
        let figures = [
            ("seconds", flood.duration().as_secs()),
            ("forged", flood.forged),
            ("peakrate", flood.peak_rate),
            ("connections", flood.connections),
        ];
        attributes.extend(figures.map(|(key, figure)| (key, figure.to_string())));
        return Some("flood");
    }
    let is_only_flood = old.syn_flood != new.syn_flood
        && *old == Service { meta: old.meta, syn_flood: old.syn_flood, ..new.clone() };
    (!is_only_flood).then_some("update")
}

fn service(attributes: &mut BTreeMap<&'static str, String>, old: &Service, new: &Service) {
    let image = |service: &Service| {
        let task = service.spec.as_ref().and_then(|spec| spec.task.as_ref());
        let container = task.and_then(|task| task.container.as_ref());
        container.map(|container| container.image.clone()).unwrap_or_default()
    };
    let update = |service: &Service| {
        let status = service.update_status.as_ref();
        status.and_then(|status| status.state().word()).unwrap_or("unknown")
    };
    let keys = ["replicas.old", "replicas.new"];
    Message::differ(attributes, keys, old.replicas(), new.replicas());
    if let Some(scaling) =
        new.last_scaling.as_ref().filter(|_| new.last_scaling != old.last_scaling)
    {
        attributes.insert("autoscale", scaling.reason.clone());
    }
    Message::differ(attributes, ["image.old", "image.new"], image(old), image(new));
    let keys = ["updatestate.old", "updatestate.new"];
    Message::differ(attributes, keys, update(old), update(new));
    let skipped = |service: &Service| service.job_status.map_or(0, |job| job.skipped_runs);
    Message::differ(attributes, ["skippedruns.old", "skippedruns.new"], skipped(old), skipped(new));
}

fn node(attributes: &mut BTreeMap<&'static str, String>, old: &Node, new: &Node) {
    let words = |node: &Node| [node.availability().word(), node.role().word(), node.state().word()];
    let keys = [
        ["availability.old", "availability.new"],
        ["role.old", "role.new"],
        ["state.old", "state.new"],
    ];
    for ((keys, old), new) in keys.into_iter().zip(words(old)).zip(words(new)) {
        Message::differ(attributes, keys, old, new);
    }
    let xdp = |node: &Node| match node.xdp_nics() {
        [] => "off".to_owned(),
        nics => nics.join("+"),
    };
    Message::differ(attributes, ["xdp.old", "xdp.new"], xdp(old), xdp(new));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ContainerSpec, Meta, Network, NetworkSpec, NodeAvailability, NodeSpec, NodeState,
        NodeStatus, Object, ServiceSpec, TaskSpec, TaskStatus, UpdateState, UpdateStatus,
    };

    fn web(replicas: u64, image: &str, state: UpdateState) -> Service {
        let container = ContainerSpec { image: image.into(), ..ContainerSpec::default() };
        Service {
            id: "s".into(),
            meta: Some(Meta { version: 9, created_at_ns: 1, updated_at_ns: 2 }),
            spec: Some(ServiceSpec {
                name: "web".into(),
                replicas,
                labels: [("tier".to_owned(), "front".to_owned())].into(),
                task: Some(TaskSpec { container: Some(container), ..TaskSpec::default() }.into()),
                ..ServiceSpec::default()
            }),
            update_status: Some(UpdateStatus { state: state.into(), ..UpdateStatus::default() }),
            ..Service::default()
        }
    }

    fn told(
        action: EventAction,
        object: impl Into<Object>,
        old: Option<Object>,
    ) -> Option<Message> {
        Message::of(
            &Event { user: String::new(), action: action.into(), object: Some(object.into()), old },
            7,
        )
    }

    /// Its words, as `service update web replicas.new=5`.
    fn line(message: &Message) -> String {
        let attributes: Vec<String> =
            message.attributes.iter().map(|(key, value)| format!("{key}={value}")).collect();
        format!("{} {} {} {}", message.kind, message.action, message.id, attributes.join(" "))
    }

    #[test]
    fn a_service_tells_what_changed() {
        let (old, new) =
            (web(3, "rootfs:/a", UpdateState::None), web(5, "rootfs:/b", UpdateState::Updating));
        let created = told(EventAction::Create, old.clone(), None).unwrap();
        assert_eq!(line(&created), "service create s name=web");
        assert_eq!(created.time_ns, 1);
        assert_eq!(created.labels["tier"], "front");
        let update = told(EventAction::Update, new, Some(old.into())).unwrap();
        assert_eq!(
            line(&update),
            "service update s image.new=rootfs:/b image.old=rootfs:/a name=web replicas.new=5 \
             replicas.old=3 updatestate.new=updating updatestate.old=unknown"
        );
        assert_eq!(update.time_ns, 2);
    }

    #[test]
    fn a_flood_is_one_event() {
        let begun = crate::SynFlood { started_at_ns: 1_000_000_000, ..<_>::default() };
        let (ended_at_ns, forged, connections, peak_rate) = (9_000_000_000, 8_960, 40, 1_500);
        let ended = crate::SynFlood { ended_at_ns, forged, connections, peak_rate, ..begun };
        let states = [None, Some(begun), Some(ended), None]
            .map(|syn_flood| Service { syn_flood, ..web(1, "a", UpdateState::None) });
        let events = states.array_windows().filter_map(|[old, new]| {
            told(EventAction::Update, new.clone(), Some(old.clone().into()))
        });
        assert_eq!(
            Vec::from_iter(events.map(|it| line(&it))),
            ["service flood s connections=40 forged=8960 name=web peakrate=1500 seconds=8"]
        );
    }

    #[test]
    fn a_service_is_removed_when_its_owner_removes_it() {
        let there = web(3, "rootfs:/a", UpdateState::None);
        let removed = Service { pending_delete: true, ..there.clone() };
        let removal = told(EventAction::Update, removed.clone(), Some(there.into())).unwrap();
        assert_eq!(line(&removal), "service remove s name=web");
        assert_eq!(removal.time_ns, 2, "when it was, not when it is told");
        let ending = told(EventAction::Update, removed.clone(), Some(removed.clone().into()));
        assert_eq!(ending, None, "its tasks are still ending");
        assert_eq!(told(EventAction::Remove, removed, None), None, "it was told before");
    }

    #[test]
    fn a_node_tells_what_changed() {
        let node = |availability: NodeAvailability, state: NodeState| Node {
            id: "n".into(),
            spec: Some(NodeSpec {
                name: "one".into(),
                availability: availability.into(),
                ..NodeSpec::default()
            }),
            status: Some(NodeStatus { state: state.into(), ..NodeStatus::default() }),
            ..Node::default()
        };
        let old = node(NodeAvailability::Active, NodeState::Ready);
        let new = node(NodeAvailability::Drain, NodeState::Down);
        assert_eq!(
            line(&told(EventAction::Update, new, Some(old.into())).unwrap()),
            "node update n availability.new=drain availability.old=active name=one state.new=down \
             state.old=ready",
        );
        let old = node(NodeAvailability::Active, NodeState::Ready);
        let mut new = old.clone();
        new.status.as_mut().unwrap().xdp_nics = vec!["eth0".into(), "eth1".into()];
        assert_eq!(
            line(&told(EventAction::Update, new, Some(old.into())).unwrap()),
            "node update n name=one xdp.new=eth0+eth1 xdp.old=off",
        );
    }

    #[test]
    fn a_network_that_only_gave_an_address_has_no_event() {
        let network = |name: &str, version| Network {
            id: "i".into(),
            meta: Some(Meta { version, created_at_ns: 1, updated_at_ns: version }),
            spec: Some(NetworkSpec { name: name.into(), ..NetworkSpec::default() }),
            ..Network::default()
        };
        let update = |old: Network, new: Network| told(EventAction::Update, new, Some(old.into()));
        assert_eq!(update(network("ingress", 2), network("ingress", 3)), None);
        let changed = update(network("a", 2), network("b", 3)).unwrap();
        assert_eq!(line(&changed), "network update i name=b");
    }

    #[test]
    fn a_task_tells_where_it_runs_and_how_it_ended() {
        let task = |state: TaskState, err: &str| Task {
            id: "t".into(),
            service_name: "web".into(),
            service_id: "s".into(),
            slot: 1,
            node_id: "n".into(),
            status: Some(TaskStatus { state: state.into(), err: err.into(), ..<_>::default() }),
            ..Task::default()
        };
        let update = |old: TaskState, new: TaskState, err: &str| {
            let old = Some(task(old, "").into());
            told(EventAction::Update, task(new, err), old).map(|message| line(&message))
        };
        let (starting, running) = (TaskState::Starting, TaskState::Running);
        let started = update(starting, running, "").unwrap();
        assert_eq!(started, "task start t name=web.1 node.id=n service=web service.id=s");
        let failed = update(running, TaskState::Failed, "out of memory").unwrap();
        let expected =
            "task fail t error=out of memory name=web.1 node.id=n service=web service.id=s";
        assert_eq!(failed, expected);
        let removed = told(EventAction::Remove, task(TaskState::Failed, "out of memory"), None);
        assert_eq!(removed, None, "that was told before");
        assert_eq!(update(TaskState::Ready, starting, ""), None, "it is on its way");
        assert_eq!(update(running, running, "nobody listens"), None, "it runs on");
        assert_eq!(update(running, TaskState::Shutdown, ""), None, "it was to stop");
        assert_eq!(told(EventAction::Create, Task::default(), None), None);
        assert_eq!(Message::of(&Event::default(), 7), None, "an object of a newer release");
    }

    #[test]
    fn a_program_gets_dockers_keys() {
        let expected = json!({
            "Type": "service",
            "Action": "create",
            "Actor": { "ID": "s", "Attributes": { "name": "web" } },
            "scope": "swarm",
            "time": 0,
            "timeNano": 1,
        });
        let created = told(EventAction::Create, web(1, "a", UpdateState::None), None).unwrap();
        assert_eq!(created.json(), expected);
    }
}
