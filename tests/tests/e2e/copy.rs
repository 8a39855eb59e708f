//! `docker cp` on tasks.

use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

#[test]
fn files_are_copied_into_a_task_and_out_of_it() {
    needs_root!();
    let cluster = Cluster::up("cp", 1);
    check(&cluster, &crate::engine_api::image(&cluster, "n1"));
}

/// The same for both runtimes.
pub fn check(cluster: &Cluster, image: &str) {
    cluster.script("n1", &[("IMAGE", image)], include_str!("copy.sh"));
}
