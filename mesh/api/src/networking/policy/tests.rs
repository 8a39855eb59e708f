//! Tests of the rules' syntax, of the names in them, and of the writes that are refused.

use super::*;
use crate::validate::service_restrictions;
use crate::{NetworkAttachmentConfig, Protocol, Service, labels};

fn spec(name: &str, stack: &str, network: &str) -> ServiceSpec {
    let mut spec = ServiceSpec { name: name.into(), ..ServiceSpec::default() };
    spec.labels.extend((!stack.is_empty()).then(|| (labels::STACK.into(), stack.into())));
    let task = spec.task.get_or_insert_default();
    task.container.get_or_insert_default().image = "nginx".into();
    task.networks = vec![NetworkAttachmentConfig { target: network.into(), ..<_>::default() }];
    spec
}

#[test]
fn rules_are_stored_in_canonical_form() {
    let allowed =
        allow_list("api:2379/TCP,\r\n\tetcd:2380-2380 shop/*:53/udp, all:1-9, api:2379, db");
    assert_eq!(allowed.unwrap(), ["api:2379", "etcd:2380", "shop/*:53/udp", "all:1-9", "db"]);
    let egress = egress_list("deny 10.0.0.1/32, 10.0.0.0/8:443/tcp [fd00::/8]:53/udp,deny ::1 all");
    let expected = ["deny 10.0.0.1", "10.0.0.0/8:443", "[fd00::/8]:53/udp", "deny ::1", "all"];
    assert_eq!(egress.unwrap(), expected);
}

#[test]
fn a_list_that_would_not_do_what_it_seems_to_is_refused_with_its_cause() {
    for (text, cause) in [
        (" ", "is empty"),
        ("api:", "a port must follow"),
        (":80", "name the caller as"),
        ("5432", "name the caller before the port"),
        ("10.0.0.0/8:80", "use --allow-from"),
        ("deny api", "list only the allowed callers"),
        ("api:0", "from 1 to 65535"),
        ("api:9-8", "from 1 to 65535"),
        ("api:80/sctp", "tcp or udp"),
        ("all, api:80", "\"all\" cannot be combined"),
        ("api:80 none", "\"none\" cannot be combined"),
    ] {
        let said = allow_list(text).unwrap_err().to_string();
        assert!(said.contains(cause), "{text}: {said}");
    }
    for (text, cause) in [
        ("", "is empty"),
        ("example.com:443", "cannot name a host"),
        ("fd00::/8:443", "[2001:db8::/32]:443"),
        ("10.0.0.1/8", "10.0.0.0/8"),
        ("deny 169.254.169.254", "end the list with all"),
        ("all, deny 169.254.169.254", "because \"all\" comes first"),
        ("all, deny", "invalid rule \"deny \""),
    ] {
        let said = egress_list(text).unwrap_err().to_string();
        assert!(said.contains(cause), "{text}: {said}");
    }
}

#[test]
fn the_first_egress_rule_that_matches_decides() {
    let stored = egress_list("10.0.0.5:22, deny 10.0.0.0/8, 0.0.0.0/0:443").unwrap();
    let rules = egress_in_force(&stored).unwrap();
    let deciding = |ip: &str, port| {
        let ports = Ports::single(Protocol::Tcp, port);
        EgressRule::deciding(&rules, ip.parse().unwrap(), ports).map(|it| it.to_string())
    };
    assert_eq!(deciding("10.0.0.5", 22).unwrap(), "10.0.0.5:22");
    assert_eq!(deciding("10.0.0.5", 443).unwrap(), "deny 10.0.0.0/8");
    assert_eq!(deciding("192.0.2.1", 443).unwrap(), "0.0.0.0/0:443");
    assert_eq!((deciding("192.0.2.1", 80), deciding("2001:db8::1", 443)), (None, None));
}

#[test]
fn a_name_means_the_service_of_the_same_stack_before_any_other() {
    let specs =
        [("shop_api", "shop"), ("api", ""), ("shop_eu_db", "shop_eu"), ("proxy", ""), ("all", "")];
    let services =
        specs.map(|(name, stack)| Service { spec: Some(spec(name, stack, "n")), ..<_>::default() });
    let callers = Callers::of(&services);
    let named =
        |rule: &str, stack| callers.named(&rule.parse::<AllowRule>().unwrap().caller, stack);
    assert_eq!(named("api", "shop").unwrap(), ["shop_api"]);
    assert_eq!(named("api", "blog").unwrap(), ["api"]);
    assert_eq!(named("proxy", "shop").unwrap(), ["proxy"]);
    assert_eq!(named("shop/*", "").unwrap(), ["shop_api"]);
    assert_eq!(named("eu_db", "shop"), Some(Vec::new()));
    assert_eq!(named("all:80", "shop"), None);
    let shortest = |service| callers.shortest(service, "shop");
    assert_eq!(shortest("shop_api"), Some(Caller::Service("api".into())));
    assert_eq!(shortest("shop_eu_db"), Some(Caller::Service("shop_eu_db".into())));
    assert_eq!([shortest("api"), shortest("all"), shortest("gone")], [None, None, None]);
}

#[test]
fn a_policy_that_cannot_apply_is_refused() {
    let with = |network, name: &str, value: &str| {
        let mut spec = spec("db", "", network);
        spec.labels.insert(format!("shoal.{name}"), value.into());
        labels::apply(&mut spec, None).unwrap();
        check(&spec)
    };
    assert_eq!(with("back", "allow", "api:5432"), Ok(()));
    assert_eq!(with("host", "allow", "api:5432"), Err(InvalidPolicy::NoOverlay));
    assert_eq!(with("bridge", "allow", "none"), Err(InvalidPolicy::NoOverlay));
    assert_eq!(with("host", "egress", "none"), Err(InvalidPolicy::HostNetwork));
    assert_eq!(with("back", "policy-mode", "log"), Ok(()), "it may precede the rules");
}

#[test]
fn only_the_word_all_lifts_a_policy() {
    for name in ["shoal.allow", "shoal.egress"] {
        let updated = |stored: &ServiceSpec, value: Option<&str>| {
            let mut spec = stored.clone();
            spec.labels = value.map(|it| (name.to_owned(), it.to_owned())).into_iter().collect();
            labels::apply(&mut spec, Some(stored)).unwrap();
            service_restrictions(Some(stored), &spec).map(|()| spec)
        };
        let closed = updated(&spec("db", "", "back"), Some("none")).unwrap();
        assert!(closed.policy().has_rules());
        let said = updated(&closed, None).unwrap_err().to_string();
        assert!(said.contains(&format!("{name}=all")), "{said}");
        let open = updated(&closed, Some("all")).unwrap();
        assert!(!open.policy().has_rules());
        assert_eq!(updated(&open, None).unwrap().policy, None);
    }
}
