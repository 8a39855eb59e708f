//! Certificate renewal: keeps this node's certificate valid, with the cluster's roots and the
//! desired role.
//!
//! One task for as long as the node is a member. It renews between 50 and 80 % of the certificate's
//! life, and at once when the cluster wants another role or root (`Standing`). Connections live on.
//!
//! Only a certificate from the leader is stored. A manager whose certificate is not valid by its
//! own clock signs a stopgap, which stays in memory because that clock may be wrong.

use std::time::Duration;

use anyhow::Context as _;
use shoal_api::{NodeRole, RenewRequest, RenewResponse, Standing};
use shoal_client::error::sentence;
use shoal_identity::{Certificate, Key, Recovery};
use shoal_loops::{End, supervise};
use shoal_manager::Manager;
use shoal_transport::Credentials;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::{Cluster, own_role};
use crate::daemon::certificates::NodeIdentity;
use crate::daemon::manager_gateway::Behind;
use crate::daemon::membership::{self, AskError};
use crate::daemon::renewal::{self, Pause};
use crate::daemon::state::Role;

/// How long the manager on this node may take to give a certificate: longer than an election.
const LOCAL_MANAGER_TIMEOUT: Duration = Duration::from_secs(8);
/// What a node says while its certificate has expired.
const EXPIRED: &str = "Swarm certificates have expired. This node gets a new one from the first \
     manager that it reaches.";
/// The same on a manager, which has the services to lose: it could not renew its own.
const EXPIRED_MANAGER: &str = "Swarm certificates have expired, and no manager can renew them. If \
                               none recovers, recover all services from one manager: use \"shoal \
                               init --force-new-cluster\" there, and join the other managers \
                               again.";

/// What the agent hears of the managers about this node itself.
struct Heard {
    standing: watch::Receiver<Option<Standing>>,
    /// Why the managers do not let it in, if they do not.
    refused: watch::Receiver<Option<String>>,
}

impl Cluster {
    /// Starts the task, once the agent runs.
    pub(super) async fn keep(&self) {
        let mut running = self.0.running.lock().await;
        let Some(agent) = running.agent.as_ref().map(shoal_agent::Agent::handle) else { return };
        let heard = Heard { standing: agent.standing.clone(), refused: agent.refused.clone() };
        let cluster = self.clone();
        let keeping = async move { cluster.keep_on(heard).await };
        running.watchers.push(tokio::spawn(supervise("certificates", keeping)));
        running
            .watchers
            .push(tokio::spawn(supervise("recoveries", self.clone().heed_recoveries())));
    }

    async fn keep_on(&self, mut heard: Heard) -> End {
        let Some(credentials) = self.seen().credentials.clone() else { return End::Told };
        let mut changes = credentials.changes();
        let seed = rand::random();
        let mut pause = Pause::default();
        let mut not_before = Instant::now();
        let mut was_wanted = false;
        let mut has_stopgap = false;
        loop {
            has_stopgap |= self.take_stopgap(&credentials).await;
            changes.mark_unchanged();
            let standing = heard.standing.borrow_and_update().clone();
            let refused = heard.refused.borrow_and_update().clone();
            if let Some(standing) = &standing
                && let Err(error) = self.trust(&credentials, standing)
            {
                warn!(error = sentence(&error), "failed to save the cluster's root certificates");
            }
            if let Some(standing) = &standing
                && let Err(error) = self.follow_raft_id(standing).await
            {
                warn!(error = sentence(&error), "failed to rejoin as a manager");
            }
            let due = renewal::due(&credentials, seed);
            let fenced_by = self.fenced_by(&credentials);
            // If this very node was recovered elsewhere, it runs there, and this is an old copy.
            let may_renew =
                fenced_by.as_ref().is_none_or(|it| it.node_id != credentials.identity().node_id);
            let wanted = fenced_by.is_some()
                || self.differs(standing.as_ref(), &credentials)
                || self.has_wrong_dates(&credentials, has_stopgap).await;
            if wanted && !was_wanted {
                // Whatever failed before had more time than this.
                pause.reset();
                not_before = Instant::now();
            }
            was_wanted = wanted;
            if may_renew && (wanted || renewal::now() >= due) && Instant::now() >= not_before {
                let failed = self.renew(&credentials).await.err();
                // After a success, too: managers may go on wanting what they do not give.
                not_before = Instant::now() + pause.next(wanted);
                if let Some(error) = &failed {
                    warn!(error = sentence(error), "certificate renewal failed");
                }
                self.judge(&credentials, refused, failed.as_ref());
                if failed.is_none() {
                    has_stopgap = false;
                    continue;
                }
            } else {
                self.judge(&credentials, refused, None);
                if !wanted && renewal::now() < due {
                    pause.reset();
                }
            }
            let paused = not_before.saturating_duration_since(Instant::now());
            let paused = if may_renew { paused } else { Duration::MAX };
            let rest = renewal::rest(wanted, due.since(renewal::now()), paused);
            let is_early = renewal::now() < credentials.certificate().not_before;
            let rest = if is_early { rest.min(renewal::NOT_YET_VALID_INTERVAL) } else { rest };
            tokio::select! {
                () = tokio::time::sleep(rest) => {}
                changed = heard.standing.changed() => if changed.is_err() { return End::Told },
                changed = heard.refused.changed() => if changed.is_err() { return End::Told },
                changed = changes.changed() => if changed.is_err() { return End::Told },
            }
        }
    }

    /// Says what is wrong with this node, if anything is.
    fn judge(
        &self,
        credentials: &Credentials,
        refused: Option<String>,
        failed: Option<&anyhow::Error>,
    ) {
        let removed = failed.and_then(|error| match error.downcast_ref::<AskError>() {
            Some(AskError::Refused(refusal)) => Some(refusal.to_string()),
            _ => None,
        });
        let text = match credentials.identity().role {
            NodeRole::Manager => EXPIRED_MANAGER,
            NodeRole::Worker => EXPIRED,
        };
        let expired = has_expired(credentials).then(|| text.to_owned());
        let refusal = removed.or(refused);
        self.trouble(match (self.0.gate.get(), refusal) {
            (Behind::Fenced(notice), Some(refusal)) => {
                Some(format!("{notice} The new managers refuse this node: {refusal}"))
            }
            (Behind::Fenced(notice), None) => Some(notice),
            (_, refusal) => refusal.or(expired),
        });
    }

    /// Whether the cluster wants a certificate that says something else.
    fn differs(&self, standing: Option<&Standing>, credentials: &Credentials) -> bool {
        let Some(standing) = standing else { return false };
        let role = self.seen().record.as_ref().map(|record| record.role);
        let issuer = credentials.issuer_digest();
        credentials.identity().role != standing.role()
            || role != Some(own_role(standing.role()))
            || (!standing.issuer_digest.is_empty() && issuer != standing.issuer_digest)
    }

    /// Whether the stored certificate's dates call for a new one. One that is not valid yet was
    /// issued while clocks were ahead, unless this host's clock is behind.
    async fn has_wrong_dates(&self, credentials: &Credentials, has_stopgap: bool) -> bool {
        if !has_stopgap && renewal::now() >= credentials.certificate().not_before {
            return false;
        }
        match self.manager().await {
            Some(manager) => !manager.is_clock_behind(),
            // A worker can tell only by whether the managers accept it.
            None => self.look().agent.is_some_and(|agent| !agent.has_session()),
        }
    }

    /// Gives a manager a stopgap if its certificate is not valid now, and returns whether it did.
    async fn take_stopgap(&self, credentials: &Credentials) -> bool {
        if credentials.certificate().is_valid_at(renewal::now()) {
            return false;
        }
        let Some(manager) = self.manager().await else { return false };
        let key = Key::from_seed(&rand::random());
        let taken = async {
            let issued = manager.stopgap(&shoal_identity::csr::request(&key)).await?;
            anyhow::Ok(credentials.replace(&issued.chain_pem, &key, &issued.roots_pem)?)
        };
        let taken = taken.await;
        match &taken {
            Ok(()) => warn!(
                "this manager's certificate is not valid by this host's clock, so it uses a \
                 temporary one until the leader renews it: check NTP if that does not happen"
            ),
            Err(error) => debug!(error = sentence(error), "cannot sign a temporary certificate"),
        }
        taken.is_ok()
    }

    /// Trusts what the cluster says, and remembers it.
    fn trust(&self, credentials: &Credentials, standing: &Standing) -> anyhow::Result<()> {
        if standing.roots_pem.is_empty() || credentials.roots_pem() == standing.roots_pem {
            return Ok(());
        }
        credentials.trust(&standing.roots_pem)?;
        self.0.certificates.save_roots(&standing.roots_pem)?;
        info!("updated the trusted root certificates");
        Ok(())
    }

    /// Asks the manager on this node: it needs no certificate of ours.
    async fn ask_own(&self, manager: &Manager, csr: Vec<u8>) -> Option<RenewResponse> {
        let given = |certificate| RenewResponse { certificate: Some(certificate), raft_id: 0 };
        match tokio::time::timeout(LOCAL_MANAGER_TIMEOUT, manager.renew(csr)).await {
            Ok(Ok(certificate)) => Some(given(certificate)),
            Ok(Err(status)) => {
                debug!(%status, "the local manager did not issue a certificate");
                None
            }
            Err(_late) => None,
        }
    }

    /// Gets a new certificate, and takes the role that it says.
    async fn renew(&self, credentials: &Credentials) -> anyhow::Result<()> {
        let key = Key::from_seed(&rand::random());
        let request = RenewRequest { csr: shoal_identity::csr::request(&key) };
        let mut addrs = self.managers().await;
        addrs.extend(self.look().record.map(|record| record.known()).unwrap_or_default());
        addrs.extend(credentials.recovery().map(|recovery| recovery.addr));
        let own = match &self.manager().await {
            Some(manager) => self.ask_own(manager, request.csr.clone()).await,
            None => None,
        };
        let answer = match own {
            Some(answer) => answer,
            None => membership::renew(&addrs, credentials, &request).await?,
        };
        let issued = answer.certificate.context("the manager returned no certificate")?;
        check_dates(&Certificate::from_pem(&issued.chain_pem)?, credentials)?;
        let role = own_role(issued.role());
        let held = NodeIdentity { chain_pem: issued.chain_pem, roots_pem: issued.roots_pem, key };

        let _changing = self.0.changing.lock().await;
        if let Some(recovery) = self.fenced_by(credentials) {
            let is_current = Recovery::from_pem(&held.chain_pem).is_some_and(|it| it == recovery);
            anyhow::ensure!(
                is_current && recovery.node_id != credentials.identity().node_id,
                "a forced recovery has superseded this manager"
            );
            self.retire(credentials).await?;
        }
        let record = self.look().record.context("this node has left the cluster")?;
        let vault = self.vault().await;
        match &vault {
            Some(vault) if role == Role::Worker => {
                self.0.certificates.unseal(vault)?;
                self.0.certificates.save(&held, None)?;
            }
            vault => self.0.certificates.save(&held, vault.as_ref())?,
        }
        credentials.replace(&held.chain_pem, &held.key, &held.roots_pem)?;
        info!(
            ?role,
            not_after = credentials.certificate().not_after.nanos(),
            "certificate renewed"
        );
        match (record.role, role) {
            (Role::Worker, Role::Manager) => self.promote(record, answer.raft_id).await,
            (Role::Manager, Role::Worker) => self.demote(record).await,
            _ => Ok(()),
        }
    }
}

/// Refuses an expired certificate in place of a valid one: the managers would not renew it. They do
/// renew one that is not valid yet.
fn check_dates(issued: &Certificate, credentials: &Credentials) -> anyhow::Result<()> {
    anyhow::ensure!(
        renewal::now() < issued.not_after || has_expired(credentials),
        "the new certificate has already expired by this host's clock, so the node keeps its \
         present one: check the clocks of this host and of the managers"
    );
    Ok(())
}

fn has_expired(credentials: &Credentials) -> bool {
    renewal::now() >= credentials.certificate().not_after
}

#[cfg(test)]
mod tests {
    use shoal_api::time::Timestamp;
    use shoal_config::{self as config, Environment, Flags};
    use shoal_identity::{Csr, Identity, Root};

    use super::*;
    use crate::daemon::runtime::Chosen;
    use crate::daemon::state::{Phase, Record, StateDir};

    /// A node with a certificate for an hour from then on, and the digest of its root.
    fn node(dir: &std::path::Path, issued: Timestamp) -> (Cluster, Credentials, String) {
        let file = dir.join("empty.toml");
        std::fs::write(&file, "").unwrap();
        let config = config::load(Flags::default(), None, Some(&file), &Environment(&|_| None));
        let mut config = config.unwrap();
        dir.clone_into(&mut config.state_dir);
        let images = crate::daemon::images::of(&config);
        let native = Chosen {
            runtime: shoal_runtime::Runtime::Native,
            release: None,
            reason: "",
            is_inherited: false,
        };
        let state = StateDir::open(dir).unwrap();
        let answer = shoal_agent::TunnelHandler::new(|_| Box::pin(std::future::ready(())));
        let cluster = Cluster::new(config, native, state, images, answer, watch::channel(None).1);
        let root = Root::found(&[1; 32], issued);
        let key = Key::from_seed(&[2; 32]);
        let identity =
            Identity { node_id: key.node_id(), role: NodeRole::Worker, cluster_id: "c".repeat(25) };
        let csr = Csr::parse(&shoal_identity::csr::request(&key)).unwrap();
        let life = Duration::from_secs(3_600);
        let chain = root.issue(&csr, &identity, issued, life, [3; 16], "");
        let credentials = Credentials::new(&chain, &key, &root.cert_pem()).unwrap();
        (cluster, credentials, root.digest_hex())
    }

    #[test]
    fn a_node_says_what_keeps_it_out_and_forgets_it_when_it_is_over() {
        let dir = tempfile::tempdir().unwrap();
        let (cluster, expired, _) = node(dir.path(), Timestamp(1_700_000_000_000_000_000));
        let trouble = || cluster.look().trouble;
        cluster.judge(&expired, None, None);
        assert_eq!(trouble().as_deref(), Some(EXPIRED));
        cluster.judge(&expired, Some("two of me".into()), None);
        assert_eq!(trouble().as_deref(), Some("two of me"));
        let removed = anyhow::Error::from(AskError::Refused(
            shoal_api::ErrorReason::Unspecified.error("was removed"),
        ));
        cluster.judge(&expired, Some("two of me".into()), Some(&removed));
        assert_eq!(trouble().as_deref(), Some("was removed"));

        let dir = tempfile::tempdir().unwrap();
        let (_, valid, _) = node(dir.path(), renewal::now());
        // A manager that does not answer is no trouble while the certificate is good.
        let silence = anyhow::Error::from(AskError::NoAnswer { reasons: Vec::new() });
        cluster.judge(&valid, None, Some(&silence));
        assert_eq!(trouble(), None);
    }

    #[test]
    fn a_valid_certificate_is_not_replaced_by_an_expired_one() {
        let dated = |issued| node(tempfile::tempdir().unwrap().path(), issued).1;
        let (now, day) = (renewal::now(), Duration::from_hours(24));
        let [expired, valid, postdated] = [now - day, now, now + day].map(dated);
        assert!(check_dates(&expired.certificate(), &valid).is_err());
        for (new, old) in [(&valid, &valid), (&postdated, &valid), (&expired, &expired)] {
            check_dates(&new.certificate(), old).unwrap();
        }
    }

    #[test]
    fn another_role_or_root_asks_for_another_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let (cluster, credentials, digest) = node(dir.path(), renewal::now());
        let record = cluster.record(
            Phase::Active,
            Role::Worker,
            &super::super::AddressRequest {
                advertise_addr: "127.0.0.1".into(),
                ..super::super::AddressRequest::default()
            },
        );
        cluster.remember(&record.unwrap());
        let as_is = Standing { issuer_digest: digest, ..Standing::default() };
        let differs = |standing: &Standing| cluster.differs(Some(standing), &credentials);
        assert!(!differs(&as_is));
        assert!(!cluster.differs(None, &credentials), "nobody said anything yet");
        assert!(differs(&Standing { role: NodeRole::Manager.into(), ..as_is.clone() }));
        assert!(differs(&Standing { issuer_digest: "00".repeat(32), ..as_is.clone() }));
        // The certificate is ahead of what runs here: a promotion that a crash cut off.
        let record = cluster.look().record.unwrap();
        cluster.remember(&Record { role: Role::Manager, ..record });
        assert!(differs(&as_is));
    }
}
