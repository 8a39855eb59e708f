//! Passes the packet of a case to a program with `BPF_PROG_TEST_RUN`, and decodes its verdict.

use std::net::Ipv4Addr;

use anyhow::{Result, bail};
use aya::programs::{SchedClassifier, TestRun as _, TestRunOptions, Xdp};
use shoal_datapath::{Action, Verdict};

use crate::testbed::host::SEGMENT;
use crate::testbed::{self, Case};

/// What the run itself shows.
pub(super) struct Run {
    pub(super) verdict: Verdict,
    pub(super) packet: Vec<u8>,
    pub(super) tunnel: Option<(u32, Ipv4Addr)>,
    pub(super) verified: u16,
    pub(super) decap_refused: bool,
}

/// Most that a driver's metadata may take of the room before a packet.
const METADATA: usize = 212;

pub(super) fn run_xdp(program: &Xdp, case: &Case) -> Result<Run> {
    // Metadata lies before the packet and takes the room that the program wants.
    let mut input = match case.context {
        testbed::Context { no_headroom: true, .. } => vec![0_u8; METADATA],
        testbed::Context { next_hop: Some(macs), .. } => macs.concat(),
        _ => Vec::new(),
    };
    let metadata = input.len();
    input.extend(&case.packet);
    // `struct xdp_md`: where the packet starts and ends behind the metadata, then nothing.
    let mut context = [0_u8; 24];
    context[0..4].copy_from_slice(&u32::try_from(metadata)?.to_ne_bytes());
    context[4..8].copy_from_slice(&u32::try_from(input.len())?.to_ne_bytes());
    let mut output = vec![0_u8; input.len() + 256];
    let result = program.test_run(TestRunOptions {
        data_in: Some(&input),
        data_out: Some(&mut output),
        ctx_in: (metadata > 0).then_some(&context[..]),
        ..TestRunOptions::default()
    })?;
    let verdict = match result.return_value {
        1 => Verdict::DROP,
        2 => Verdict::PASS,
        3 => Verdict::TRANSMIT,
        other => bail!("XDP answered {other}"),
    };
    output.truncate(usize::try_from(result.data_size_out)?);
    let packet = output.split_off(metadata);
    Ok(Run { verdict, packet, tunnel: None, verified: 0, decap_refused: false })
}

/// `struct __sk_buff`, as far as a test run takes and gives it.
struct Context([u8; 192]);

/// Offset of the control block.
const CONTROL: usize = 48;
/// The programs' note of a packet that was tagged.
const UNTAGGED: u32 = 0x5ea1_1de7;
/// Offset of the number of segments.
const SEGMENTS: usize = 164;
/// Offset of the size of a segment.
const SEGMENT_SIZE: usize = 176;

impl Context {
    /// The surroundings of a case.
    fn new(context: testbed::Context) -> Self {
        let mut new = Self([0; 192]);
        if let Some((vni, from)) = context.tunnel {
            new.set(CONTROL, vni);
            new.set(CONTROL + 4, from.to_bits());
        }
        new.set(CONTROL + 8, if context.untagged { UNTAGGED } else { 0 });
        new.set(CONTROL + 12, context.route);
        let tag = context.vlan.map_or(0, |vlan| u32::from(vlan) << 20 | 2);
        new.set(
            CONTROL + 16,
            tag | u32::from(context.verified) << 4
                | u32::from(context.decapsulated) << 19
                | u32::from(context.decrypted) << 3
                | u32::from(context.other_host),
        );
        if context.segments > 0 {
            new.set(SEGMENTS, context.segments);
            new.set(SEGMENT_SIZE, SEGMENT);
        }
        new
    }

    fn set(&mut self, at: usize, word: u32) {
        self.0[at..at + 4].copy_from_slice(&word.to_ne_bytes());
    }

    fn control(&self, word: usize) -> u32 {
        let at = CONTROL + 4 * word;
        u32::from_ne_bytes([self.0[at], self.0[at + 1], self.0[at + 2], self.0[at + 3]])
    }
}

/// TC's answer "whoever comes next", minus one.
const TC_UNSPEC: u32 = u32::MAX;

pub(super) fn run_tc(program: &SchedClassifier, case: &Case) -> Result<Run> {
    let context = Context::new(case.context);
    let mut after = Context([0; 192]);
    let mut output = vec![0_u8; case.packet.len() + 256];
    let result = program.test_run(TestRunOptions {
        data_in: Some(&case.packet),
        data_out: Some(&mut output),
        ctx_in: Some(&context.0),
        ctx_out: Some(&mut after.0),
        ..TestRunOptions::default()
    })?;
    let interface = after.control(3);
    let verdict = match (result.return_value, after.control(2)) {
        (TC_UNSPEC, 0) => Verdict::PASS,
        (2, 0 | UNTAGGED) => Verdict::DROP,
        (7, 1) => Verdict::redirect(interface),
        (7, 2) => Verdict::peer(interface),
        (7, 3) => Verdict::neighbour(interface),
        (7, 4) => Verdict::HOST,
        // There is no program to go on.
        (2, 7) => Verdict::INSIDE,
        (2, 9) => Verdict::CONSUME,
        (answer, kind) => bail!("TC answered {answer} and noted {kind}"),
    };
    let tunnel = matches!(verdict.action, Action::Redirect | Action::Inside)
        .then(|| (after.control(0), Ipv4Addr::from_bits(after.control(1))))
        .filter(|(vni, _)| *vni != 0);
    output.truncate(usize::try_from(result.data_size_out)?);
    let verified = u16::try_from(after.control(4) >> 4 & 0x7fff)?;
    let decap_refused = after.control(4) & 4 != 0;
    Ok(Run { verdict, packet: output, tunnel, verified, decap_refused })
}
