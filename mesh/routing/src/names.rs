//! Looks up names on overlay networks, from the same assignments as the tables.
//!
//! | Name | Addresses |
//! | --- | --- |
//! | a service's name or alias | its virtual IP, or its tasks' if it has none |
//! | `tasks.` and a service's name or alias | its tasks' |
//! | a task's name, short id or host name | the task's, unless a service has the same name |
//!
//! Each name may be followed by `.NETWORK`. A service's name leads only to tasks that take new
//! connections, so it is gone when its last task drains. A task has its own names from its start,
//! so that the members of a cluster find each other before they are healthy. What a name means in
//! the asker's own stack hides what it means elsewhere. On a network with IPv6, each address also
//! stands for the IPv6 address that ends in it, unless the task's node has no IPv6.
//!
//! A clone costs a few pointers, so the name servers answer from a copy that does not change.

use std::collections::BTreeSet;
use std::net::IpAddr;

use imbl::{OrdMap, OrdSet};
use shoal_api::{
    AssignmentChange, BackendState, RouteBackend, RouteNetwork, RouteVirtualIp,
    assignment_change::Item, ipv4_of, ipv6_of,
};

/// Length of a task's short id. Docker's short ids of containers have the same length.
const SHORT_ID: usize = 12;

/// The names on the overlay networks.
#[derive(Clone, Debug, Default)]
pub struct Names {
    networks: OrdMap<u32, RouteNetwork>,
    virtual_ips: OrdMap<u32, RouteVirtualIp>,
    /// The backends that have names.
    backends: OrdMap<u32, RouteBackend>,
    /// Backends by network and name, in lower case. The flag says that it is the name of their
    /// service.
    by_name: OrdMap<(u32, String), OrdSet<(u32, bool)>>,
    /// Networks and names of the virtual IPs, in lower case.
    services: OrdSet<(u32, String)>,
    /// Names by network and address.
    by_address: OrdMap<(u32, IpAddr), String>,
}

impl Names {
    /// The addresses of a name, for a task on these networks. `None` if no network has the name; it
    /// may be one of external networks.
    ///
    /// * `networks` - VNIs. The first one that has the name decides.
    /// * `stack` - the task's stack, or empty.
    /// * `name` - in upper or lower case, with or without a dot at the end.
    #[must_use]
    pub fn lookup(&self, networks: &[u32], stack: &str, name: &str) -> Option<Vec<IpAddr>> {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        let plain = networks.iter().map(|vni| (*vni, name.as_str()));
        self.among(&plain.collect::<Vec<_>>(), stack).or_else(|| {
            let qualified = networks.iter().filter_map(|vni| {
                let network = self.networks.get(vni)?.name.to_ascii_lowercase();
                Some((*vni, name.strip_suffix(&network)?.strip_suffix('.')?))
            });
            self.among(&qualified.collect::<Vec<_>>(), stack)
        })
    }

    /// * `places` - networks, each with the name to look for there.
    fn among(&self, places: &[(u32, &str)], stack: &str) -> Option<Vec<IpAddr>> {
        let find = |stack| places.iter().find_map(|(vni, name)| self.on(*vni, stack, name));
        if stack.is_empty() {
            return find(None);
        }
        // While the stack's own service has no task, another stack's must not stand in.
        let is_own = |(vni, name): &(u32, &str)| {
            let service = name.strip_prefix("tasks.").unwrap_or(name);
            self.services.contains(&(*vni, format!("{}_{service}", stack.to_ascii_lowercase())))
        };
        find(Some(stack)).or_else(|| if places.iter().any(is_own) { None } else { find(None) })
    }

    /// * `stack` - whose tasks count; `None` for all.
    fn on(&self, vni: u32, stack: Option<&str>, name: &str) -> Option<Vec<IpAddr>> {
        let (name, each) = match name.strip_prefix("tasks.") {
            Some(service) => (service, true),
            None => (name, false),
        };
        let named = self.by_name.get(&(vni, name.to_owned()))?.iter();
        let named = named.filter_map(|(number, is_service)| {
            let backend = self.backends.get(number)?;
            let counts = stack.is_none_or(|stack| backend.names.iter().any(|it| it.stack == stack));
            counts.then_some((backend, *is_service))
        });
        let mut named: Vec<_> = named.collect();
        // A task that starts takes its host name over only when the one before it has left.
        if named.iter().any(|(backend, _)| backend.state() == BackendState::Active) {
            named.retain(|(backend, _)| backend.state() == BackendState::Active);
        }
        let is_of_service = named.iter().any(|(_, is_service)| *is_service);
        // Addresses that lead to tasks without IPv6.
        let mut plain = BTreeSet::new();
        let addresses = named.iter().filter_map(|(backend, is_service)| {
            if (each || is_of_service) && !is_service {
                return None;
            }
            let virtual_ip = self.virtual_ips.get(&backend.service);
            let virtual_ip = virtual_ip.filter(|it| *is_service && !each && it.vni == vni);
            let address = virtual_ip.map_or(&backend.address, |it| &it.address).parse().ok()?;
            if backend.address6.is_empty() {
                plain.insert(address);
            }
            Some(address)
        });
        let addresses: BTreeSet<IpAddr> = addresses.collect();
        let subnet6 = self.networks.get(&vni).and_then(|network| network.subnet6.parse().ok());
        let beside = addresses.difference(&plain).filter_map(|address| match address {
            IpAddr::V4(address) => Some(IpAddr::V6(ipv6_of(subnet6?, *address))),
            IpAddr::V6(_) => None,
        });
        let beside: Vec<IpAddr> = beside.collect();
        (!addresses.is_empty()).then(|| addresses.into_iter().chain(beside).collect())
    }

    /// The name of an address on one of these networks: `web.1.ID.NETWORK` for a task,
    /// `web.NETWORK` for a service.
    #[must_use]
    pub fn reverse(&self, networks: &[u32], address: IpAddr) -> Option<String> {
        networks.iter().find_map(|vni| {
            let network = self.networks.get(vni)?;
            let address = match address {
                IpAddr::V4(_) => address,
                IpAddr::V6(address) => ipv4_of(network.subnet6.parse().ok()?, address)?.into(),
            };
            let name = self.by_address.get(&(*vni, address))?;
            Some(format!("{name}.{}", network.name))
        })
    }

    /// The network of this name or id.
    #[must_use]
    pub fn network(&self, word: &str) -> Option<&RouteNetwork> {
        self.networks.values().find(|network| network.name == word || network.network_id == word)
    }

    /// Whether these networks are known. They are not before the first assignments.
    #[must_use]
    pub fn covers(&self, networks: &[u32]) -> bool {
        networks.iter().all(|vni| self.networks.contains_key(vni))
    }

    /// Whether a task on these networks gets answers for external names. One network that is not
    /// internal is enough.
    #[must_use]
    pub fn has_egress(&self, networks: &[u32]) -> bool {
        let is_open = |vni: &u32| self.networks.get(vni).is_some_and(|network| !network.internal);
        networks.iter().any(is_open)
    }

    /// Applies a change of the assignments.
    pub(crate) fn change(&mut self, change: &AssignmentChange) {
        match &change.item {
            Some(Item::Network(network)) if change.remove => {
                self.networks.remove(&network.vni);
            }
            Some(Item::Network(network)) => {
                self.networks.insert(network.vni, network.clone());
            }
            Some(Item::VirtualIp(virtual_ip)) => {
                if let Some(old) = self.virtual_ips.remove(&virtual_ip.number) {
                    self.forget_address(old.vni, &old.address, &old.name);
                    self.services.remove(&(old.vni, old.name.to_ascii_lowercase()));
                }
                if !change.remove {
                    self.learn_address(virtual_ip.vni, &virtual_ip.address, &virtual_ip.name);
                    self.services.insert((virtual_ip.vni, virtual_ip.name.to_ascii_lowercase()));
                    self.virtual_ips.insert(virtual_ip.number, virtual_ip.clone());
                }
            }
            Some(Item::Backend(backend)) => {
                if let Some(old) = self.backends.remove(&backend.number) {
                    self.forget(&old);
                }
                if !change.remove && backend.state() != BackendState::Draining {
                    self.learn(backend);
                }
            }
            _ => {}
        }
    }

    fn learn(&mut self, backend: &RouteBackend) {
        let Some(names) = &backend.names else { return };
        for (name, is_service) in all_names(backend) {
            let named = self.by_name.entry((backend.vni, name)).or_default();
            named.insert((backend.number, is_service));
        }
        self.learn_address(backend.vni, &backend.address, &names.task);
        self.backends.insert(backend.number, backend.clone());
    }

    fn forget(&mut self, backend: &RouteBackend) {
        for (name, is_service) in all_names(backend) {
            let key = (backend.vni, name);
            let Some(named) = self.by_name.get_mut(&key) else { continue };
            named.remove(&(backend.number, is_service));
            if named.is_empty() {
                self.by_name.remove(&key);
            }
        }
        let name = backend.names.as_ref().map_or("", |names| &names.task);
        self.forget_address(backend.vni, &backend.address, name);
    }

    fn learn_address(&mut self, vni: u32, address: &str, name: &str) {
        if let Ok(address) = address.parse() {
            self.by_address.insert((vni, address), name.to_owned());
        }
    }

    /// Keeps the entry if the address has another name by now.
    fn forget_address(&mut self, vni: u32, address: &str, name: &str) {
        if let Ok(address) = address.parse() {
            let key = (vni, address);
            if self.by_address.get(&key).is_some_and(|known| known == name) {
                self.by_address.remove(&key);
            }
        }
    }
}

/// All names of a backend, in lower case, each with whether it is the service's.
fn all_names(backend: &RouteBackend) -> Vec<(String, bool)> {
    let Some(names) = &backend.names else { return Vec::new() };
    let short_id = backend.task_id.chars().take(SHORT_ID).collect();
    let own = [names.task.clone(), short_id, names.hostname.clone()];
    let own = own.into_iter().filter(|name| !name.is_empty());
    let services = names.service.iter().filter(|_| backend.state() == BackendState::Active);
    let services = services.map(|name| (name.to_ascii_lowercase(), true));
    services.chain(own.map(|name| (name.to_ascii_lowercase(), false))).collect()
}

#[cfg(test)]
mod tests {
    use shoal_api::BackendNames;

    use super::*;

    const FRONT: u32 = 4096;
    const BACK: u32 = 4097;

    fn backend(number: u32, service: &str, vni: u32, ring: u32) -> RouteBackend {
        let names = BackendNames {
            service: vec![service.into(), format!("{service}-alias")],
            task: format!("{service}.{number}.task{number}id0123456789"),
            ..BackendNames::default()
        };
        RouteBackend {
            number,
            task_id: format!("task{number}id0123456789"),
            service: ring,
            address: format!("10.1.0.{number}"),
            vni,
            names: Some(names),
            ..RouteBackend::default()
        }
    }

    fn put(names: &mut Names, item: Item) {
        names.change(&AssignmentChange { remove: false, item: Some(item) });
    }

    fn remove(names: &mut Names, number: u32) {
        let item = Item::Backend(RouteBackend { number, ..RouteBackend::default() });
        names.change(&AssignmentChange { remove: true, item: Some(item) });
    }

    /// `web` on both networks, with an address on `front` alone.
    fn names() -> Names {
        let mut names = Names::default();
        for (vni, name, internal) in [(FRONT, "Front", false), (BACK, "back", true)] {
            let network = RouteNetwork { vni, name: name.into(), internal, ..Default::default() };
            put(&mut names, Item::Network(network));
        }
        let (address, name) = ("10.1.0.200".to_owned(), "web".to_owned());
        let virtual_ip =
            RouteVirtualIp { number: 9, vni: FRONT, address, name, ..Default::default() };
        put(&mut names, Item::VirtualIp(virtual_ip));
        for item in [
            backend(1, "web", FRONT, 9),
            backend(2, "web", FRONT, 9),
            backend(3, "web", BACK, 0),
            backend(4, "web", BACK, 0),
        ] {
            put(&mut names, Item::Backend(item));
        }
        names
    }

    fn check(names: &Names, networks: &[u32], name: &str, expected: &[u8]) {
        let found = names.lookup(networks, "", name).unwrap_or_default();
        let expected: Vec<_> =
            expected.iter().map(|last| IpAddr::from([10, 1, 0, *last])).collect();
        assert_eq!(found, expected, "{name} on {networks:?}");
    }

    #[test]
    fn a_task_is_found_by_its_host_name_unless_a_service_has_it() {
        let mut names = names();
        for (number, hostname) in [(5, "DB-1.example.org"), (6, "web"), (7, "db"), (8, "db")] {
            let mut task = backend(number, "db-servers", FRONT, 0);
            task.names.as_mut().unwrap().hostname = hostname.into();
            put(&mut names, Item::Backend(task));
        }
        check(&names, &[FRONT], "db-1.example.org", &[5]);
        check(&names, &[FRONT], "db", &[7, 8]);
        check(&names, &[FRONT], "web", &[200]);
        remove(&mut names, 7);
        check(&names, &[FRONT], "db", &[8]);
    }

    #[test]
    fn a_starting_task_has_its_own_names_and_not_its_services() {
        let mut names = names();
        let mut member = |number, hostname: &str, state| {
            let mut task = backend(number, "kv", FRONT, 0);
            task.names.as_mut().unwrap().hostname = hostname.into();
            task.set_state(state);
            put(&mut names, Item::Backend(task));
        };
        member(5, "kv-1", BackendState::Starting);
        member(6, "kv-2", BackendState::Starting);
        member(7, "kv-2", BackendState::Active);
        check(&names, &[FRONT], "kv-1", &[5]);
        check(&names, &[FRONT], "kv-2", &[7]);
        check(&names, &[FRONT], "tasks.kv", &[7]);
    }

    #[test]
    fn a_short_name_means_the_askers_own_stack_first() {
        let mut names = names();
        for (number, stack, vni) in [(5, "shop", BACK), (6, "test", FRONT), (7, "blog", FRONT)] {
            let mut task = backend(number, &format!("{stack}_api"), vni, 0);
            let own = task.names.as_mut().unwrap();
            own.stack = stack.into();
            own.service.push("api".into());
            put(&mut names, Item::Backend(task));
        }
        let check = |names: &Names, stack, name, expected: &[u8]| {
            let found = names.lookup(&[FRONT, BACK], stack, name).unwrap_or_default();
            let expected = expected.iter().map(|last| IpAddr::from([10, 1, 0, *last]));
            assert_eq!(found, expected.collect::<Vec<_>>(), "{name} in {stack}");
        };
        check(&names, "shop", "api", &[5]);
        check(&names, "test", "tasks.api", &[6]);
        check(&names, "test", "api.front", &[6]);
        check(&names, "shop", "test_api", &[6]);
        check(&names, "proxy", "api", &[6, 7]);
        let idle =
            RouteVirtualIp { number: 3, vni: BACK, name: "shop_api".into(), ..<_>::default() };
        put(&mut names, Item::VirtualIp(idle));
        remove(&mut names, 5);
        check(&names, "shop", "api", &[]);
    }

    #[test]
    fn a_services_name_means_its_address_or_its_tasks() {
        let names = names();
        check(&names, &[FRONT], "web", &[200]);
        check(&names, &[FRONT], "WEB.", &[200]);
        check(&names, &[FRONT], "web-alias", &[200]);
        check(&names, &[FRONT], "tasks.web", &[1, 2]);
        check(&names, &[FRONT], "tasks.web-alias", &[1, 2]);
        check(&names, &[BACK], "web", &[3, 4]);
        check(&names, &[BACK, FRONT], "web", &[3, 4]);
        check(&names, &[BACK, FRONT], "web.front", &[200]);
        check(&names, &[FRONT], "web.back", &[]);
        check(&names, &[], "web", &[]);
    }

    #[test]
    fn a_task_has_its_name_and_its_short_id() {
        let names = names();
        check(&names, &[FRONT], "web.1.task1id0123456789", &[1]);
        check(&names, &[FRONT], "task1id01234", &[1]);
        check(&names, &[BACK], "task3id01234.back", &[3]);
        check(&names, &[FRONT], "tasks.task1id01234", &[]);
        check(&names, &[FRONT], "task3id01234", &[]);
    }

    #[test]
    fn names_come_and_go_with_the_tasks_that_take_new_connections() {
        let mut names = names();
        let mut leaving = backend(1, "web", FRONT, 9);
        leaving.set_state(BackendState::Draining);
        put(&mut names, Item::Backend(leaving));
        check(&names, &[FRONT], "tasks.web", &[2]);
        check(&names, &[FRONT], "web", &[200]);
        remove(&mut names, 2);
        check(&names, &[FRONT], "web", &[]);
        put(&mut names, Item::Backend(backend(2, "db", FRONT, 0)));
        check(&names, &[FRONT], "db", &[2]);
        check(&names, &[FRONT], "web", &[]);
        remove(&mut names, 3);
        remove(&mut names, 4);
        remove(&mut names, 2);
        assert!(names.by_name.is_empty() && names.backends.is_empty());
    }

    #[test]
    fn an_address_leads_to_a_name_on_its_own_network() {
        let mut names = names();
        let reverse = |names: &Names, last: u8, networks: &[u32]| {
            names.reverse(networks, [10, 1, 0, last].into()).unwrap_or_default()
        };
        assert_eq!(reverse(&names, 1, &[FRONT]), "web.1.task1id0123456789.Front");
        assert_eq!(reverse(&names, 200, &[FRONT]), "web.Front");
        assert_eq!(reverse(&names, 1, &[BACK]), "");
        // Its number and address went on to others before the news of its end came.
        put(
            &mut names,
            Item::Backend(RouteBackend {
                address: "10.1.0.1".into(),
                ..backend(5, "db", FRONT, 0)
            }),
        );
        remove(&mut names, 1);
        assert_eq!(reverse(&names, 1, &[FRONT]), "db.5.task5id0123456789.Front");
    }

    #[test]
    fn on_a_network_with_ipv6_each_address_has_one_that_ends_in_it() {
        let mut names = names();
        let subnet6 = "fd00:0:0:1::/64".to_owned();
        let network = RouteNetwork { vni: BACK, name: "back".into(), subnet6, ..<_>::default() };
        put(&mut names, Item::Network(network));
        for number in [3, 4] {
            let address6 = format!("fd00:0:0:1::10.1.0.{number}");
            let with = RouteBackend { address6, ..backend(number, "web", BACK, 0) };
            put(&mut names, Item::Backend(with));
        }
        let addresses = |text: &str| text.split(' ').map(|it| it.parse().unwrap()).collect();
        let all = "10.1.0.3 10.1.0.4 fd00:0:0:1::10.1.0.3 fd00:0:0:1::10.1.0.4";
        assert_eq!(names.lookup(&[BACK], "", "web"), Some(addresses(all)));
        assert_eq!(names.lookup(&[FRONT], "", "web"), Some(addresses("10.1.0.200")));
        let reverse = |text: &str| names.reverse(&[FRONT, BACK], text.parse().unwrap());
        let name = "web.3.task3id0123456789.back";
        assert_eq!(reverse("fd00:0:0:1::10.1.0.3").as_deref(), Some(name));
        assert_eq!(reverse("fd00:0:0:2::10.1.0.3"), None);
        // The other one's host has no IPv6.
        put(&mut names, Item::Backend(backend(4, "web", BACK, 0)));
        let but_one = "10.1.0.3 10.1.0.4 fd00:0:0:1::10.1.0.3";
        assert_eq!(names.lookup(&[BACK], "", "web"), Some(addresses(but_one)));
    }

    #[test]
    fn who_is_on_internal_networks_alone_hears_nothing_of_the_outside() {
        let names = names();
        assert!(names.has_egress(&[FRONT, BACK]));
        assert!(!names.has_egress(&[BACK]));
        assert!(names.covers(&[FRONT, BACK]) && !Names::default().covers(&[FRONT]));
    }
}
