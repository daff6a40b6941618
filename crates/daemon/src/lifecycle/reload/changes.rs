//! Finds what has changed in the home directory since this process started, and checks that a new
//! process could start with it.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::TcpListener;

use cosigner_core::types::{ChainId, Cluster};
use cosigner_engine::call::CallError;
use cosigner_home::Home;
use cosigner_home::config::{KeysSecret, NodeSettings, Overrides, Settings, without_chain};
use cosigner_home::identities::{ServiceIdentity, read_noise_identity};
use cosigner_home::load::{check_without_lock, read_keys_secret};
use cosigner_home::settings::dropped_chain_warnings;
use cosigner_monitor::ConnectionStatus;
use cosigner_net::node::Address;

use super::keys::check_keys;
use super::origin::{Origin, SettingsText, check_binary};
use super::stamps::{FileStamps, stamps};
use crate::listen;

/// The configuration that this process started with.
pub(super) struct ActiveConfig {
    pub(super) home: Home,
    pub(super) overrides: Overrides,
    text: SettingsText,
    files: FileStamps,
}

/// Changes that a start would accept.
pub(super) struct Changes {
    pub(super) text: SettingsText,
    /// The chains that are served after the reload.
    pub(super) chains: BTreeSet<ChainId>,
    nodes: Vec<NodeSettings>,
    /// The ID by which nodes recognise this cosigner on `noise://` after the reload.
    peer_id: Option<String>,
    names: Vec<String>,
    /// One for each chain that the reload hands over.
    pub(super) warnings: Vec<String>,
}

impl Changes {
    pub(super) fn names(&self) -> String {
        self.names.join(", ")
    }

    /// Whether the reload takes this path from a chain that it keeps. With a new identity, a
    /// `noise://` address is a new path, because the other end may reject it.
    pub(super) fn removes(&self, path: &ConnectionStatus, peer_id: Option<&str>) -> bool {
        let keeps = |NodeSettings { chain, address }: &NodeSettings| {
            chain.as_str() == path.chain_id
                && address.to_string() == path.address
                && (!matches!(address, Address::Noise { .. }) || self.peer_id.as_deref() == peer_id)
        };
        self.chains.iter().any(|chain| chain.as_str() == path.chain_id)
            && !self.nodes.iter().any(keeps)
    }
}

impl ActiveConfig {
    pub(super) fn from_origin(origin: &Origin) -> Self {
        let Origin { home, overrides, text, files, .. } = origin;
        Self {
            home: home.clone(),
            overrides: overrides.clone(),
            text: text.clone(),
            files: files.clone(),
        }
    }

    /// Whether `cosigner.toml` has a chain that this process does not serve, or RPC URLs that a
    /// peer has withheld. The cosigner writes both when it receives the chain's key. URLs count only
    /// if this process made the last edit (`is_own`), because an operator may still be editing.
    pub(super) fn has_new_share(&self, is_own: bool) -> bool {
        let current = self.home.settings_in(&self.text, &Overrides::default());
        let (Ok(current), Ok(next)) = (current, self.home.settings(&Overrides::default())) else {
            return false;
        };
        next.chains.iter().any(|chain| {
            let served = current.chains.iter().find(|served| served.id == chain.id);
            let new_urls = chain.rpc.as_ref().filter(|_| is_own);
            served.is_none_or(|served| new_urls.is_some_and(|urls| served.lacks_withheld(urls)))
        })
    }

    /// Whether `text` differs from the active settings, apart from the tables of one chain.
    pub(super) fn is_edited_except(&self, text: &str, chain: &ChainId) -> bool {
        let both = without_chain(text, chain).zip(without_chain(&self.text, chain));
        both.is_some_and(|(on_disk, in_use)| !changed_tables(&in_use, &on_disk).is_empty())
    }

    /// Compares the home directory with the active configuration. Returns `None` if nothing has
    /// changed, and an error if the next process could not start with the changes. `list` is the
    /// active member list.
    pub(super) fn changes(
        &self,
        list: Option<&Cluster>,
        failing_keys: &BTreeSet<String>,
    ) -> Result<Option<Changes>, CallError> {
        let home = &self.home;
        let current = home.settings_in(&self.text, &self.overrides)?;
        let next_text = home.settings_text()?;
        let next = home.settings_in(&next_text, &self.overrides)?;
        check_same_member(&current, &next)?;
        let next_list = check_without_lock(home, &next).map_err(CallError::rejected)?;

        let mut names = changed_tables(&self.text, &next_text);
        let files = stamps(home, &current).into_iter();
        let files = files.filter(|(path, stamp)| self.files.get(path) != Some(stamp));
        names.extend(files.map(|(path, _)| path.display().to_string()));
        if list.map(Cluster::members) != next_list.as_ref().map(Cluster::members) {
            names.push("member addresses".to_owned());
        }
        if names.is_empty() {
            return Ok(None);
        }

        check_binary().map_err(CallError::Rejected)?;
        check_secrets(&next)?;
        check_ports(&current, &next)?;
        check_keys(home, &current, (&next, &next_text), failing_keys)
            .map_err(CallError::Rejected)?;

        let is_served = |chain: &ChainId| current.chains.iter().any(|served| served.id == *chain);
        let warnings = dropped_chain_warnings(home, &next, is_served);
        let identity = read_noise_identity(&next.noise_identity, home.root());
        let peer_id = identity.ok().map(|identity| identity.peer_id().to_string());
        let chains = next.chains.into_iter().map(|chain| chain.id).collect();
        Ok(Some(Changes {
            text: next_text,
            chains,
            nodes: next.validators,
            peer_id,
            names,
            warnings,
        }))
    }
}

/// The headers of the tables in which two TOML texts differ. Comments and layout are ignored.
fn changed_tables(one: &str, other: &str) -> Vec<String> {
    let [one, other] = [one, other].map(|text| text.parse::<toml::Table>().unwrap_or_default());
    let names: BTreeSet<&String> = one.keys().chain(other.keys()).collect();
    let changed = names.into_iter().filter(|name| one.get(*name) != other.get(*name));
    let heading = |name: &String| match name.as_str() {
        "chain" | "validator" => format!("[[{name}]]"),
        _ => format!("[{name}]"),
    };
    changed.map(heading).collect()
}

fn check_same_member(current: &Settings, next: &Settings) -> Result<(), CallError> {
    let id = |settings: &Settings| settings.node.as_ref().map(|node| node.id);
    if id(current) != id(next) {
        return Err(CallError::rejected(
            "[node] id cannot be changed: a home directory always keeps the member ID it was \
             created with",
        ));
    }
    Ok(())
}

/// Checks that the secrets can still be read. This process has them in memory, but the next one
/// must read them again, and could not sign without them.
fn check_secrets(next: &Settings) -> Result<(), CallError> {
    match next.node.as_ref().and_then(|node| node.keys_secret.as_ref()) {
        Some(KeysSecret::Prompt) => {
            return Err(CallError::rejected(
                "cannot reload with keys_secret = \"prompt\", because the passphrase must be typed \
                 again. Stop the cosigner and start it again",
            ));
        }
        Some(secret) => drop(read_keys_secret(secret, "").map_err(CallError::rejected)?),
        None => {}
    }

    let tls = next.service.as_ref().and_then(|service| service.tls.as_ref());
    tls.map_or(Ok(()), |tls| {
        ServiceIdentity::read(&tls.certificate, &tls.key).map(drop).map_err(CallError::failed)
    })
}

/// Checks that the new listen addresses can be bound. Ports that this process holds are not opened.
fn check_ports(current: &Settings, next: &Settings) -> Result<(), CallError> {
    let ports = |settings: &Settings| {
        let node = settings.node.as_ref();
        let service = settings.service.as_ref();
        let all = [
            ("[node] listen", node.map(|node| node.listen)),
            ("[ops] listen", settings.ops_listen),
            ("[service] listen", service.map(|service| service.listen)),
        ];
        all.into_iter().filter_map(|(what, address)| Some((what, address?)))
    };

    // A start tolerates an address that the machine does not have yet. A reload treats it as a
    // mistake.
    for (what, address) in ports(next).filter(|port| ports(current).all(|own| own != *port)) {
        let bound = TcpListener::bind((address.ip(), 0));
        if bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable) {
            return Err(CallError::Rejected(format!(
                "{what}: {} is not an address of this machine",
                address.ip()
            )));
        }
    }

    let own: BTreeSet<u16> = ports(current).map(|(_, address)| address.port()).collect();
    let mut new = ports(next).filter(|(_, address)| !own.contains(&address.port()));
    new.try_for_each(|(what, address)| {
        listen::open(what, address).map(drop).map_err(CallError::failed)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_tables_are_named_by_header_and_ignore_comments() {
        let before = "[log]\nlevel = 'info'\n[[validator]]\naddress = 'a'\n";
        assert!(
            changed_tables(before, &format!("# why\n{}", before.replace('\'', "\""))).is_empty()
        );
        let after = "[ops]\nlisten = ''\n[[validator]]\naddress = 'b'\n";
        assert_eq!(changed_tables(before, after), ["[log]", "[ops]", "[[validator]]"]);
    }
}
