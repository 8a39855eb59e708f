//! Standalone containers with an overlay network, local networks and published ports.

use shoal_tests::cluster::Cluster;
use shoal_tests::lab::CLIENT;
use shoal_tests::lab::engine::{IMAGE, STOCK};
use shoal_tests::lab::roots::BINARY;
use shoal_tests::needs_root;

const PROJECT: &str = "
name: shop
x-server: &server {image: $IMAGE, command: $BINARY responder, stop_signal: SIGKILL}
services:
  app: {<<: *server, container_name: app, ports: ['8081:80'], networks: [default, extra, shared]}
  db: {<<: *server, container_name: db, networks: [default, extra]}
  bare: {<<: *server, container_name: bare, ports: ['8082:80'], networks: [shared]}
networks: {extra: {}, shared: {external: true}}
";
const BY_COMPOSE: &str = r#"
    echo "$PROJECT" >compose.yml
    docker-compose up --detach
    before=$(docker ps -q)
    docker-compose up --detach
    test "$(docker ps -q)" = "$before"
"#;
const BY_HAND: &str = "
    docker network create shop_default
    run() { docker run -d --name $* $IMAGE $BINARY responder; }
    run db --network shop_default
    run app --network shared -p 8081:80
    run bare --network shared -p 8082:80
    for verb in connect disconnect connect; do docker network $verb shop_default app; done
    fails recreate docker network disconnect bridge app
    shoal network create --attachable --internal closed
    fails 'cannot be published' run isolated --network closed -p 8083:80
";
const REACH: &str = r#"
    get() { soon docker exec "$1" /bin/wget -qO- "http://$2/"; }
    get app db; get db app; get app web; get bare web; get bare app; get web.1 app
    prints "shared shop_default" \
        docker inspect -f '{{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}' app
"#;

#[test]
fn a_compose_project_has_ports_and_a_default_network_beside_an_overlay() {
    needs_root!();
    check("ec", true);
}

pub fn check(letter: &str, uses_compose: bool) {
    let cluster = Cluster::hosts(letter, 2);
    let lab = &cluster.lab;
    cluster.must(lab.start_engine("n1", &STOCK).and_then(|()| lab.import_image("n1")));
    cluster.must(lab.start_engine("n2", &[]).and_then(|()| lab.import_image("n2")));
    // The host's firewall must let the engine's bridges forward.
    cluster.must(lab.accept("forward", "meta l4proto tcp"));
    cluster.must(lab.form_with(1, 1));
    let variables = [("IMAGE", IMAGE), ("BINARY", BINARY), ("PROJECT", PROJECT)];
    let run = |script| cluster.script("n1", &variables, script);
    run("shoal network create --attachable shared
         shoal service create -q --update-monitor 0s --name web --network shared \
             --constraint node.hostname==n2 $IMAGE $BINARY responder");
    run(if uses_compose { BY_COMPOSE } else { BY_HAND });
    let all_serve = || {
        run(REACH);
        cluster.script(
            CLIENT,
            &[],
            "for port in 8081 8082; do soon curl -fm2 10.88.0.1:$port; done",
        );
    };
    all_serve();
    cluster.must(lab.kill("n1").and_then(|()| lab.start("n1")));
    run("docker restart -t 0 bare");
    all_serve();
}
