//! Stack usage of each program, as Linux 6.1 counts it: the frames of its deepest chain of
//! calls, each rounded up to 32 bytes.
//!
//! Read from the instructions, so it needs no kernel. The verifier leaves out what it finds dead,
//! and may count less.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use aya_obj::Object;
use aya_obj::generated::bpf_insn;

/// Bytes that the kernel allows a chain.
const LIMIT: u32 = 512;
/// Bytes that must stay free, for the next change and the next compiler.
const MARGIN: u32 = 64;
/// The same in hooks, where every feature for known flows must fit.
const HOOK_MARGIN: u32 = 128;

/// The frame pointer's register.
const FRAME_POINTER: u8 = 10;
/// Classes of instructions, in the low bits of their codes: from memory, and two to memory.
const CLASS: u8 = 0x07;
const LOAD: u8 = 1;
const STORES: [u8; 2] = [2, 3];
/// Whole codes: one register to another, a constant added to one, a call.
const MOVE: u8 = 0xbf;
const ADD: u8 = 0x07;
const CALL: u8 = 0x85;
/// Source register of a call to a function of the program, and not to a helper.
const OWN_FUNCTION: u8 = 1;

/// Bytes of each frame in a chain of calls, the program's own first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Chain(Vec<u32>);

impl Chain {
    fn used(&self) -> u32 {
        self.0.iter().map(|frame| frame.max(&1).next_multiple_of(32)).sum()
    }
}

/// The deepest chain of each program, by object and program.
#[derive(Debug, Default)]
pub(super) struct Stacks(BTreeMap<(String, String), Chain>);

impl Stacks {
    /// Adds the programs of an object.
    pub(super) fn read(&mut self, name: &str, object: &Path) -> Result<()> {
        let mut object = Object::parse(&std::fs::read(object)?)
            .with_context(|| format!("cannot read {name}.o"))?;
        let sections = object.functions.keys().map(|(section, _)| *section).collect();
        // Appends to each program the functions that it calls.
        object.relocate_calls(&sections)?;
        for (program, place) in &object.programs {
            let code = &object.functions[&place.function_key()].instructions;
            self.0.insert((name.to_owned(), program.clone()), deepest(code, 0));
        }
        Ok(())
    }

    /// One line for each program.
    pub(super) fn table(&self) -> String {
        let mut table = "OBJECT  PROGRAM      USED  FREE  FRAMES\n".to_owned();
        for ((object, program), chain) in &self.0 {
            let (used, free) = (chain.used(), i64::from(LIMIT) - i64::from(chain.used()));
            let frames = chain.0.iter().map(u32::to_string).collect::<Vec<_>>().join(" + ");
            writeln!(table, "{object:<7} {program:<12} {used:>4}  {free:>4}  {frames}")
                .expect("a string takes all");
        }
        table
    }

    /// Fails where a program leaves less than the margin.
    pub(super) fn check(&self) -> Result<()> {
        let is_hook =
            |name: &str| name.ends_with("_tc") || matches!(name, "ingress_xdp" | "general_xdp");
        let margin = |name| if is_hook(name) { HOOK_MARGIN } else { MARGIN };
        let short = self.0.iter().filter(|((_, name), chain)| chain.used() + margin(name) > LIMIT);
        let short: Vec<_> =
            short.map(|((object, name), _)| format!("{name} of {object}.o")).collect();
        ensure!(
            short.is_empty(),
            "too little stack is free in {}: hooks need {HOOK_MARGIN} bytes and stages {MARGIN}; \
             see docs/design/programs.md\n{}",
            short.join(", "),
            self.table()
        );
        Ok(())
    }
}

/// The deepest chain that begins with the function at `start`. No program recurses.
fn deepest(code: &[bpf_insn], start: usize) -> Chain {
    let callee = |at: usize| {
        let is_call = code[at].code == CALL && code[at].src_reg() == OWN_FUNCTION;
        is_call.then(|| (at + 1).checked_add_signed(code[at].imm as isize)).flatten()
    };
    let next = (0..code.len()).filter_map(callee).filter(|other| *other > start).min();
    let end = next.unwrap_or(code.len());
    let callees = (start..end).filter_map(callee).map(|callee| deepest(code, callee));
    let Chain(rest) =
        callees.max_by_key(|chain| (chain.used(), chain.0.clone())).unwrap_or_default();
    Chain([vec![frame(&code[start..end])], rest].concat())
}

/// The lowest place of its stack that a function reads, writes or points to.
fn frame(code: &[bpf_insn]) -> u32 {
    let accessed = code.iter().filter(|it| match it.code & CLASS {
        LOAD => it.src_reg() == FRAME_POINTER,
        class => STORES.contains(&class) && it.dst_reg() == FRAME_POINTER,
    });
    let pointed = code.windows(2).filter(|pair| {
        let is_pointer = pair[0].code == MOVE && pair[0].src_reg() == FRAME_POINTER;
        is_pointer && pair[1].code == ADD && pair[1].dst_reg() == pair[0].dst_reg()
    });
    let offsets = accessed.map(|it| i32::from(it.off)).chain(pointed.map(|pair| pair[1].imm));
    offsets.min().unwrap_or(0).unsigned_abs()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instruction(code: u8, [to, from]: [u8; 2], off: i16, imm: i32) -> bpf_insn {
        bpf_insn { code, _bitfield_1: bpf_insn::new_bitfield_1(to, from), off, imm }
    }

    #[test]
    fn the_deepest_chain_counts_each_frame_rounded_up() {
        let store = |off| instruction(0x7b, [10, 1], off, 0);
        let call = |by| instruction(CALL, [0, OWN_FUNCTION], 0, by);
        let helper = instruction(CALL, [0, 0], 0, 1);
        let pointer = [instruction(MOVE, [2, 10], 0, 0), instruction(ADD, [2, 0], 0, -40)];
        // The first callee has the larger frame, the second the deeper chain.
        let code = [
            &[store(-100), helper, call(1), call(1)][..],
            &[instruction(0x79, [1, 10], -64, 0)],
            &pointer,
            &[call(0)],
            &[instruction(0x7b, [1, 10], -200, 0)],
        ];
        let chain = deepest(&code.concat(), 0);
        assert_eq!((chain.used(), chain), (128 + 64 + 32, Chain(vec![100, 40, 0])));
    }

    #[test]
    fn a_program_must_leave_the_margin() {
        let of = |frames: &[u32]| Stacks([(<_>::default(), Chain(frames.to_vec()))].into());
        assert!(of(&[320, 128]).check().is_ok());
        let hook = |frame| Stacks([((String::new(), "a_tc".into()), Chain(vec![frame]))].into());
        assert!(hook(384).check().is_ok() && hook(385).check().is_err());
        assert!(of(&[321, 97]).check().is_err());
    }
}
