//! Warnings about a spec that is valid, but probably not what its author means.

use shoal_api::policy::restricts;
use shoal_api::{ServiceSpec, validate};
use shoal_client::Client;

/// Prints those that a change brings about.
///
/// * `before` - the spec until then, if there was one.
pub fn warn(before: Option<&ServiceSpec>, now: &ServiceSpec) {
    let known = before.map(validate::service_warnings).unwrap_or_default();
    for warning in validate::service_warnings(now).iter().filter(|it| !known.contains(it)) {
        eprintln!("WARNING: {warning}.");
    }
}

/// Prints which lists of a network policy a rollback has removed.
pub(super) fn of_lost_rules(before: &ServiceSpec, now: &ServiceSpec) {
    let (old, new) = (before.policy(), now.policy());
    let lists = [
        (&old.allow, &new.allow, "opens it to every task on its networks"),
        (&old.egress, &new.egress, "removes its egress rules"),
    ];
    let lost = lists.into_iter().filter(|(old, new, _)| restricts(old) && !restricts(new));
    crate::warn::print(lost.map(|(.., how)| format!("service {}: the rollback {how}", now.name)));
}

/// The managers roll a failed update back as a whole, with the restrictions that it added.
pub(super) async fn of_automatic_rollbacks(client: &Client, written: &[shoal_api::Service]) {
    let ids = Vec::from_iter(written.iter().map(|it| it.id.as_str()));
    for now in client.services_of(&ids).await.unwrap_or_default() {
        let written = written.iter().find(|it| it.id == now.id).and_then(|it| it.spec.as_ref());
        if let Some((written, now)) = written.zip(now.spec.as_ref()) {
            of_lost_rules(written, now);
            let wider = now.access().widenings(&written.access());
            crate::warn::print(
                wider.iter().map(|how| format!("service {}: the rollback {how}", now.name)),
            );
        }
    }
}
