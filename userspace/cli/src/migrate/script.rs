//! The shell script that creates what no stack file does, and deploys the stacks.
//!
//! Text of the old cluster enters it only through [`command`] and [`comment`].

use serde_json::Value;
use shoal_api::escape::{shell_word, terminal};

use super::notes::Notes;
use super::objects::Object;
use super::stack::StackFile;
use super::swarm::{Swarm, items, text};

/// What the script is called.
pub const NAME: &str = "commands.sh";

const HEAD: &str = "#!/bin/sh
# Recreates what a Docker Swarm ran. Read it, change what you need, and run it on a manager of the
# new cluster. What the stack files describe gets the labels com.docker.stack.* of its new stack.
set -e
cd \"$(dirname \"$0\")\"
";

const NOTES: &str = "
# What differs from the Swarm. Fields are named as `docker inspect` shows them there.
";

const SECRETS: &str = "
# Secrets. The Swarm does not show them, but a container that has one does. Run each docker command
# on the node that it names, and put the file that it writes into the directory `secrets` here.
";

const LABELS: &str = "
# Labels of nodes. Give them to the nodes that have the same role in the new cluster.
later() { printf 'later: when %s has joined, run its line of commands.sh\\n' \"$1\" >&2; }
";

/// The whole script.
pub fn script(
    swarm: &Swarm,
    objects: &[Object<'_>],
    stacks: &[StackFile],
    notes: &Notes,
) -> String {
    let of = |kind| objects.iter().filter(move |it| it.kind == kind && it.owner.is_none());
    let secret = |it: &Object<'_>| fetch_secret(swarm, it).unwrap_or_default() + &create_file(it);
    let parts: [(&str, String); 6] = [
        (NOTES, notes.lines().iter().map(|note| comment(&format!("- {note}"))).collect()),
        (SECRETS, of("secret").map(secret).collect()),
        ("\n", of("config").map(create_file).collect()),
        ("\n", of("network").map(create_network).collect()),
        (LABELS, swarm.nodes.iter().filter_map(label_node).collect()),
        ("\n", stacks.iter().map(deploy).collect()),
    ];
    let parts = parts.into_iter().filter(|(_, lines)| !lines.is_empty());
    parts.fold(HEAD.to_owned(), |script, (head, lines)| script + head + &lines)
}

/// A command. Each flag is one word with its value and the operands follow `--`, so no text can
/// become a flag.
fn command(verb: &'static str, flags: &[String], operands: &[&str]) -> String {
    let words = flags.iter().map(String::as_str).chain(["--"]).chain(operands.iter().copied());
    words.fold(verb.to_owned(), |line, word| line + " " + &shell_word(word))
}

fn comment(text: &str) -> String {
    format!("# {}\n", terminal(text))
}

/// `--NAME=VALUE`, if there is a value.
fn flag(name: &str, value: &Value) -> Option<String> {
    match value {
        Value::Bool(true) => Some(format!("--{name}")),
        value => Some(format!("--{name}={}", value.as_str()?)),
    }
}

/// `--NAME=KEY=VALUE` for each entry of a map.
fn pairs(name: &str, map: &Value) -> Vec<String> {
    let entries = map.as_object().into_iter().flatten();
    entries.map(|(key, value)| format!("--{name}={key}={}", text(value))).collect()
}

/// A comment with the command that reads a secret from a running container, and its node.
fn fetch_secret(swarm: &Swarm, secret: &Object<'_>) -> Option<String> {
    let file = text(&secret.description["file"]).rsplit('/').next()?;
    swarm.tasks.iter().find_map(|task| {
        let mut secrets = items(&task["Spec"]["ContainerSpec"]["Secrets"]).iter();
        let target = text(&secrets.find(|it| it["SecretName"] == secret.name)?["File"]["Name"]);
        let directory = if target.starts_with('/') { "" } else { "/run/secrets/" };
        let id = text(&task["Status"]["ContainerStatus"]["ContainerID"]).get(..12)?;
        let node = swarm.nodes.iter().find(|node| node["ID"] == task["NodeID"])?;
        let node = shell_word(text(&node["Description"]["Hostname"]));
        let cat = command("docker exec", &[], &[id, "cat", &format!("{directory}{target}")]);
        Some(comment(&format!("  {node}: {cat} > {}", shell_word(file))))
    })
}

fn create_file(file: &Object<'_>) -> String {
    let it = &file.description;
    let verb = if file.kind == "secret" { "shoal secret create" } else { "shoal config create" };
    let mut flags = pairs("label", &it["labels"]);
    flags.extend(flag("template-driver", &it["template_driver"]));
    command(verb, &flags, &[file.name, text(&it["file"])]) + "\n"
}

fn create_network(network: &Object<'_>) -> String {
    let it = &network.description;
    let mut flags = Vec::from_iter(flag("driver", &it["driver"]));
    for pool in items(&it["ipam"]["config"]) {
        flags.extend(flag("subnet", &pool["subnet"]));
        flags.extend(flag("gateway", &pool["gateway"]));
        flags.extend(flag("ip-range", &pool["ip_range"]));
        flags.extend(pairs("aux-address", &pool["aux_addresses"]));
    }
    flags.extend(flag("ipv6", &it["enable_ipv6"]));
    flags.extend(flag("attachable", &it["attachable"]));
    flags.extend(flag("internal", &it["internal"]));
    flags.extend(pairs("label", &it["labels"]));
    flags.extend(pairs("opt", &it["driver_opts"]));
    command("shoal network create", &flags, &[network.name]) + "\n"
}

fn label_node(node: &Value) -> Option<String> {
    let flags = pairs("label-add", &node["Spec"]["Labels"]);
    let name = text(&node["Description"]["Hostname"]);
    let update = command("shoal node update", &flags, &[name]);
    (!flags.is_empty()).then(|| format!("{update} || later {}\n", shell_word(&terminal(name))))
}

/// Images are not resolved: a tag may mean a newer image by now than the one that the nodes have.
fn deploy(file: &StackFile) -> String {
    let flags = ["--resolve-image=never".to_owned(), format!("--compose-file={}", file.path)];
    let deploy = command("stack deploy", &flags, &[&file.stack]);
    if file.empty_variables.is_empty() {
        return format!("shoal {deploy}\n");
    }
    let unset = Vec::from_iter(file.empty_variables.iter().map(|name| format!("-u{name}")));
    // By its path, since PATH may be one of them.
    format!("{} \"$(command -v shoal)\" {deploy}\n", command("env", &unset, &[]))
}
