//! Why a write about a volume, or one that would part a task from its data, is refused.

/// The cause, and what the user can do about it. Nodes are given by their host names.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the variants and their fields")]
pub enum VolumeRefusal {
    #[error("volume {volume} is already on node {node}")]
    SameNode { volume: String, node: String },
    #[error(
        "volume {volume} is being moved: wait until that ends; an interrupted move times out \
         after {} s",
        shoal_api::local_volume::MOVE_LEASE.as_secs()
    )]
    Moving { volume: String },
    #[error("the move of volume {volume} has timed out or was cancelled: run it again")]
    Expired { volume: String },
    #[error(
        "volume {volume} is on node {node}, which is not Ready: recover the node, switch to \
         another node's copy with --use-existing, or continue without its data with \
         `shoal volume abandon {volume}`"
    )]
    SourceDown { volume: String, node: String },
    #[error(
        "node {node} is unschedulable: choose one that `shoal node ls` shows as Ready and Active"
    )]
    TargetUnavailable { node: String },
    #[error(
        "the constraints of service {service} exclude node {node}: first remove them with `shoal \
         service update --constraint-rm`, which leaves the task with its volume"
    )]
    Constraint { service: String, node: String },
    #[error("service {service} could not run on node {node} ({why}): choose another node")]
    NoFit { service: String, node: String, why: String },
    #[error(
        "service {service} has a copy of volume {volume} on each of its nodes, and would not \
         follow this one: scale it to 1, or remove it"
    )]
    Shared { volume: String, service: String },
    #[error(
        "the update of service {service} is paused, and a move would replace its last working \
         task: run `shoal service rollback {service}` first"
    )]
    UpdatePaused { service: String },
    #[error(
        "node {node} already has a copy of volume {volume}: switch to its data with \
         --use-existing, or delete that data with --replace"
    )]
    CopyExists { volume: String, node: String },
    #[error("node {node} has no copy of volume {volume}: omit --use-existing, or import one")]
    NoCopy { volume: String, node: String },
    #[error(
        "service {service} uses its own copy of volume {volume} on node {node}: choose another node"
    )]
    TargetInUse { volume: String, node: String, service: String },
    #[error(
        "task {task} may still be running on node {node}: try again when that is Ready or Down"
    )]
    StillRunning { task: String, node: String },
    #[error(
        "task {task} uses this volume, and node {node} is healthy: migrate the data with `shoal \
         volume move`, or first run `shoal task stop {task}`. `shoal volume reset` starts over on \
         the same node"
    )]
    Healthy { task: String, node: String },
    #[error(
        "tasks mount these volumes together, and remain bound to any that is not abandoned: to \
         continue without all of them, run `shoal volume abandon {volumes}`"
    )]
    Together { volumes: String },
    #[error(
        "volume {other} is mounted together with {volume}, and its copy on node {node} is \
         outdated: first import its data there with `shoal volume import --replace --node {node} \
         {other}`"
    )]
    OutdatedCompanion { volume: String, other: String, node: String },
    #[error("volume {volume} {problem}: {remedy}")]
    Faulty { volume: String, problem: String, remedy: String },
    #[error("task {task} uses volume {volume}: first run `shoal task stop {task}`")]
    Mounted { volume: String, task: String },
    #[error(
        "the constraints of service {service} exclude node {node}, which has its volume {volume}: \
         first run `shoal volume move {volume} NODE`. To continue without the data, stop any task \
         that uses it and run `shoal volume abandon {volume}`"
    )]
    Excluded { service: String, volume: String, node: String },
    #[error(
        "service {service} would get a new, empty volume at {target}, where it now has volume \
         {volume}: keep that name, import the data under the new one, or take an outdated copy of \
         that back with `shoal volume move --use-existing`. To continue without the \
         data, stop its task and run `shoal volume abandon {volume}`"
    )]
    Renamed { service: String, volume: String, target: String },
    #[error(
        "volume {volume} has different copies on {nodes}, and service {service} could start on \
         any of them: choose one with a constraint such as node.hostname==NODE, or give up the \
         others with `shoal volume abandon --node NODE {volume}`"
    )]
    Ambiguous { service: String, volume: String, nodes: String },
    #[error(
        "service {service} cannot have several replicas, because it writes to volume {volume} on \
         node {node}: others on that node would write to the same files, and the rest would get \
         their node's own copy, which is empty at first. Keep one replica. If that is safe, as for \
         a cache, set --volume-overlap allow or the label shoal.volume-overlap=allow"
    )]
    SeveralWriters { service: String, volume: String, node: String },
    #[error(
        "service {service} is bound to volume {volume} on node {node}: first run `shoal volume \
         move {volume} NODE` (with --use-existing if NODE has the data), or `shoal volume \
         abandon {volume}` to continue without the data. \
         With --force, the node is removed and the service's task waits"
    )]
    NodeHasData { service: String, volume: String, node: String },
}
