//! An operator who promotes, demotes and removes nodes, and rotates tokens and roots. Also stands
//! in for Raft.

use shoal_api::{
    LeaveWrite, ManagerAddress, NodeRole, RemoveNodeRequest, RootRotation, SigningCa,
    UpdateClusterRequest, UpdateClusterWrite, UpdateNodeRequest, write::Write,
};
use shoal_control::{Input, Store};

use crate::rng::Rng;

/// A random request about nodes or the cluster. It may be wrong.
pub fn wish(store: &Store, rng: &Rng) -> Option<Write> {
    let nodes: Vec<_> = store.nodes().collect();
    let node = nodes.get(rng.below(nodes.len().max(1)))?;
    let node_id = node.id.clone();
    Some(match rng.below(8) {
        0..=2 => {
            let mut spec = node.spec.clone()?;
            spec.set_role(match spec.role() {
                NodeRole::Worker => NodeRole::Manager,
                NodeRole::Manager => NodeRole::Worker,
            });
            Write::UpdateNode(UpdateNodeRequest {
                node_id,
                version: node.version(),
                spec: Some(spec),
            })
        }
        3 => {
            // Mostly a worker, which may be removed.
            let workers: Vec<_> = nodes.iter().filter(|node| !node.is_manager()).collect();
            let worker = workers.get(rng.below(nodes.len())).map(|node| node.id.clone());
            let node_id = worker.unwrap_or(node_id);
            let force = rng.below(2) == 0 && nodes.len() > 3;
            Write::RemoveNode(RemoveNodeRequest { node_id, force })
        }
        4 if rng.below(4) == 0 => Write::Leave(LeaveWrite { node_id }),
        4 => Write::Moved(ManagerAddress {
            raft_id: node.manager.as_ref().map_or(0, |manager| manager.raft_id),
            addr: format!("10.99.{}.1:2377", rng.below(256)),
            node_id,
            generation: 1,
        }),
        action => cluster_wish(store, rng, action != 5)?,
    })
}

/// Asks for a new root, or for a new join token for workers.
fn cluster_wish(store: &Store, rng: &Rng, new_root: bool) -> Option<Write> {
    let cluster = store.cluster()?;
    let root = cluster.root_ca.as_ref()?;
    let mut spec = cluster.spec.clone()?;
    let mut write = UpdateClusterWrite::default();
    if new_root {
        let force = root.last_forced + 1;
        spec.ca.get_or_insert_default().force_rotate = force;
        let next = SigningCa { cert_pem: "CERT".into(), key_pem: "KEY".into() };
        let mut digest = format!("{:064x}", force + 1);
        let mut cross_signed_pem = format!("CROSS {}", root.digest);
        // The present root calls a rotation off.
        if rng.below(8) == 0 {
            digest.clone_from(&root.digest);
            cross_signed_pem.clear();
        }
        write.rotation = Some(RootRotation { next: Some(next), cross_signed_pem, digest });
        write.signed_by.clone_from(&root.digest);
    } else {
        write.worker_secret = format!("secret{}", rng.below(1_000));
    }
    // The operator may have read an old version, or another one was faster.
    let version = cluster.version() - u64::from(rng.one_in(4));
    write.request = Some(UpdateClusterRequest {
        version,
        spec: Some(spec),
        rotate_worker_token: !new_root,
        ..UpdateClusterRequest::default()
    });
    Some(Write::UpdateCluster(write))
}

/// Raft's part: managers that are being demoted leave the membership sooner or later.
pub fn removed_members(store: &Store, rng: &Rng) -> Vec<Input> {
    let leaving = store.nodes().filter(|node| node.role() == NodeRole::Worker);
    let ids = leaving.filter_map(|node| node.manager.as_ref()).map(|manager| manager.raft_id);
    let gone = ids.filter(|_| rng.below(8) == 0);
    gone.map(|raft_id| Input::MemberRemoved { raft_id }).collect()
}
