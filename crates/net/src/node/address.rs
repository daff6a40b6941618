//! Parses and checks the address of a node.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use cosigner_core::types::{HostPort, without_leading_zeros};

use crate::transport::noise::PeerId;

/// Where a node listens for its signer: CometBFT's `priv_validator_laddr`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Address {
    /// `tcp://host:port`, encrypted with SecretConnection.
    Tcp(HostPort),
    /// `unix://path`, not encrypted.
    Unix(PathBuf),
    /// `noise://peerid@host:port`, encrypted. Each side checks the identity of the other.
    Noise { peer: PeerId, at: HostPort },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("node address {address:?}{problem}")]
pub struct AddressError {
    address: String,
    problem: String,
}

impl Address {
    /// Whether this is the wildcard address. Dialling it would reach the local machine.
    pub fn is_every_interface(&self) -> bool {
        let is_wildcard = |ip: IpAddr| ip.to_canonical().is_unspecified();
        match self {
            Self::Tcp(at) | Self::Noise { at, .. } => {
                at.host() == "0" || at.host().parse().is_ok_and(is_wildcard)
            }
            Self::Unix(_) => false,
        }
    }

    /// Explains why this address is probably a mistake, if it looks like one. It is still dialled.
    pub fn warning(&self) -> Option<&'static str> {
        let is_short = |host: &str| {
            let parts = host.split('.');
            parts.clone().count() < 4
                && parts.flat_map(str::bytes).all(|byte| byte.is_ascii_digit())
        };

        match self {
            _ if self.is_every_interface() => Some(
                "means all interfaces, so the cosigner dials its own machine. Use the address of \
                 the node's machine",
            ),
            Self::Tcp(at) | Self::Noise { at, .. } if is_short(at.host()) => Some(
                "has fewer than four numbers, so the system pads it with zeros (10.0.1 becomes \
                 10.0.0.1). Write all four",
            ),
            Self::Unix(path) if path.to_string_lossy().contains('$') => {
                Some("contains a $, but environment variables are not expanded. Use the full path")
            }
            _ => None,
        }
    }

    /// Resolves a relative socket path against `home`.
    pub fn within(self, home: &Path) -> Self {
        match self {
            Self::Unix(path) => Self::Unix(home.join(path)),
            Self::Tcp(_) | Self::Noise { .. } => self,
        }
    }

    /// The IP address and port, if they are known without a name lookup.
    pub fn socket_address(&self) -> Option<SocketAddr> {
        let (Self::Tcp(at) | Self::Noise { at, .. }) = self else { return None };
        let ip = at.loopback().or_else(|| at.host().parse().ok())?;
        Some(SocketAddr::new(ip, at.port()))
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        parse(text).map_err(|problem| AddressError { address: text.to_owned(), problem })
    }
}

/// Parses an address. The error completes a sentence that begins with the address.
fn parse(text: &str) -> Result<Address, String> {
    let problem = match text.split_once("://") {
        Some(("tcp", rest)) => return parse_tcp(rest, text),
        Some(("noise", rest)) => return parse_noise(rest, text),
        Some(("unix", "")) => " has no socket path. Use unix:///path/to/socket".to_owned(),
        // Only a shell expands it.
        Some(("unix", path)) if path.starts_with('~') => {
            ": ~ is not expanded. Use the full path".to_owned()
        }
        Some(("unix", path)) => return Ok(Address::Unix(PathBuf::from(path))),
        Some((scheme, _)) => {
            format!(" has the unknown scheme {scheme}://. Use tcp://, unix:// or noise://")
        }
        // Without a scheme, it is unclear whether to encrypt the connection.
        None => {
            let is_address = HostPort::from_system_format(text).is_some();
            let at = if is_address { text } else { "host:port" };
            format!(" has no scheme. Use tcp://{at}, unix:///path/to/socket or noise://PEERID@{at}")
        }
    };
    Err(problem)
}

fn parse_tcp(rest: &str, text: &str) -> Result<Address, String> {
    // `tmkms.toml` uses this form.
    if let Some((_, at)) = rest.rsplit_once('@')
        && HostPort::from_system_format(at).is_some()
    {
        return Err(format!(
            " has a peer ID before the @, but tcp:// does not verify peer IDs. Use tcp://{at}"
        ));
    }

    let form = " is not of the form tcp://host:port, with a port from 1 to 65535";
    let at = HostPort::from_system_format(rest).ok_or(form)?;
    check_host(at.host(), text)?;
    Ok(Address::Tcp(at))
}

fn parse_noise(rest: &str, text: &str) -> Result<Address, String> {
    let Some((peer, at)) = rest.rsplit_once('@').filter(|(peer, _)| !peer.is_empty()) else {
        return Err(" has no peer ID. Use noise://PEERID@host:port, and get PEERID from \
            `cosigner relay init`, or from `cometbft show-node-id --libp2p` on the node"
            .to_owned());
    };
    let peer = peer.parse::<PeerId>().map_err(|error| {
        format!(
            ": {peer:?} is not a valid peer ID: {error}. Get the ID from `cosigner relay init`, \
             or from `cometbft show-node-id --libp2p` on the node"
        )
    })?;

    let form = " must end with a host and a port from 1 to 65535, for example \
                noise://PEERID@10.0.0.1:26661 or noise://PEERID@[fd00::1]:26661";
    // Cosigners compare their addresses as text, so an IP address gets its canonical spelling.
    let at = at.parse::<SocketAddr>().map_or_else(|_| at.to_owned(), |at| at.to_string());
    let at = HostPort::from_system_format(&at).ok_or(form)?;
    check_host(at.host(), text)?;
    Ok(Address::Noise { peer, at })
}

/// Refuses a host that the system would read as another address.
fn check_host(host: &str, address: &str) -> Result<(), String> {
    if host == "*" {
        return Err(
            " means all interfaces, which is only valid for listening. Use the address of the \
             node's machine, or 127.0.0.1 if the node is on this machine"
                .to_owned(),
        );
    }

    if let Some(plain) = without_leading_zeros(host) {
        let plain = address.replacen(host, &plain, 1);
        return Err(format!(": leading zeros are ambiguous (010 can be read as 8). Use {plain}"));
    }

    let is_numbers = host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let is_high = |number: &str| number.parse::<u8>().is_err();
    if is_numbers && host.split('.').count() == 4 && host.split('.').any(is_high) {
        return Err(": the host is not a valid IP address (a number exceeds 255)".to_owned());
    }
    Ok(())
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(host_port) => write!(f, "tcp://{host_port}"),
            Self::Unix(path) => write!(f, "unix://{}", Path::display(path)),
            Self::Noise { peer, at } => write!(f, "noise://{peer}@{at}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the parse error without its prefix, which quotes the address.
    #[track_caller]
    fn refusal(text: &str) -> String {
        let refused = text.parse::<Address>().unwrap_err().to_string();
        refused.strip_prefix(&format!("node address {text:?}")).expect(&refused).to_owned()
    }

    #[test]
    fn address_round_trips_through_text() {
        for text in [
            "tcp://10.0.0.1:26659",
            "tcp://validator.internal:1",
            "tcp://[fd00::1]:26659",
            "unix:///run/cometbft/privval.sock",
            "unix://relative.sock",
            "noise://12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB@10.0.0.1:26659",
            "noise://12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB@[fd00::1]:26659",
            "noise://12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB@[fe80::1%2]:26659",
            "noise://12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB@relay.internal:26661",
            "noise://16Uiu2HAmLhLvBoYaoZfaMUKuibM6ac163GwKY74c5kiSLg5KvLpY@10.0.0.1:1",
        ] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn invalid_scheme_or_socket_path_error_explains_the_problem() {
        let bare = "10.0.0.1:26659";
        assert!(refusal(bare).starts_with(" has no scheme. Use tcp://10.0.0.1:26659, "));
        assert!(refusal("a b").starts_with(" has no scheme. Use tcp://host:port, "));
        assert!(refusal("unix://").starts_with(" has no socket path"));
        assert!(refusal("http://a:1").starts_with(" has the unknown scheme http://"));
    }

    #[test]
    fn refuses_every_malformed_host_and_port() {
        for text in [
            "tcp://",
            "tcp://host",
            "tcp://:1",
            "tcp://host:",
            "tcp://host:0",
            "tcp://host:65536",
            "tcp://fd00::1:26659",
            "tcp://[fd00::1]",
            "tcp://[host]:1",
            "tcp://a b:1",
            "tcp://host:1/path",
        ] {
            assert!(refusal(text).starts_with(" is not of the form tcp://host:port"), "{text}");
        }
    }

    #[test]
    fn ambiguous_address_is_refused_with_a_suggested_correction() {
        let noise = "noise://12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB";
        for scheme in ["tcp://", &format!("{noise}@")] {
            for (host, meant) in [("127.000.000.010", "127.0.0.10"), ("10.0.0.09", "10.0.0.9")] {
                let refused = refusal(&format!("{scheme}{host}:26658"));
                assert!(refused.ends_with(&format!("Use {scheme}{meant}:26658")), "{refused}");
            }

            let refused = refusal(&format!("{scheme}*:26658"));
            assert!(refused.starts_with(" means all interfaces, which is only valid"), "{refused}");

            for (host, is_every) in [("0.0.0.0", true), ("[::]", true), ("127.0.0.1", false)] {
                let address: Address = format!("{scheme}{host}:26658").parse().unwrap();
                assert_eq!(address.is_every_interface(), is_every, "{address}");
            }

            let refused = refusal(&format!("{scheme}10.0.0.256:26658"));
            assert!(refused.starts_with(": the host is not a valid IP address"), "{refused}");
        }

        // The system interprets these as intended.
        for text in [
            "tcp://127.1:1",
            "tcp://10.0.0.10:1",
            "tcp://10.00.0.005:1",
            "tcp://node-010.example:1",
        ] {
            text.parse::<Address>().unwrap();
        }

        let refused = refusal("tcp://0c1958bf30b10fc358fceb9797c79cc204eb510a@node1:26658");
        assert!(refused.contains("does not verify peer IDs. Use tcp://node1:26658"));
        assert!(refusal("unix://~/cometbft.sock").starts_with(": ~ is not expanded"));
    }

    #[test]
    fn suspicious_address_is_accepted_with_a_warning() {
        let doubt = |text: &str| text.parse::<Address>().unwrap().warning().unwrap_or_default();
        assert!(doubt("tcp://10.0.1:26659").contains("four numbers"));
        assert!(doubt("tcp://0.0.0.0:26659").contains("all interfaces"));
        assert!(doubt("unix://$HOME/privval.sock").contains("variables are not expanded"));
        for plain in ["tcp://10.0.0.1:1", "tcp://node1:1", "tcp://[::1]:1", "unix:///run/a.sock"] {
            assert_eq!(doubt(plain), "", "{plain}");
        }
    }

    #[test]
    fn noise_address_accepts_a_peer_id_in_cid_form() {
        let usual = "noise://12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB@10.0.0.1:1";
        let address: Address = usual.parse().unwrap();
        let Address::Noise { peer, .. } = address else { panic!("{address}") };
        let cid = format!("noise://{}@10.0.0.1:1", crate::transport::noise::cid_in_base32(&peer));
        assert_eq!(cid.parse::<Address>().unwrap(), address);
    }

    #[test]
    fn invalid_noise_address_error_names_the_missing_part() {
        let id = "12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB";
        for text in ["noise://10.0.0.1:26659", "noise://@10.0.0.1:26659", "noise://"] {
            let refused = refusal(text);
            assert!(refused.starts_with(" has no peer ID"), "{refused}");
            assert!(refused.contains("show-node-id --libp2p"), "{refused}");
        }

        for at in ["10.0.0.1", "10.0.0.1:0", "10.0.0.1:65536", "fd00::1:1", ""] {
            let refused = refusal(&format!("noise://{id}@{at}"));
            assert!(refused.starts_with(" must end with a host and a port"), "{refused}");
        }

        // The likely mistake is CometBFT's own node ID, in hexadecimal.
        for peer in ["56475aa75463474c0285df5dbf2bcab73da65135", "12D3KooW", "x@y"] {
            let refused = refusal(&format!("noise://{peer}@10.0.0.1:1"));
            assert!(
                refused.starts_with(&format!(": {peer:?} is not a valid peer ID: ")),
                "{refused}"
            );
        }
    }

    #[test]
    fn relative_socket_path_is_resolved_against_the_home_directory() {
        for (path, found) in [("run/a.sock", "/home/x/run/a.sock"), ("/run/a.sock", "/run/a.sock")]
        {
            let address: Address = format!("unix://{path}").parse().unwrap();
            assert_eq!(address.within(Path::new("/home/x")), Address::Unix(found.into()));
        }
    }
}
