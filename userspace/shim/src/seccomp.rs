//! Seccomp filter: the system calls that a task may not make.
//!
//! They are those that Docker's default profile leaves out: ways to the kernel that reach beyond a
//! task's namespaces, or that most attacks on it began with. Who has the capability that a call is
//! for may make it. What Linux got after [`LAST`] is not there for a task, so that its libraries do
//! without. Programs for other CPUs, 32-bit ones too, have other numbers and can make no call
//! at all.

use std::io;

use libc::{c_long, sock_filter};

use super::sys;

/// The last call that was looked at: `removexattrat` of Linux 6.13.
const LAST: u32 = 466;

/// Of Linux 6.8, with the same number on all CPUs; libc has no name for it yet.
const LSM_GET_SELF_ATTR: c_long = 459;

// Bits of `include/uapi/linux/capability.h`.
const DAC_READ_SEARCH: u64 = 1 << 2;
const SYS_MODULE: u64 = 1 << 16;
#[cfg(target_arch = "x86_64")]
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

/// Calls that are refused to whoever has none of these capabilities.
const REFUSED: [(c_long, u64); 54] = [
    (libc::SYS_acct, SYS_PACCT),
    (libc::SYS_add_key, NOBODY),
    (libc::SYS_bpf, SYS_ADMIN | BPF),
    (libc::SYS_clock_settime, SYS_TIME),
    (libc::SYS_delete_module, SYS_MODULE),
    (libc::SYS_fanotify_init, SYS_ADMIN),
    (libc::SYS_finit_module, SYS_MODULE),
    (libc::SYS_fsconfig, SYS_ADMIN),
    (libc::SYS_fsmount, SYS_ADMIN),
    (libc::SYS_fsopen, SYS_ADMIN),
    (libc::SYS_fspick, SYS_ADMIN),
    (libc::SYS_get_mempolicy, SYS_NICE),
    (libc::SYS_init_module, SYS_MODULE),
    (libc::SYS_io_uring_enter, NOBODY),
    (libc::SYS_io_uring_register, NOBODY),
    (libc::SYS_io_uring_setup, NOBODY),
    (libc::SYS_kcmp, SYS_PTRACE),
    (libc::SYS_kexec_file_load, NOBODY),
    (libc::SYS_kexec_load, NOBODY),
    (libc::SYS_keyctl, NOBODY),
    (libc::SYS_lookup_dcookie, SYS_ADMIN),
    (LSM_GET_SELF_ATTR, SYS_ADMIN),
    (LSM_GET_SELF_ATTR + 1, SYS_ADMIN), // lsm_set_self_attr
    (LSM_GET_SELF_ATTR + 2, SYS_ADMIN), // lsm_list_modules
    (libc::SYS_mbind, SYS_NICE),
    (libc::SYS_migrate_pages, NOBODY),
    (libc::SYS_mount, SYS_ADMIN),
    (libc::SYS_mount_setattr, SYS_ADMIN),
    (libc::SYS_move_mount, SYS_ADMIN),
    (libc::SYS_move_pages, NOBODY),
    (libc::SYS_nfsservctl, NOBODY),
    (libc::SYS_open_by_handle_at, DAC_READ_SEARCH),
    (libc::SYS_open_tree, SYS_ADMIN),
    (libc::SYS_perf_event_open, SYS_ADMIN | PERFMON),
    (libc::SYS_pidfd_getfd, SYS_PTRACE),
    (libc::SYS_pivot_root, NOBODY),
    (libc::SYS_process_madvise, SYS_PTRACE),
    (libc::SYS_quotactl, SYS_ADMIN),
    (libc::SYS_quotactl_fd, SYS_ADMIN),
    (libc::SYS_reboot, SYS_BOOT),
    (libc::SYS_request_key, NOBODY),
    (libc::SYS_set_mempolicy, SYS_NICE),
    (libc::SYS_set_mempolicy_home_node, SYS_NICE),
    (libc::SYS_setdomainname, SYS_ADMIN),
    (libc::SYS_sethostname, SYS_ADMIN),
    (libc::SYS_setns, SYS_ADMIN),
    (libc::SYS_settimeofday, SYS_TIME),
    (libc::SYS_swapoff, NOBODY),
    (libc::SYS_swapon, NOBODY),
    (libc::SYS_syslog, SYS_ADMIN | SYSLOG),
    (libc::SYS_umount2, SYS_ADMIN),
    (libc::SYS_unshare, SYS_ADMIN),
    (libc::SYS_userfaultfd, NOBODY),
    (libc::SYS_vhangup, SYS_TTY_CONFIG),
];

/// Calls that only this CPU's oldest programs know.
#[cfg(target_arch = "x86_64")]
const OLD: [(c_long, u64); 6] = [
    (libc::SYS__sysctl, NOBODY),
    (libc::SYS_ioperm, SYS_RAWIO),
    (libc::SYS_iopl, SYS_RAWIO),
    (libc::SYS_sysfs, NOBODY),
    (libc::SYS_uselib, NOBODY),
    (libc::SYS_ustat, NOBODY),
];
#[cfg(not(target_arch = "x86_64"))]
const OLD: [(c_long, u64); 0] = [];

/// `struct seccomp_data`: where the call's number, the CPU and the first argument's lower
/// half are.
const NUMBER: u32 = 0;
const PROCESSOR: u32 = 4;
const ARGUMENT: u32 = if cfg!(target_endian = "little") { 16 } else { 20 };

/// `AUDIT_ARCH_*` of `include/uapi/linux/audit.h`; elsewhere there is no profile.
const OWN: Option<u32> = if cfg!(target_arch = "x86_64") {
    Some(0xc000_003e)
} else if cfg!(target_arch = "aarch64") {
    Some(0xc000_00b7)
} else {
    None
};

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
    let Some(own) = OWN else { return Ok(()) };
    match sys::filter_calls(&filter(own, capabilities)) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
        result => result,
    }
}

/// The filter as the kernel runs it at each call, from the first instruction on.
fn filter(own: u32, capabilities: u64) -> Vec<sock_filter> {
    let mut program =
        vec![load(PROCESSOR), skip_if(libc::BPF_JEQ, own, 1), end(ABSENT), load(NUMBER)];
    program.extend([skip_unless(libc::BPF_JGT, LAST, 1), end(ABSENT)]);
    for (call, holders) in REFUSED.iter().chain(&OLD) {
        if capabilities & holders == 0 {
            program.extend([skip_unless(libc::BPF_JEQ, number(*call), 1), end(DENY)]);
        }
    }
    if capabilities & SYS_ADMIN == 0 {
        // Its flags are in memory, where no filter looks. Libraries take `clone` instead.
        program.extend([skip_unless(libc::BPF_JEQ, number(libc::SYS_clone3), 1), end(ABSENT)]);
        program.extend(when(
            libc::SYS_clone,
            &[skip_unless(libc::BPF_JSET, NAMESPACES, 1), end(DENY)],
        ));
    }
    // The host, as a virtual machine's neighbour, knows no namespaces; and the kernel's own ciphers
    // have had too many holes.
    let families = [libc::AF_VSOCK, libc::AF_ALG]
        .map(|family| [skip_unless(libc::BPF_JEQ, family.unsigned_abs(), 1), end(DENY)]);
    program.extend(when(libc::SYS_socket, &families.concat()));
    let harmless = PERSONALITIES.map(|it| [skip_unless(libc::BPF_JEQ, it, 1), end(ALLOW)]);
    let mut personality = harmless.concat();
    personality.push(end(DENY));
    program.extend(when(libc::SYS_personality, &personality));
    program.push(end(ALLOW));
    program
}

/// Looks at the first argument of one call, and allows it where `look` comes to its end.
fn when(call: c_long, look: &[sock_filter]) -> Vec<sock_filter> {
    let length = u8::try_from(look.len() + 2).expect("a look at an argument is short");
    let mut program = vec![skip_unless(libc::BPF_JEQ, number(call), length), load(ARGUMENT)];
    program.extend_from_slice(look);
    program.push(end(ALLOW));
    program
}

fn number(call: c_long) -> u32 {
    u32::try_from(call).expect("calls have small numbers")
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
        let own = 0xc000_003e;
        let check = |capabilities: u64, call: c_long, argument: u32, expected: u32| {
            let got = verdict(&filter(own, capabilities), [own, number(call), argument]);
            assert_eq!(got, expected, "{capabilities:x} {call} {argument:x}");
        };
        check(0, libc::SYS_read, 0, ALLOW);
        check(0, libc::SYS_mount, 0, DENY);
        check(SYS_ADMIN, libc::SYS_mount, 0, ALLOW);
        check(0, LSM_GET_SELF_ATTR, 0, DENY);
        check(SYS_ADMIN, libc::SYS_keyctl, 0, DENY);
        check(BPF, libc::SYS_bpf, 0, ALLOW);
        check(0, libc::SYS_clone3, 0, ABSENT);
        check(SYS_ADMIN, libc::SYS_clone3, 0, ALLOW);
        check(0, libc::SYS_clone, libc::CLONE_VM.unsigned_abs(), ALLOW);
        check(0, libc::SYS_clone, libc::CLONE_NEWUSER.unsigned_abs(), DENY);
        check(SYS_ADMIN, libc::SYS_clone, libc::CLONE_NEWUSER.unsigned_abs(), ALLOW);
        check(0, libc::SYS_socket, libc::AF_INET.unsigned_abs(), ALLOW);
        check(0, libc::SYS_socket, libc::AF_VSOCK.unsigned_abs(), DENY);
        check(0, libc::SYS_socket, libc::AF_ALG.unsigned_abs(), DENY);
        check(0, libc::SYS_personality, 0x2_0008, ALLOW);
        check(0, libc::SYS_personality, 0x4_0000, DENY);
        check(u64::MAX, LAST.into(), 0, ALLOW);
        check(u64::MAX, c_long::from(LAST) + 1, 0, ABSENT);
        // A 32-bit program's.
        assert_eq!(verdict(&filter(own, u64::MAX), [0x4000_0003, 3, 0]), ABSENT);
    }
}
