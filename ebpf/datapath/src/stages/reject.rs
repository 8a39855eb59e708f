//! The stage that tells a sender why its packet goes no further, so that nobody waits for a
//! timeout.
//!
//! TCP gets a reset where an address or a port is missing: Linux ignores an ICMP error that comes
//! back during `connect` itself, until it repeats the SYN a second later. All else gets an ICMP
//! error. Both come from the address that the packet was for.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{Client, ICMP_ERRORS, Rejection, Stage},
    conntrack::{flow::request_key, track},
    handover::weight,
    lb::rate_limit::Admission,
    respond::icmp_error::{self, Error},
    respond::segment::{self, Header},
    respond::tcp_reset,
    tunnel::exit::to_client,
    wire::ip::{Family, Ip},
    wire::packet::{macs_in_words, put_macs},
    wire::protocol::{ACK, Protocol, RST, SYN},
};

/// Decides on a packet that a hook or a stage has handed over.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn run<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let Some(rejection) = tables.rejection() else {
        tables.count(Reason::NotReady, add);
        return Verdict::DROP;
    };
    tables.count(rejection.reason, add);
    let verdict = respond::<F, _, _>(packet, rejection, tables);
    verdict.unwrap_or(Verdict::DROP)
}

/// `None` where no response is due, or the kernel refuses it.
#[inline(always)]
fn respond<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    Rejection { reason, mtu }: Rejection,
    tables: &T,
) -> Option<Verdict> {
    let error = match reason {
        Reason::TaskTooBig | Reason::TcTooBig | Reason::ExternalTooBig => Error::too_big::<F>(mtu),
        Reason::TaskNoRoute | Reason::ExternalNoRoute => Error::no_route::<F>(),
        _ => Error::refused::<F>(),
    };
    let is_written = match F::parse(packet) {
        Ok(ip) if ip.protocol == Protocol::Tcp && error == Error::refused::<F>() => {
            // The virtual IP of a service without backends is not in the peer table.
            if matches!(reason, Reason::TaskNoBackend | Reason::TaskNoPeer)
                && tcp_reset::is_syn(packet, &ip)
            {
                tcp_reset::log(&ip, ip.destination_port, tables);
            }
            if reason == Reason::PolicyDenied {
                let task = tables.endpoint(macs_in_words(packet)?[0])?;
                track::abandon(&request_key(&ip, task.vni), tables);
            }
            // An address may be missing from the tables for a moment: open connections wait.
            let is_final = matches!(
                reason,
                Reason::TaskPeerEnded
                    | Reason::TaskNoPort
                    | Reason::ExternalNoPort
                    | Reason::ExternalAborted
                    | Reason::SpliceLost
                    | Reason::ExternalAbortedResponse
                    | Reason::TcNotPublished
                    | Reason::TcNoTask
                    | Reason::PolicyDenied
                    | Reason::EgressDenied
            );
            reset(packet, &ip, is_final)
        }
        _ if is_over_icmp_rate::<F, _, _>(packet, reason, tables) => false,
        _ => icmp_error::write::<F, _>(packet, error),
    };
    if !is_written {
        return None;
    }
    if matches!(
        reason,
        Reason::TcTooBig
            | Reason::TcNotPublished
            | Reason::TcNoTask
            | Reason::ExternalAbortedResponse
    ) {
        let ends = F::addresses(packet)?;
        return Some(to_client::<F, _>(packet, ends, tables.config()?));
    }
    let [gateway, task] = macs_in_words(packet)?;
    let verdict = match is_by_forwarder(reason) {
        true => Verdict::stage(Stage::Forwarder),
        false => Verdict::peer(packet.interface()),
    };
    put_macs(packet, [task, gateway]).then_some(verdict)
}

/// Whether the packet was translated for a task, so that the response must leave as that task's.
#[inline(always)]
const fn is_by_forwarder(reason: Reason) -> bool {
    use Reason::{
        ExternalAborted, ExternalForbidden, ExternalNoPort, ExternalNoRoute, ExternalTooBig,
        PolicyDenied, SpliceLost,
    };
    matches!(
        reason,
        ExternalNoPort
            | ExternalNoRoute
            | ExternalTooBig
            | ExternalForbidden
            | ExternalAborted
            | SpliceLost
            | PolicyDenied
    )
}

/// Whether a refusal to an external client must be left out. An ICMP error is longer than its
/// cause, whose source may be spoofed.
#[inline(always)]
fn is_over_icmp_rate<F: Family, P: Skb, T: Tables>(packet: &P, reason: Reason, tables: &T) -> bool {
    if !matches!(reason, Reason::TcNotPublished | Reason::TcNoTask) && !is_by_forwarder(reason) {
        return false;
    }
    let Some([source, _]) = F::addresses(packet) else { return false };
    let client = Client { service: ICMP_ERRORS, family: F::VERSION, address: F::wide(source) };
    tables.meter(&client, Protocol::Udp, true) != Admission::Admitted
}

/// Turns a segment into the reset for it.
///
/// * `is_final` - whether an open connection gets one, too.
#[inline(always)]
fn reset<F: Family, P: Skb>(packet: &mut P, ip: &Ip<F>, is_final: bool) -> bool {
    let (Header { sequence, acknowledged, flags }, _) = segment::read::<F, _>(packet);
    let header = match flags & (SYN | ACK | RST) {
        SYN => Header { sequence: 0, acknowledged: sequence.wrapping_add(1), flags: RST | ACK },
        ACK if is_final => Header { sequence: acknowledged, acknowledged: 0, flags: RST },
        // A SYN-ACK is for a client that this node may hear of in a moment.
        _ => return false,
    };
    segment::reset_sender(packet, ip, header)
}
