//! Text of the old cluster stays text: in the script, in file names, in YAML and on the terminal.

use super::*;

/// Each prints to standard output, or leaves its place, if a shell or a path interprets it.
const TEXTS: [&str; 7] = [
    "a\necho injected #",
    "a; echo injected",
    "$(echo injected >&2)'\"`echo x`${HOME}$$",
    "../outside",
    "--help",
    "\u{1b}[2J\r\u{9b}\u{7f}\u{85}\u{2028}\u{feff}\\033",
    "a: [b, *c] # d",
];

#[test]
fn a_host_name_and_a_secrets_target_stay_in_their_comment() {
    for text in TEXTS {
        let moved = Moved::of(json!({
            "nodes": [{
                "ID": "n", "Description": { "Hostname": text }, "Spec": { "Labels": { text: text } },
            }],
            "secrets": [{ "Spec": { "Name": "key" } }],
            "tasks": [{
                "NodeID": "n", "Status": { "ContainerStatus": { "ContainerID": "0123456789abcdef" } },
                "Spec": { "ContainerSpec": { "Secrets": [
                    { "SecretName": "key", "File": { "Name": text } },
                ] } },
            }],
        }));
        assert_printable(&moved.script());
        let calls = moved.calls();
        assert_eq!(calls.len(), 2, "{calls:?}");
        let label = format!("--label-add={text}={text}");
        assert_eq!(calls[1][..5], ["node", "update", &label, "--", text]);
    }
}

#[test]
fn a_stack_with_an_invalid_name_gets_another_and_its_services_keep_theirs_as_aliases() {
    for text in TEXTS.into_iter().chain(["é", &"long".repeat(100)]) {
        let moved = Moved::of(json!({
            "services": [service(text, "web", json!({ "Networks": [{ "Target": "back" }] }))],
            "networks": [network(text, "back")],
        }));
        assert!(tree(moved.0.path()).iter().all(|path| path.starts_with(moved.out())), "{text}");
        assert_printable(&moved.script());
        assert_eq!(moved.calls().len(), 1);
        let (_, web) = moved.services().pop_first().unwrap();
        assert_eq!(web.networks()[0].target, "back");
        assert_eq!(web.networks()[0].aliases, ["web"]);
        assert!(moved.notes()[0].starts_with("stack "), "{:?}", moved.notes());
    }
}

#[test]
fn names_of_objects_are_arguments_and_never_flags_or_paths() {
    for text in TEXTS {
        let spec = json!({ "Name": text, "Labels": { text: text }, "Data": "aGVsbG8=" });
        let mut back = network("", text);
        back["IPAM"] = json!({ "Config": [{ "Subnet": text }] });
        back[text] = true.into();
        let moved = Moved::of(json!({
            "secrets": [{ "Spec": spec }], "configs": [{ "Spec": spec }], "networks": [back],
        }));
        assert_printable(&moved.script());
        let (calls, label) = (moved.calls(), format!("--label={text}={text}"));
        assert_eq!(calls.len(), 3, "{calls:?}");
        assert_eq!(calls[0][..5], ["secret", "create", &label, "--", text]);
        assert_eq!(calls[1][..5], ["config", "create", &label, "--", text]);
        assert_eq!(calls[2][..5], ["network", "create", &format!("--subnet={text}"), "--", text]);
        let data = moved.out().join(&calls[1][5]);
        assert_eq!(tree(&moved.out().join("configs")), std::slice::from_ref(&data));
        assert_eq!(fs::read(data).unwrap(), b"hello");
    }
}

#[test]
fn text_in_a_spec_survives_yaml_and_interpolation() {
    for text in TEXTS {
        let variable = format!("{text}={text}");
        let spec = json!({ "Args": [text], "Env": [variable], "Labels": { text: text } });
        let moved = Moved::of(
            json!({ "services": [service("", "web", json!({ "ContainerSpec": spec }))] }),
        );
        assert_printable(&fs::read_to_string(moved.out().join("others.yml")).unwrap());
        let services = moved.services();
        let web = container(&services["others_web"]);
        assert_eq!((&web.args, &web.env), (&vec![text.to_owned()], &vec![variable]));
        assert_eq!(web.labels[text], text);
    }
}

#[test]
fn an_error_of_the_engine_is_printable() {
    let moved = Moved(tempfile::tempdir().unwrap());
    let error = moved.migrate(json!({ "networks": { "message": "no\u{1b}[2J" } })).unwrap_err();
    assert_eq!(error.to_string(), "no\\u{1b}[2J");
    assert!(!moved.out().exists());
}
