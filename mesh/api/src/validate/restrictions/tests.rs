//! Which writes are refused because a restriction would not hold, and which are not.

use super::*;
use crate::access::tests::spec;
use crate::{BindPropagation, Mount, MountType};

/// The refusal, or an empty text.
fn refusal(stored: Option<&ServiceSpec>, now: &ServiceSpec) -> String {
    service_restrictions(stored, now).err().map(|it| it.to_string()).unwrap_or_default()
}

fn with_container_label(key: &str) -> ServiceSpec {
    let mut spec = spec("80");
    let container = spec.task.get_or_insert_default().container.get_or_insert_default();
    container.labels.insert(key.into(), "full".into());
    spec
}

fn with_mount(words: &str, source: &str, edit: fn(&mut Mount)) -> ServiceSpec {
    let mut spec = spec(words);
    let mut mount =
        Mount { r#type: MountType::Bind.into(), source: source.into(), ..<_>::default() };
    edit(&mut mount);
    spec.task.get_or_insert_default().container.get_or_insert_default().mounts.push(mount);
    spec
}

#[test]
fn a_restriction_that_cannot_hold_is_refused_unless_it_is_stored_already() {
    let reader = |source| with_mount("api=read-only", source, |_| {});
    let shared = |it: &mut Mount| it.set_propagation(BindPropagation::Rslave);
    for (spec, text) in [
        (spec("allow-from=10.0.0.0/8"), "--allow-from 10.0.0.0/8 can have no effect: no port"),
        (spec("limit-client-rate=5/s"), "--limit-client-rate 5/s can have no effect"),
        (spec("host deny-from=10.0.0.1"), "--publish mode=host"),
        (spec("80 publish.80=::1 limit-rate=5/s"), "on the loopback"),
        (spec("80 allow-from=all,10.0.0.0/8"), "the list allows all clients"),
        (spec("80 allow_from=10.0.0.0/8"), "not a known option (did you mean shoal.allow-from?)"),
        (spec("80 API=read-only"), "shoal.API is not a known option"),
        (with_container_label("shoal.publish.80"), "has no effect as a container label"),
        (with_container_label("Shoal.allow-from"), "has no effect as a container label"),
        (reader("/"), "the mount of / exposes"),
        (reader("/var/run/shoal/"), "the mount of /var/run/shoal/ exposes"),
        (reader("/run/shoal/shoal.sock"), "exposes a socket with full access"),
        (with_mount("api=read-only", "/run", shared), "the mount of /run exposes"),
    ] {
        for stored in [None, Some(&ServiceSpec::default())] {
            let said = refusal(stored, &spec);
            assert!(said.contains(text), "{text}: {said}");
        }
        assert_eq!(refusal(Some(&spec), &ServiceSpec { replicas: 9, ..spec.clone() }), "");
    }
}

#[test]
fn a_restriction_that_holds_is_accepted() {
    let reader = |source| with_mount("api=read-only", source, |_| {});
    for spec in [
        spec("80 allow-from=10.0.0.0/8 deny-from=10.0.0.0/8 limit-rate=5/s publish.80=::1,::2"),
        spec("80 host allow-from=0.0.0.0/0,fd00::/8"),
        spec("allow-from=all"),
        with_container_label("shoal.api"),
        with_container_label("shoals"),
        reader("/var/run"),
        reader("/run/shoal/docker.sock"),
        with_mount("api=read-only", "/", |it| it.non_recursive = true),
        with_mount("", "/", |_| {}),
    ] {
        assert_eq!(refusal(None, &spec), "", "{spec:?}");
    }
}

#[test]
fn only_an_explicit_word_opens_a_restricted_port_and_closing_one_is_never_refused() {
    const OPEN: &str = "open to all clients";
    let list = "allow-from=10.0.0.0/8";
    for (old, new, text) in [
        ("80 LIST", "80", OPEN),
        ("80 allow-from=0.0.0.0/0", "80", OPEN),
        ("LIST", "80", OPEN),
        ("80 host LIST", "host", OPEN),
        ("80 host LIST", "host LIST", "--publish mode=host"),
        ("LIST", "host LIST", "--publish mode=host"),
        ("LIST", "LIST,192.0.2.0/24", "--allow-from 192.0.2.0/24 can have no effect"),
        ("80 allow-from=all", "80 LIST,all", "the list allows all clients"),
        ("80 allow_from=10.0.0.0/8", "80 allow_from=10.0.0.0/9", "not a known option"),
        ("80 LIST", "80 allow-from=all", ""),
        ("80 LIST", "80 LIST,all", ""),
        ("80 allow-from=all", "80", ""),
        ("80 LIST", "LIST", ""),
        ("80 LIST", "", ""),
        ("80 LIST", "80 LIST publish.80=127.0.0.1", ""),
        ("host LIST,192.0.2.0/24", "host LIST", ""),
        ("host LIST", "host", ""),
    ] {
        let [stored, now] = [old, new].map(|words| spec(&words.replace("LIST", list)));
        let said = refusal(Some(&stored), &now);
        assert!(said.contains(text) && said.is_empty() == text.is_empty(), "{old} > {new}: {said}");
    }
}

#[test]
fn a_network_whose_option_only_seems_to_encrypt_is_refused() {
    let is_refused = |options: &[(&str, &str)]| {
        let options = options.iter().map(|&(name, value)| (name.into(), value.into())).collect();
        network_restrictions(&NetworkSpec { options, ..NetworkSpec::default() }).is_err()
    };
    for name in ["encrypt", "Encrypted", "encryption", "encripted", "secure"] {
        assert!(is_refused(&[(name, "")]) && !is_refused(&[(name, ""), (OPTION, "")]), "{name}");
    }
    assert!(!is_refused(&[("mtu", "1400")]) && !is_refused(&[(OPTION, "false")]));
}

#[test]
fn a_network_is_refused_if_an_option_or_a_label_only_seems_to_restrict_it() {
    let mut spec = NetworkSpec::default();
    spec.options.insert("internal".into(), "true".into());
    assert!(network_restrictions(&spec).unwrap_err().to_string().contains("use --internal"));
    spec.internal = true;
    assert_eq!(network_restrictions(&spec), Ok(()));
    spec.labels.insert("shoal.encrypted".into(), "true".into());
    assert!(network_restrictions(&spec).unwrap_err().to_string().contains("has no effect"));
}

#[test]
fn an_option_with_a_misspelled_prefix_is_refused() {
    let refusal_of = |key: &str| {
        let mut spec = ServiceSpec::default();
        spec.labels.insert(key.into(), "10.0.0.0/8".into());
        refusal(None, &spec)
    };
    for key in ["shoal-allow-from", "shoal_allow-from", "shaol.allow-from", "shol.allow-from"] {
        assert!(refusal_of(key).contains("did you mean shoal.allow-from?"), "{key}");
    }
    assert_eq!(["shoal-team", "allow-from", "com.example.api"].map(refusal_of), [""; 3]);
}
