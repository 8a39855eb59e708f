//! Names that Linux gives to signals, capabilities, resource limits and kernel parameters.
//!
//! The code that checks a spec and the code that acts on it use the same lists. The numbers are
//! those of x86-64 and arm64, which agree here.
//!
//! Source: signal(7), capabilities(7), getrlimit(2).

/// Signals by number, from 1.
const SIGNALS: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2",
    "PIPE", "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG",
    "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
];
/// Other names of signals.
const SIGNAL_ALIASES: [(&str, u32); 4] = [("IOT", 6), ("CLD", 17), ("POLL", 29), ("UNUSED", 31)];
/// First real-time signal that is left to programs by the C library.
const RTMIN: u32 = 34;
/// Last real-time signal.
const RTMAX: u32 = 64;

/// Capabilities by number, from 0.
const CAPABILITIES: [&str; 41] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "SETGID",
    "SETUID",
    "SETPCAP",
    "LINUX_IMMUTABLE",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_ADMIN",
    "NET_RAW",
    "IPC_LOCK",
    "IPC_OWNER",
    "SYS_MODULE",
    "SYS_RAWIO",
    "SYS_CHROOT",
    "SYS_PTRACE",
    "SYS_PACCT",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_NICE",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "MKNOD",
    "LEASE",
    "AUDIT_WRITE",
    "AUDIT_CONTROL",
    "SETFCAP",
    "MAC_OVERRIDE",
    "MAC_ADMIN",
    "SYSLOG",
    "WAKE_ALARM",
    "BLOCK_SUSPEND",
    "AUDIT_READ",
    "PERFMON",
    "BPF",
    "CHECKPOINT_RESTORE",
];

/// Resource limits by number, from 0. `as` cannot be set, as in Docker: too many runtimes fail with
/// it.
const RLIMITS: [Option<&str>; 16] = [
    Some("cpu"),
    Some("fsize"),
    Some("data"),
    Some("stack"),
    Some("core"),
    Some("rss"),
    Some("nproc"),
    Some("nofile"),
    Some("memlock"),
    None,
    Some("locks"),
    Some("sigpending"),
    Some("msgqueue"),
    Some("nice"),
    Some("rtprio"),
    Some("rttime"),
];

/// Kernel parameters that each namespace has for itself, beside those in `net.` and `fs.mqueue.`.
const SYSCTLS: [&str; 8] = [
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
    "kernel.shm_rmid_forced",
];

/// One capability, or all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capability {
    /// `ALL`.
    All,
    /// Its number in capabilities(7).
    One(u32),
}

/// The signal with that name or number: `SIGTERM`, `term`, `15`, `RTMIN+1`.
#[must_use]
pub fn signal(name: &str) -> Option<u32> {
    if name.bytes().all(|digit| digit.is_ascii_digit()) {
        return name.parse().ok().filter(|number| (1..=RTMAX).contains(number));
    }
    let upper = name.to_ascii_uppercase();
    let short = upper.strip_prefix("SIG").unwrap_or(&upper);
    let alias = || SIGNAL_ALIASES.iter().find(|(alias, _)| *alias == short).map(|(_, of)| *of);
    numbered(SIGNALS.iter().position(|known| *known == short))
        .map(|index| index + 1)
        .or_else(alias)
        .or_else(|| real_time(short))
}

/// `RTMIN`, `RTMIN+1` to `RTMIN+15`, `RTMAX-14` to `RTMAX`, as Docker knows them.
fn real_time(name: &str) -> Option<u32> {
    let offset = |digits: &str, most: u32| {
        let plain = digits.bytes().all(|digit| digit.is_ascii_digit());
        digits.parse::<u32>().ok().filter(|offset| plain && (1..=most).contains(offset))
    };
    match name {
        "RTMIN" => Some(RTMIN),
        "RTMAX" => Some(RTMAX),
        _ => {
            let up = name.strip_prefix("RTMIN+").and_then(|by| offset(by, 15));
            let down = || name.strip_prefix("RTMAX-").and_then(|by| offset(by, 14));
            up.map(|by| RTMIN + by).or_else(|| down().map(|by| RTMAX - by))
        }
    }
}

/// The capability with that name: `CAP_NET_ADMIN`, `net_admin`, `ALL`.
#[must_use]
pub fn capability(name: &str) -> Option<Capability> {
    let upper = name.to_ascii_uppercase();
    if upper == "ALL" {
        return Some(Capability::All);
    }
    let short = upper.strip_prefix("CAP_").unwrap_or(&upper);
    numbered(CAPABILITIES.iter().position(|known| *known == short)).map(Capability::One)
}

/// The resource limit with that name, by its number in setrlimit(2): `nofile`.
#[must_use]
pub fn rlimit(name: &str) -> Option<u32> {
    numbered(RLIMITS.iter().position(|known| *known == Some(name)))
}

/// The name of the resource limit with that number.
#[must_use]
pub fn rlimit_name(number: u32) -> Option<&'static str> {
    *RLIMITS.get(usize::try_from(number).ok()?)?
}

/// Whether a task can have its own value of a kernel parameter, without changing the host's.
#[must_use]
pub fn is_namespaced_sysctl(name: &str) -> bool {
    let plain = !name.contains(['/', '\0']) && name.split('.').all(|part| !part.is_empty());
    let own = ["net.", "fs.mqueue."].iter().any(|prefix| name.starts_with(prefix));
    plain && (own || SYSCTLS.contains(&name))
}

fn numbered(index: Option<usize>) -> Option<u32> {
    index.and_then(|index| u32::try_from(index).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_signal(name: &str, expected: Option<u32>) {
        assert_eq!(signal(name), expected, "{name}");
    }

    #[test]
    fn a_signal_is_named_in_many_ways() {
        for name in ["SIGTERM", "TERM", "term", "15"] {
            check_signal(name, Some(15));
        }
        check_signal("SIGHUP", Some(1));
        check_signal("SYS", Some(31));
        check_signal("SIGCLD", Some(17));
        check_signal("SIGRTMIN", Some(34));
        check_signal("RTMIN+3", Some(37));
        check_signal("SIGRTMAX-14", Some(50));
        check_signal("64", Some(64));
    }

    #[test]
    fn what_is_no_signal_is_none() {
        for name in ["", "0", "65", "-9", "+9", "SIG", "SIGNONE", "RTMIN+16", "RTMIN++1", "RTMAX-0"]
        {
            check_signal(name, None);
        }
        check_signal("99999999999999999999", None);
    }

    #[test]
    fn capabilities_have_the_numbers_of_the_kernel() {
        assert_eq!(capability("CAP_CHOWN"), Some(Capability::One(0)));
        assert_eq!(capability("net_admin"), Some(Capability::One(12)));
        assert_eq!(capability("SYS_ADMIN"), Some(Capability::One(21)));
        assert_eq!(capability("CHECKPOINT_RESTORE"), Some(Capability::One(40)));
        assert_eq!(capability("all"), Some(Capability::All));
        assert_eq!((capability(""), capability("CAP_"), capability("CAP_ALL")), (None, None, None));
    }

    #[test]
    fn limits_have_the_numbers_of_the_kernel() {
        assert_eq!(["cpu", "nofile", "rttime"].map(rlimit), [Some(0), Some(7), Some(15)]);
        assert_eq!(["as", "", "NOFILE"].map(rlimit), [None; 3]);
    }

    #[test]
    fn only_parameters_of_namespaces_may_be_set() {
        for name in ["net.core.somaxconn", "fs.mqueue.msg_max", "kernel.shmmax"] {
            assert!(is_namespaced_sysctl(name), "{name}");
        }
        for name in ["kernel.panic", "vm.swappiness", "net.", "net./../kernel", "net..x", ""] {
            assert!(!is_namespaced_sysctl(name), "{name}");
        }
    }
}
