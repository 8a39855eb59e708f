//! A stock engine's swarm moves to Shoal by `shoal migrate`, with its secrets and without a word
//! that its user must add. Each spec is the same afterwards, but for the fields that a note names.

mod specs;

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::checked;
use shoal_tests::lab::engine::{IMAGE, STOCK};
use shoal_tests::needs_root;

use super::stock::STACK;
use super::{image, load};

/// What the swarm of `n2` is told, `STACK` being a file.
const BEFORE: &str = "
docker swarm init --advertise-addr $ADDR
docker node update --label-add 'disk=very fast' n2
docker network create --driver overlay --subnet 10.77.0.0/24 back
printf hidden | docker secret create key -
printf hello | docker config create motd -
docker service create --quiet --name onhost --network host --update-monitor 1s $IMAGE sleep 1000
docker network create --driver overlay --attachable --label com.docker.stack.namespace=shop public
docker service create --quiet --name proxy --network public --update-monitor 1s $IMAGE sleep 1000
docker service create --quiet --name solo --network back --secret key \
    --config source=motd,target=/etc/motd --env 'PRICE=$5' --publish 8080:80 --update-monitor 1s \
    $IMAGE sh -c 'cat /run/secrets/key /etc/motd; echo \" $PRICE\"; exec httpd -f -p 80'
docker stack deploy --compose-file $STACK shop
while ! docker service ls --filter name=shop --format '{{.Replicas}}' | grep -q 2/2; do sleep .1; done
";

/// Services that set every field that Docker's command has a flag for. None has to run.
const FLAGS: &str = r#"
docker network create --driver overlay --subnet 10.78.0.0/24 --gateway 10.78.0.9 --internal \
    --ip-range 10.78.0.0/25 --aux-address spare=10.78.0.200 --label 'note=a $b' \
    --opt com.docker.network.driver.mtu=1400 inner
printf '{{.Task.Slot}}' | docker config create --template-driver golang --label a=b slot -
docker service create --detach --name full --replicas 0 --label 'for=$USER' --label empty \
    --container-label 'lines=a
b' --entrypoint 'sh -c' --env 'B=${B:-x}' --env HOME= --env A=1 --hostname 'h{{.Task.Slot}}' \
    --workdir /tmp --user 33:34 --group 35 --init=false --tty --read-only --stop-signal SIGINT \
    --stop-grace-period 1500ms --health-cmd 'test -e /$X' --health-interval 7s --health-retries 4 \
    --health-timeout 2s --health-start-period 1m --host db:10.1.1.1 --host six:fd00::1 \
    --dns 10.1.1.2 --dns-search example.org --dns-option ndots:2 --sysctl net.core.somaxconn=99 \
    --cap-add NET_ADMIN --cap-drop CHOWN --ulimit core=0 --ulimit nofile=100:200 \
    --mount type=bind,src=/srv,dst=/b,ro,bind-propagation=rslave,bind-nonrecursive \
    --mount type=volume,src=data,dst=/v,volume-nocopy,volume-label=a=b,volume-driver=local,volume-opt=type=tmpfs \
    --mount type=volume,dst=/a --mount type=tmpfs,dst=/t,tmpfs-size=1m,tmpfs-mode=1770 \
    --secret source=key,target=tls/key,uid=33,gid=34,mode=0400 --config source=slot,mode=0 \
    --limit-cpu 0.5 --limit-memory 64m --limit-pids 50 --reserve-cpu 0.25 --reserve-memory 32m \
    --generic-resource gpu=2 --restart-condition on-failure --restart-delay 0s \
    --restart-max-attempts 3 --restart-window 2m --constraint node.role==manager \
    --placement-pref spread=node.labels.disk --replicas-max-per-node 2 \
    --network name=back,alias=all --network inner --log-driver local --log-opt max-size=1m \
    --update-parallelism 0 --update-delay 3s --update-failure-action rollback --update-monitor 1s \
    --update-max-failure-ratio 0.25 --update-order start-first --rollback-parallelism 2 \
    --rollback-delay 4s --rollback-failure-action continue --rollback-monitor 2s \
    --rollback-max-failure-ratio 0.5 --rollback-order start-first \
    --publish 8082:80 --publish published=8053,target=53,protocol=udp,mode=host \
    $IMAGE@sha256:$(printf %064d 1) 'echo $1' '' -x
docker service create --detach --name each --mode global --endpoint-mode dnsrr --no-healthcheck \
    --update-monitor 1s $IMAGE sleep 1000
docker service create --detach --name job --mode replicated-job --replicas 3 --max-concurrent 2 \
    $IMAGE true
docker service create --detach --name once --mode global-job $IMAGE true
docker service create --detach --name pinned --update-monitor 1s \
    --constraint node.id==$(docker node inspect --format '{{.ID}}' self) $IMAGE sleep 1000
"#;

/// A script on a host, in a directory.
fn run(
    cluster: &Cluster,
    host: &str,
    docker: &Path,
    directory: &Path,
    script: &str,
) -> Result<String> {
    let mut shell = cluster.lab.command(host, "sh");
    shell.env("DOCKER_HOST", format!("unix://{}", docker.display())).current_dir(directory);
    shell.env("ADDR", cluster.lab.addr(host).to_string()).env("IMAGE", IMAGE);
    shell.env("STACK", cluster.lab.dir().join("stack.yml"));
    checked(script, &cluster.lab.output(host, shell.args(["-e", "-c", script]))?)
}

#[test]
fn a_stock_swarm_is_made_anew_by_what_migrate_writes() {
    needs_root!();
    let cluster = Cluster::hosts("em", 2);
    let dir = cluster.lab.dir().to_owned();
    fs::write(dir.join("stack.yml"), STACK).unwrap();
    cluster.must(cluster.lab.start_engine("n2", &STOCK));
    load(&cluster, "n2");
    let engine = cluster.lab.engine_socket("n2");
    cluster.must(run(&cluster, "n2", &engine, &dir, BEFORE));
    cluster.must(run(&cluster, "n2", &engine, &dir, FLAGS));
    cluster.must(specs::create_unsupported(&engine));

    cluster.must(cluster.lab.form_among(&["n1".to_owned()], 1));
    image(&cluster, "n1");
    let directory = dir.join("moved");
    let [from, to] = [&engine, &directory].map(|path| path.display().to_string());
    let said = cluster.shoal(&["migrate", "--docker-socket", &from, &to]);
    assert!(said.starts_with("10 services were exported to "), "{said}");
    let again = cluster.lab.shoal("n1", &["migrate", "--docker-socket", &from, &to]);
    assert!(again.unwrap_err().to_string().contains("already exists"));

    let script = fs::read_to_string(directory.join("commands.sh")).unwrap();
    // The stock ingress network needs no note, and nothing is refused.
    assert!(!script.contains("ingress") && !script.contains("before you run"), "{script}");
    assert!(script.contains("replace it with node.hostname==n2 in others.yml"), "{script}");
    let api = cluster.lab.api_socket("n1");
    let commands = || run(&cluster, "n1", &api, &directory, "sh commands.sh 2>&1");
    let refusal = run(&cluster, "n1", &api, &directory, "! sh commands.sh 2>&1");
    assert!(cluster.must(refusal).contains("missing or empty: ./secrets/key\n"));
    assert_eq!(cluster.shoal(&["config", "ls", "--quiet"]), "");
    let secrets = directory.join("secrets");
    for line in script.lines().filter_map(|line| line.strip_prefix("#   n2: ")) {
        cluster.must(run(&cluster, "n2", &engine, &secrets, line));
    }
    // No node meets the constraint of `pinned`, whose stack comes first.
    cluster.must(commands());
    cluster.must(specs::compare(&engine, &api, &script));
    let again = cluster.must(commands());
    for object in ["secret key", "config motd", "network back"] {
        assert!(again.contains(&format!("{object} already exists: skipped\n")), "{again}");
    }
    assert!(!again.contains("Creating"), "{again}");
    let updated = again.lines().filter_map(|line| line.strip_prefix("Updating service "));
    let updated: Vec<_> = updated.filter_map(|rest| rest.split(' ').next()).collect();
    assert_eq!(updated, ["others_job", "others_once"], "only jobs run again");

    let columns = ["service", "ls", "--format", "{{.Name}} {{.Replicas}} {{.Ports}}"];
    let expected = "others_each 1/1 \nothers_full 0/0 (max 2 per node) *:8082->80/tcp\n\
                    others_job 0/2 (3/3 completed) \nothers_odd 0/0 *:8083->80/tcp\n\
                    others_once 0/0 (1/1 completed) \nothers_onhost 1/1 \nothers_pinned 0/1 \n\
                    others_proxy 1/1 \nothers_solo 1/1 *:8080->80/tcp\nshop_web 2/2 *:8081->80/tcp\n";
    cluster.wait("the tasks", 60, || {
        let listed = cluster.lab.shoal("n1", &columns)?;
        ensure!(listed == expected, "{listed}");
        Ok(())
    });
    let attached = ["service", "inspect", "--format"];
    let attached = [&attached[..], &["{{json .Spec.TaskTemplate.Networks}}", "others_onhost"]];
    assert!(cluster.shoal(&attached.concat()).contains("\"host\""));
    let attachable = ["network", "inspect", "--format", "{{.Attachable}}", "public"];
    assert_eq!(cluster.shoal(&attachable), "true\n");
    cluster.wait("what the task reads", 10, || {
        let output = cluster.lab.shoal("n1", &["service", "logs", "--raw", "others_solo"])?;
        ensure!(output == "hiddenhello $5\n", "{output}");
        Ok(())
    });
}
