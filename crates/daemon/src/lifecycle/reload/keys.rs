//! Checks before a reload that the next process can open the keys that are in use.
//!
//! This process has its keys in memory or is logged in to their tokens, so it does not notice a
//! deleted key file, a changed PIN or expired credentials. Key files are simply read again. A
//! process can load a PKCS#11 module only once, so a child process tries all other keys.

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use cosigner_core::types::PublicKey;
use cosigner_home::Home;
use cosigner_home::backend::{Backends, Source};
use cosigner_home::config::{KeySource, Settings};
use cosigner_monitor::Status;

use super::origin::child_with_settings;

/// Shorter than the time that `cosigner reload` waits for a reply.
const CHILD_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A whole key of a chain or of the gRPC service.
struct Key {
    name: String,
    source: Source,
    public_key: Option<PublicKey>,
}

fn chain_key_name(chain: &str) -> String {
    format!("the key of chain {chain}")
}

fn service_key_name(id: &str) -> String {
    format!("service key {id}")
}

fn keys_in(home: &Home, settings: &Settings) -> Vec<Key> {
    let cluster = settings.node.as_ref().and_then(|_| home.cluster().ok());
    let chain_keys = settings.chains.iter().filter_map(|chain| {
        let KeySource::Whole(source) = &chain.key else { return None };
        let cluster_key = cluster.as_ref().and_then(|cluster| cluster.keys().get(&chain.id));
        let public_key =
            cluster_key.map(|key| &key.public_key).or(chain.public_key.as_ref()).cloned();
        Some(Key { name: chain_key_name(chain.id.as_str()), source: source.clone(), public_key })
    });

    let service_keys = settings.service.iter().flat_map(|service| &service.keys).map(|key| Key {
        name: service_key_name(&key.id),
        source: key.source.clone(),
        public_key: key.public_key.clone(),
    });
    chain_keys.chain(service_keys).collect()
}

/// The names of the keys that are currently failing. They must not prevent a reload.
pub(super) fn failing_keys(status: &Status) -> BTreeSet<String> {
    let chains = status.chains.iter().filter(|chain| chain.key_fault.is_some());
    let service_keys = status.service.iter().flat_map(|service| &service.keys);
    let service_keys = service_keys.filter(|key| key.key_fault.is_some());

    let chain_keys = chains.map(|chain| chain_key_name(&chain.id));
    chain_keys.chain(service_keys.map(|key| service_key_name(&key.id))).collect()
}

/// Refuses the `next` settings if a key file cannot be read, or if a key in another backend
/// works now but would stop working.
pub(super) fn check_keys(
    home: &Home,
    current: &Settings,
    (next, next_text): (&Settings, &str),
    failing: &BTreeSet<String>,
) -> Result<(), String> {
    let (files, remote): (Vec<Key>, Vec<Key>) =
        keys_in(home, next).into_iter().partition(|key| matches!(key.source, Source::File(_)));
    files.iter().try_for_each(|key| key.try_with(&mut Backends::default()))?;

    let in_use: BTreeSet<String> = keys_in(home, current).into_iter().map(|key| key.name).collect();
    let working: Vec<String> = remote
        .into_iter()
        .map(|key| key.name)
        .filter(|name| in_use.contains(name) && !failing.contains(name))
        .collect();
    if working.is_empty() {
        return Ok(());
    }

    let mut command = child_with_settings(home, next_text).map_err(cannot_try)?;
    command.args(working.iter().map(|name| format!("--try-key={name}")));
    let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    wait_for(child.map_err(cannot_try)?)
}

/// Runs in the child process: opens the named keys, and uses each for a test message.
pub fn try_keys(home: &Home, settings: &Settings, names: &[String]) -> Result<(), String> {
    let mut backends = Backends::default();
    let mut named = keys_in(home, settings).into_iter().filter(|key| names.contains(&key.name));
    named.try_for_each(|key| key.try_with(&mut backends))
}

impl Key {
    fn try_with(&self, backends: &mut Backends) -> Result<(), String> {
        let opened = backends.open(&self.source, self.public_key.as_ref());
        let mut key = opened.map_err(|error| format!("{}: {error}", self.name))?;
        key.health().map_err(|fault| {
            format!("{}: the key's backend {} {fault}", self.name, self.source.name())
        })
    }
}

fn wait_for(mut child: Child) -> Result<(), String> {
    let deadline = Instant::now() + CHILD_TIMEOUT;
    let status = loop {
        if let Some(status) = child.try_wait().map_err(cannot_try)? {
            break status;
        }
        if Instant::now() > deadline {
            child.kill().and_then(|()| child.wait()).map_err(cannot_try)?;
            return Err(format!(
                "a PKCS#11 token, AWS KMS or Vault did not answer within {CHILD_TIMEOUT:?}"
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    if status.success() {
        return Ok(());
    }

    let mut output = Vec::new();
    if let Some(mut stderr) = child.stderr.take() {
        stderr.read_to_end(&mut output).map_err(cannot_try)?;
    }
    let output = String::from_utf8_lossy(&output);
    Err(format!("a key would be unusable after the reload ({status}): {}", output.trim()))
}

fn cannot_try(error: io::Error) -> String {
    format!("cannot test the keys in a child process: {error}")
}
