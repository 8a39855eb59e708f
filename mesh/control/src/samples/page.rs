//! Filters, sorts and cuts the lists of an overview, so that no client holds a large cluster whole.

use std::cmp::Ordering;

use shoal_api::{Page, SortKey, Usage};

/// The figure of a row that a key sorts by. Rows without figures come last.
///
/// * `ingress` - packets per second.
pub(super) fn figure(key: SortKey, usage: Option<&Usage>, ingress: f64) -> f64 {
    match (key, usage) {
        (SortKey::Name, _) => 0.0,
        (SortKey::Ingress, _) => ingress,
        (_, None) => -1.0,
        (SortKey::Rate, Some(usage)) => usage.accepted,
        (SortKey::Open, Some(usage)) => usage.open,
        (SortKey::Failures, Some(usage)) => usage.failures(),
        (SortKey::Handshake, Some(usage)) => usage.mean_handshake().unwrap_or_default(),
        (SortKey::Traffic, Some(usage)) => usage.bytes(),
        (SortKey::Cpu, Some(usage)) => usage.cpu,
        (SortKey::Memory, Some(usage)) => usage.memory_bytes,
    }
}

/// Whether a name passes the page's filter, in upper or lower case.
pub(super) fn matches(page: &Page, name: &str) -> bool {
    let filter = page.filter.as_bytes();
    filter.is_empty()
        || name.as_bytes().windows(filter.len()).any(|it| it.eq_ignore_ascii_case(filter))
}

/// The rows of a page, and the number of all.
///
/// * `rows` - each with its [`figure`].
pub(super) fn cut<T>(
    page: &Page,
    mut rows: Vec<(f64, T)>,
    by_name: impl Fn(&T, &T) -> Ordering,
) -> (Vec<T>, u32) {
    let count = u32::try_from(rows.len()).unwrap_or(u32::MAX);
    let order = |a: &(f64, T), b: &(f64, T)| {
        let order = b.0.total_cmp(&a.0).then_with(|| by_name(&a.1, &b.1));
        if page.reverse { order.reverse() } else { order }
    };
    let end = page.offset.saturating_add(page.limit) as usize;
    if end < rows.len() {
        rows.select_nth_unstable_by(end, order);
        rows.truncate(end);
    }
    rows.sort_unstable_by(order);
    (rows.into_iter().skip(page.offset as usize).map(|(_, row)| row).collect(), count)
}
