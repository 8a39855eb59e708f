//! The map of flooded services.

use aya_ebpf::{btf_maps::ArrayOfMaps, macros::btf_map};
use shoal_datapath::{
    abi::{Cookies, SERVICES_MAX, SERVICES_PAGE},
    cookie::CookieTables,
    wire::options::Options,
};

use super::{Maps, inner::InnerPerCpu};

#[btf_map]
static COOKIES: ArrayOfMaps<
    InnerPerCpu<{ size_of::<Cookies>() }, { SERVICES_PAGE as usize }>,
    { (SERVICES_MAX / SERVICES_PAGE) as usize },
> = ArrayOfMaps::new();

#[inline(always)]
fn entry(service: u16) -> Option<&'static mut Cookies> {
    let service = u32::from(service);
    let mut entry = COOKIES.get(service / SERVICES_PAGE)?.find(&(service % SERVICES_PAGE))?;
    // SAFETY: this CPU's value, which nobody else uses meanwhile.
    Some(unsafe { entry.as_mut() })
}

impl CookieTables for Maps {
    #[inline(always)]
    fn cookies(&self, service: u16) -> Option<&Cookies> {
        entry(service).map(|it| &*it).filter(|it| it.has_key())
    }

    #[inline(always)]
    fn count_cookie(&self, service: u16, count: usize) {
        if let Some(count) = entry(service).and_then(|it| it.counts.get_mut(count)) {
            *count = count.wrapping_add(1);
        }
    }

    #[inline(always)]
    fn parse_options(&self, options: &mut Options) {
        crate::tcp_options::parse(options);
    }
}
