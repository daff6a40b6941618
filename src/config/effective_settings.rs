//! The settings one by one, for `config show`.

use std::path::Path;

use toml::Value;

use super::key_source::{ShowPin, render};
use super::text::{from_toml, quoted};
use super::{ConfigError, KeySource, LogFormat, Settings};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveSetting {
    /// Its table and key in `cosigner.toml`, joined by dots.
    pub key: String,
    /// Its value as TOML writes it.
    pub value: String,
    /// Whether the file says something here. A flag or a variable may have won over it.
    pub in_file: bool,
}

/// Every setting as it is in force, in the order of the tables in `text`, which is what `file` says.
pub fn effective_settings(
    settings: &Settings,
    text: &str,
    file: &Path,
) -> Result<Vec<EffectiveSetting>, ConfigError> {
    let table: toml::Table = toml::from_str(text).map_err(|error| from_toml(file, text, &error))?;
    Ok(list(settings, &table))
}

fn list(settings: &Settings, file: &toml::Table) -> Vec<EffectiveSetting> {
    let mut list = List { all: Vec::new(), table: String::new(), said: None };
    if let Some(node) = &settings.node {
        list.table("node", file.get("node"));
        list.put("id", node.id.to_string());
        list.put("listen", quoted(node.listen));
        list.put("witness_dir", node.witness_dir.as_ref().map(|dir| quoted(dir.display())));
        list.put("disk_is_never_restored", node.disk_is_never_restored.to_string());
        list.put("keys_secret", node.keys_secret.as_ref().map(quoted));
        list.put("addresses", node.addresses.is_empty().then(|| "{}".to_owned()));
        for (id, address) in &node.addresses {
            list.put_said(&format!("addresses.{id}"), quoted(address));
        }
    }
    list.table("ops", file.get("ops"));
    list.put("listen", quoted(settings.ops_listen.map_or_else(String::new, |ops| ops.to_string())));
    list.put("hosts", settings.ops_hosts.clone().map(|hosts| Value::from(hosts).to_string()));
    list.table("log", file.get("log"));
    list.put("level", quoted(settings.log.level.as_str()));
    list.put(
        "format",
        quoted(if settings.log.format == LogFormat::Json { "json" } else { "text" }),
    );
    list.table("noise", file.get("noise"));
    list.put("identity", quoted(settings.noise_identity.display()));
    for (index, chain) in settings.chains.iter().enumerate() {
        let said = file.get("chain").and_then(|chains| chains.get(index));
        let name = format!("chain.{}", quoted(&chain.id));
        list.table(&name, said);
        list.put("key", render(&chain.key, ShowPin::Hidden).to_string());
        list.put("public_key", chain.public_key.as_ref().map(|pinned| quoted(pinned.base64())));
        list.put("give_up_after", quoted(chain.give_up_after));
        list.put("privval_version", quoted(chain.dialect.version));
        list.put("non_rp_extensions", chain.dialect.non_rp_extensions.to_string());
        list.put("raw_bytes", quoted(chain.dialect.raw_bytes));
        list.put("vote_encoding", quoted(chain.vote_encoding));
        list.put("bech32_prefix", quoted(chain.bech32_prefix.as_str()));
        list.put("rpc", chain.rpc.as_ref().map(|urls| urls.to_toml(ToString::to_string)));
        list.put("chain_check", quoted(chain.chain_check));
        list.table(&format!("{name}.height_jump"), said.and_then(|said| said.get("height_jump")));
        list.put("most", chain.height_jump.most.to_string());
        list.put("per_second", chain.height_jump.per_second.to_string());
    }
    if settings.validators.is_empty() {
        let (key, value) = ("validator".to_owned(), "[]".to_owned());
        list.all.push(EffectiveSetting { key, value, in_file: false });
    }
    list.table("validator", None);
    for validator in &settings.validators {
        list.put_said(&quoted(&validator.chain), quoted(&validator.address));
    }
    list.service(settings, file.get("service"));
    list.all
}

/// The settings so far, and the table that the next ones are in.
struct List<'f> {
    all: Vec<EffectiveSetting>,
    table: String,
    /// The table as it stands in the file.
    said: Option<&'f Value>,
}

impl<'f> List<'f> {
    fn table(&mut self, name: &str, said: Option<&'f Value>) {
        (self.table, self.said) = (name.to_owned(), said);
    }

    /// A setting that has a value, wherever it comes from.
    fn put(&mut self, key: &str, value: impl Into<Option<String>>) {
        let in_file = self.said.is_some_and(|table| table.get(key).is_some());
        let key = format!("{}.{key}", self.table);
        self.all.extend(value.into().map(|value| EffectiveSetting { key, value, in_file }));
    }

    /// One of a list that the file alone makes longer.
    fn put_said(&mut self, key: &str, value: String) {
        let key = format!("{}.{key}", self.table);
        self.all.push(EffectiveSetting { key, value, in_file: true });
    }

    fn service(&mut self, settings: &Settings, said: Option<&'f Value>) {
        let Some(service) = &settings.service else { return };
        self.table("service", said);
        self.put("listen", quoted(service.listen));
        if let Some(tls) = &service.tls {
            self.put("tls_cert", quoted(tls.certificate.display()));
            self.put("tls_key", quoted(tls.key.display()));
        }
        for (index, key) in service.keys.iter().enumerate() {
            let said = said.and_then(|service| service.get("key")?.get(index));
            self.table(&format!("service.key.{}", quoted(&key.id)), said);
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
    fn tells_what_the_file_says_from_what_it_leaves_out() {
        let text = "[node]\nid = 1\nlisten = \"0.0.0.0:2222\"\n[log]\nformat = \"json\"\n\
                    [[chain]]\nid = \"c\"\nkey = { backend = \"threshold\" }\n\
                    [[chain]]\nid = \"d\"\nkey = { backend = \"threshold\" }\ngive_up_after = \"1500ms\"\n\
                    privval_version = \"v2\"\nnon_rp_extensions = true\nraw_bytes = \"celestia\"\n\
                    height_jump = { per_second = 5 }\nbech32_prefix = \"osmo\"\n";
        let settings = Settings::parse(text, Path::new("f"), Path::new("/")).unwrap();
        let all = list(&settings, &toml::from_str(text).unwrap());
        let lines: Vec<String> =
            all.iter().map(|it| format!("{} = {} {}", it.key, it.value, it.in_file)).collect();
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
    fn shows_the_service_and_its_keys() {
        let text = "[service]\n[[service.key]]\nid = \"a\"\n\
                    key = { backend = \"pkcs11\", module = \"m.so\", slot = 3, key_id = \"0A\", pin = \"98765\" }\n\
                    [[service.key]]\nid = \"b\"\ncallers = \"any\"\n\
                    key = { backend = \"file\", path = \"k\", algorithm = \"secp256k1\" }\n";
        let settings = Settings::parse(text, Path::new("f"), Path::new("/h")).unwrap();
        let all = list(&settings, &toml::from_str(text).unwrap());
        let lines: Vec<String> =
            all.iter().map(|it| format!("{} = {} {}", it.key, it.value, it.in_file)).collect();
        let of_service = lines.iter().position(|line| line.starts_with("service.")).unwrap();
        assert_eq!(
            &lines[of_service..],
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
    fn shows_every_field_of_a_whole_key_but_the_pin() {
        let text = "[[chain]]\nid = \"c\"\n\
                    key = { backend = \"pkcs11\", module = \"m.so\", slot = 3, key_id = \"0A\", pin = \"98765\" }\n\
                    public_key = \"CQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQk=\"\n";
        let settings = Settings::parse(text, Path::new("f"), Path::new("/h")).unwrap();
        let all = list(&settings, &toml::from_str(text).unwrap());
        let value = |key: &str| &all.iter().find(|it| it.key == key).unwrap().value;
        assert_eq!(
            value("chain.\"c\".key"),
            "{ backend = \"pkcs11\", module = \"/h/m.so\", slot = 3, key_id = \"0a\", pin = \"(hidden)\" }"
        );
        let pinned = "\"CQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQk=\"";
        assert_eq!(value("chain.\"c\".public_key"), pinned);
        assert!(all.iter().all(|it| !it.value.contains("98765") && !it.key.starts_with("node")));
    }
}
