//! `shoal dashboard` in a browser.

use std::time::{Duration, Instant};

use anyhow::ensure;
use serde_json::json;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::CLIENT;
use shoal_tests::lab::asker::Asker;
use shoal_tests::lab::background::Background;
use shoal_tests::needs_root;

use super::browser::Browser;

const MARKUP: &str = "<img src=x onerror=document.title='ran'><b>bold</b>";
/// The codes of these keys in `WebDriver`.
const TAB: char = '\u{e004}';
const ENTER: char = '\u{e007}';

/// The dashboard of `n1` on the client's loopback, as through an SSH tunnel, and its address.
fn serve(cluster: &Cluster) -> (Background, String) {
    let mut shoal = cluster.lab.command("n1", "shoal");
    let dashboard = cluster.must(cluster.lab.background(CLIENT, shoal.arg("dashboard")));
    let url = cluster.must(dashboard.line_with("#token="));
    (dashboard, url)
}

fn sees(
    cluster: &Cluster,
    browser: &Browser<'_>,
    selector: &str,
    holds: impl Fn(&[String]) -> bool,
) {
    cluster.wait(selector, 60, || {
        let texts = browser.texts(selector)?;
        ensure!(holds(&texts), "{texts:?} in {:?}", browser.texts("body")?);
        Ok(())
    });
}

fn containing(text: &str) -> impl Fn(&[String]) -> bool {
    move |texts| texts.iter().any(|it| it.contains(text))
}

#[test]
fn the_page_shows_traffic_a_killed_node_and_markup_as_text() {
    needs_root!();
    let cluster = &Cluster::up_with("db", 1, 2);
    let ((dashboard, url), browser) = (serve(cluster), &cluster.must(Browser::start(&cluster.lab)));
    cluster.must(browser.open(&url));
    sees(cluster, browser, ".empty", containing("No services yet"));

    let label = format!("note={MARKUP}");
    let (image, binary) = cluster.must(cluster.lab.image());
    let script = format!("echo \"{MARKUP}\"; exec sleep 1d");
    let create = ["service", "create", "-q", "--name", "web", "--replicas", "3", "-p", "8080:80"];
    let tools = cluster.lab.image_of_tools();
    cluster.shoal(&[&create[..], &["--label", &label, &image, &binary, "responder"]].concat());
    cluster.shoal(&["service", "create", "-qd", "--name", "talk", tools, "sh", "-c", &script]);
    let hosts = ["n1", "n2"].map(String::from);
    let asker = Asker::start(&cluster.lab, &hosts, 8080, Duration::from_millis(50));
    let rate = |text: &String| text.strip_suffix("/s").and_then(|it| it.parse::<f64>().ok());
    sees(cluster, browser, "td.rate", |it| matches!(it.last().and_then(rate), Some(30.0..50.0)));

    // By keyboard alone: to the filter, past the headings that sort, into the service.
    let visit = |name: &str| {
        cluster.must(browser.press(&format!("/{name}")));
        sees(cluster, browser, "td .name", |it| it == [name]);
        cluster.wait("the link to have the focus", 20, || {
            browser.press(&TAB.to_string())?;
            ensure!(browser.texts("td :focus")? == [name]);
            browser.press(&ENTER.to_string())
        });
        sees(cluster, browser, "h1", |it| it == [name]);
    };
    let is_all_text = || {
        let found = browser
            .evaluate("[document.title, document.querySelectorAll('main :is(img, b)').length]");
        assert_eq!(cluster.must(found), json!(["Shoal", 0]));
    };
    visit("web");
    sees(cluster, browser, "[aria-label=Ingress] .name", |it| {
        it.len() == 2 && !containing("n3")(it)
    });
    sees(cluster, browser, "[aria-label=Tasks] .figure", |it| {
        it.iter().filter_map(rate).filter(|rate| *rate > 3.0).count() == 3
    });
    sees(cluster, browser, "[aria-label='Top clients'] .what", containing("10.88.0.100"));
    sees(cluster, browser, "[aria-label='Top clients'] .caveat", <[String]>::is_empty);
    sees(cluster, browser, ".details dd", containing(MARKUP));
    is_all_text();
    cluster.must(browser.evaluate("location.hash = ''"));
    sees(cluster, browser, "td .name", |it| it.len() == 2);
    visit("talk");
    sees(cluster, browser, ".log", containing(MARKUP));
    is_all_text();
    cluster.must(asker.stop());

    cluster.must(browser.evaluate("location.hash = ''"));
    sees(cluster, browser, ".node:not(.down) .name", |it| it == ["n1", "n2", "n3"]);
    cluster.must(cluster.lab.cut("n3").and_then(|()| cluster.lab.kill_host("n3")));
    sees(cluster, browser, ".node.down .name", |it| it == ["n3"]);
    sees(cluster, browser, ".node:not(.down) .chip.running", |it| {
        it.iter().filter(|name| name.starts_with("web.")).count() == 3
    });
    cluster.must(browser.evaluate("location.hash = 'view=health'"));
    sees(cluster, browser, "[aria-label=Findings] .name", containing("n3"));
    assert_eq!(cluster.must(browser.errors()), json!([]));

    drop(dashboard);
    sees(cluster, browser, "[role=alert]", containing("Disconnected"));
}

/// Whether one of the texts has all of these parts.
fn one_with(parts: &[&str]) -> impl Fn(&[String]) -> bool {
    move |texts| texts.iter().any(|text| parts.iter().all(|part| text.contains(part)))
}

#[test]
fn the_page_shows_who_calls_whom_and_why_calls_are_refused() {
    needs_root!();
    let cluster = &Cluster::up("dy", 1);
    let ((_dashboard, url), browser) =
        (serve(cluster), &cluster.must(Browser::start(&cluster.lab)));
    cluster.must(browser.open(&format!("{url}&view=map")));
    sees(cluster, browser, ".empty", containing("No service has called another"));

    cluster.shoal(&["network", "create", "back"]);
    cluster.responders("db", &["--network=back", "--allow=api:80-81"]);
    let create = |flags: &str, script: &str| {
        let create = format!("service create -qd --network=back {flags}");
        let task = [cluster.lab.image_of_tools(), "sh", "-c", script];
        cluster.shoal(&Vec::from_iter(create.split(' ').chain(task)));
    };
    let calling = |urls: &str| format!("while :; do curl -s -m 1 {urls}; sleep 0.3; done");
    let outside = cluster.lab.addr(CLIENT);
    create("--name=api --egress=none", &calling(&format!("db db:81 {outside}:81")));
    create("--name=web --egress=none --policy-mode=log", &calling(&format!("db {outside}:82")));
    create("--name=idle --replicas=0 --publish=8080:80", "true");

    let (accepted, denied) = (".arrows .arrow:not(.bad, .warn)", ".arrows .bad");
    sees(cluster, browser, accepted, one_with(&["api → db", "80/tcp", "/s"]));
    sees(cluster, browser, denied, one_with(&["web → db", "80/tcp", "denied"]));
    sees(cluster, browser, denied, one_with(&[&format!("api → {outside}"), "81/tcp", "denied"]));
    sees(cluster, browser, ".arrows .warn", one_with(&["web → ", "82/tcp", "logged"]));
    sees(cluster, browser, ".stranger .name", |it| it == [outside.to_string()]);
    sees(cluster, browser, ".calls tr:has(.bad)", one_with(&["webdb80/tcp"]));
    let places = || {
        let boxes = "[...document.querySelectorAll('.box rect')].map((it) => it.outerHTML)";
        cluster.must(browser.evaluate(boxes))
    };
    let before = places();

    // By keyboard alone: to the filter, into the map, into a service.
    cluster.must(browser.press("/db"));
    sees(cluster, browser, ".box .name", |it| it == ["api", "web", "db"]);
    cluster.must(browser.press(&String::from_iter([TAB, TAB, TAB, TAB, ENTER])));
    sees(cluster, browser, "h1", |it| it == ["db"]);
    sees(cluster, browser, "[aria-label=Callers] li", one_with(&["api", "80/tcp"]));
    sees(cluster, browser, "[aria-label='Network policy'] code", |it| it == ["api:80-81"]);
    let refusals = "[aria-label=Refusals] li";
    sees(cluster, browser, refusals, one_with(&["policy", "from web", "80/tcp"]));
    sees(cluster, browser, refusals, one_with(&["closed port", "Overlay port 81/tcp"]));
    let refusals_of_db = cluster.must(browser.texts(refusals));

    cluster.must(browser.evaluate("location.hash = 'service=idle'"));
    sees(cluster, browser, ".empty", containing("No connection was refused in the last"));
    assert!(cluster.ask("n1", 8080, 1)[0].is_err());
    let client = format!("from {outside}");
    sees(cluster, browser, refusals, one_with(&["no task", "Published port 8080/tcp", &client]));

    // A call that has become allowed is no longer marked, and nothing has moved meanwhile.
    cluster.must(browser.evaluate("location.hash = 'view=map'"));
    cluster.shoal(&["service", "update", "--quiet", "--allow-add=web:80", "db"]);
    sees(cluster, browser, accepted, one_with(&["web → db", "/s"]));
    assert_eq!(places(), before);

    cluster.must(browser.resize(500));
    let fits = "[innerWidth, document.documentElement.scrollWidth <= innerWidth]";
    cluster.wait("the page to fit a narrow window", 10, || {
        let found = browser.evaluate(fits)?;
        ensure!(found == json!([500, true]), "{found}");
        Ok(())
    });
    assert_eq!(cluster.must(browser.errors()), json!([]));
    assert_eq!(refusals_of_db.len(), 2, "a denial is also a closed port: {refusals_of_db:?}");
}

#[test]
fn the_page_shows_why_a_service_crashes_also_in_a_new_tab() {
    needs_root!();
    let cluster = &Cluster::up("dc", 1);
    let ((_dashboard, url), browser) =
        (serve(cluster), &cluster.must(Browser::start(&cluster.lab)));
    let create = ["service", "create", "-qd", "--name", "crash", "--restart-delay", "1s"];
    let task = [cluster.lab.image_of_tools(), "sh", "-c", "echo no database; exit 3"];
    cluster.shoal(&[&create[..], &task].concat());
    cluster.must(browser.open(&url));
    sees(cluster, browser, "td .name", |it| it == ["crash"]);
    let link = cluster.must(browser.evaluate("document.querySelector('td .name').href"));

    cluster.must(browser.press("/absent"));
    sees(cluster, browser, ".empty", containing("No service matches"));
    cluster.must(browser.evaluate("document.querySelector('nav a').click()"));
    sees(cluster, browser, "td .name", |it| it == ["crash"]);
    assert_eq!(cluster.must(browser.evaluate("document.getElementById('filter').value")), "");

    cluster.must(browser.open_in_new_tab(link.as_str().unwrap()));
    sees(cluster, browser, "[aria-label='Failed tasks'] li", |it| {
        it.len() == 1 && ["on n1", " times)", "(3)"].iter().all(|part| it[0].contains(part))
    });
    sees(cluster, browser, ".log", containing("crash.1 (failed)no database"));
    cluster.must(browser.evaluate("location.hash = 'view=health'"));
    sees(cluster, browser, "[aria-label=Findings] li", containing("errorcrash"));
    cluster.must(browser.evaluate("location.hash = 'view=events'"));
    sees(cluster, browser, "[aria-label=Events] li", |it| {
        it.iter().filter(|row| row.contains("task fail")).count() == 1
            && containing("service create")(it)
    });
    assert_eq!(cluster.must(browser.errors()), json!([]));
}

#[test]
fn the_page_shows_the_state_of_each_wireguard_peer() {
    needs_root!();
    let mut cluster = Cluster::hosts("dw", 3);
    cluster.lab.set("SHOAL_WIREGUARD", "userspace");
    let cluster = &cluster;
    cluster.must(cluster.lab.form_with(1, 2));
    cluster.shoal(&["update", "--encrypt", "all"]);
    let ((_dashboard, url), browser) =
        (serve(cluster), &cluster.must(Browser::start(&cluster.lab)));
    cluster.must(browser.open(&url));
    sees(cluster, browser, ".empty", containing("No services yet"));
    cluster.must(browser.evaluate("location.hash = 'view=health'"));
    sees(cluster, browser, ".empty", containing("All traffic between nodes is encrypted."));
    let shows = |peer: &str, parts: &[&str]| {
        sees(cluster, browser, "[aria-label^=WireGuard] li", |rows| {
            let row = rows.iter().find(|row| row.contains(peer));
            row.is_some_and(|row| parts.iter().all(|part| row.to_lowercase().contains(part)))
        });
    };
    shows("n3", &["connected", "10.88.0.3:2377", "last handshake"]);
    cluster.must(cluster.lab.cut("n3"));
    shows("n3", &["silent", "udp port is blocked"]);
    shows("n2", &["connected"]);
    assert_eq!(cluster.must(browser.errors()), json!([]));
}

#[test]
fn the_page_opens_within_two_seconds_with_100_000_tasks() {
    needs_root!();
    let cluster = &Cluster::up("dl", 1);
    // Chromium keeps a CPU busy for seconds after its start. A user's browser is already running.
    let browser = &cluster.must(Browser::start(&cluster.lab));
    for service in 0..10 {
        let name = format!("--name=waits-{service}");
        let flags = [&name, "--replicas=10000", "--constraint=node.labels.absent==true"];
        cluster.shoal(&[&["service", "create", "-qd"], &flags[..], &["rootfs:/", "true"]].concat());
    }
    cluster.wait("all tasks to exist", 180, || {
        let metrics = cluster.lab.shoal("n1", &["metrics"])?;
        ensure!(metrics.contains("shoal_tasks{state=\"pending\"} 100000"), "they do not");
        Ok(())
    });
    let (_dashboard, url) = serve(cluster);
    // Chromium starts its network stack and a renderer with the first request.
    cluster.must(browser.open(&url.replace('#', "icon.svg#")));
    let begun = Instant::now();
    cluster.must(browser.open(&url));
    sees(cluster, browser, "td .name", |it| it.len() == 10);
    let overview = begun.elapsed();
    cluster.must(browser.evaluate("document.querySelector('td .name').click()"));
    sees(cluster, browser, ".pager", containing("1–25 of 10,000"));
    let times = [overview, begun.elapsed() - overview];
    println!("the overview and a service open in {times:.2?}");
    assert!(times.iter().all(|time| *time < Duration::from_secs(2)), "{times:?}");
}
