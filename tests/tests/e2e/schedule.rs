//! Scheduled jobs on a real clock. `mesh/control` tests the decisions with time as an argument.

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

use crate::engine_api::DOCKER;

#[test]
fn a_scheduled_job_runs_when_it_is_due_or_forced_and_at_no_other_time() {
    needs_root!();
    let cluster = Cluster::up("cr", 1);
    let image = cluster.lab.image_of_tools();
    let inspect = |name, format| cluster.shoal(&["service", "inspect", "--format", format, name]);
    let create = ["service", "create", "--mode", "global-job", "--name"];
    let often = ["often", "--schedule", "* * * * *", image, "echo", "it is time"];
    cluster.shoal(&[&create[..], &often].concat());

    let file = cluster.lab.dir().join("stack.yml");
    let path = file.display().to_string();
    let deploy = |cron: &str, flags: &[&str]| {
        let labels = format!("{{shoal.schedule: '{cron}', shoal.schedule-timezone: Asia/Tokyo}}");
        let job = format!("deploy: {{mode: replicated-job, labels: {labels}}}");
        let text = format!("services:\n  rare: {{image: '{image}', command: [echo], {job}}}\n");
        std::fs::write(&file, text).unwrap();
        cluster.lab.shoal("n1", &[&["stack", "deploy", "-c", &path, "s"], flags].concat())
    };
    let refusal = format!("{:#}", deploy("0 0 30 2 *", &["--dry-run"]).unwrap_err());
    assert!(refusal.contains("stack.yml:2") && refusal.contains("no date matches"), "{refusal}");
    for cron in ["0 3 29 2 *", "0 3 29 2 *", "0 9 29 2 *"] {
        cluster.must(deploy(cron, &[]));
    }
    cluster.shoal(&["service", "update", "--schedule-overlap", "queue", "s_rare"]);
    let update = ["service", "update", "--detach", "--env-add", "A=1", "s_rare"];
    let output = cluster.lab.command("n1", DOCKER).args(update).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(cluster.shoal(&["service", "ps", "--quiet", "s_rare"]), "");
    let shown = inspect("s_rare", "{{.Spec.Schedule.Overlap}} {{.JobStatus.NextExecution}}");
    assert!(shown.starts_with("queue ") && shown.contains("-02-29T00:00:00Z"), "{shown}");

    cluster.shoal(&["service", "update", "--force", "s_rare"]);
    let listed = cluster.shoal(&["stack", "services", "s"]);
    assert!(listed.contains("(1/1 completed)"), "{listed}");
    assert!(listed.contains("0 9 29 2 * (Asia/Tokyo)   in "), "{listed}");

    cluster.wait("the next full minute", 90, || {
        let logs = cluster.lab.shoal("n1", &["service", "logs", "often"])?;
        ensure!(logs.contains("it is time"), "{logs}");
        Ok(())
    });
    assert_eq!(inspect("s_rare", "{{.JobStatus.JobIteration.Index}}").trim(), "1");
}
