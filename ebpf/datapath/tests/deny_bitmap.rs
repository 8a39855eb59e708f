//! The bitmap in front of deny lists has exactly the networks of their entries.

use shoal_datapath::abi::Client;
use shoal_datapath::lb::deny_bitmap::{DENY_ROWS, DenyRow, mark_denied, may_deny, row_of};
use shoal_datapath::wire::ip::mapped;

#[test]
fn a_prefix_of_any_length_marks_its_own_networks_and_no_others() {
    let client =
        |address: u32| Client { service: 0, family: 4, address: mapped(address.to_be_bytes()) };
    for length in 0..=32 {
        let (address, hosts) = (0xcb35_71a9, u32::MAX.unbounded_shr(length));
        let mut rows: Vec<DenyRow> = vec![[0; _]; DENY_ROWS as usize];
        mark_denied(&mut rows, (Client::BITS - 32 + length, client(address)));
        for inside in [address & !hosts, address, address | hosts].map(client) {
            assert!(may_deny(&rows[row_of(&inside) as usize], &inside), "/{length}");
        }
        let marked: u32 = rows.as_flattened().iter().map(|word| word.count_ones()).sum();
        assert_eq!(marked, (hosts >> 8) + 1, "/{length}");
    }
}
