//! Prepares a task for the SYN cookies of a flood against its service.
//!
//! Other nodes send cookies on a task's behalf only once it has reported that it accepts them, and
//! stop when it no longer does. A task that cannot gets the SYNs themselves.

use std::os::fd::{AsFd as _, OwnedFd};
use std::time::{Duration, Instant};
use std::{fs, io};

use shoal_api::Task;
use shoal_routing::driver::AcceptCookies;
use shoal_shim::netns;
use tokio::task::spawn_blocking;

use crate::dataplane::Routes;
use crate::network::ingress_interface;
use crate::usage::MeasuredTasks;

/// Between two checks of a task that accepts cookies, and of one that cannot.
const INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(30)];
/// The kernel refuses a cookie if one of these is off.
const SETTINGS: [&str; 4] = ["tcp_syncookies", "tcp_sack", "tcp_timestamps", "tcp_window_scaling"];

pub(super) struct CookieReadiness {
    task_id: String,
    service_id: String,
    /// With the number of the task's ingress interface. A forwarder needs no program.
    program: Option<(AcceptCookies, u8)>,
    is_attached: bool,
    /// The id of the key that it was last checked for, and when the next check is due.
    checked: Option<(u64, Instant)>,
}

impl CookieReadiness {
    /// `None` for a task that has no published ports.
    pub(super) fn of_task(task: &Task, accept: Option<&AcceptCookies>) -> Option<Self> {
        let program = Some((accept?.clone(), ingress_interface(task)?));
        Some(Self { program, ..Self::of_forwarder(task) })
    }

    pub(super) fn of_forwarder(task: &Task) -> Self {
        let (task_id, service_id) = (task.id.clone(), task.service_id.clone());
        Self { task_id, service_id, program: None, is_attached: false, checked: None }
    }

    /// Does what the routes ask for, and notes the result for the leader.
    pub(super) async fn follow(&mut self, routes: &Routes, measured: &MeasuredTasks) {
        let wanted = routes.floods.get(&self.service_id).map(|(_, key)| *key);
        let last = self.checked.map(|(key, _)| key);
        if wanted == last && self.checked.is_none_or(|(_, due)| Instant::now() < due) {
            return;
        }
        let outcome = self.prepare(wanted.is_some(), measured).await;
        if let Err(error) = &outcome
            && (wanted != last || self.is_attached)
        {
            tracing::warn!(task.id = %self.task_id, "the task gets no SYN cookies: {error}");
        }
        self.is_attached = outcome.is_ok() && wanted.is_some();
        let due = Instant::now() + INTERVALS[usize::from(outcome.is_err())];
        self.checked = wanted.map(|key| (key, due));
        let accepted = wanted.filter(|_| self.is_attached).unwrap_or(0);
        measured.note_flood(&self.task_id, |it| it.cookie_key = accepted);
    }

    async fn prepare(&self, is_on: bool, measured: &MeasuredTasks) -> io::Result<()> {
        let Some((accept, interface)) = self.program.clone() else { return Ok(()) };
        let (netns, is_attached) = (measured.netns(&self.task_id)?, self.is_attached);
        let prepare = move || {
            if is_on {
                check(&netns)?;
            }
            if is_on && is_attached {
                return Ok(());
            }
            accept(netns.as_fd(), interface, is_on).map_err(io::Error::other)
        };
        spawn_blocking(prepare).await?
    }
}

/// Says why the kernel would refuse cookies in a network namespace.
fn check(namespace: &OwnedFd) -> io::Result<()> {
    netns::inside(namespace, || {
        for name in SETTINGS {
            if fs::read_to_string(format!("/proc/sys/net/ipv4/{name}"))?.trim() == "0" {
                return Err(io::Error::other(format!("its net.ipv4.{name} is 0: set it to 1")));
            }
        }
        if has_multipath_sockets(&fs::read_to_string("/proc/thread-self/net/protocols")?) {
            let remedy = "it uses Multipath TCP, as Go does: add --sysctl net.mptcp.enabled=0";
            return Err(io::Error::other(remedy));
        }
        Ok(())
    })
}

/// Each row of the table has a protocol's name, the size of a socket, and their number.
fn has_multipath_sockets(protocols: &str) -> bool {
    let mut rows = protocols.lines().filter(|row| row.starts_with("MPTCP"));
    rows.any(|row| row.split_ascii_whitespace().nth(2) != Some("0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multipath_sockets_of_either_family_are_found() {
        let table =
            |ipv6| format!("MPTCPv6 2048 {ipv6} 0 no\nTCP 2304 7 0 no\nMPTCP 1920 0 0 no\n");
        assert_eq!([0, 1].map(|it| has_multipath_sockets(&table(it))), [false, true]);
    }
}
