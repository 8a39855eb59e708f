//! NIC drivers, and the side effects of native XDP on each.
//!
//! To most NICs it is no small thing when a program comes or goes: the driver makes its queues
//! anew, and many reset the NIC. The link is away for seconds then, and who manages the host's
//! network may take its address off meanwhile. None of this can be asked of a driver, so here is
//! what its source says.
//!
//! The functions that set a program, in Linux's `drivers/net/ethernet`, do this when there was none
//! before:
//!
//! - `sfc`: change a pointer (`efx_xdp_setup_prog`).
//! - `igb`, `ixgbe`, `ena`: close and open the NIC, or its queues (`igb_xdp_setup`,
//!   `ixgbe_xdp_setup`, `ena_xdp_set`); `i40e` resets it (`i40e_xdp_setup`), and so does
//!   `vmxnet3` (`vmxnet3_xdp_set`, in `drivers/net/vmxnet3`).
//! - `mlx4_en`, `gve`: stop the port, or its queues (`mlx4_xdp_set`, `gve_set_xdp`).
//! - `ice`, `mana`: stop the queues (`ice_xdp_setup_prog`, `mana_xdp_set`).
//! - `mlx5_core`: drop all that comes in until the old queues are closed
//!   (`mlx5e_switch_priv_channels`).
//! - `bnxt_en`: close and open the NIC, also for one program in place of another (`bnxt_xdp_set`).
//!
//! And `e1000e`, which has no native XDP, resets the NIC for each change of `rx-vlan-offload`
//! (`e1000_set_features`). Drivers that are not named here count as ones that reset.

/// What comes of a program at a driver's interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It runs from one packet to the next.
    Smooth,
    /// It loses packets or time. None of this shows when it is attached.
    Worse(&'static str),
    /// The link may go down whenever it comes or goes: known of some drivers, and not known of
    /// others.
    Reset,
}

/// The effect of XDP by the name that `ethtool -i` shows.
pub(crate) fn effect(driver: &str) -> Effect {
    match driver {
        // It has no `rx-vlan-offload` to be switched, either (`EF10_OFFLOAD_FEATURES`).
        "sfc" => Effect::Smooth,
        "e1000e" => Effect::Worse("its driver has no native XDP"),
        // Its `rx-vlan-offload` cannot be turned off.
        "hv_netvsc" => Effect::Worse("Hyper-V's driver hides VLAN tags from it"),
        "virtio_net" => Effect::Worse("virtio disables its offloads for XDP"),
        "veth" => Effect::Worse("XDP_TX on a veth needs an XDP program on its peer"),
        "tun" => Effect::Worse("tun passes packets to XDP without a complete checksum"),
        // `xennet_get_responses` does so as soon as there is a program.
        "vif" => Effect::Worse("Xen's driver drops packets larger than a page"),
        "802.1Q VLAN Support" => Effect::Worse("a VLAN interface has no native XDP"),
        // The packet names the port that it came by, and next hops name the bond.
        "bonding" | "team" => {
            Effect::Worse("packets arrive on the bond's members and leave through the bond")
        }
        _ => Effect::Reset,
    }
}

/// Whether a driver turns LRO on and off without resetting its link or its queues
/// (`netvsc_set_features`, `vmxnet3_set_features`).
pub(crate) fn switches_lro_smoothly(driver: &str) -> bool {
    matches!(driver, "hv_netvsc" | "vmxnet3")
}

/// The largest MTU with which XDP is attached at boot. A driver that has a program may refuse a
/// larger one, which the host's network configuration sets afterwards.
pub(crate) const MTU_MAX: u32 = 3_000;

/// Why a NIC whose link may go down for XDP does not get it at boot either.
pub(crate) fn obstacle_at_boot(driver: &str, mtu: u32) -> Option<String> {
    if driver == "mana" {
        return Some(
            "its driver implements XDP_TX with socket buffers, which is no faster than TC".into(),
        );
    }
    (mtu > MTU_MAX).then(|| format!("XDP at boot needs an MTU of at most {MTU_MAX}, not {mtu}"))
}

/// What to tell of a NIC whose link may go down for XDP, and which has none.
///
/// * `is_listed` - it is to get XDP at the next boot.
pub(crate) fn advice(driver: &str, interface: &str, is_listed: bool) -> String {
    let mut advice = if is_listed {
        "XDP at the next boot; `journalctl -b -u shoal-xdp` has the log of this boot".to_owned()
    } else {
        format!(
            "the driver {driver} may take the link down for XDP, which helps when a node forwards \
             many small packets; xdp = \"boot\" attaches it safely at the next boot"
        )
    };
    if matches!(driver, "ena" | "gve") {
        advice += &format!("; it needs half of the queues, see `ethtool -l {interface}`");
    }
    advice
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xdp_is_smooth_only_where_that_is_known() {
        let check = |drivers: &[&str], expected: fn(Effect) -> bool| {
            for driver in drivers {
                assert!(expected(effect(driver)), "{driver}: {:?}", effect(driver));
            }
        };
        check(&["sfc"], |effect| effect == Effect::Smooth);
        let is_worse = |effect| matches!(effect, Effect::Worse(_));
        check(&["e1000e", "hv_netvsc", "virtio_net", "veth", "tun", "vif"], is_worse);
        check(&["bonding", "team", "802.1Q VLAN Support"], is_worse);
        check(
            &["igb", "igc", "ixgbe", "i40e", "ice", "bnxt_en", "mlx4_en", "mlx5_core"],
            |effect| effect == Effect::Reset,
        );
        check(&["ena", "gve", "vmxnet3", "one of tomorrow", ""], |effect| effect == Effect::Reset);
    }

    #[test]
    fn a_boot_attaches_nothing_that_could_refuse_the_mtu_or_gain_nothing() {
        assert_eq!(obstacle_at_boot("ice", 3_000), None);
        assert!(obstacle_at_boot("ena", 9_001).is_some_and(|why| why.contains("not 9001")));
        assert!(obstacle_at_boot("mana", 1_500).is_some());
    }
}
