//! Seccomp filter: the system calls that a task may not make.
//!
//! They are those that Docker's default profile leaves out: ways to the kernel that reach beyond a
//! task's namespaces, or that most attacks on it began with. Who has the capability that a call is
//! for may make it. What Linux got after [`LAST`] is not there for a task, so that its libraries do
//! without. A CPU's 32-bit programs have other numbers for the same calls, so each ABI has its own
//! part of the filter.

use std::io;
use std::ops::RangeInclusive;

use libc::sock_filter;
use syscalls::{aarch64, arm, x86, x86_64};

use super::sys;

/// The last call that was looked at: `removexattrat` of Linux 6.13.
const LAST: u32 = 466;

// Bits of `include/uapi/linux/capability.h`.
const DAC_READ_SEARCH: u64 = 1 << 2;
const SYS_MODULE: u64 = 1 << 16;
const SYS_RAWIO: u64 = 1 << 17;
const SYS_PTRACE: u64 = 1 << 19;
const SYS_PACCT: u64 = 1 << 20;
const SYS_ADMIN: u64 = 1 << 21;
const SYS_BOOT: u64 = 1 << 22;
const SYS_NICE: u64 = 1 << 23;
const SYS_TIME: u64 = 1 << 25;
const SYS_TTY_CONFIG: u64 = 1 << 26;
const SYSLOG: u64 = 1 << 34;
const PERFMON: u64 = 1 << 38;
const BPF: u64 = 1 << 39;
const NOBODY: u64 = 0;

/// Calls that are refused to whoever has none of these capabilities. Not every ABI has them all.
const REFUSED: &[(&str, u64)] = &[
    ("_sysctl", NOBODY),
    ("acct", SYS_PACCT),
    ("add_key", NOBODY),
    ("bpf", SYS_ADMIN | BPF),
    ("clock_settime", SYS_TIME),
    ("clock_settime64", SYS_TIME),
    ("delete_module", SYS_MODULE),
    ("fanotify_init", SYS_ADMIN),
    ("finit_module", SYS_MODULE),
    ("fsconfig", SYS_ADMIN),
    ("fsmount", SYS_ADMIN),
    ("fsopen", SYS_ADMIN),
    ("fspick", SYS_ADMIN),
    ("get_mempolicy", SYS_NICE),
    ("init_module", SYS_MODULE),
    ("io_uring_enter", NOBODY),
    ("io_uring_register", NOBODY),
    ("io_uring_setup", NOBODY),
    ("ioperm", SYS_RAWIO),
    ("iopl", SYS_RAWIO),
    ("kcmp", SYS_PTRACE),
    ("kexec_file_load", NOBODY),
    ("kexec_load", NOBODY),
    ("keyctl", NOBODY),
    ("lookup_dcookie", SYS_ADMIN),
    ("lsm_get_self_attr", SYS_ADMIN),
    ("lsm_list_modules", SYS_ADMIN),
    ("lsm_set_self_attr", SYS_ADMIN),
    ("mbind", SYS_NICE),
    ("migrate_pages", NOBODY),
    ("mount", SYS_ADMIN),
    ("mount_setattr", SYS_ADMIN),
    ("move_mount", SYS_ADMIN),
    ("move_pages", NOBODY),
    ("nfsservctl", NOBODY),
    ("open_by_handle_at", DAC_READ_SEARCH),
    ("open_tree", SYS_ADMIN),
    ("pciconfig_iobase", NOBODY),
    ("pciconfig_read", NOBODY),
    ("pciconfig_write", NOBODY),
    ("perf_event_open", SYS_ADMIN | PERFMON),
    ("pidfd_getfd", SYS_PTRACE),
    ("pivot_root", NOBODY),
    ("process_madvise", SYS_PTRACE),
    ("quotactl", SYS_ADMIN),
    ("quotactl_fd", SYS_ADMIN),
    ("reboot", SYS_BOOT),
    ("request_key", NOBODY),
    ("set_mempolicy", SYS_NICE),
    ("set_mempolicy_home_node", SYS_NICE),
    ("setdomainname", SYS_ADMIN),
    ("sethostname", SYS_ADMIN),
    ("setns", SYS_ADMIN),
    ("settimeofday", SYS_TIME),
    ("stime", SYS_TIME),
    ("swapoff", NOBODY),
    ("swapon", NOBODY),
    ("sysfs", NOBODY),
    ("syslog", SYS_ADMIN | SYSLOG),
    ("umount", SYS_ADMIN),
    ("umount2", SYS_ADMIN),
    ("unshare", SYS_ADMIN),
    ("uselib", NOBODY),
    ("userfaultfd", NOBODY),
    ("ustat", NOBODY),
    ("vhangup", SYS_TTY_CONFIG),
    ("vm86", NOBODY),
    ("vm86old", NOBODY),
];

/// `struct seccomp_data`: where the call's number, the CPU and the first argument's lower
/// half are.
const NUMBER: u32 = 0;
const PROCESSOR: u32 = 4;
const ARGUMENT: u32 = if cfg!(target_endian = "little") { 16 } else { 20 };

/// One numbering of the system calls.
struct Abi {
    /// Its `AUDIT_ARCH_*` of `include/uapi/linux/audit.h`.
    arch: u32,
    number: fn(&str) -> Option<i32>,
    /// Calls above [`LAST`] that its programs need.
    private: Option<RangeInclusive<u32>>,
}

const X86: [Abi; 2] = [
    Abi {
        arch: 0xc000_003e,
        number: |it| Some(it.parse::<x86_64::Sysno>().ok()?.id()),
        private: None,
    },
    Abi {
        arch: 0x4000_0003,
        number: |it| Some(it.parse::<x86::Sysno>().ok()?.id()),
        private: None,
    },
];
const ARM: [Abi; 2] = [
    Abi {
        arch: 0xc000_00b7,
        number: |it| Some(it.parse::<aarch64::Sysno>().ok()?.id()),
        private: None,
    },
    // The private calls flush caches and set the thread pointer.
    Abi {
        arch: 0x4000_0028,
        number: |it| Some(it.parse::<arm::Sysno>().ok()?.id()),
        private: Some(0xf_0001..=0xf_0006),
    },
];

/// The operation of `socketcall` that creates a socket (`include/uapi/linux/net.h`).
const SOCKETCALL_SOCKET: u32 = 1;
/// The flags of `clone` that make namespaces.
const NAMESPACES: u32 = 0x7e02_0000;
/// Personalities that change nothing but what a program is told of its system, and the question for
/// it.
const PERSONALITIES: [u32; 5] = [0, 0x8, 0x2_0000, 0x2_0008, u32::MAX];

const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;
const DENY: u32 = refusal(libc::EPERM);
const ABSENT: u32 = refusal(libc::ENOSYS);

const fn refusal(errno: i32) -> u32 {
    libc::SECCOMP_RET_ERRNO | errno.unsigned_abs()
}

/// Takes the calls from this process, and from all that it becomes and starts, for good.
///
/// * `capabilities` - that the task is to have, one bit each.
///
/// # Errors
/// The kernel refuses the filter. One that knows none runs the task without, as Docker does.
pub(super) fn refuse_calls(capabilities: u64) -> io::Result<()> {
    let abis = match std::env::consts::ARCH {
        "x86_64" => X86,
        "aarch64" => ARM,
        _ => return Ok(()),
    };
    match sys::filter_calls(&filter(&abis, capabilities)) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
        result => result,
    }
}

/// The filter as the kernel runs it at each call, from the first instruction on.
fn filter(abis: &[Abi], capabilities: u64) -> Vec<sock_filter> {
    let mut program = vec![load(PROCESSOR)];
    for abi in abis {
        let part = filter_of(abi, capabilities);
        let length = u32::try_from(part.len()).expect("a filter is short");
        // Only this jump can skip more than 255 instructions.
        let skip_part = instruction(libc::BPF_JMP | libc::BPF_JA, length, [0, 0]);
        program.extend([skip_if(libc::BPF_JEQ, abi.arch, 1), skip_part]);
        program.extend(part);
    }
    program.push(end(ABSENT));
    program
}

fn filter_of(abi: &Abi, capabilities: u64) -> Vec<sock_filter> {
    let on = |call, verdict: &[sock_filter]| {
        let Some(number) = (abi.number)(call) else { return Vec::new() };
        let length = u8::try_from(verdict.len()).expect("a verdict is short");
        [&[skip_unless(libc::BPF_JEQ, number.cast_unsigned(), length)], verdict].concat()
    };
    let mut program = vec![load(NUMBER)];
    for call in abi.private.clone().into_iter().flatten() {
        program.extend([skip_unless(libc::BPF_JEQ, call, 1), end(ALLOW)]);
    }
    program.extend([skip_unless(libc::BPF_JGT, LAST, 1), end(ABSENT)]);
    for (call, _) in REFUSED.iter().filter(|(_, holders)| capabilities & holders == 0) {
        program.extend(on(call, &[end(DENY)]));
    }
    if capabilities & SYS_ADMIN == 0 {
        // Its flags are in memory, where no filter looks. Libraries take `clone` instead.
        program.extend(on("clone3", &[end(ABSENT)]));
        program.extend(on("clone", &by_argument(libc::BPF_JSET, &[NAMESPACES], [DENY, ALLOW])));
    }
    // The host, as a virtual machine's neighbour, knows no namespaces; and the kernel's own ciphers
    // have had too many holes.
    let families = [libc::AF_VSOCK, libc::AF_ALG].map(i32::unsigned_abs);
    program.extend(on("socket", &by_argument(libc::BPF_JEQ, &families, [DENY, ALLOW])));
    // Its address family is in memory, and 64-bit programs can make this call too.
    let creation = by_argument(libc::BPF_JEQ, &[SOCKETCALL_SOCKET], [ABSENT, ALLOW]);
    program.extend(on("socketcall", &creation));
    program.extend(on("personality", &by_argument(libc::BPF_JEQ, &PERSONALITIES, [ALLOW, DENY])));
    program.push(end(ALLOW));
    program
}

/// Gives the first verdict if the first argument matches one of the values, and otherwise the
/// second.
fn by_argument(comparison: u32, values: &[u32], [matched, other]: [u32; 2]) -> Vec<sock_filter> {
    let tests = values.iter().flat_map(|it| [skip_unless(comparison, *it, 1), end(matched)]);
    [load(ARGUMENT)].into_iter().chain(tests).chain([end(other)]).collect()
}

fn load(offset: u32) -> sock_filter {
    instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset, [0, 0])
}

fn end(verdict: u32) -> sock_filter {
    instruction(libc::BPF_RET | libc::BPF_K, verdict, [0, 0])
}

/// Skips `count` instructions where a comparison with what was loaded holds.
fn skip_if(comparison: u32, with: u32, count: u8) -> sock_filter {
    instruction(libc::BPF_JMP | comparison | libc::BPF_K, with, [count, 0])
}

fn skip_unless(comparison: u32, with: u32, count: u8) -> sock_filter {
    instruction(libc::BPF_JMP | comparison | libc::BPF_K, with, [0, count])
}

fn instruction(code: u32, k: u32, [jt, jf]: [u8; 2]) -> sock_filter {
    let code = u16::try_from(code).expect("codes have 16 bits");
    sock_filter { code, jt, jf, k }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the kernel would answer to a call.
    fn verdict(program: &[sock_filter], [processor, call, argument]: [u32; 3]) -> u32 {
        let (mut at, mut loaded) = (0, 0);
        loop {
            let it = program[at];
            let code = u32::from(it.code);
            at += 1;
            if code & 7 == libc::BPF_LD {
                loaded = match it.k {
                    NUMBER => call,
                    PROCESSOR => processor,
                    _ => argument,
                };
                continue;
            }
            if code & 7 == libc::BPF_RET {
                return it.k;
            }
            if code & 0xf0 == libc::BPF_JA {
                at += it.k as usize;
                continue;
            }
            let holds = match code & 0xf0 {
                libc::BPF_JEQ => loaded == it.k,
                libc::BPF_JGT => loaded > it.k,
                _ => loaded & it.k != 0,
            };
            at += usize::from(if holds { it.jt } else { it.jf });
        }
    }

    #[test]
    fn who_may_do_a_thing_may_make_its_calls() {
        let check = |capabilities: u64, call: &str, argument: u32, expected: u32| {
            for abis in [X86, ARM] {
                for abi in &abis {
                    let call = [abi.arch, (abi.number)(call).unwrap().cast_unsigned(), argument];
                    let got = verdict(&filter(&abis, capabilities), call);
                    assert_eq!(got, expected, "{capabilities:x} {call:x?}");
                }
            }
        };
        check(0, "read", 0, ALLOW);
        check(0, "mount", 0, DENY);
        check(SYS_ADMIN, "mount", 0, ALLOW);
        check(0, "lsm_get_self_attr", 0, DENY);
        check(SYS_ADMIN, "keyctl", 0, DENY);
        check(BPF, "bpf", 0, ALLOW);
        check(0, "clone3", 0, ABSENT);
        check(SYS_ADMIN, "clone3", 0, ALLOW);
        check(0, "clone", libc::CLONE_VM.unsigned_abs(), ALLOW);
        check(0, "clone", libc::CLONE_NEWUSER.unsigned_abs(), DENY);
        check(SYS_ADMIN, "clone", libc::CLONE_NEWUSER.unsigned_abs(), ALLOW);
        check(0, "socket", libc::AF_INET.unsigned_abs(), ALLOW);
        check(0, "socket", libc::AF_VSOCK.unsigned_abs(), DENY);
        check(0, "socket", libc::AF_ALG.unsigned_abs(), DENY);
        check(0, "personality", 0x2_0008, ALLOW);
        check(0, "personality", 0x4_0000, DENY);
    }

    #[test]
    fn each_abi_has_its_own_numbers_and_unknown_ones_have_no_calls() {
        let (x86, arm) = (filter(&X86, 0), filter(&ARM, 0));
        for (program, call, expected) in [
            (&x86, [X86[0].arch, LAST, 0], ALLOW),
            (&x86, [X86[0].arch, LAST + 1, 0], ABSENT),
            (&filter(&X86, u64::MAX), [X86[0].arch, LAST + 1, 0], ABSENT),
            // This is `read` of the x32 ABI.
            (&x86, [X86[0].arch, 0x4000_0000, 0], ABSENT),
            // The same number is `access` for 64-bit programs, and `mount` for 32-bit ones.
            (&x86, [X86[0].arch, 21, 0], ALLOW),
            (&x86, [X86[1].arch, 21, 0], DENY),
            // This is `socketcall`, for `socket` and for `connect`.
            (&x86, [X86[1].arch, 102, 1], ABSENT),
            (&x86, [X86[1].arch, 102, 3], ALLOW),
            (&x86, [ARM[1].arch, 3, 0], ABSENT),
            (&arm, [ARM[1].arch, 0xf_0005, 0], ALLOW),
            (&arm, [ARM[0].arch, 0xf_0005, 0], ABSENT),
        ] {
            assert_eq!(verdict(program, call), expected, "{call:x?}");
        }
    }

    #[test]
    fn every_refused_call_exists() {
        for (call, _) in REFUSED {
            assert!(X86.iter().chain(&ARM).any(|abi| (abi.number)(call).is_some()), "{call}");
        }
    }
}
