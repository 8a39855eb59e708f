//! The headings in the help of `service create` and `service update`.

use clap::{Arg, Command};

/// Each with the beginnings of its flags. The first that fits counts.
const HEADINGS: [(&str, &str); 11] = [
    (
        "Container",
        "args cap- container-label device entrypoint env group hostname init \
             log- oom- read-only security- stop- sysctl tty ulimit user workdir",
    ),
    ("Files and volumes", "config mount secret"),
    ("Ports and networks", "dns endpoint- host network publish"),
    ("Load balancing", "access-log affinity backend balance outlier- prefer slow-"),
    ("Filtering", "allow-from deny- limit-client-rate limit-rate"),
    ("Network policy", "allow egress policy-"),
    ("Health and readiness", "health- no-healthcheck ready on-unready restart-"),
    (
        "Resources and placement",
        "constraint generic- limit- memory- placement- replicas-max-per- reschedule- reserve-",
    ),
    ("Scaling", "replicas scale-"),
    ("Jobs", "max-concurrent schedule"),
    ("Updates", "canary force rollback update-"),
];

/// Puts the flags of both commands under their headings.
pub fn grouped(service: Command) -> Command {
    let group = |arg: Arg| {
        let fits = |start: &str| arg.get_long().is_some_and(|it| it.starts_with(start));
        match HEADINGS.iter().find(|(_, starts)| starts.split(' ').any(fits)) {
            Some((heading, _)) => arg.help_heading(*heading),
            None => arg,
        }
    };
    service.mut_subcommands(|verb| match verb.get_name() {
        "create" | "update" => verb.mut_args(group),
        _ => verb,
    })
}
