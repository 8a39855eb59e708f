//! Formats every workspace of the checkout: `cargo fmt --all` stops at the first one's border.

use anyhow::Result;

use crate::shell::{cargo, root, run};

/// Directories with a workspace of their own.
const WORKSPACES: [&str; 4] = [".", "ebpf/programs", "tests/fuzz/fuzz", "xtask/protos"];

/// Writes all sources as rustfmt has them; with `check`, only says where they differ.
pub fn all(check: bool) -> Result<()> {
    WORKSPACES.iter().try_for_each(|directory| {
        let manifest = root().join(directory).join("Cargo.toml");
        let how: &[&str] = if check { &["--check"] } else { &[] };
        run(cargo().args(["fmt", "--all"]).args(how).arg("--manifest-path").arg(manifest))
    })
}
