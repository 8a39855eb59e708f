//! The shell script that creates what no stack file does, and deploys the stacks.
//!
//! Text of the old cluster enters it only through [`command`], [`comment`] and [`shown`].

use serde_json::Value;
use shoal_api::escape::{shell_word, terminal};
use shoal_config::parse;

use super::notes::Notes;
use super::objects::Object;
use super::stack::StackFile;
use super::swarm::{Swarm, items, text};

/// What the script is called.
pub const NAME: &str = "commands.sh";

const HEAD: &str = "#!/bin/sh
# Recreates a Docker Swarm's workloads. Review it, edit as needed, and run it on a manager of the
# new cluster. Each object in a stack file gets the labels com.docker.stack.* of its new stack.
# If it fails, fix the cause and run it again: it skips the secrets, configs and networks that
# exist. It deploys each stack again, which runs its jobs again.
set -e
cd \"$(dirname \"$0\")\"
";

const NOTES: &str = "
# Differences from the Swarm. Fields are named as `docker inspect` shows them there.
";

const FUNCTIONS: &str = r#"
exists() {
    shoal_names=$(shoal "$1" ls --format '{{.Name}}') || exit
    printf '%s\n' "$shoal_names" | grep -Fqx -e "$2"
}
skip() { exists "$1" "$2" && printf '%s %s already exists: skipped\n' "$1" "$2" >&2; }
need() {
    if [ -f "$1" ] && [ -r "$1" ] && [ -s "$1" ]; then return; fi
    if [ $# -eq 3 ] && exists "$2" "$3"; then return; fi
    printf 'missing or empty: %s\n' "$1" >&2
    shoal_missing=yes
}
shoal_missing=
"#;

const NEEDS: &str = "
# Required files, checked before anything is created, unless their secret or config exists.
";

const CHECK: &str = r#"if [ -n "$shoal_missing" ]; then
    echo 'Nothing was created. Add these files; commands.sh explains how to export secrets.' >&2
    exit 1
fi
"#;

const STACKS: &str = "
# Stacks. They are deployed detached, since tasks may need a node that has yet to join.
";

const WATCH: &str = "
echo 'The stacks are deployed, and their tasks start in the background.
Watch them with `shoal service ls`; `shoal service ps --no-trunc SERVICE` shows task errors.' >&2
";

const SECRETS: &str = "
# Secrets. The Swarm API hides their data, so read it from a container. Run each docker command
# on the node that it names, and put the file that it writes into the directory `secrets` here.
";

const LABELS: &str = "
# Node labels. Apply them to the nodes that have the same role in the new cluster.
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
    let secret = |it: &Object<'_>| {
        fetch_secret(swarm, it).unwrap_or_else(|| unused_secret(it)) + &create_file(it)
    };
    let files = objects.iter().filter(|it| it.kind != "network").map(need_file);
    let needs: String = files.chain(stacks.iter().map(|it| need(&it.path, ""))).collect();
    let parts: [(&str, String); 8] = [
        (NOTES, notes.lines().iter().map(|note| comment(&format!("- {note}"))).collect()),
        (FUNCTIONS, [NEEDS, &needs, CHECK].concat()),
        (SECRETS, of("secret").map(secret).collect()),
        ("\n", of("config").map(create_file).collect()),
        ("\n", of("network").map(create_network).collect()),
        (LABELS, swarm.nodes.iter().filter_map(label_node).collect()),
        (STACKS, stacks.iter().map(deploy).collect()),
        ("", if stacks.is_empty() { String::new() } else { WATCH.to_owned() }),
    ];
    let parts = parts.into_iter().filter(|(_, lines)| !lines.is_empty());
    parts.fold(HEAD.to_owned(), |script, (head, lines)| script + head + &lines)
}

/// Names the labels that the script's commands would refuse, or set under another key.
pub fn note_labels(swarm: &Swarm, objects: &[Object<'_>], notes: &mut Notes) {
    let mut check = |object: String, labels: &Value, is_taken: fn(&str) -> bool| {
        let keys = labels.as_object().into_iter().flatten().map(|(key, _)| key);
        for key in keys.filter(|key| !is_taken(key)) {
            let note = format!(
                "label '{key}' cannot be set by a flag: change its key in {NAME} before you run \
                 the script"
            );
            notes.add(&object, note);
        }
    };
    for it in objects.iter().filter(|it| it.owner.is_none()) {
        let is_taken = |key: &str| parse::label(key).is_ok_and(|(read, _)| read == key);
        check(format!("{} {}", it.kind, it.name), &it.description["labels"], is_taken);
    }
    for node in &swarm.nodes {
        // Unlike the other commands, `node update` takes spaces.
        let is_taken = |key: &str| !key.is_empty() && !key.contains('=');
        let name = text(&node["Description"]["Hostname"]);
        check(format!("node {name}"), &node["Spec"]["Labels"], is_taken);
    }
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

/// An argument that a function of the script prints.
fn shown(text: &str) -> String {
    shell_word(&terminal(text)).into_owned()
}

/// * `object` - nothing, or a space and the arguments that name what makes the file unnecessary.
fn need(path: &str, object: &str) -> String {
    format!("need {}{object}\n", shown(path))
}

/// `stack deploy` reads the files of its own configs each time.
fn need_file(file: &Object<'_>) -> String {
    let object = format!(" {} {}", file.kind, shown(file.name));
    need(text(&file.description["file"]), if file.owner.is_none() { &object } else { "" })
}

/// The line that creates an object unless there is one of its name.
fn unless_exists(object: &Object<'_>, create: &str) -> String {
    format!("skip {} {} || {create}\n", object.kind, shown(object.name))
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

/// A comment that says how to get a secret that cannot be read from a container.
fn unused_secret(secret: &Object<'_>) -> String {
    let (name, path) = (secret.name, text(&secret.description["file"]));
    let flag = shell_word(&format!("--secret={name}")).into_owned();
    [
        format!("No running container has the secret {name}: write {path} from your own copy."),
        format!("Or start one with `docker service create {flag} IMAGE sleep 600`, and read it"),
        "from /run/secrets there. To leave the secret out, delete its `need` and `skip` lines."
            .to_owned(),
    ]
    .map(|line| comment(&line))
    .concat()
}

fn create_file(file: &Object<'_>) -> String {
    let it = &file.description;
    let verb = if file.kind == "secret" { "shoal secret create" } else { "shoal config create" };
    let mut flags = pairs("label", &it["labels"]);
    flags.extend(flag("template-driver", &it["template_driver"]));
    unless_exists(file, &command(verb, &flags, &[file.name, text(&it["file"])]))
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
    unless_exists(network, &command("shoal network create", &flags, &[network.name]))
}

fn label_node(node: &Value) -> Option<String> {
    let flags = pairs("label-add", &node["Spec"]["Labels"]);
    let name = text(&node["Description"]["Hostname"]);
    let update = command("shoal node update", &flags, &[name]);
    (!flags.is_empty()).then(|| format!("{update} || later {}\n", shown(name)))
}

/// Images are not resolved: a tag may mean a newer image by now than the one that the nodes have.
fn deploy(file: &StackFile) -> String {
    let compose_file = format!("--compose-file={}", file.path);
    let flags = ["--detach".to_owned(), "--resolve-image=never".to_owned(), compose_file];
    let deploy = command("stack deploy", &flags, &[&file.stack]);
    if file.empty_variables.is_empty() {
        return format!("shoal {deploy}\n");
    }
    let unset = Vec::from_iter(file.empty_variables.iter().map(|name| format!("-u{name}")));
    // By its path, since PATH may be one of them.
    format!("{} \"$(command -v shoal)\" {deploy}\n", command("env", &unset, &[]))
}
