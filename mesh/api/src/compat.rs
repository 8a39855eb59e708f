//! Reads the data plane's settings from a node's report.

use crate::KernelReport;

impl KernelReport {
    /// The data plane's setting with this key.
    #[must_use]
    pub fn setting(&self, key: &str) -> Option<&str> {
        self.dataplane.iter().find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='))
    }

    /// The MTU of the data path's NIC.
    #[must_use]
    pub fn mtu(&self) -> Option<u32> {
        self.setting("mtu")?.parse().ok()
    }

    /// Whether the programs are loaded, but not attached yet.
    #[must_use]
    pub fn is_detached(&self) -> bool {
        self.setting("tc").is_some_and(|hook| hook.starts_with("not "))
    }
}
