//! The files of `/etc` that are made for a task: who it is, whom it knows, whom it asks.

use std::fmt::Write as _;
use std::fs;
use std::io;
use std::path::Path;

use shoal_api::{ContainerSpec, DnsConfig, Task};
use shoal_dns::host_dns::{self, HostDns};
use shoal_dns::resolver;

use super::host_gateway;
use super::is_on_host;
pub(crate) use crate::host_servers::RESOLV_CONF;
use crate::host_servers::Reach;

pub(crate) const HOSTS: &str = "hosts";
pub(crate) const HOSTNAME: &str = "hostname";

/// Docker's first lines.
const LOCALHOST: &str = "127.0.0.1\tlocalhost\n\
    ::1\tlocalhost ip6-localhost ip6-loopback\n\
    fe00::\tip6-localnet\n\
    ff00::\tip6-mcastprefix\n\
    ff02::1\tip6-allnodes\n\
    ff02::2\tip6-allrouters\n";

/// Names of the files, which take the places of the image's own.
pub(crate) fn names() -> Vec<String> {
    [HOSTS, HOSTNAME, RESOLV_CONF].map(str::to_owned).to_vec()
}

/// Writes the files into the task's directory.
///
/// * `hostname` - the task's own.
pub(crate) fn write(
    dir: &Path,
    task: &Task,
    container: &ContainerSpec,
    hostname: &str,
) -> io::Result<()> {
    let begin =
        if is_on_host(task) { host_dns::text_of("/etc/hosts") } else { LOCALHOST.to_owned() };
    fs::write(dir.join(HOSTS), hosts(begin, task, container, hostname))?;
    fs::write(dir.join(HOSTNAME), format!("{hostname}\n"))?;
    let dns = container.dns.clone().unwrap_or_default();
    let text = if has_names(task) {
        resolv_conf(&through_resolver(dns, HostDns::read()))
    } else if !is_on_host(task) && resolver::is_needed(task) {
        let nameservers = vec![resolver::ADDRESS.to_string()];
        resolv_conf(&as_host(DnsConfig { nameservers, ..dns }, HostDns::read()))
    } else {
        let reach = if is_on_host(task) { Reach::All } else { Reach::Routed };
        let follows_host = dns.nameservers.is_empty();
        let text = resolv_conf(&as_host(dns, reach.read()));
        if follows_host {
            fs::write(reach.copy_in(dir), &text)?;
        }
        text
    };
    fs::write(dir.join(RESOLV_CONF), text)
}

/// Whether names of other tasks are known on one of the task's networks.
fn has_names(task: &Task) -> bool {
    task.attachments.iter().any(|attachment| attachment.vni != 0)
}

/// What a task with a name server of its own is told: what the spec says of search and options,
/// else what the host does, and names of services are looked for as they are, without a domain.
fn through_resolver(dns: DnsConfig, host: HostDns) -> DnsConfig {
    let nameservers = vec![resolver::ADDRESS.to_string()];
    let mut dns = as_host(DnsConfig { nameservers, ..dns }, host);
    if !dns.options.iter().any(|option| option.starts_with("ndots:")) {
        dns.options.push("ndots:0".into());
    }
    dns
}

/// Where the spec says nothing, what the host does.
fn as_host(dns: DnsConfig, host: HostDns) -> DnsConfig {
    let or = |wish: Vec<String>, host| if wish.is_empty() { host } else { wish };
    let servers = host.servers.iter().map(host_dns::shown);
    DnsConfig {
        nameservers: or(dns.nameservers, servers.collect()),
        search: or(dns.search, host.search),
        options: or(dns.options, host.options),
    }
}

/// What each has, then the spec's lines, then the task's own addresses.
fn hosts(begin: String, task: &Task, container: &ContainerSpec, hostname: &str) -> String {
    let mut text = begin;
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    for line in &container.hosts {
        let (address, names) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let address = match address {
            shoal_api::HOST_GATEWAY => host_gateway::address(is_on_host(task)).to_string(),
            address => address.to_owned(),
        };
        writeln!(text, "{address}\t{}", names.trim()).expect("a string takes all");
    }
    // Programs advertise these addresses, and no task reaches another on the ingress network.
    let reached = task.attachments.iter().filter(|it| it.vni != 0 || !has_names(task));
    // Only an overlay has IPv6 because the user asked for it. A server that binds its hostname
    // would take that address, and refuse IPv4 clients.
    let own = reached.flat_map(|it| [Some(&it.address), (it.vni != 0).then_some(&it.address6)]);
    for address in own.flatten().filter(|address| !address.is_empty()) {
        let address = address.split('/').next().unwrap_or_default();
        writeln!(text, "{address}\t{hostname}").expect("a string takes all");
    }
    text
}

fn resolv_conf(dns: &DnsConfig) -> String {
    let mut text = String::new();
    let mut line = |word: &str, rest: &str| {
        writeln!(text, "{word} {rest}").expect("a string takes all");
    };
    for server in &dns.nameservers {
        line("nameserver", server);
    }
    // A lone dot means no search at all, as in Docker.
    if !dns.search.is_empty() && dns.search != ["."] {
        line("search", &dns.search.join(" "));
    }
    if !dns.options.is_empty() {
        line("options", &dns.options.join(" "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::Attachment;

    #[test]
    fn hosts_has_localhost_the_specs_lines_and_the_task_itself() {
        let attachment = Attachment {
            address: "10.0.0.5/24".into(),
            address6: "fd00::a00:5/64".into(),
            ..Attachment::default()
        };
        let task = Task { attachments: vec![attachment], ..Task::default() };
        let hosts_lines = vec!["192.0.2.7 db db.local".to_owned()];
        let container = ContainerSpec { hosts: hosts_lines, ..ContainerSpec::default() };
        let text = hosts(LOCALHOST.to_owned(), &task, &container, "web-1");
        assert!(text.starts_with("127.0.0.1\tlocalhost\n::1\tlocalhost "));
        assert!(text.ends_with("\n192.0.2.7\tdb db.local\n10.0.0.5\tweb-1\n"), "{text}");
        let mut on_overlay = task;
        on_overlay.attachments[0].vni = 4096;
        let text = hosts(String::new(), &on_overlay, &ContainerSpec::default(), "web-1");
        assert_eq!(text, "10.0.0.5\tweb-1\nfd00::a00:5\tweb-1\n");
    }

    #[test]
    fn a_task_on_overlay_networks_is_not_named_by_its_ingress_address() {
        let on = |vni, address: &str| Attachment { vni, address: address.into(), ..<_>::default() };
        let attachments =
            vec![on(0, "10.0.0.5/24"), on(4096, "10.0.1.5/24"), on(4097, "10.0.2.5/24")];
        let task = Task { attachments, ..Task::default() };
        let text = hosts(String::new(), &task, &ContainerSpec::default(), "web-1");
        assert_eq!(text, "10.0.1.5\tweb-1\n10.0.2.5\tweb-1\n");
    }

    #[test]
    fn the_resolver_file_says_what_the_spec_does_and_else_the_host() {
        let words = |words: &[&str]| words.iter().map(|&word| word.to_owned()).collect();
        let check = |servers: &[&str], search: &[&str], options: &[&str], expected: &str| {
            let dns = DnsConfig {
                nameservers: words(servers),
                search: words(search),
                options: words(options),
            };
            let host = HostDns::parse("search corp.example\nnameserver\t192.0.2.1\n");
            assert_eq!(resolv_conf(&as_host(dns, host)), expected);
        };
        check(&[], &[], &[], "nameserver 192.0.2.1\nsearch corp.example\n");
        check(&["192.0.2.9"], &["a", "b"], &[], "nameserver 192.0.2.9\nsearch a b\n");
        check(&[], &["."], &["ndots:0"], "nameserver 192.0.2.1\noptions ndots:0\n");
    }

    #[test]
    fn a_task_on_a_network_with_names_asks_its_own_name_server() {
        let host = "search corp.example\noptions timeout:1 attempts:2\nnameserver 192.0.2.1\n";
        let check = |dns: DnsConfig, expected: &str| {
            assert_eq!(resolv_conf(&through_resolver(dns, HostDns::parse(host))), expected);
        };
        check(
            DnsConfig::default(),
            "nameserver 127.0.0.11\nsearch corp.example\noptions timeout:1 attempts:2 ndots:0\n",
        );
        let own = DnsConfig {
            nameservers: vec!["192.0.2.9".into()],
            search: vec![".".into()],
            options: vec!["ndots:2".into()],
        };
        check(own, "nameserver 127.0.0.11\noptions ndots:2\n");
        let on = |vni| Task {
            attachments: vec![Attachment { vni, ..Attachment::default() }],
            ..Task::default()
        };
        assert!(has_names(&on(4096)) && !has_names(&on(0)));
    }
}
