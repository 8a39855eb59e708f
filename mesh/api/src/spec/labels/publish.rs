//! The labels `shoal.publish.PORT`, which name the addresses of a published port. Docker's client
//! refuses or drops an address in a port itself.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;

use crate::spec::options::{InvalidLabel, words};
use crate::{PortConfig, ServiceSpec, address, escape, single_ports};

/// What their keys begin with.
pub const PUBLISH: &str = "shoal.publish.";

/// The addresses of a published port; `None` stands for all.
type Ips = BTreeSet<Option<IpAddr>>;

/// Publishes a spec's ports on the addresses that its labels name. As with other labels, one that
/// was stored without effect has none. Removing one does not open its port.
///
/// # Errors
/// A label cannot be read, names a port that is not published, or contradicts the port's address.
pub fn bind_ports(
    spec: &mut ServiceSpec,
    stored: Option<&ServiceSpec>,
) -> Result<(), InvalidLabel> {
    let mut moved: BTreeMap<u32, Ips> = BTreeMap::new();
    for (key, text) in spec.labels.iter().filter(|(key, _)| key.starts_with(PUBLISH)) {
        let invalid = |why| InvalidLabel::Publish { key: escape::terminal(key).into_owned(), why };
        let port = key[PUBLISH.len()..].parse().unwrap_or(0);
        let given = moved.get(&port).cloned().unwrap_or_else(|| ips_of(spec, port));
        let old = stored.map(|it| ips_of(it, port)).unwrap_or_default();
        let was_stored = stored.and_then(|it| it.labels.get(key)) == Some(text);
        if !was_stored || parse(text).is_ok_and(|ips| ips == old) {
            moved.extend(new_ips(&given, &old, text).map_err(invalid)?.map(|ips| (port, ips)));
        }
    }
    if moved.is_empty() {
        return Ok(());
    }
    // Once for all labels: a range may have 65,535 ports.
    let (mut ports, mut seen) = (Vec::new(), HashSet::new());
    for entry in single_ports(spec.ports()) {
        let on = |ip: &Option<IpAddr>| PortConfig { host_ip: ip.map(Into::into), ..entry };
        match moved.get(&entry.published_port) {
            None => ports.push(entry),
            Some(ips) if seen.insert(on(&None)) => ports.extend(ips.iter().map(on)),
            Some(_) => {}
        }
    }
    spec.endpoint.get_or_insert_default().ports = ports;
    spec.join_ports();
    Ok(())
}

/// The addresses that a label names, unless its port has them already.
fn new_ips(given: &Ips, old: &Ips, text: &str) -> Result<Option<Ips>, String> {
    // A typing error must not leave the port open on all addresses.
    if given.is_empty() {
        return Err("the service publishes no such port: correct or remove the label".into());
    }
    let wanted = parse(text)?;
    if *given == wanted {
        return Ok(None);
    }
    if given != old && *given != Ips::from([None]) {
        return Err(
            "the port is bound to a different IP address: change or remove the label".into()
        );
    }
    Ok(Some(wanted))
}

fn ips_of(spec: &ServiceSpec, port: u32) -> Ips {
    spec.ports().iter().filter(|it| it.is_published_as(port)).map(PortConfig::ip).collect()
}

/// An empty list is refused: a variable that is not set must not open the port everywhere.
fn parse(text: &str) -> Result<Ips, String> {
    let ips = words(text).map(address::host_ip).collect::<Result<Ips, _>>();
    let ips = ips.map_err(|error| error.to_string())?;
    if ips.is_empty() {
        Err("use IPs such as 192.0.2.80, separated by commas".into())
    } else {
        Ok(ips)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EndpointSpec;

    fn spec(label: Option<(&str, &str)>) -> ServiceSpec {
        let port = |port| PortConfig { published_port: port, target_port: 80, ..<_>::default() };
        let endpoint = EndpointSpec { ports: vec![port(80), port(443)], ..<_>::default() };
        let labels = label.map(|(port, ips)| (format!("{PUBLISH}{port}"), ips.to_owned()));
        ServiceSpec {
            endpoint: Some(endpoint),
            labels: labels.into_iter().collect(),
            ..<_>::default()
        }
    }

    fn bound(mut spec: ServiceSpec, stored: Option<&ServiceSpec>) -> Result<ServiceSpec, String> {
        bind_ports(&mut spec, stored).map(|()| spec).map_err(|it| it.to_string())
    }

    #[test]
    fn a_label_binds_its_port_and_its_removal_opens_nothing() {
        let labelled = spec(Some(("443", "192.0.2.80, 2001:db8::80")));
        let stored = bound(labelled.clone(), None).unwrap();
        let ips: Vec<_> =
            stored.ports().iter().map(|it| it.ip().map(|ip| ip.to_string())).collect();
        assert_eq!(ips, [None, Some("192.0.2.80".into()), Some("2001:db8::80".into())]);
        // The file is deployed again, or a client sends back what it has read.
        assert_eq!(bound(labelled, Some(&stored)).unwrap(), stored);
        assert_eq!(bound(stored.clone(), Some(&stored)).unwrap(), stored);
        let unlabelled = ServiceSpec { labels: <_>::default(), ..stored.clone() };
        assert_eq!(bound(unlabelled.clone(), Some(&stored)).unwrap(), unlabelled);
        assert_eq!(bound(spec(None), Some(&stored)).unwrap(), spec(None));
    }

    #[test]
    fn thousands_of_labels_on_a_long_range_expand_it_once() {
        let mut many = spec(None);
        let range = PortConfig { count: 50_000, ..many.ports()[0] };
        many.endpoint.as_mut().unwrap().ports = vec![range];
        many.labels = (80..5_080).map(|port| (format!("{PUBLISH}{port}"), "::1".into())).collect();
        let ports = bound(many, None).unwrap().endpoint.unwrap().ports;
        let rows: Vec<_> = ports.iter().map(|it| (it.count, it.host_ip.is_some())).collect();
        assert_eq!(rows, [(45_000, false), (5_000, true)]);
    }

    #[test]
    fn a_wrong_label_is_refused_unless_an_older_release_stored_it() {
        for (label, why) in [
            (("8443", "192.0.2.80"), "no such port"),
            (("https", "192.0.2.80"), "no such port"),
            (("443", ""), "use IPs"),
            (("443", "web"), "invalid IP"),
        ] {
            let wrong = spec(Some(label));
            assert!(bound(wrong.clone(), None).unwrap_err().contains(why), "{label:?}");
            assert_eq!(bound(wrong.clone(), Some(&wrong)).unwrap(), wrong);
        }
    }
}
