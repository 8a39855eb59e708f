//! The network policies as nodes get them, with the full names of the services that may call.
//!
//! What a name in a rule stands for depends on which services exist. All policies are therefore
//! resolved again when a service is created or removed, or changes its stack.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::policy::{AllowRule, CLUSTER_NUMBER, Caller, Callers, restricts};
use shoal_api::{RouteCaller, RoutePolicy, Service};

use super::table::RouteTable;
use crate::id::Id;
use crate::store::Store;

#[derive(Debug, Default)]
pub(super) struct Policies {
    pub(super) table: RouteTable<RoutePolicy>,
    /// The number of each service that has a policy.
    numbers: BTreeMap<Id, u32>,
    /// It is kept up to date only while a service has a policy.
    callers: Option<Callers>,
}

impl Policies {
    /// These services, and maybe the cluster's spec, have changed.
    pub(super) fn follow(&mut self, store: &Store, changed: &BTreeSet<Id>) {
        let egress =
            store.cluster().and_then(|it| it.spec.as_ref()).map_or(&[][..], |it| it.egress());
        if self.table.get(CLUSTER_NUMBER).map_or(&[][..], |it| &it.egress) != egress {
            let route =
                RoutePolicy { number: CLUSTER_NUMBER, egress: egress.to_vec(), ..<_>::default() };
            self.table.set(
                "",
                CLUSTER_NUMBER,
                restricts(egress).then_some((CLUSTER_NUMBER, route)),
            );
        }
        let spec = |id: &Id| store.service(id).and_then(|it| it.spec.as_ref());
        let has_rules = |id: &&Id| spec(id).is_some_and(|it| it.policy().has_rules());
        let mut due: BTreeSet<Id> = changed
            .iter()
            .filter(|id| has_rules(id) || self.numbers.contains_key(*id))
            .copied()
            .collect();
        let is_known = |it: &mut Callers| {
            changed.iter().all(|id| {
                spec(id).is_some_and(|spec| it.stack_of(&spec.name) == Some(spec.stack()))
            })
        };
        if self.callers.take_if(|it| !is_known(it)).is_some() {
            due.extend(self.numbers.keys());
        }
        for id in due {
            let all = || Callers::of(store.services().map(|it| &**it));
            let callers = self.callers.get_or_insert_with(all);
            let route = store.service(&id).and_then(|service| route_of(service, callers));
            let old = self.numbers.remove(&id).unwrap_or_default();
            self.numbers.extend(route.as_ref().map(|it| (id, it.number)));
            self.table.set(&id, old, route.map(|it| (it.number, it)));
        }
        self.callers.take_if(|_| self.numbers.is_empty());
    }
}

fn route_of(service: &Service, callers: &Callers) -> Option<RoutePolicy> {
    let spec = service.spec.as_ref().filter(|it| it.policy().has_rules())?;
    let (policy, rules) = (spec.policy(), spec.policy().allow_rules());
    let resolved = |AllowRule { caller, ports }: &AllowRule| {
        let service = match caller {
            Caller::All => String::new(),
            // Nodes know each task's stack, so the policies need not grow with the stack.
            Caller::Stack(name) => format!("{name}/*"),
            Caller::Service(_) => (*callers.named(caller, spec.stack())?.first()?).to_owned(),
        };
        Some(RouteCaller { service, ports: ports.to_string() })
    };
    Some(RoutePolicy {
        number: service.number,
        service_id: service.id.clone(),
        is_closed: rules.is_some(),
        callers: rules.iter().flatten().filter_map(resolved).collect(),
        egress: policy.egress.clone(),
        logs_only: policy.logs_only,
    })
}
