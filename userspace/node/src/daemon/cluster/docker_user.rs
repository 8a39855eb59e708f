//! Refuses a host with rules in the iptables chain `DOCKER-USER`, which never apply to tasks.
//!
//! Such a host enters a cluster only once its operator has seen what replaces the rules.

use shoal_docker_user::{InForce, listed, translate};

/// These limits keep the message within the size of a gRPC header.
const RULES_MAX: usize = 10;
const QUOTED_MAX: usize = 2;
const COMMAND_BYTES: usize = 1_000;

/// Refuses if the chain has rules, unless that is acknowledged.
pub(super) async fn check(is_acknowledged: bool) -> anyhow::Result<()> {
    if is_acknowledged {
        return Ok(());
    }
    let rules = shoal_docker_user::read().await;
    if rules.is_empty() {
        return Ok(());
    }
    anyhow::bail!(
        "this host has rules in the iptables chain DOCKER-USER, which will not apply to published \
         ports or to the tasks' outbound traffic:\n  {}\nReplace them on a manager:\n  {}\nTo \
         proceed, run \"shoal init\" or \"shoal join\" with --ignore-docker-user. \"shoal doctor\" \
         then lists the steps that remain. See \"Host firewall\" in docs/security.md.",
        listed(&rules, RULES_MAX).join("\n  "),
        translate(&rules, &InForce::default()).advice(QUOTED_MAX, COMMAND_BYTES).join("\n  ")
    )
}
