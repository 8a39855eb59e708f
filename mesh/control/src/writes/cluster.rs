//! Updates of the cluster's own object: its spec, join tokens, unlock key and root certificate.
//!
//! The leader draws all random secrets before the write, so the same write always gives the same
//! cluster. The object's version also changes whenever a number is given out. Therefore a user's
//! update is "out of sequence" only if it is older than the last update by a user
//! (`Cluster.changed_after`).
//!
//! Source: `SwarmKit`, manager/controlapi/{cluster,`ca_rotation`}.go.

use shoal_api::{
    Cluster, ClusterSpec, JoinTokens, RootCa, SigningCa, UpdateClusterRequest, UpdateClusterWrite,
    token, validate,
};

use crate::answer::WriteAnswer;
use crate::draft::Draft;
use crate::encryption;
use crate::ipam::ports;
use crate::refusal::Refusal;

/// Stages an update of the cluster.
pub(crate) fn update(
    draft: &mut Draft<'_>,
    mut write: UpdateClusterWrite,
) -> Result<WriteAnswer, Refusal> {
    let request = write.request.take().ok_or(Refusal::Empty)?;
    let mut cluster = draft.cluster().map(|cluster| Cluster::clone(cluster));
    let cluster = cluster.as_mut().ok_or(Refusal::NoCluster)?;
    if request.version <= cluster.changed_after || request.version > cluster.version() {
        return Err(Refusal::OutOfSequence);
    }
    let mut spec = request.spec.clone().ok_or(Refusal::Empty)?;
    if spec.name.is_empty() {
        spec.name = validate::CLUSTER_NAME.into();
    }
    // Docker's clients and those of older releases do not send these back.
    let old = cluster.spec.clone().unwrap_or_default();
    spec.tunnel_bypass = spec.tunnel_bypass.or(old.tunnel_bypass);
    spec.shutdown_delay_ns = spec.shutdown_delay_ns.or(old.shutdown_delay_ns);
    spec.healthy_when_drained = spec.healthy_when_drained.or(old.healthy_when_drained);
    spec.egress = spec.egress.or_else(|| old.egress.clone());
    validate::cluster_spec(&spec)?;
    validate::health_options(&old, &spec)?;
    if !request.address_pools.is_empty() {
        cluster.address_pools.clone_from(&request.address_pools);
    }
    if request.subnet_size != 0 {
        cluster.subnet_size = request.subnet_size;
    }
    validate::address_pools(&cluster.address_pools, cluster.subnet_size)?;
    ports::check_health_port(draft, spec.health_port)?;
    encryption::update(draft, cluster, &mut spec, request.rotate_node_keys)?;
    cluster.unlock_key = unlock_key(cluster, &spec, &request, &write)?;
    let mut root = cluster.root_ca.clone().unwrap_or_default();
    roll_over(&mut root, &spec, &request, &mut write)?;
    check_signer(&root, &spec)?;
    // A spec without the counter keeps the old value, or the next increment would ask for a
    // rotation that was done already.
    if spec.force_rotate() < root.last_forced {
        spec.ca.get_or_insert_default().force_rotate = root.last_forced;
    }
    rotate_tokens(&mut root, &request, &write)?;
    cluster.root_ca = Some(root);
    cluster.spec = Some(spec);
    cluster.changed_after = cluster.version();
    draft.put(cluster.clone());
    Ok(WriteAnswer::Cluster)
}

/// The unlock key after the update.
fn unlock_key(
    cluster: &Cluster,
    spec: &ClusterSpec,
    request: &UpdateClusterRequest,
    write: &UpdateClusterWrite,
) -> Result<String, Refusal> {
    if !spec.autolock {
        return if request.rotate_unlock_key {
            Err(Refusal::NoAutolock)
        } else {
            Ok(String::new())
        };
    }
    if !request.rotate_unlock_key && !cluster.unlock_key.is_empty() {
        return Ok(cluster.unlock_key.clone());
    }
    if write.unlock_key.is_empty() { Err(Refusal::Empty) } else { Ok(write.unlock_key.clone()) }
}

/// Begins the rotation to a new root, if the spec asks for one.
///
/// * It replaces a rotation that is under way. Certificates issued meanwhile stay valid, since
///   their chain has a certificate signed by the old root, which is still trusted.
/// * If the given root is the one in use, a rotation under way is called off. The root's key is
///   replaced by the one given, or removed.
fn roll_over(
    root: &mut RootCa,
    spec: &ClusterSpec,
    request: &UpdateClusterRequest,
    write: &mut UpdateClusterWrite,
) -> Result<(), Refusal> {
    if spec.force_rotate() <= root.last_forced {
        return if request.root.is_some() { Err(Refusal::RootNotForced) } else { Ok(()) };
    }
    let rotation = write.rotation.take().ok_or(Refusal::Empty)?;
    // Another rotation has finished since the leader signed this one.
    if write.signed_by != root.digest {
        return Err(Refusal::OutOfSequence);
    }
    let next = rotation.next.as_ref().filter(|next| !next.cert_pem.is_empty());
    let next = next.ok_or(Refusal::Empty)?;
    if rotation.digest == root.digest {
        root.signing = Some(next.clone());
        root.rotation = None;
    } else if rotation.cross_signed_pem.is_empty() || token::compose(&rotation.digest, "").is_none()
    {
        return Err(Refusal::Empty);
    } else {
        root.rotation = Some(rotation);
    }
    root.last_forced = spec.force_rotate();
    Ok(())
}

/// Checks that someone can sign certificates under the root that issues them now.
fn check_signer(root: &RootCa, spec: &ClusterSpec) -> Result<(), Refusal> {
    let next = root.rotation.as_ref().map(|rotation| rotation.next.as_ref());
    let issuer: Option<&SigningCa> = next.unwrap_or(root.signing.as_ref());
    let has_key = issuer.is_some_and(|issuer| !issuer.key_pem.is_empty());
    let external = spec.ca.as_ref().is_some_and(|ca| !ca.external_cas.is_empty());
    if has_key || external { Ok(()) } else { Err(Refusal::NoSigner) }
}

fn rotate_tokens(
    root: &mut RootCa,
    request: &UpdateClusterRequest,
    write: &UpdateClusterWrite,
) -> Result<(), Refusal> {
    let digest = root.digest.clone();
    let fresh = |secret: &str| {
        let secret = Some(secret).filter(|secret| !secret.is_empty() && !secret.contains('-'));
        secret.and_then(|secret| token::compose(&digest, secret)).ok_or(Refusal::Empty)
    };
    let mut tokens = root.tokens.clone().unwrap_or_default();
    if request.rotate_worker_token {
        tokens.worker = fresh(&write.worker_secret)?;
    }
    if request.rotate_manager_token {
        tokens.manager = fresh(&write.manager_secret)?;
    }
    root.tokens = Some(tokens);
    Ok(())
}

/// The join tokens under a new root. Their secrets stay the same, so only the digest changes. A
/// node that joins with an old token is told that the root has changed.
pub(crate) fn tokens_under(tokens: &JoinTokens, digest: &str) -> Option<JoinTokens> {
    let moved = |token: &str| token::compose(digest, token::secret_of(token)?);
    Some(JoinTokens { worker: moved(&tokens.worker)?, manager: moved(&tokens.manager)? })
}
