//! Forced recoveries: who learns of one from whom, and which connections end.

use std::time::Duration;

use shoal_api::{NodeRole, RootCa};
use shoal_identity::{Recovery, Root};
use shoal_transport::{Credentials, DialError, connect};

use crate::common::{Cluster, Server, key, now, patient, seen};

/// A recovery of the cluster with this ID, as the owner of this root declares it.
fn declared(id: &str, root: &Root, minutes_from_now: u32) -> Recovery {
    let root_ca = Some(RootCa { signing: Some(root.signing_ca()), ..RootCa::default() });
    let cluster = shoal_api::Cluster { id: id.into(), root_ca, ..Default::default() };
    let at = now() + Duration::from_secs(60) * minutes_from_now;
    Recovery::declare(&cluster, "n", "10.0.0.9:2377", 0, at, &[5; 32])
}

async fn recovered(cluster: &Cluster, recovery: &Recovery) -> Server {
    let credentials = cluster.member(&key(9), NodeRole::Manager);
    credentials.enter(recovery.clone());
    Server::start(credentials).await
}

async fn is_superseded(server: &Server, client: &Credentials) -> bool {
    matches!(server.asked_by(client).await, Err(DialError::Superseded { .. }))
}

#[tokio::test]
async fn a_worker_that_knows_of_a_recovery_leaves_the_old_manager_and_fences_it() {
    let cluster = Cluster::found("alpha");
    let recovery = declared(cluster.id, &cluster.root, 0);
    let (old, new) = (Server::start(cluster.manager()).await, recovered(&cluster, &recovery).await);
    let (worker, unaware) = (cluster.worker(), cluster.member(&key(3), NodeRole::Worker));
    let of_worker = connect(&worker, &old.addr, &patient()).await.unwrap();
    let of_unaware = connect(&unaware, &old.addr, &patient()).await.unwrap();

    new.asked_by(&worker).await.unwrap();
    assert_eq!(worker.recovery(), Some(recovery.clone()));
    assert!(seen(&of_worker).await.is_err(), "the open connection goes on");
    assert!(is_superseded(&old, &worker).await);

    assert_eq!(old.credentials.superseded_by(), Some(recovery));
    assert!(seen(&of_unaware).await.is_err(), "the fenced manager still serves");
    assert!(old.asked_by(&unaware).await.is_err());
    assert_eq!(new.credentials.superseded_by(), None);
}

#[tokio::test]
async fn an_old_manager_learns_of_a_recovery_from_the_new_one() {
    let cluster = Cluster::found("alpha");
    let recovery = declared(cluster.id, &cluster.root, 0);
    let old = cluster.manager();
    recovered(&cluster, &recovery).await.asked_by(&old).await.unwrap();
    assert_eq!(old.superseded_by(), Some(recovery.clone()));

    // A renewal keeps the knowledge, and only one by the new managers ends the fence.
    let chain = cluster.chain(&key(1), NodeRole::Manager);
    old.replace(&chain, &key(1), &cluster.roots_pem()).unwrap();
    assert_eq!(old.superseded_by(), Some(recovery.clone()));
    old.replace(&(chain + &recovery.pem()), &key(1), &cluster.roots_pem()).unwrap();
    assert_eq!(old.superseded_by(), None);
    Server::start(old).await.asked_by(&cluster.worker()).await.unwrap();
}

#[tokio::test]
async fn of_two_recoveries_the_later_one_wins_in_whichever_order_they_are_met() {
    let cluster = Cluster::found("alpha");
    let first = recovered(&cluster, &declared(cluster.id, &cluster.root, 0)).await;
    let second = recovered(&cluster, &declared(cluster.id, &cluster.root, 1)).await;
    let worker = cluster.worker();
    first.asked_by(&worker).await.unwrap();
    second.asked_by(&worker).await.unwrap();
    assert!(is_superseded(&first, &worker).await);
    assert_eq!(first.credentials.superseded_by(), second.credentials.recovery());
    second.asked_by(&worker).await.unwrap();
}

#[tokio::test]
async fn a_recovery_without_the_roots_signature_counts_only_from_a_manager() {
    let cluster = Cluster::found("alpha");
    let server = Server::start(cluster.manager()).await;
    let unsigned = declared(cluster.id, &Cluster::found("other").root, 0);
    let of_another_cluster = declared("beta", &cluster.root, 0);
    for claim in [&unsigned, &of_another_cluster] {
        let chain = cluster.chain(&key(2), NodeRole::Worker) + &claim.pem();
        let worker = Credentials::new(&chain, &key(2), &cluster.roots_pem()).unwrap();
        assert!(is_superseded(&server, &worker).await);
        assert_eq!(server.credentials.recovery(), None);
        server.asked_by(&cluster.worker()).await.unwrap();
    }
    let manager = cluster.member(&key(9), NodeRole::Manager);
    manager.enter(unsigned.clone());
    assert!(is_superseded(&server, &manager).await);
    assert_eq!(server.credentials.superseded_by(), Some(unsigned));
}
