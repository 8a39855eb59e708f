//! The RPM package.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::{Tree, VERSION, debian, output};
use crate::shell::root;

pub(super) fn package(tree: &Tree, to: &Path) -> Result<()> {
    let scratch = to.join("rpmbuild");
    let mut build = Command::new("rpmbuild");
    build.env("SOURCE_DATE_EPOCH", &tree.date).args(["-bb", "--target", tree.arch.machine()]);
    for definition in [
        format!("_topdir {}", scratch.display()),
        format!("_rpmdir {}", to.display()),
        format!("shoal_tree {}", tree.directory.display()),
        format!("shoal_version {}", debian::version(VERSION)),
    ] {
        build.arg("--define").arg(definition);
    }
    output(build.arg(root().join("packaging/shoal.spec")))?;
    Ok(fs::remove_dir_all(scratch)?)
}
