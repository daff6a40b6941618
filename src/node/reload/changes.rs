//! What a start would find other than this process has found, and whether it would start with that.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use super::keys::check_keys;
use super::origin::{Origin, SettingsText, check_program};
use crate::config::{KeysSecret, Overrides, Settings, without_chain};
use crate::home::{Home, check_beside, read_keys_secret};
use crate::node::listen;
use crate::service::Identity;
use crate::types::{ChainId, Cluster};

/// What this process has started with.
pub(super) struct InUse {
    home: Home,
    overrides: Overrides,
    text: SettingsText,
    files: FileStamps,
}

/// What has changed, where a start would take it.
pub(super) struct Changes {
    pub(super) text: SettingsText,
    /// The chains that are served afterwards.
    pub(super) chains: BTreeSet<ChainId>,
    names: Vec<String>,
}

/// The files that only a start reads, each with its inode and the time of its last change if it is there.
pub(super) type FileStamps = BTreeMap<PathBuf, Option<(u64, i64, i64)>>;

pub(super) fn stamps(home: &Home, settings: &Settings) -> FileStamps {
    let tls = settings.service.iter().filter_map(|service| service.tls.as_ref());
    let tls = tls.flat_map(|tls| [tls.certificate.clone(), tls.key.clone()]);
    let stamp = |path: PathBuf| {
        let stamp = path.metadata().ok().map(|it| (it.ino(), it.mtime(), it.mtime_nsec()));
        (path, stamp)
    };
    tls.chain([home.certificate_key(), settings.noise_identity.clone()]).map(stamp).collect()
}

impl Changes {
    pub(super) fn names(&self) -> String {
        self.names.join(", ")
    }
}

impl InUse {
    pub(super) fn of(origin: &Origin) -> Self {
        let Origin { home, overrides, text, files, .. } = origin;
        Self {
            home: home.clone(),
            overrides: overrides.clone(),
            text: text.clone(),
            files: files.clone(),
        }
    }

    /// Whether `cosigner.toml` has a chain that this process does not serve. The node writes it there when it gets its key.
    pub(super) fn has_new_share(&self) -> bool {
        let present = self.home.settings_in(&self.text, &Overrides::default());
        let (Ok(present), Ok(next)) = (present, self.home.settings(&Overrides::default())) else {
            return false;
        };
        next.chains.iter().any(|chain| present.chains.iter().all(|served| served.id != chain.id))
    }

    /// Whether `cosigner.toml` differs from the settings in use, apart from the tables of one chain.
    pub(super) fn is_edited_beside(&self, chain: &ChainId) -> bool {
        let on_disk = self.home.settings_text().ok().and_then(|text| without_chain(&text, chain));
        let both = on_disk.zip(without_chain(&self.text, chain));
        both.is_some_and(|(on_disk, in_use)| !changed_tables(&in_use, &on_disk).is_empty())
    }

    /// Reads the home. `list` is the member list in use. The error is what `config check` says, or names what cannot change.
    pub(super) fn changes(
        &self,
        list: Option<&Cluster>,
        failing_keys: &BTreeSet<String>,
    ) -> Result<Option<Changes>, String> {
        let home = &self.home;
        let present = home.settings_in(&self.text, &self.overrides).map_err(text)?;
        let next_text = home.settings_text().map_err(text)?;
        let next = home.settings_in(&next_text, &self.overrides).map_err(text)?;
        check_same_member(&present, &next)?;
        let next_list = check_beside(home, &next).map_err(text)?;

        let mut names = changed_tables(&self.text, &next_text);
        let files = stamps(home, &present).into_iter();
        let files = files.filter(|(path, stamp)| self.files.get(path) != Some(stamp));
        names.extend(files.map(|(path, _)| path.display().to_string()));
        if list.map(Cluster::members) != next_list.as_ref().map(Cluster::members) {
            names.push("member addresses".to_owned());
        }
        if names.is_empty() {
            return Ok(None);
        }
        check_program()?;
        check_secrets(&next)?;
        check_ports(&present, &next)?;
        check_keys(home, &present, (&next, &next_text), failing_keys)?;
        let chains = next.chains.into_iter().map(|chain| chain.id).collect();
        Ok(Some(Changes { text: next_text, chains, names }))
    }
}

/// The tables in which two texts differ, as they are headed there. Comments and layout do not count.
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

fn check_same_member(present: &Settings, next: &Settings) -> Result<(), String> {
    let id = |settings: &Settings| settings.node.as_ref().map(|node| node.id);
    if id(present) != id(next) {
        return Err(
            "[node] id cannot be changed: a home directory always keeps the member ID it was \
             created with"
                .to_owned(),
        );
    }
    Ok(())
}

/// This process has its secrets in memory. The next one must read them again, and would stop signing without them.
fn check_secrets(next: &Settings) -> Result<(), String> {
    match next.node.as_ref().and_then(|node| node.keys_secret.as_ref()) {
        Some(KeysSecret::Prompt) => {
            return Err(
                "cannot reload with keys_secret = \"prompt\", because the passphrase must be typed \
                 again. Stop the cosigner and start it again".to_owned());
        }
        Some(secret) => drop(read_keys_secret(secret, "").map_err(text)?),
        None => {}
    }
    let tls = next.service.as_ref().and_then(|service| service.tls.as_ref());
    tls.map_or(Ok(()), |tls| Identity::read(&tls.certificate, &tls.key).map(drop).map_err(text))
}

/// Tries the ports that this process does not have itself.
fn check_ports(present: &Settings, next: &Settings) -> Result<(), String> {
    let ports = |it: &Settings| {
        let (node, service) = (it.node.as_ref(), it.service.as_ref());
        let all = [
            ("[node] listen", node.map(|node| node.listen)),
            ("[ops] listen", it.ops_listen),
            ("[service] listen", service.map(|service| service.listen)),
        ];
        all.into_iter().filter_map(|(what, address)| Some((what, address?)))
    };
    // A start waits for an address that the machine does not have yet. In a reload it is a mistake.
    for (what, address) in ports(next).filter(|port| ports(present).all(|own| own != *port)) {
        let bound = TcpListener::bind((address.ip(), 0));
        if bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable) {
            return Err(format!("{what}: {} is not an address of this machine", address.ip()));
        }
    }

    let own: BTreeSet<u16> = ports(present).map(|(_, address)| address.port()).collect();
    let mut new = ports(next).filter(|(_, address)| !own.contains(&address.port()));
    new.try_for_each(|(what, address)| listen::open(what, address).map(drop).map_err(text))
}

fn text(why: impl std::fmt::Display) -> String {
    why.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_named_as_they_are_headed_and_comments_change_nothing() {
        let before = "[log]\nlevel = 'info'\n[[validator]]\naddress = 'a'\n";
        assert!(
            changed_tables(before, &format!("# why\n{}", before.replace('\'', "\""))).is_empty()
        );
        let after = "[ops]\nlisten = ''\n[[validator]]\naddress = 'b'\n";
        assert_eq!(changed_tables(before, after), ["[log]", "[ops]", "[[validator]]"]);
    }
}
