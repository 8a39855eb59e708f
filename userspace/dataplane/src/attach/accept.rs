//! Attaches the program by which a task [accepts SYN cookies](shoal_datapath::cookie::accept).
//!
//! It is a clsact filter, so it outlives the daemon and goes with the task's interface.

use std::os::fd::BorrowedFd;

use aya::programs::TcAttachType::Ingress;
use aya::programs::tc::TcHandle;
use aya::{Btf, Ebpf, EbpfLoader};
use aya_obj::btf::BtfKind;
use nix::net::if_::if_nametoindex;
use parking_lot::Mutex;
use shoal_datapath::cookie::accept::ASSIGN_PLACEHOLDER;

use crate::attach::clsact::{PRIORITY, attach_clsact_at, detach_clsact_at};
use crate::attach::steer::{Cause, program};
use crate::bpf::sys;
use crate::error::Error;

static OBJECT: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/accept.o"));
const PROGRAM: &str = "accept_tc";
const FUNCTION: &str = "bpf_sk_assign_tcp_reqsk";
/// The opcode of a call, and the source register that makes it one of a kernel function.
const CALL: u8 = 0x85;
const OF_KERNEL: u8 = 2 << 4;

pub(crate) struct Acceptor {
    handle: TcHandle,
    /// All tasks share the program, once the first needs it.
    loaded: Mutex<Option<Ebpf>>,
}

impl Acceptor {
    pub(crate) const fn new(handle: TcHandle) -> Self {
        Self { handle, loaded: Mutex::new(None) }
    }

    /// * `interface` - the number of the task's interface on the ingress network.
    pub(crate) fn set(
        &self,
        netns: BorrowedFd<'_>,
        interface: u8,
        is_on: bool,
    ) -> Result<(), Error> {
        // It must see the addresses that the steering programs have written.
        let (interface, place) = (format!("eth{interface}"), (PRIORITY + 2, self.handle));
        let set = || -> Result<(), Cause> {
            let mut loaded = self.loaded.lock();
            if is_on && loaded.is_none() {
                *loaded = Some(load()?);
            }
            let ebpf = loaded.as_mut().filter(|_| is_on);
            sys::in_netns(netns, || {
                let at = (if_nametoindex(interface.as_str())?, Ingress);
                let Some(ebpf) = ebpf else {
                    detach_clsact_at(at, place);
                    return Ok(Ok(()));
                };
                Ok(program(ebpf, PROGRAM).and_then(|it| attach_clsact_at(it, at, place).map(drop)))
            })?
        };
        set().map_err(|cause| Error::Attach { program: PROGRAM, interface, cause })
    }
}

fn load() -> Result<Ebpf, Cause> {
    let id = Btf::from_sys_fs()?.id_by_type_name_kind(FUNCTION, BtfKind::Func);
    let id = id.map_err(|_| format!("the kernel lacks {FUNCTION}, which came with Linux 6.9"))?;
    let call = |source, number: u32| [[CALL, source, 0, 0], number.to_le_bytes()].concat();
    let (mut object, placeholder) = (OBJECT.to_vec(), call(0, ASSIGN_PLACEHOLDER));
    for instruction in object.as_chunks_mut::<8>().0.iter_mut().filter(|it| **it == *placeholder) {
        instruction.copy_from_slice(&call(OF_KERNEL, id));
    }
    let secret: u64 = rand::random();
    let mut ebpf = EbpfLoader::new().override_global("SECRET", &secret, true).load(&object)?;
    program(&mut ebpf, PROGRAM)?.load()?;
    Ok(ebpf)
}
