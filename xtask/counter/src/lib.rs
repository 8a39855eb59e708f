//! A QEMU plugin that counts the instructions of a guest's network softirqs, for one vCPU.
//!
//! Timer interrupts are left out, so that the host's load does not show. The plugin takes one
//! command per line on the socket [`SOCKET`] in QEMU's working directory, and responds with a line:
//!
//! | Command | Effect |
//! | --- | --- |
//! | `watch` and seven numbers | gives the [`Landmarks`], and starts the count |
//! | `hold` | stops the guest before its next receive poll, so that its ring can be filled |
//! | `release` | lets it continue |
//! | `take` | responds with each block's address and instructions since the last `take` |
#![allow(unsafe_code, reason = "QEMU's plugin API is a C interface")]

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::ops::Range;
use std::os::unix::net::UnixListener;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};
use std::thread;
use std::time::Duration;

const SOCKET: &str = "counter";
const POLL: Duration = Duration::from_micros(200);

/// Addresses in the guest's kernel.
struct Landmarks {
    /// The softirq handlers for receiving and for transmitting.
    receive: u64,
    transmit: u64,
    /// The function to which they return.
    softirq_loop: Range<u64>,
    /// The handler of the timer interrupt, and the function to which it returns.
    timer: u64,
    timer_caller: Range<u64>,
}

/// Instructions that QEMU has translated together.
#[repr(C)]
struct Block {
    address: u64,
    instructions: u64,
    runs: AtomicU64,
}

static LANDMARKS: OnceLock<Landmarks> = OnceLock::new();
static BLOCKS: Mutex<Vec<&Block>> = Mutex::new(Vec::new());
static IS_HELD: AtomicBool = AtomicBool::new(false);
static IN_NETWORK: AtomicBool = AtomicBool::new(false);
static IN_TIMER: AtomicBool = AtomicBool::new(false);

unsafe extern "C" {
    fn qemu_plugin_register_vcpu_tb_trans_cb(id: u64, callback: extern "C" fn(u64, *mut c_void));
    fn qemu_plugin_register_vcpu_tb_exec_cb(
        block: *mut c_void,
        callback: extern "C" fn(c_uint, &Block),
        flags: c_int,
        data: &'static Block,
    );
    fn qemu_plugin_tb_vaddr(block: *const c_void) -> u64;
    fn qemu_plugin_tb_n_insns(block: *const c_void) -> usize;
}

/// The version of the plugin API in QEMU 9.0.
#[unsafe(export_name = "qemu_plugin_version")]
pub static VERSION: c_int = 2;

/// Called by QEMU at its start.
#[unsafe(no_mangle)]
pub extern "C" fn qemu_plugin_install(
    id: u64,
    _info: *const c_void,
    _count: c_int,
    _arguments: *const *const c_char,
) -> c_int {
    let Ok(listener) = UnixListener::bind(SOCKET) else { return -1 };
    thread::spawn(move || serve(&listener));
    // SAFETY: the id is this plugin's, and the callback has the type that QEMU expects.
    unsafe { qemu_plugin_register_vcpu_tb_trans_cb(id, translated) };
    0
}

extern "C" fn translated(_id: u64, translation: *mut c_void) {
    // SAFETY: the handle is valid during this callback.
    let (address, instructions) =
        unsafe { (qemu_plugin_tb_vaddr(translation), qemu_plugin_tb_n_insns(translation)) };
    // The kernel has the upper half of the address space.
    if address.cast_signed() < 0 {
        let block = Block { address, instructions: instructions as u64, runs: AtomicU64::new(0) };
        let block = &*Box::leak(Box::new(block));
        BLOCKS.lock().expect("no holder panics").push(block);
        // SAFETY: as above, and the block is never freed.
        unsafe { qemu_plugin_register_vcpu_tb_exec_cb(translation, executed, 0, block) };
    }
}

extern "C" fn executed(_cpu: c_uint, block: &Block) {
    let Some(landmarks) = LANDMARKS.get() else { return };
    match block.address {
        at if at == landmarks.receive => {
            wait_while(&IS_HELD);
            IN_NETWORK.store(true, Relaxed);
        }
        at if at == landmarks.transmit => IN_NETWORK.store(true, Relaxed),
        at if at == landmarks.timer => IN_TIMER.store(true, Relaxed),
        at if landmarks.softirq_loop.contains(&at) => IN_NETWORK.store(false, Relaxed),
        at if landmarks.timer_caller.contains(&at) => IN_TIMER.store(false, Relaxed),
        _ => {}
    }
    if IN_NETWORK.load(Relaxed) && !IN_TIMER.load(Relaxed) {
        block.runs.fetch_add(1, Relaxed);
    }
}

fn wait_while(flag: &AtomicBool) {
    while flag.load(Relaxed) {
        thread::sleep(POLL);
    }
}

fn serve(listener: &UnixListener) -> io::Result<()> {
    let (stream, _) = listener.accept()?;
    for line in BufReader::new(&stream).lines() {
        writeln!(&stream, "{}", respond(&line?))?;
    }
    Ok(())
}

fn respond(line: &str) -> String {
    let (command, numbers) = line.split_once(' ').unwrap_or((line, ""));
    let numbers: Vec<u64> = numbers.split(' ').filter_map(|it| it.parse().ok()).collect();
    match (command, &numbers[..]) {
        ("watch", &[receive, transmit, loop_start, loop_end, timer, caller_start, caller_end]) => {
            let (softirq_loop, timer_caller) = (loop_start..loop_end, caller_start..caller_end);
            let landmarks = Landmarks { receive, transmit, softirq_loop, timer, timer_caller };
            LANDMARKS.get_or_init(|| landmarks);
        }
        ("hold", []) => IS_HELD.store(true, Relaxed),
        ("release", []) => IS_HELD.store(false, Relaxed),
        ("take", []) => return take(),
        _ => return "unknown command".to_owned(),
    }
    String::new()
}

/// Waits for the end of the current softirq first.
fn take() -> String {
    wait_while(&IN_NETWORK);
    let blocks = BLOCKS.lock().expect("no holder panics");
    let counts = blocks.iter().map(|it| (it.address, it.runs.swap(0, Relaxed) * it.instructions));
    let words = counts.filter(|(_, count)| *count != 0).map(|(at, count)| format!("{at}:{count}"));
    words.collect::<Vec<_>>().join(" ")
}
