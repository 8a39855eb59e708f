//! The manual's commands, run as they stand.
//!
//! The [blocks](page) of each page run in order on a fresh cluster, and must print the outputs that
//! the page shows. With `SHOAL_BLESS=1`, empty output blocks are filled.
//!
//! The image `nginx` comes from a mirror on the client's host, which has a stand-in for the public
//! one.

mod page;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde_json::json;
use shoal_tests::cluster::Cluster;
use shoal_tests::images::{Registry, saved};
use shoal_tests::lab::CLIENT;
use shoal_tests::lab::underlay::Underlay;
use shoal_tests::{needs_root, root};

use self::page::{Block, blocks, fill, unprinted};
use crate::images::registry;

/// Gives hosts without daemons a mirror that has `nginx`, if the commands of `text` name it.
fn mirror_for(cluster: &mut Cluster, text: &str) -> Option<Registry> {
    let commands: String = blocks(text).into_iter().map(|block| block.commands).collect();
    if !commands.contains("nginx") {
        return None;
    }
    let mirror = registry(cluster, 5000, false);
    let config = json!({
        "Cmd": ["nginx", "-g", "daemon off;"],
        "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
        "ExposedPorts": { "80/tcp": {} },
        "StopSignal": "SIGQUIT",
    });
    // At the start of a line, `curl` runs on the host.
    let with_curl = commands.lines().any(|line| line.find("curl").is_some_and(|at| at > 0));
    let layer = cluster.must(cluster.lab.nginx_layer(with_curl));
    let archive = cluster.lab.dir().join("nginx-image.tar");
    fs::write(&archive, saved("nginx:latest", &config, &[layer])).expect("the lab's directory");
    // With its digest, the layer stays uncompressed: a debug build takes seconds to inflate it.
    let copy = "skopeo --insecure-policy copy --quiet --dest-tls-verify=false --preserve-digests";
    let (from, to) = (archive.display(), mirror.name("library/nginx:latest"));
    cluster.must(cluster.lab.sh(CLIENT, &format!("{copy} 'docker-archive:{from}' docker://{to}")));
    let (address, url) = (mirror.addr.to_string(), format!("http://{}", mirror.addr));
    cluster.lab.set("SHOAL_REGISTRY_MIRRORS", &url);
    // A daemon looks up the public registry's name even if its mirror responds. This keeps the C
    // library from sending the query to this machine's DNS server.
    cluster.lab.set("RES_OPTIONS", "attempts:0");
    if cluster.lab.has_engines() {
        // An engine pulls by itself, and the lab keeps one that already runs.
        let options =
            ["--live-restore", "--insecure-registry", &address, "--registry-mirror", &url];
        let cluster = &*cluster;
        std::thread::scope(|scope| {
            for host in cluster.lab.nodes() {
                scope.spawn(move || cluster.must(cluster.lab.start_engine(&host, &options)));
            }
        });
    }
    Some(mirror)
}

/// Runs a page; without blocks there would be nothing to check.
fn follow(letter: &str, page: &str) {
    follow_and_expect(letter, &[], page);
}

/// Runs a page whose commands must print each of `expected`.
fn follow_and_expect(letter: &str, expected: &[&str], page: &str) {
    needs_root!();
    let text = fs::read_to_string(root().join("docs").join(page)).expect("the page is there");
    let mut cluster = Cluster::hosts(letter, 3);
    let _mirror = mirror_for(&mut cluster, &text);
    cluster.lab.set("SHOAL_WIREGUARD", "userspace");
    cluster.must(cluster.lab.form());
    let printed = run(&cluster, page, &text);
    for part in expected {
        assert!(printed.contains(part), "docs/{page} did not print {part:?}:\n{printed}");
    }
}

/// Gives what the commands printed. They have a worker's token in `$TOKEN` once there is a cluster.
fn run(cluster: &Cluster, page: &str, text: &str) -> String {
    let blocks = blocks(text);
    assert!(!blocks.is_empty(), "{page} has no commands");
    let (mut printed, mut untrue) = (String::new(), Vec::new());
    for Block { line, host, commands, output: shown } in blocks {
        let mut shell = cluster.lab.command(&host, "sh");
        if commands.contains("$TOKEN") {
            shell.env("TOKEN", cluster.must(cluster.lab.token("worker")));
        }
        let output = cluster.must(cluster.lab.output(&host, shell.args(["-e", "-c", &commands])));
        let [out, err] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        assert!(
            output.status.success(),
            "docs/{page}:{line}: {}\n{commands}{out}{err}",
            output.status
        );
        assert!(
            !err.contains("could not be accessed on a registry"),
            "docs/{page}:{line}: the mirror lacks an image\n{commands}{err}"
        );
        printed += &out;
        let Some(shown) = shown else { continue };
        let state = cluster.lab.host_dir(&host).join("state");
        let out = out.replace(&*state.to_string_lossy(), "/var/lib/shoal");
        if shown.is_empty() && std::env::var_os("SHOAL_BLESS").is_some() {
            let path = root().join("docs").join(page);
            let text = fs::read_to_string(&path).expect("the page is there");
            fs::write(path, fill(&text, if out.is_empty() { "nothing" } else { &out })).unwrap();
        } else if let lines @ [_, ..] = &unprinted(&shown, &out)[..] {
            untrue.push(format!("docs/{page}:{line} shows\n{}\nbut got\n{out}", lines.join("\n")));
        } else if shown.is_empty() {
            untrue.push(format!("docs/{page}:{line} has an empty output: SHOAL_BLESS=1 fills it"));
        }
    }
    assert!(untrue.is_empty(), "{}", untrue.join("\n"));
    printed
}

#[test]
fn the_readme_works_as_it_stands() {
    follow_and_expect("mx", &["Welcome to nginx!"], "../README.md");
}

#[test]
fn the_tutorial_works_as_it_stands() {
    needs_root!();
    let text = fs::read_to_string(root().join("docs").join("tutorial.md")).unwrap();
    let mut cluster = Cluster::hosts("mt", 3);
    let _mirror = mirror_for(&mut cluster, &text);
    cluster.lab.nodes().iter().for_each(|host| cluster.must(cluster.lab.start(host)));
    run(&cluster, "tutorial.md", &text);
}

#[test]
fn services_run_as_their_page_says() {
    follow_and_expect("ms", &["(4/4 completed)   nginx:latest"], "services.md");
}

#[test]
fn volumes_are_as_their_page_says() {
    follow_and_expect("mv", &["in use", "/volumes/data/_data"], "volumes.md");
}

#[test]
fn stateful_services_are_as_their_page_says() {
    follow_and_expect("mb", &["bound to db", "volume empty data"], "stateful.md");
}

#[test]
fn ports_are_published_as_their_page_says() {
    follow("mp", "networking.md");
}

#[test]
fn networks_are_as_their_page_says() {
    follow("mn", "networks.md");
}

#[test]
fn subnets_are_chosen_as_their_page_says() {
    follow("msn", "subnets.md");
}

#[test]
fn a_clustered_service_waits_for_its_members_as_its_page_says() {
    follow_and_expect("mcs", &["(1 stopped)", "update waits for members"], "clustered-services.md");
}

#[test]
fn uplinks_are_as_their_page_says() {
    follow("mup", "uplinks.md");
}

#[test]
fn the_tunnel_is_bypassed_as_its_page_says() {
    follow("mtb", "tunnel-bypass.md");
}

#[test]
fn floating_ips_are_as_their_page_says() {
    follow_and_expect("mfl", &["announced", "kernel table 2377"], "floating-ips.md");
}

#[test]
fn a_cloud_balancer_is_prepared_as_its_page_says() {
    follow("mcl", "cloud-load-balancers.md");
}

#[test]
fn load_is_balanced_as_its_page_says() {
    follow_and_expect("mlb", &["(canary)"], "load-balancing.md");
}

#[test]
fn a_task_is_checked_and_drained_as_its_page_says() {
    follow_and_expect("mrd", &["(drained)"], "readiness.md");
}

#[test]
fn haproxy_and_keepalived_are_replaced_as_their_page_says() {
    needs_root!();
    let text = fs::read_to_string(root().join("docs").join("external-backends.md")).unwrap();
    let mut cluster = Cluster::hosts("mex", 5);
    let _mirror = mirror_for(&mut cluster, &text);
    let (lab, dir) = (&cluster.lab, cluster.lab.dir().display());
    let request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=shop.example.com";
    cluster.must(lab.sh("n3", &format!("{request} -keyout {dir}/key.pem -out {dir}/cert.pem")));
    let tls = format!("ssl_certificate {dir}/cert.pem; ssl_certificate_key {dir}/key.pem;");
    let _servers =
        [("n3", ""), ("n4", "return 503;"), ("n5", "return 503;")].map(|(host, role)| {
            let ports = [(8080, "", ""), (8443, "ssl", &*tls), (8008, "", role), (5432, "", "")];
            ports.map(|(port, listen, server)| {
                cluster.must(lab.nginx_with(host, port, listen, server))
            })
        });
    ["n1", "n2"].iter().for_each(|host| cluster.must(cluster.lab.start(host)));
    let printed = run(&cluster, "external-backends.md", &text);
    for part in [r#"{"task":"n"#, "(3/3 external)", "(drained)"] {
        assert!(printed.contains(part), "it did not print {part:?}:\n{printed}");
    }
}

#[test]
fn clients_are_filtered_as_their_page_says() {
    follow_and_expect("mfi", &["no answer", "2001:db8:bad::/48"], "filtering.md");
}

#[test]
fn a_stack_is_closed_as_the_page_on_policies_says() {
    follow_and_expect("mpo", &["shoal.allow: \"web:80\"", "exit code 7"], "policy.md");
}

#[test]
fn traffic_is_encrypted_as_its_page_says() {
    follow_and_expect("men", &["n2: connected", "encrypts all traffic"], "encryption.md");
}

#[test]
fn clusters_form_on_other_networks_as_their_page_says() {
    needs_root!();
    let text = fs::read_to_string(root().join("docs").join("underlays.md")).unwrap();
    let sections: Vec<&str> = text.split("\n## ").filter(|it| !blocks(it).is_empty()).collect();
    let underlays = [Underlay::Vpn, Underlay::Nat, Underlay::Ipv6Only, Underlay::Lan];
    assert_eq!(sections.len(), underlays.len());
    for (section, underlay) in sections.into_iter().zip(underlays) {
        let mut cluster = Cluster::hosts_on("mu", 2, underlay);
        let _mirror = mirror_for(&mut cluster, section);
        ["n1", "n2"].iter().for_each(|host| cluster.must(cluster.lab.start(host)));
        run(&cluster, "underlays.md", section);
    }
}

#[test]
fn a_cluster_is_measured_as_its_page_says() {
    follow_and_expect("mbe", &["mesh via"], "benchmarking.md");
}

#[test]
fn images_are_as_their_page_says() {
    follow("mi", "images.md");
}

#[test]
fn secrets_are_as_their_page_says() {
    follow("me", "secrets.md");
}

#[test]
fn stacks_are_as_their_page_says() {
    follow("mk", "stacks.md");
}

#[test]
fn a_cluster_is_run_as_its_page_says() {
    follow("mo", "operations.md");
}

#[test]
fn failures_are_met_as_their_page_says() {
    follow("mf", "failures.md");
}

#[test]
fn a_cluster_is_watched_as_its_page_says() {
    follow("mm", "monitoring.md");
}

#[test]
fn troubles_are_found_as_their_page_says() {
    follow_and_expect("mr", &["10.88.0.100 - - ", "\"GET / HTTP/1.1\" 200"], "troubleshooting.md");
}

#[test]
fn commands_of_swarm_work_as_their_page_says() {
    follow("mw", "swarm.md");
}

#[test]
fn security_is_as_its_page_says() {
    // The page runs `shoal` as nobody, from where it was built.
    let is_closed =
        |directory: &&Path| fs::metadata(directory).is_ok_and(|it| it.mode() & 0o001 == 0);
    if let Some(directory) = root().ancestors().find(is_closed) {
        return eprintln!("SKIPPED: other users cannot enter {}", directory.display());
    }
    follow("my", "security.md");
}

#[test]
fn an_upgrade_is_prepared_as_its_page_says() {
    follow("mu", "upgrade.md");
}

#[test]
fn every_page_with_commands_is_followed() {
    let tests = include_str!("mod.rs");
    let pages = fs::read_dir(root().join("docs")).expect("the manual is there");
    for path in pages.map(|page| page.expect("it can be listed").path()) {
        let is_page = path.extension().is_some_and(|extension| extension == "md");
        if !is_page || blocks(&fs::read_to_string(&path).expect("it is text")).is_empty() {
            continue;
        }
        let name = PathBuf::from(path.file_name().expect("a file")).display().to_string();
        assert!(tests.contains(&format!("\"{name}\")")), "no test follows docs/{name}");
    }
}
