//! Lists every setting with its effective value, for `config show`.

use std::path::Path;

use toml::Value;

use super::key_source::{ShowPin, render};
use super::text::{from_toml, quoted};
use super::{ConfigError, KeySource, LogFormat, Settings};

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
    let mut list = SettingsList { all: Vec::new(), table: String::new(), file_table: None };

    if let Some(node) = &settings.node {
        list.start_table("node", file.get("node"));
        list.put("id", node.id.to_string());
        list.put("listen", quoted(node.listen));
        list.put("witness_dir", node.witness_dir.as_ref().map(|dir| quoted(dir.display())));
        list.put("disk_is_never_restored", node.disk_is_never_restored.to_string());
        list.put("keys_secret", node.keys_secret.as_ref().map(quoted));
        list.put("addresses", node.addresses.is_empty().then(|| "{}".to_owned()));
        for (id, address) in &node.addresses {
            list.put_entry(&format!("addresses.{id}"), quoted(address));
        }
    }

    list.start_table("ops", file.get("ops"));
    list.put("listen", quoted(settings.ops_listen.map_or_else(String::new, |ops| ops.to_string())));
    list.put("hosts", settings.ops_hosts.clone().map(|hosts| Value::from(hosts).to_string()));

    list.start_table("log", file.get("log"));
    list.put("level", quoted(settings.log.level.as_str()));
    list.put(
        "format",
        quoted(if settings.log.format == LogFormat::Json { "json" } else { "text" }),
    );

    list.start_table("noise", file.get("noise"));
    list.put("identity", quoted(settings.noise_identity.display()));

    for (index, chain) in settings.chains.iter().enumerate() {
        let chain_table = file.get("chain").and_then(|chains| chains.get(index));
        let name = format!("chain.{}", quoted(&chain.id));
        list.start_table(&name, chain_table);
        list.put("key", render(&chain.key, ShowPin::Hidden).to_string());
        list.put("public_key", chain.public_key.as_ref().map(|pinned| quoted(pinned.base64())));
        list.put("give_up_after", quoted(chain.give_up_after));
        list.put("privval_version", quoted(chain.dialect.version));
        list.put("non_rp_extensions", chain.dialect.non_rp_extensions.to_string());
        list.put("raw_bytes", quoted(chain.dialect.raw_bytes));
        list.put("vote_encoding", quoted(chain.vote_encoding));
        list.put("bech32_prefix", quoted(&chain.bech32_prefix));
        list.put("rpc", chain.rpc.as_ref().map(|urls| urls.to_toml(ToString::to_string)));
        list.put("chain_check", quoted(chain.chain_check));

        list.start_table(
            &format!("{name}.height_jump"),
            chain_table.and_then(|chain_table| chain_table.get("height_jump")),
        );
        list.put("most", chain.height_jump.most.to_string());
        list.put("per_second", chain.height_jump.per_second.to_string());
    }

    if settings.validators.is_empty() {
        let key = "validator".to_owned();
        let value = "[]".to_owned();
        list.all.push(EffectiveSetting { key, value, in_file: false });
    }
    list.start_table("validator", None);
    for validator in &settings.validators {
        list.put_entry(&quoted(&validator.chain), quoted(&validator.address));
    }

    list.service(settings, file.get("service"));
    list.all
}

/// Collects the settings, table by table.
struct SettingsList<'f> {
    all: Vec<EffectiveSetting>,
    table: String,
    /// The current table as it appears in the file, if it does.
    file_table: Option<&'f Value>,
}

impl<'f> SettingsList<'f> {
    fn start_table(&mut self, name: &str, file_table: Option<&'f Value>) {
        self.table = name.to_owned();
        self.file_table = file_table;
    }

    /// Adds a setting to the current table, unless its value is `None`.
    fn put(&mut self, key: &str, value: impl Into<Option<String>>) {
        let in_file = self.file_table.is_some_and(|table| table.get(key).is_some());
        let key = format!("{}.{key}", self.table);
        self.all.extend(value.into().map(|value| EffectiveSetting { key, value, in_file }));
    }

    /// Adds an entry of a list or map. Entries have no default, so each counts as set in the file.
    fn put_entry(&mut self, key: &str, value: String) {
        let key = format!("{}.{key}", self.table);
        self.all.push(EffectiveSetting { key, value, in_file: true });
    }

    fn service(&mut self, settings: &Settings, file_table: Option<&'f Value>) {
        let Some(service) = &settings.service else { return };

        self.start_table("service", file_table);
        self.put("listen", quoted(service.listen));
        if let Some(tls) = &service.tls {
            self.put("tls_cert", quoted(tls.certificate.display()));
            self.put("tls_key", quoted(tls.key.display()));
        }

        for (index, key) in service.keys.iter().enumerate() {
            let file_table = file_table.and_then(|service| service.get("key")?.get(index));
            self.start_table(&format!("service.key.{}", quoted(&key.id)), file_table);
            let source = KeySource::Whole(key.source.clone());
            self.put("key", render(&source, ShowPin::Hidden).to_string());
            self.put("public_key", key.public_key.as_ref().map(|pinned| quoted(pinned.base64())));
            self.put("callers", quoted(&key.callers));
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
