//! A machine's identity, IP addresses and listening sockets.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::reply::Fields;

#[derive(Clone, Debug, Default)]
pub(super) struct Machine {
    /// The boot ID and the network namespace.
    id: String,
    addresses: Vec<IpAddr>,
    listening: Vec<SocketAddr>,
}

impl Machine {
    /// Parses the output of `describe_machine`.
    pub(super) fn parse(fields: &Fields) -> Self {
        let ipv4 = fields.all("ipv4").filter_map(|text| text.parse().ok());
        let ipv6 = fields.all("ipv6").filter_map(|digits| u128::from_str_radix(digits, 16).ok());
        Self {
            id: fields.get("id").to_owned(),
            addresses: ipv4.chain(ipv6.map(|bits| Ipv6Addr::from(bits).into())).collect(),
            listening: fields.all("listening").filter_map(parse_socket).collect(),
        }
    }

    pub(super) fn is(&self, other: &Self) -> bool {
        self.id == other.id
    }

    pub(super) fn has_network_namespace(&self, namespace: &str) -> bool {
        self.id.split_once(' ').is_some_and(|(_, own)| own == namespace)
    }

    /// Whether a program on this machine reaches the machine itself at that address.
    pub(super) fn is_local(&self, ip: IpAddr) -> bool {
        ip.is_loopback() || ip.is_unspecified() || self.addresses.contains(&ip)
    }

    pub(super) fn is_in_use(&self, wanted: SocketAddr) -> bool {
        let mut on_port = self.listening.iter().filter(|used| used.port() == wanted.port());
        on_port.any(|used| {
            used.ip() == wanted.ip() || used.ip().is_unspecified() || wanted.ip().is_unspecified()
        })
    }
}

/// Parses an address in `/proc/net/tcp`, whose 32-bit words are little-endian on x86-64 and arm64.
fn parse_socket(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let mut bytes = hex::decode(ip).ok()?;
    bytes.chunks_mut(4).for_each(<[u8]>::reverse);

    let ipv4 = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
    let ip = ipv4.or_else(|_| <[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from)).ok()?;
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_sockets_are_read_from_proc() {
        let machine = Machine::parse(&Fields(
            "ipv4 10.0.0.1\nipv6 fd000000000000000000000000000001\nlistening 0100007F:6823\n\
             listening 00000000000000000000000000000000:0016\n"
                .into(),
        ));

        for (ip, is_local) in [("10.0.0.1", true), ("fd00::1", true), ("10.0.0.10", false)] {
            assert_eq!(machine.is_local(ip.parse().unwrap()), is_local, "{ip}");
        }
        for (address, is_in_use) in [
            ("127.0.0.1:26659", true),
            ("0.0.0.0:26659", true),
            ("10.0.0.1:26659", false),
            ("10.0.0.1:22", true),
        ] {
            assert_eq!(machine.is_in_use(address.parse().unwrap()), is_in_use, "{address}");
        }
    }
}
