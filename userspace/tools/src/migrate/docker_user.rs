//! Notes on this host's rules in the iptables chain `DOCKER-USER`, which Shoal's tasks bypass.
//!
//! The script runs none of the commands, because they apply to the whole new cluster.

use shoal_docker_user::{InForce, listed, translate};

use super::notes::Notes;

const OBJECT: &str = "DOCKER-USER";

/// Returns this host's rules, or `None` if this user cannot read them.
pub async fn read() -> Option<Vec<String>> {
    if nix::unistd::geteuid().is_root() { Some(shoal_docker_user::read().await) } else { None }
}

pub fn note(rules: Option<&[String]>, notes: &mut Notes) {
    let Some(rules) = rules else {
        let note = "only root can read this iptables chain, whose rules will not apply to tasks: \
                    `shoal init` and `shoal join` report them";
        return notes.add(OBJECT, note);
    };
    if rules.is_empty() {
        return;
    }
    for rule in listed(rules, usize::MAX) {
        notes.add(OBJECT, format!("this host's rule will not apply to tasks: {rule}"));
    }
    for sentence in translate(rules, &InForce::default()).advice(usize::MAX, usize::MAX) {
        notes.add(OBJECT, sentence);
    }
    notes.add(OBJECT, "The script does not replace these rules. Other hosts may have other rules.");
}
