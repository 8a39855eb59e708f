//! The status of a node's data plane, and its form as `key=value` pairs.
//!
//! `shoal info` shows the pairs. They are also all that a node or a leader of release 0.3.0 passes
//! on, so [`KernelReport::dataplane_status`] falls back to them.

use crate::{DataplaneStatus, KernelReport, TcHook};

impl TcHook {
    /// The hook's name in `shoal info`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Detached => "not attached yet",
            Self::Tcx => "tcx",
            Self::Clsact => "clsact",
        }
    }
}

impl DataplaneStatus {
    /// Returns each setting that has a value as `key=value`.
    #[must_use]
    pub fn pairs(&self) -> Vec<String> {
        let after_reboot = self.flows_max_after_reboot.map(|flows| flows.to_string());
        let pairs = [
            ("xdp", self.xdp.clone()),
            ("xdp_setting", self.xdp_setting.clone()),
            ("tc", self.tc().name().to_owned()),
            ("uplink", self.uplinks.join(",")),
            ("replies", self.replies.clone()),
            ("mtu", self.mtu.to_string()),
            ("vxlan", format!("{} port {}", self.vxlan_device, self.vxlan_port)),
            ("flows_max", self.flows_max.to_string()),
            ("abi", self.abi.to_string()),
            ("flows_max_after_reboot", after_reboot.unwrap_or_default()),
            ("not_served", self.not_served.clone()),
        ];
        let with_value = pairs.into_iter().filter(|(_, value)| !value.is_empty());
        with_value.map(|(key, value)| format!("{key}={value}")).collect()
    }

    /// Reads the settings that other nodes use, and leaves the rest unset.
    fn from_pairs(pairs: &[String]) -> Option<Self> {
        let get = |key| pairs.iter().find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='));
        let text = |key| get(key).unwrap_or_default();
        let tc = [TcHook::Tcx, TcHook::Clsact].into_iter().find(|tc| tc.name() == text("tc"));
        Some(Self {
            xdp: text("xdp").to_owned(),
            tc: tc.unwrap_or(TcHook::Detached).into(),
            uplinks: text("uplink").split_terminator(',').map(str::to_owned).collect(),
            mtu: get("mtu")?.parse().ok()?,
            not_served: text("not_served").to_owned(),
            ..Self::default()
        })
    }
}

impl KernelReport {
    /// Returns the data plane's status, if the node has reported one.
    #[must_use]
    pub fn dataplane_status(&self) -> Option<DataplaneStatus> {
        self.dataplane.clone().or_else(|| DataplaneStatus::from_pairs(&self.dataplane_pairs))
    }

    /// Returns the MTU of the data path's NIC.
    #[must_use]
    pub fn mtu(&self) -> Option<u32> {
        self.dataplane_status().map(|status| status.mtu)
    }

    /// Whether the programs are loaded, but not attached yet.
    #[must_use]
    pub fn is_detached(&self) -> bool {
        self.dataplane_status().is_some_and(|status| status.tc() == TcHook::Detached)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pairs_are_those_of_release_0_3_0_in_both_directions() {
        let pairs = "xdp=off;xdp_setting=auto;tc=tcx;uplink=eth0,wg0;replies=tunnel;mtu=1500;\
                     vxlan=shoal-vx port 4789;flows_max=16384;abi=7;not_served=ib0 (a=b)";
        let dataplane_pairs = Vec::from_iter(pairs.split(';').map(str::to_owned));
        let mut report = KernelReport { dataplane_pairs, ..KernelReport::default() };
        let status = DataplaneStatus {
            xdp_setting: "auto".into(),
            replies: "tunnel".into(),
            vxlan_device: "shoal-vx".into(),
            vxlan_port: 4789,
            flows_max: 16_384,
            abi: 7,
            ..report.dataplane_status().unwrap()
        };
        assert_eq!(status.uplinks, ["eth0", "wg0"]);
        assert_eq!(status.pairs(), report.dataplane_pairs);
        assert!(!report.is_detached() && !KernelReport::default().is_detached());
        report.dataplane_pairs[2] = "tc=not attached yet".into();
        assert!(report.is_detached());
    }
}
