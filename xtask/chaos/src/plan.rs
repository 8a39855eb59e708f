//! A plan: features and a sequence of steps, and the text that replays them.
//!
//! Every step ends its own faults and mistakes, so any part of a plan is a plan.

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::str::FromStr;

use anyhow::{Context as _, Error, Result, anyhow, bail, ensure};
use clap::ValueEnum;
use shoal_tests::lab::cloud::Cloud;

/// Replicas of `web`. With fewer, a stop-first update would be an outage.
pub const REPLICAS: std::ops::RangeInclusive<usize> = 2..=10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Feature {
    FloatingIp,
    Affinity,
    Locality,
    Canary,
    Autoscaling,
    Filters,
    Encryption,
    HostPorts,
    Volumes,
    Ipv6,
    Xdp,
    TunnelOnly,
    Readiness,
    External,
    SmallTable,
    ScarcePorts,
    Busy,
    Intruder,
    WrongClock,
    ProxyProtocol,
    Connections,
    Flood,
    Policy,
    StackRules,
    PortRanges,
    Aws,
    Gcp,
    Azure,
    Hetzner,
}

impl Feature {
    /// Pairs that the managers refuse.
    pub const CONFLICTS: [[Self; 2]; 2] =
        [[Self::Affinity, Self::Locality], [Self::Canary, Self::Volumes]];
    /// Pairs whose first needs the second.
    const NEEDS: [[Self; 2]; 4] = [
        [Self::ScarcePorts, Self::External],
        [Self::ProxyProtocol, Self::External],
        [Self::StackRules, Self::Policy],
        [Self::PortRanges, Self::Policy],
    ];
    /// In the order of [`Cloud::ALL`].
    pub const CLOUDS: [Self; 4] = [Self::Aws, Self::Gcp, Self::Azure, Self::Hetzner];

    pub fn cloud(self) -> Option<Cloud> {
        Self::CLOUDS.iter().position(|it| *it == self).map(|at| Cloud::ALL[at])
    }

    /// Whether this is a cloud that has no place for the other: ARP moves no address there, and
    /// XDP takes no jumbo frames.
    pub fn rules_out(self, other: Self) -> bool {
        let is_other_cloud = other != self && other.cloud().is_some();
        self.cloud().is_some() && (is_other_cloud || other == Self::FloatingIp)
            || [self, other] == [Self::Aws, Self::Xdp]
    }
}

/// The last one is a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Host {
    N1,
    N2,
    N3,
    N4,
}

impl Host {
    pub const ALL: [Self; 4] = [Self::N1, Self::N2, Self::N3, Self::N4];
    pub const MANAGERS: [Self; 3] = [Self::N1, Self::N2, Self::N3];

    pub const fn name(self) -> &'static str {
        ["n1", "n2", "n3", "n4"][self as usize]
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Service {
    /// Replicated, with most of the features.
    Web,
    /// Global. It calls `web` by name.
    Edge,
    /// Redis, with a volume.
    Db,
    /// Two external backends on the client's host.
    Legacy,
}

impl Service {
    pub const WITH_TASKS: [Self; 3] = [Self::Web, Self::Edge, Self::Db];

    /// The published port.
    pub const fn port(self) -> u16 {
        match self {
            Self::Web => 8080,
            Self::Edge => 8081,
            Self::Db => 6379,
            Self::Legacy => 8082,
        }
    }
}

/// A service whose tasks do nothing but call `web` on the overlay network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Caller {
    /// It has one task, which the policy of `web` allows.
    Guest,
    /// It is global, and the policy forbids it.
    Stranger,
}

/// A change of the policy of `web`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PolicyEdit {
    Revoke,
    Grant,
    LogOnly,
    Lift,
}

/// A guarantee, as observed from outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Oracle {
    Connections,
    Sessions,
    Moves,
    Requests,
    Names,
    Tasks,
    Rows,
    Access,
    Policy,
    Balance,
    Status,
    Doctor,
    Leaks,
}

/// `docs/design/chaos.md` says what each does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Scale(usize),
    Update,
    StartFirst,
    Canary,
    Ban,
    Rotate,
    Drain(Host),
    StopDb,
    RemoveDb,
    MoveDb(Host),
    BadImage(Service),
    CrashLoop(Service),
    KillTask(Service),
    DrainTask,
    FreezeTask,
    RemoveBackend,
    Policy(PolicyEdit),
    Restart(Host),
    Kill(Host),
    Freeze(Host),
    Skew(Host),
    Cut(Host),
    Reboot(Host),
    Block(Host, Host),
    Blackout,
    /// Damage that the oracles are not told of. It is never drawn.
    Plant(Oracle),
}

/// Actions that overlap: they begin in order, last for `seconds`, and end in reverse order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub actions: Vec<Action>,
    pub seconds: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub features: BTreeSet<Feature>,
    pub steps: Vec<Step>,
}

impl Action {
    fn edits_policy(self) -> bool {
        matches!(self, Self::Policy(_))
    }

    /// The service of which it may replace or stop every task.
    fn subject(self) -> Option<Service> {
        match self {
            Self::Update | Self::StartFirst | Self::Canary | Self::DrainTask | Self::FreezeTask => {
                Some(Service::Web)
            }
            Self::StopDb | Self::RemoveDb | Self::MoveDb(_) | Self::KillTask(Service::Db) => {
                Some(Service::Db)
            }
            Self::BadImage(service) | Self::CrashLoop(service) => Some(service),
            _ => None,
        }
    }
}

impl From<Action> for Step {
    fn from(action: Action) -> Self {
        Self { actions: vec![action], seconds: 0 }
    }
}

impl Step {
    pub fn has(&self, is_it: impl Fn(Action) -> bool) -> bool {
        self.actions.iter().copied().any(is_it)
    }

    /// Whether a host loses its power.
    pub fn reboots(&self, host: Host) -> bool {
        self.has(|it| it == Action::Reboot(host) || it == Action::Blackout)
    }

    /// Whether packets to or from a host are lost.
    pub fn disconnects(&self, host: Host) -> bool {
        self.reboots(host)
            || self.has(|it| match it {
                Action::Cut(cut) => cut == host,
                Action::Block(from, to) => from == host || to == host,
                _ => false,
            })
    }

    pub fn loses_packets(&self) -> bool {
        Host::ALL.into_iter().any(|host| self.disconnects(host))
    }

    /// Whether a host's daemon is away while its kernel and tasks go on.
    pub fn stops_daemon(&self, host: Host) -> bool {
        self.has(|it| {
            [Action::Restart, Action::Kill, Action::Freeze, Action::Skew]
                .map(|it| it(host))
                .contains(&it)
        })
    }

    /// Refuses actions that need what an earlier one of the step has taken away.
    pub fn validate(&self) -> Result<()> {
        let is_away = |step: &Self, host| step.stops_daemon(host) || step.reboots(host);
        for (index, action) in self.actions.iter().enumerate() {
            let (earlier, alone) =
                (Self { actions: self.actions[..index].into(), seconds: 0 }, Self::from(*action));
            let conflicts = |it: Action| {
                it == *action
                    || it.edits_policy() && action.edits_policy()
                    || it.subject().is_some() && it.subject() == action.subject()
            };
            ensure!(!earlier.has(conflicts), "`{action}` conflicts with an earlier action");
            for host in Host::ALL {
                ensure!(
                    !is_away(&earlier, host) || !is_away(&alone, host),
                    "it stops {host} twice"
                );
            }
            let is_fault =
                alone.loses_packets() || Host::ALL.into_iter().any(|it| is_away(&alone, it));
            let is_lost = |host: &&Host| {
                is_away(&earlier, **host) || earlier.actions.contains(&Action::Cut(**host))
            };
            ensure!(
                is_fault || Host::MANAGERS.iter().filter(is_lost).count() < 2,
                "`{action}` would find no quorum"
            );
        }
        let has = |action| self.actions.contains(&action);
        ensure!(!has(Action::RemoveDb) || !has(Action::Ban), "`ban` needs db");
        Ok(())
    }

    pub fn drains(&self, host: Host) -> bool {
        self.actions.contains(&Action::Drain(host))
    }
}

impl Plan {
    /// Refuses what cannot run, before a cluster is formed.
    pub fn validate(&self) -> Result<()> {
        for &one in &self.features {
            for &other in &self.features {
                let conflicts = Feature::CONFLICTS.contains(&[one, other]) || one.rules_out(other);
                ensure!(!conflicts, "{one} cannot be combined with {other}: leave one out");
            }
        }
        for [feature, needed] in Feature::NEEDS {
            ensure!(
                !self.features.contains(&feature) || self.features.contains(&needed),
                "the feature `{feature}` needs the feature `{needed}`"
            );
        }
        for step in &self.steps {
            ensure!(
                !step.actions.contains(&Action::Canary) || self.features.contains(&Feature::Canary),
                "the action `canary` needs `--features canary`"
            );
            ensure!(
                !step.actions.contains(&Action::RemoveBackend)
                    || self.features.contains(&Feature::External),
                "the action `remove-backend` needs `--features external`"
            );
            ensure!(
                !step.has(|it| it.edits_policy() || it == Action::Plant(Oracle::Policy))
                    || self.features.contains(&Feature::Policy),
                "`{step}` needs `--features policy`"
            );
            let needs_task = |it: Action| {
                it == Action::KillTask(Service::Legacy) || it.subject() == Some(Service::Legacy)
            };
            ensure!(!step.has(needs_task), "`{step}` needs a task, and legacy has none");
            step.validate().with_context(|| format!("cannot run `{step}` as one step"))?;
        }
        Ok(())
    }
}

macro_rules! display_as_value {
    ($($kind:ty),*) => {$(
        impl Display for $kind {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.to_possible_value().expect("none is skipped").get_name())
            }
        }
    )*};
}
display_as_value!(Feature, Host, Service, Caller, PolicyEdit, Oracle);

pub fn value<T: ValueEnum + Display>(word: &str) -> Result<T> {
    T::from_str(word, false)
        .map_err(|_| anyhow!("{word:?} is not one of {}", join(T::value_variants(), ", ")))
}

pub fn join(items: impl IntoIterator<Item: Display>, separator: &str) -> String {
    items.into_iter().map(|it| it.to_string()).collect::<Vec<_>>().join(separator)
}

impl Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scale(replicas) => write!(f, "scale {replicas}"),
            Self::Update => write!(f, "update"),
            Self::StartFirst => write!(f, "start-first"),
            Self::Canary => write!(f, "canary"),
            Self::Ban => write!(f, "ban"),
            Self::Rotate => write!(f, "rotate"),
            Self::Drain(host) => write!(f, "drain {host}"),
            Self::StopDb => write!(f, "stop-db"),
            Self::RemoveDb => write!(f, "remove-db"),
            Self::MoveDb(host) => write!(f, "move-db {host}"),
            Self::BadImage(service) => write!(f, "bad-image {service}"),
            Self::CrashLoop(service) => write!(f, "crash-loop {service}"),
            Self::KillTask(service) => write!(f, "kill-task {service}"),
            Self::DrainTask => write!(f, "drain-task"),
            Self::FreezeTask => write!(f, "freeze-task"),
            Self::RemoveBackend => write!(f, "remove-backend"),
            Self::Policy(edit) => write!(f, "{edit}"),
            Self::Restart(host) => write!(f, "restart {host}"),
            Self::Kill(host) => write!(f, "kill {host}"),
            Self::Freeze(host) => write!(f, "freeze {host}"),
            Self::Skew(host) => write!(f, "skew {host}"),
            Self::Cut(host) => write!(f, "cut {host}"),
            Self::Reboot(host) => write!(f, "reboot {host}"),
            Self::Block(from, to) => write!(f, "block {from} {to}"),
            Self::Blackout => write!(f, "blackout"),
            Self::Plant(oracle) => write!(f, "plant {oracle}"),
        }
    }
}

impl FromStr for Action {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        Ok(match text.split_whitespace().collect::<Vec<_>>()[..] {
            ["scale", replicas] => Self::Scale(
                (replicas.parse().ok().filter(|it| REPLICAS.contains(it))).with_context(|| {
                    format!("scale takes {} to {} replicas", REPLICAS.start(), REPLICAS.end())
                })?,
            ),
            ["update"] => Self::Update,
            ["start-first"] => Self::StartFirst,
            ["canary"] => Self::Canary,
            ["ban"] => Self::Ban,
            ["rotate"] => Self::Rotate,
            ["drain", host] => Self::Drain(value(host)?),
            ["stop-db"] => Self::StopDb,
            ["remove-db"] => Self::RemoveDb,
            ["move-db", host] => Self::MoveDb(value(host)?),
            ["bad-image", service] => Self::BadImage(value(service)?),
            ["crash-loop", service] => Self::CrashLoop(value(service)?),
            ["kill-task", service] => Self::KillTask(value(service)?),
            ["drain-task"] => Self::DrainTask,
            ["freeze-task"] => Self::FreezeTask,
            ["remove-backend"] => Self::RemoveBackend,
            [word] if let Ok(edit) = value(word) => Self::Policy(edit),
            ["restart", host] => Self::Restart(value(host)?),
            ["kill", host] => Self::Kill(value(host)?),
            ["freeze", host] => Self::Freeze(value(host)?),
            ["skew", host] => Self::Skew(value(host)?),
            ["cut", host] => Self::Cut(value(host)?),
            ["reboot", host] => Self::Reboot(value(host)?),
            ["block", from, to] if from == to => bail!("`block` needs two different hosts"),
            [] => bail!("an action is missing beside a `;` or `+`"),
            ["block", from, to] => Self::Block(value(from)?, value(to)?),
            ["blackout"] => Self::Blackout,
            ["plant", oracle] => Self::Plant(value(oracle)?),
            _ => bail!(
                "{:?} is not an action, or has other arguments: docs/design/chaos.md lists them, \
                 and a duration follows `for`",
                text.trim()
            ),
        })
    }
}

impl Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&join(&self.actions, " + "))?;
        if self.seconds == 0 { Ok(()) } else { write!(f, " for {}s", self.seconds) }
    }
}

impl FromStr for Step {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let (actions, time) = text.split_once(" for ").unwrap_or((text, "0s"));
        let seconds = time.trim().strip_suffix('s').and_then(|it| it.parse().ok());
        Ok(Self {
            actions: actions.split('+').map(str::parse).collect::<Result<_>>()?,
            // After five minutes the managers replace the tasks that the oracles expect to stay.
            seconds: seconds
                .filter(|it| *it <= 120)
                .context("a step ends with one duration in seconds, from `for 0s` to `for 120s`")?,
        })
    }
}

/// As flags of `cargo xtask chaos`.
impl Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.features.is_empty() {
            write!(f, "--features {} ", join(&self.features, ","))?;
        }
        write!(f, "--steps '{}'", join(&self.steps, "; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_that_cannot_run_is_refused_with_its_cause() {
        for (text, cause) in [
            ("blackout + scale 4", "no quorum"),
            ("remove-db + stop-db", "conflicts"),
            ("grant + lift", "conflicts"),
            ("kill n2 + reboot n2", "stops n2 twice"),
            ("cut n2 for 2s + cut n3 for 3s", "one duration"),
            ("cut n5", "not one of n1, n2, n3, n4"),
        ] {
            let error = text.parse().and_then(|it: Step| it.validate()).unwrap_err().to_string();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
