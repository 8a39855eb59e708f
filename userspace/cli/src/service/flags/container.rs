//! Flags for the container: its command, user and privileges.

use std::collections::BTreeSet;

use shoal_api::ContainerSpec;

use crate::parse::{self, Words};

/// Flags of the container that have one value each, and its capabilities.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[group(skip)]
pub struct Flags {
    /// Working directory inside the task.
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
    /// User that runs the command, by name or ID [default: the image's user].
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Hostname of the task; may contain placeholders such as {{.Task.Slot}}.
    #[arg(long, value_name = "NAME")]
    hostname: Option<String>,
    /// Override the image's entrypoint.
    #[arg(long, value_name = "COMMAND", value_parser = parse::words)]
    entrypoint: Option<Words>,
    /// Allocate a pseudo-terminal (TTY).
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", value_parser = parse::truth)]
    tty: Option<bool>,
    /// Run an init process that forwards signals and reaps zombie processes.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", value_parser = parse::truth)]
    init: Option<bool>,
    /// Mount the task's root file system read-only.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", value_parser = parse::truth)]
    read_only: Option<bool>,
    /// Signal that stops a task [default: the image's, or SIGTERM].
    #[arg(long, value_name = "SIGNAL")]
    stop_signal: Option<String>,
    /// Time to wait for a task to stop before killing it [default: 10s].
    #[arg(long, value_name = "DURATION", value_parser = parse::nanos)]
    stop_grace_period: Option<u64>,
    /// Add a Linux capability. Repeatable.
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
    /// Drop a Linux capability. Repeatable.
    #[arg(long, value_name = "CAPABILITY")]
    cap_drop: Vec<String>,
    /// OOM score adjustment, from -1000 (killed last when memory runs out) to 1000 (killed first).
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    oom_score_adj: Option<i32>,
}

impl Flags {
    /// Writes what was given into a spec.
    pub fn apply(&self, spec: &mut ContainerSpec) {
        let text = |given: &Option<String>, to: &mut String| {
            if let Some(given) = given {
                to.clone_from(given);
            }
        };
        text(&self.workdir, &mut spec.dir);
        text(&self.user, &mut spec.user);
        text(&self.hostname, &mut spec.hostname);
        text(&self.stop_signal, &mut spec.stop_signal);
        if let Some(Words(words)) = &self.entrypoint {
            spec.command.clone_from(words);
        }
        spec.tty = self.tty.unwrap_or(spec.tty);
        spec.init = self.init.or(spec.init);
        spec.read_only = self.read_only.unwrap_or(spec.read_only);
        spec.stop_grace_period_ns = self.stop_grace_period.or(spec.stop_grace_period_ns);
        spec.oom_score_adj = self.oom_score_adj.unwrap_or(spec.oom_score_adj);
        if !self.cap_add.is_empty() || !self.cap_drop.is_empty() {
            self.capabilities(spec);
        }
    }

    /// Giving what was taken away, or the other way round, only undoes that; `RESET` undoes all
    /// that was given or taken before; `ALL` stands for every other; what is given beats what is
    /// taken.
    fn capabilities(&self, spec: &mut ContainerSpec) {
        let set = |names: &[String]| names.iter().map(|n| normal(n)).collect::<BTreeSet<_>>();
        let (mut give, mut take) = (set(&self.cap_add), set(&self.cap_drop));
        let (mut given, mut taken) = (set(&spec.cap_add), set(&spec.cap_drop));
        for (reset, before) in [(&mut give, &mut given), (&mut take, &mut taken)] {
            if reset.remove(RESET) {
                before.clear();
            }
        }
        take.retain(|name| !give.contains(name));
        for name in take {
            if !given.remove(&name) {
                taken.insert(name);
            }
        }
        for name in give {
            if !taken.remove(&name) {
                given.insert(name);
            }
        }
        for set in [&mut given, &mut taken] {
            if set.contains(ALL) {
                set.retain(|name| name == ALL);
            }
        }
        spec.cap_add = given.into_iter().collect();
        spec.cap_drop = taken.into_iter().collect();
    }
}

const ALL: &str = "ALL";
const RESET: &str = "RESET";

/// `net_admin` as `CAP_NET_ADMIN`.
fn normal(name: &str) -> String {
    let name = name.trim().to_ascii_uppercase();
    match name.as_str() {
        ALL | RESET => name,
        name if name.starts_with("CAP_") => name.to_owned(),
        name => format!("CAP_{name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_given_back_is_not_given_anew() {
        let strings = |names: &[&str]| names.iter().map(|&n| n.to_owned()).collect::<Vec<_>>();
        let check = |before: [&[&str]; 2], flags: [&[&str]; 2], after: [&[&str]; 2]| {
            let mut spec = ContainerSpec {
                cap_add: strings(before[0]),
                cap_drop: strings(before[1]),
                ..ContainerSpec::default()
            };
            let given = Flags {
                cap_add: strings(flags[0]),
                cap_drop: strings(flags[1]),
                ..Flags::default()
            };
            given.apply(&mut spec);
            assert_eq!((spec.cap_add, spec.cap_drop), (strings(after[0]), strings(after[1])));
        };
        check(
            [&[], &[]],
            [&["net_admin", "CAP_CHOWN"], &["chown", "kill"]],
            [&["CAP_CHOWN", "CAP_NET_ADMIN"], &["CAP_KILL"]],
        );
        check([&[], &["CAP_KILL"]], [&["kill"], &[]], [&[], &[]]);
        check([&["CAP_KILL"], &[]], [&[], &["kill"]], [&[], &[]]);
        check([&["CAP_KILL"], &["CAP_CHOWN"]], [&["reset"], &["RESET", "ALL"]], [&[], &["ALL"]]);
        check([&["CAP_KILL"], &[]], [&["all"], &[]], [&["ALL"], &[]]);
    }

    #[test]
    fn what_was_not_given_stays() {
        let mut spec = ContainerSpec {
            dir: "/srv".into(),
            tty: true,
            init: Some(true),
            oom_score_adj: 7,
            ..ContainerSpec::default()
        };
        let before = spec.clone();
        Flags::default().apply(&mut spec);
        assert_eq!(spec, before);
        Flags { tty: Some(false), workdir: Some(String::new()), ..Flags::default() }
            .apply(&mut spec);
        assert_eq!((spec.tty, spec.dir.as_str(), spec.init), (false, "", Some(true)));
    }
}
