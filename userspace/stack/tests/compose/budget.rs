//! Whatever a few lines expand to comes out of the budget.

use std::io;
use std::path::Path;

use shoal_stack::{HostContext, Project, Stack, Text};

/// Reads a text beside a `.env`; every other file holds `other`.
fn read(text: &str, dotenv: &str, other: &str) -> Result<Stack, String> {
    let read = |path: &Path, _| -> io::Result<Vec<u8>> {
        Ok(if path.ends_with(".env") { dotenv } else { other }.into())
    };
    let outside = HostContext {
        directory: Path::new("/srv"),
        profiles: &[],
        variable: &|_| None,
        read: &read,
    };
    let text = Text { name: "a.yml".to_owned(), bytes: text.into() };
    let stack = Project::read(&[text], &outside).and_then(|project| project.stack("s", &outside));
    stack.map_err(|error| error.to_string())
}

fn refused(text: &str, dotenv: &str, other: &str) {
    let mut error = read(text, dotenv, other).err().unwrap_or_else(|| "accepted".to_owned());
    error.truncate(300);
    assert!(error.contains("the stack exceeds 64 MiB"), "{error}");
}

fn lines(count: usize, line: impl Fn(usize) -> String) -> String {
    (0..count).map(|number| line(number) + "\n").collect()
}

/// So many services with these keys.
fn services(count: usize, keys: &str) -> String {
    format!("services:\n{}", lines(count, |n| format!("  s{n}: {{image: a, {keys}}}")))
}

/// Two hundred copies exceed the budget.
fn long() -> String {
    "x".repeat(400_000)
}

#[test]
fn port_ranges_count_before_they_are_expanded() {
    refused(&services(1, "ports: [1-65535, 1-65535, 1-65535]"), "", "");
    refused(&services(1, &format!("ports: [1-200/{}]", long())), "", "");
}

#[test]
fn all_ports_of_both_protocols_fit() {
    let text = services(1, "ports: ['1-65535:1-65535', '1-65535:1-65535/udp']");
    let endpoint = read(&text, "", "").unwrap().services.remove(0).spec.endpoint.unwrap();
    assert_eq!(endpoint.ports.iter().map(|port| port.count).collect::<Vec<_>>(), [65_535; 2]);
}

#[test]
fn variables_of_dotenv_count() {
    let dotenv = format!("A={}\n{}", long(), lines(200, |n| format!("B{n}=$A")));
    refused(&services(1, ""), &dotenv, "");
}

#[test]
fn variables_that_are_passed_on_by_name_count() {
    let dotenv = format!("A={}", long());
    refused(&services(200, "environment: [A]"), &dotenv, "");
    refused(&services(200, "env_file: e"), &dotenv, "A");
}

#[test]
fn an_env_file_counts_for_each_service() {
    refused(&services(200, "env_file: e"), "", &format!("A={}", long()));
}

#[test]
fn the_home_directory_counts_for_each_path() {
    let dotenv = format!("HOME=/{}", long());
    refused(&services(200, "volumes: ['~:/a']"), &dotenv, "");
    let secrets = lines(200, |n| format!("  k{n}: {{file: '~'}}"));
    refused(&format!("{}secrets:\n{secrets}", services(1, "")), &dotenv, "data");
}

#[test]
fn the_words_of_a_command_count() {
    refused(&services(1, &format!("command: {}", "a ".repeat(600_000))), "", "");
}

#[test]
fn a_host_name_counts_for_each_address() {
    let hosts = format!("extra_hosts: {{{}: [{}]}}", "x".repeat(1_000), "a,".repeat(60_000));
    refused(&services(1, &hosts), "", "");
}

#[test]
fn volumes_and_secrets_count_for_each_reference() {
    let mounts = services(1, &format!("volumes: [{}]", "'o:/a',".repeat(200)));
    refused(&format!("{mounts}volumes: {{o: {{labels: {{a: {}}}}}}}", long()), "", "");
    let secrets = services(1, &format!("secrets: [{}]", "o,".repeat(200)));
    refused(&format!("{secrets}secrets: {{o: {{external: true, name: {}}}}}", long()), "", "");
}

#[test]
fn a_file_counts_for_each_secret() {
    let secrets = lines(200, |n| format!("  k{n}: {{file: key}}"));
    refused(&format!("{}secrets:\n{secrets}", services(1, "")), "", &long());
}

/// Each note about a service repeats its key.
#[test]
fn a_key_is_short() {
    let error = read(&format!("services:\n  ? {}\n  : {{}}", "x".repeat(1_025)), "", "");
    assert_eq!(error.unwrap_err(), "a.yml:2: a key has more than 1024 bytes: shorten it");
}
