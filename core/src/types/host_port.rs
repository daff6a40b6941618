//! Parses and validates the `host:port` addresses that operators write.

// `core::net` has only the address types, and cannot open a socket.
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::fmt;
use std::str::FromStr;

use super::ValueError;

/// A host name or IP address, and a port other than 0.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    host: String,
    port: u16,
}

impl HostPort {
    /// The host; an IPv6 address without its brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port, 1 to 65535.
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// The loopback IP address that the host refers to, if any.
    pub fn loopback(&self) -> Option<IpAddr> {
        if self.host == "localhost" {
            return Some(IpAddr::V4(Ipv4Addr::LOCALHOST));
        }
        self.host.parse::<IpAddr>().ok().filter(IpAddr::is_loopback)
    }

    /// The address that a cosigner with this address binds to. A loopback address is used as is.
    /// Any other address gives all interfaces of its address family.
    pub fn listen(&self) -> SocketAddr {
        let all_interfaces = match self.host.parse() {
            Ok(IpAddr::V6(_)) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            _ => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        };
        SocketAddr::new(self.loopback().unwrap_or(all_interfaces), self.port)
    }

    /// Parses the RPC URL of a node: `http://host:port`, or `tcp://host:port` as in the node's own
    /// configuration.
    pub fn from_rpc_url(url: &str) -> Result<Self, ValueError> {
        let address = ["http://", "tcp://"].iter().find_map(|scheme| url.strip_prefix(scheme));
        let address =
            address.map(|rest| rest.trim_end_matches('/')).filter(|rest| !rest.contains('/'));
        let invalid_url =
            || ValueError("use http://host:port, for example http://10.0.0.1:26657".to_owned());
        address.ok_or_else(invalid_url)?.parse()
    }

    /// Parses leniently: accepts any host that the system might resolve, and keeps its spelling. An
    /// IPv6 address must be in brackets, as in a URL.
    pub fn from_system_format(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let port: u16 = port.parse().ok().filter(|port| *port != 0)?;

        let host = match host.strip_prefix('[') {
            Some(rest) => {
                let inner = rest.strip_suffix(']')?;
                // Unlike `Ipv6Addr`, this allows the scope ID of a link-local address.
                format!("[{inner}]:{port}").parse::<SocketAddr>().ok()?;
                inner
            }
            None => {
                let is_allowed = |c: char| c.is_ascii_graphic() && !":/@?#".contains(c);
                Some(host).filter(|host| !host.is_empty() && host.chars().all(is_allowed))?
            }
        };

        Some(Self { host: host.to_owned(), port })
    }
}

/// Parses an address that peers can dial: a host name, which is lowercased, or an IP address.
/// Rejects addresses that mean "all interfaces".
impl FromStr for HostPort {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let refused = |problem: &str| ValueError(format!("{text:?}{problem}"));
        let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
        if port.is_empty() {
            return Err(refused(
                " has no port. Use host:port, for example \"10.0.0.11:2222\" or \
                 \"[fd00::11]:2222\"",
            ));
        }

        // The parser of `u16` would accept "+2222".
        let is_all_digits = port.bytes().all(|byte| byte.is_ascii_digit());
        let Some(port) = port.parse().ok().filter(|port| is_all_digits && *port != 0) else {
            return Err(refused(": the port must be between 1 and 65535"));
        };

        if host.is_empty() {
            return Err(refused(" has no host. Use host:port"));
        }
        check_zeros(host, text)?;

        let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let ip = match bracketed {
            Some(inner) => inner.parse().ok().map(IpAddr::V6),
            None => host.parse().ok().map(IpAddr::V4),
        };
        // `to_canonical` also catches 0.0.0.0 written as an IPv4-mapped IPv6 address.
        if host == "*" || ip.is_some_and(|ip| ip.to_canonical().is_unspecified()) {
            return Err(refused(
                " means all interfaces and cannot be dialled. Use an address that the other \
                 cosigners can reach",
            ));
        }

        let name = || is_host_name(host).then(|| host.to_ascii_lowercase());
        let host = ip.map(|ip| ip.to_string()).or_else(name).ok_or_else(|| {
            refused(": the host is not a valid host name or IP address (put IPv6 in brackets)")
        })?;
        Ok(Self { host, port })
    }
}

fn is_host_name(host: &str) -> bool {
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };

    let name = host.strip_suffix('.').unwrap_or(host);
    // A last label of digits is a misspelt IPv4 address, not a name.
    let ends_in_number =
        name.rsplit('.').next().is_none_or(|l| l.chars().all(|c| c.is_ascii_digit()));
    name.len() <= 253 && !ends_in_number && name.split('.').all(label)
}

/// Parses a listen address of the form `ip:port`.
pub fn bind_address(text: &str) -> Result<SocketAddr, ValueError> {
    check_zeros(text.rsplit_once(':').map_or(text, |(host, _)| host), text)?;
    text.parse().map_err(|_| {
        ValueError(format!(
            "{text:?} is not a valid listen address. Use ip:port, for example \"0.0.0.0:2222\""
        ))
    })
}

/// Rejects ambiguous leading zeros: some programs read `010` as 8, although the operator meant 10.
fn check_zeros(host: &str, text: &str) -> Result<(), ValueError> {
    let Some(plain) = without_leading_zeros(host) else { return Ok(()) };
    let plain = text.replacen(host, &plain, 1);
    Err(ValueError(format!(
        "{text:?}: leading zeros are ambiguous (010 can be read as 8). Use {plain:?}"
    )))
}

/// Removes leading zeros from the numbers of an IPv4 address. Returns `None` if the system reads
/// the address as it was meant; it takes numbers with leading zeros as octal.
pub fn without_leading_zeros(host: &str) -> Option<String> {
    let is_unambiguous = |number: &str| {
        let octal = u32::from_str_radix(number, 8).ok();
        number == "0" || !number.starts_with('0') || octal == number.parse().ok()
    };
    if host.split('.').all(is_unambiguous) {
        return None;
    }

    let plain = |number: &str| {
        let is_number = number.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| number.parse::<u32>().ok()).flatten().map(|number| number.to_string())
    };
    let plain: Option<Vec<String>> = host.split('.').map(plain).collect();
    plain.map(|numbers| numbers.join(".")).filter(|plain| plain != host)
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn refused(text: &str, expected: &str) {
        let refused = text.parse::<HostPort>().unwrap_err().to_string();
        assert!(refused.starts_with(&format!("{text:?}{expected}")), "{refused}");
    }

    #[test]
    fn host_port_parses_hostnames_ipv4_and_ipv6() {
        for text in ["10.0.0.11:2222", "[fd00::11]:2222", "cosigner-1.example:1", "a:65535"] {
            assert_eq!(text.parse::<HostPort>().unwrap().to_string(), text);
        }
        assert_eq!("Node-1.Example:22".parse::<HostPort>().unwrap().host(), "node-1.example");
    }

    #[test]
    fn host_port_rejects_undialable_addresses() {
        refused("10.0.0.1", " has no port");
        refused("a:", " has no port");
        refused(":2222", " has no host");
        for text in ["0.0.0.0:2222", "*:2222", "[::]:2222", "[::ffff:0.0.0.0]:2222"] {
            refused(text, " means all interfaces and cannot be dialled");
        }
        for text in ["a:0", "a:65536", "a:x", "a:+22"] {
            refused(text, ": the port must be between 1 and 65535");
        }
        for text in ["fd00::11:2222", "10.0.0.256:1", "a b:1", "tcp://a:1", "-a:1", "a..b:1"] {
            refused(text, ": the host is not a valid host name or IP address");
        }
    }

    #[test]
    fn address_with_leading_zeros_is_rejected_with_a_suggestion() {
        let text = "010.000.0.11:2222";
        let zeros = ": leading zeros are ambiguous (010 can be read as 8). Use \"10.0.0.11:2222\"";
        refused(text, zeros);
        assert_eq!(bind_address(text).unwrap_err().to_string(), format!("{text:?}{zeros}"));
        let refused = bind_address("2222").unwrap_err().to_string();
        assert!(refused.starts_with("\"2222\" is not a valid listen address"), "{refused}");
    }

    #[test]
    fn listens_on_the_same_loopback_address_or_on_every_interface() {
        let listen = |text: &str| text.parse::<HostPort>().unwrap().listen().to_string();
        assert_eq!(listen("127.0.0.5:2222"), "127.0.0.5:2222");
        assert_eq!(listen("localhost:2222"), "127.0.0.1:2222");
        assert_eq!(listen("[::1]:2222"), "[::1]:2222");
        assert_eq!(listen("10.0.0.1:2222"), "0.0.0.0:2222");
        assert_eq!(listen("[fd00::1]:2222"), "[::]:2222");
        assert_eq!(listen("example.org:2222"), "0.0.0.0:2222");
    }
}
