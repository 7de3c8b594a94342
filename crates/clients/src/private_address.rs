//! Tells the addresses that may get clear text, if a DSN says nothing about TLS, from those of the internet.

use std::net::{IpAddr, Ipv4Addr};

/// Further networks that container platforms use, with the lengths of their prefixes.
const CLUSTER_NETWORKS: [(Ipv4Addr, u32); 4] = [
    (Ipv4Addr::new(100, 64, 0, 0), 10),
    (Ipv4Addr::new(198, 18, 0, 0), 15),
    (Ipv4Addr::new(240, 0, 0, 0), 4),
    // The services of Google Kubernetes Engine.
    (Ipv4Addr::new(34, 118, 224, 0), 20),
];

pub fn is_private_address(address: IpAddr) -> bool {
    match address.to_canonical() {
        address if address.is_loopback() || address.is_unspecified() => true,
        IpAddr::V4(address) => {
            let is_in = |(network, bits): &(Ipv4Addr, u32)| (address.to_bits() ^ network.to_bits()) >> (32 - bits) == 0;
            address.is_private() || address.is_link_local() || CLUSTER_NETWORKS.iter().any(is_in)
        }
        IpAddr::V6(address) => address.is_unique_local() || address.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_that_the_internet_does_not_route_are_private() {
        let private = "127.0.0.2 10.8.0.5 172.31.255.255 192.168.0.1 100.64.0.0 100.127.255.255 198.19.0.1 240.0.0.1 \
                       34.118.239.255 ::1 fd00::1 fe80::1 ::ffff:10.0.0.1";
        let public =
            "203.0.113.5 172.32.0.1 100.63.255.255 100.128.0.0 198.20.0.1 34.118.240.0 2001:db8::1 ::ffff:203.0.113.5";
        for (addresses, expected) in [(private, true), (public, false)] {
            for address in addresses.split(' ') {
                assert_eq!(is_private_address(address.parse().unwrap()), expected, "{address}");
            }
        }
    }
}
