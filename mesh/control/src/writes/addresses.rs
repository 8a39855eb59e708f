//! Floating IPs as users ask for them. Which node announces one is for the nodes to decide, so
//! that failover needs no quorum.

use std::net::IpAddr;

use shoal_api::id::IdSource;
use shoal_api::limits::MOST_FLOATING_IPS;
use shoal_api::{Address, CreateAddressRequest, Kind, RemoveAddressRequest, validate};

use crate::answer::WriteAnswer;
use crate::draft::Draft;
use crate::refusal::Refusal;
use crate::store::Store;

pub(crate) fn create(
    draft: &mut Draft<'_>,
    ids: &mut IdSource,
    request: CreateAddressRequest,
) -> Result<WriteAnswer, Refusal> {
    let mut spec = request.spec.ok_or(Refusal::Empty)?;
    let ips = validate::address_spec(&spec)?;
    if draft.addresses().any(|address| address.name() == spec.name) {
        return Err(Refusal::FileExists { what: "address", name: spec.name });
    }
    if draft.addresses().flat_map(|address| address.ips()).count() + ips.len() > MOST_FLOATING_IPS {
        return Err(Refusal::TooMany { what: "floating IPs", most: MOST_FLOATING_IPS });
    }
    for &ip in &ips {
        if let Some(user) = user_of(draft, ip) {
            return Err(Refusal::IpTaken { ip, user });
        }
    }
    spec.ips = ips.iter().map(IpAddr::to_string).collect();
    let id = draft.fresh_id(ids);
    draft.put(Address { id: id.clone(), meta: None, spec: Some(spec) });
    Ok(WriteAnswer::Address(id))
}

fn user_of(store: &Store, ip: IpAddr) -> Option<String> {
    let node = store.nodes().find(|node| node.is_at(ip));
    let address = store.addresses().find(|address| address.ips().any(|it| it == ip));
    node.map(|node| format!("the address of node {}", node.hostname()))
        .or_else(|| address.map(|address| format!("an IP of address {}", address.name())))
}

pub(crate) fn remove(
    draft: &mut Draft<'_>,
    request: &RemoveAddressRequest,
) -> Result<WriteAnswer, Refusal> {
    let word = &request.address_id;
    let address = draft.address(word).or_else(|| draft.addresses().find(|it| it.name() == word));
    let missing = || Refusal::NotFound { what: "address", id: word.clone() };
    let address = address.cloned().ok_or_else(missing)?;
    for service in draft.services().filter(|service| !service.pending_delete) {
        if let Some(ip) =
            address.ips().find(|ip| service.ports.iter().any(|it| it.ip() == Some(*ip)))
        {
            let (name, service) = (address.name().to_owned(), service.name().to_owned());
            return Err(Refusal::AddressInUse { name, service, ip });
        }
    }
    draft.remove(Kind::Address, &address.id);
    Ok(WriteAnswer::Removed)
}
