//! Lists every setting with its effective value, for `config show`.

use std::path::Path;

use toml::Value;

use super::descriptor::{Descriptor, Shown};
use super::settings::{RawChain, RawCosigner, RawLog, RawNoise, RawOps, RawService, RawServiceKey};
use super::text::{from_toml, quoted};
use super::{ConfigError, Settings};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveSetting {
    /// The table and key in `cosigner.toml`, joined by dots.
    pub key: String,
    /// The value in TOML syntax.
    pub value: String,
    /// Whether the file sets this key. A flag or environment variable may still override it.
    pub in_file: bool,
}

/// Lists the effective settings. `text` is the content of `file`, and shows which of them the file
/// sets.
pub fn effective_settings(
    settings: &Settings,
    text: &str,
    file: &Path,
) -> Result<Vec<EffectiveSetting>, ConfigError> {
    let table: toml::Table = toml::from_str(text).map_err(|error| from_toml(file, text, &error))?;
    Ok(list(settings, &table))
}

fn list(settings: &Settings, file: &toml::Table) -> Vec<EffectiveSetting> {
    let mut list = SettingsList(Vec::new());

    if let Some(node) = &settings.node {
        list.put_table("node", RawCosigner::SETTINGS, node, file.get("node"));
    }
    list.put_table("ops", RawOps::SETTINGS, settings, file.get("ops"));
    list.put_table("log", RawLog::SETTINGS, &settings.log, file.get("log"));
    list.put_table("noise", RawNoise::SETTINGS, settings, file.get("noise"));

    for (index, chain) in settings.chains.iter().enumerate() {
        let written = file.get("chain").and_then(|chains| chains.get(index));
        list.put_table(&format!("chain.{}", quoted(&chain.id)), RawChain::SETTINGS, chain, written);
    }

    if settings.validators.is_empty() {
        list.put("validator".to_owned(), "[]".to_owned(), false);
    }
    for validator in &settings.validators {
        let key = format!("validator.{}", quoted(&validator.chain));
        list.put(key, quoted(&validator.address), true);
    }

    if let Some(service) = &settings.service {
        list.put_table("service", RawService::SETTINGS, service, file.get("service"));
        for (index, key) in service.keys.iter().enumerate() {
            let written = file.get("service").and_then(|service| service.get("key")?.get(index));
            let path = format!("service.key.{}", quoted(&key.id));
            list.put_table(&path, RawServiceKey::SETTINGS, key, written);
        }
    }

    list.0
}

struct SettingsList(Vec<EffectiveSetting>);

impl SettingsList {
    fn put(&mut self, key: String, value: String, in_file: bool) {
        self.0.push(EffectiveSetting { key, value, in_file });
    }

    /// Adds a table's settings. `written` is the table as it appears in the file, if it does.
    fn put_table<T>(
        &mut self,
        path: &str,
        descriptors: &[Descriptor<T>],
        table: &T,
        written: Option<&Value>,
    ) {
        for setting in descriptors {
            let key = format!("{path}.{}", setting.name);
            let written = written.and_then(|table| table.get(setting.name));

            match (setting.show)(table) {
                Shown::Nothing => {}
                Shown::Value(value) => self.put(key, value, written.is_some()),
                Shown::Table(entries) => {
                    for (name, value) in entries {
                        let in_file = written.is_some_and(|table| table.get(&name).is_some());
                        self.put(format!("{key}.{name}"), value, in_file);
                    }
                }
                Shown::Map(entries) if entries.is_empty() => {
                    self.put(key, "{}".to_owned(), written.is_some());
                }
                Shown::Map(entries) => {
                    for (name, value) in entries {
                        self.put(format!("{key}.{name}"), value, true);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn effective_settings_distinguish_explicit_values_from_defaults() {
        let text = "[node]\nid = 1\nlisten = \"0.0.0.0:2222\"\n[log]\nformat = \"json\"\n\
                    [[chain]]\nid = \"c\"\nkey = { backend = \"threshold\" }\n\
                    [[chain]]\nid = \"d\"\nkey = { backend = \"threshold\" }\ngive_up_after = \"1500ms\"\n\
                    privval_version = \"v2\"\nnon_rp_extensions = true\nraw_bytes = \"celestia\"\n\
                    height_jump = { per_second = 5 }\nbech32_prefix = \"osmo\"\n";
        let settings = Settings::parse(text, Path::new("f"), Path::new("/")).unwrap();
        let all = list(&settings, &toml::from_str(text).unwrap());
        let lines: Vec<String> = all
            .iter()
            .map(|setting| format!("{} = {} {}", setting.key, setting.value, setting.in_file))
            .collect();

        assert_eq!(
            lines,
            [
                "node.id = 1 true",
                "node.listen = \"0.0.0.0:2222\" true",
                "node.disk_is_never_restored = false false",
                "node.addresses = {} false",
                "ops.listen = \"127.0.0.1:2223\" false",
                "log.level = \"info\" false",
                "log.format = \"json\" true",
                "noise.identity = \"/identity.json\" false",
                "chain.\"c\".key = { backend = \"threshold\" } true",
                "chain.\"c\".give_up_after = \"never\" false",
                "chain.\"c\".privval_version = \"v1\" false",
                "chain.\"c\".non_rp_extensions = false false",
                "chain.\"c\".raw_bytes = \"off\" false",
                "chain.\"c\".vote_encoding = \"standard\" false",
                "chain.\"c\".bech32_prefix = \"cosmos\" false",
                "chain.\"c\".chain_check = \"on\" false",
                "chain.\"c\".height_jump.most = 10000 false",
                "chain.\"c\".height_jump.per_second = 20 false",
                "chain.\"d\".key = { backend = \"threshold\" } true",
                "chain.\"d\".give_up_after = \"1500ms\" true",
                "chain.\"d\".privval_version = \"v2\" true",
                "chain.\"d\".non_rp_extensions = true true",
                "chain.\"d\".raw_bytes = \"celestia\" true",
                "chain.\"d\".vote_encoding = \"standard\" false",
                "chain.\"d\".bech32_prefix = \"osmo\" true",
                "chain.\"d\".chain_check = \"on\" false",
                "chain.\"d\".height_jump.most = 10000 false",
                "chain.\"d\".height_jump.per_second = 5 true",
                "validator = [] false",
            ]
        );
    }

    #[test]
    fn effective_settings_include_the_service_and_its_keys() {
        let text = "[service]\n[[service.key]]\nid = \"a\"\n\
                    key = { backend = \"pkcs11\", module = \"m.so\", slot = 3, key_id = \"0A\", pin = \"98765\" }\n\
                    [[service.key]]\nid = \"b\"\ncallers = \"any\"\n\
                    key = { backend = \"file\", path = \"k\", algorithm = \"secp256k1\" }\n";
        let settings = Settings::parse(text, Path::new("f"), Path::new("/h")).unwrap();
        let all = list(&settings, &toml::from_str(text).unwrap());
        let lines: Vec<String> = all
            .iter()
            .map(|setting| format!("{} = {} {}", setting.key, setting.value, setting.in_file))
            .collect();

        let service_start = lines.iter().position(|line| line.starts_with("service.")).unwrap();
        assert_eq!(
            &lines[service_start..],
            [
                "service.listen = \"127.0.0.1:2224\" false",
                "service.key.\"a\".key = { backend = \"pkcs11\", module = \"/h/m.so\", slot = 3, \
                 key_id = \"0a\", pin = \"(hidden)\" } true",
                "service.key.\"a\".callers = \"any\" false",
                "service.key.\"b\".key = { backend = \"file\", path = \"/h/k\", algorithm = \"secp256k1\" } true",
                "service.key.\"b\".callers = \"any\" true",
            ]
        );
    }

    #[test]
    fn effective_settings_show_a_whole_key_but_hide_its_pin() {
        let text = "[[chain]]\nid = \"c\"\n\
                    key = { backend = \"pkcs11\", module = \"m.so\", slot = 3, key_id = \"0A\", pin = \"98765\" }\n\
                    public_key = \"CQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQk=\"\n";
        let settings = Settings::parse(text, Path::new("f"), Path::new("/h")).unwrap();
        let all = list(&settings, &toml::from_str(text).unwrap());

        let value = |key: &str| &all.iter().find(|setting| setting.key == key).unwrap().value;
        assert_eq!(
            value("chain.\"c\".key"),
            "{ backend = \"pkcs11\", module = \"/h/m.so\", slot = 3, key_id = \"0a\", pin = \"(hidden)\" }"
        );
        let pinned = "\"CQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQk=\"";
        assert_eq!(value("chain.\"c\".public_key"), pinned);
        assert!(all.iter().all(|setting| !setting.value.contains("98765") && !setting.key.starts_with("node")));
    }
}
