//! Copies a chain's table in `cosigner.toml` for a new chain ID.

use toml::{Table, Value};
use zeroize::Zeroizing;

use super::new_home::chain_head;
use super::text::joined;
use crate::types::ChainId;

/// Returns a `[[chain]]` table for `to` with all settings of `from`, or `None` if the text has no
/// such chain.
pub fn copy_of_chain(text: &str, from: &ChainId, to: &ChainId) -> Option<Zeroizing<String>> {
    let settings: Table = text.parse().ok()?;
    let mut chains = settings.get("chain")?.as_array()?.iter().filter_map(Value::as_table);
    let table =
        chains.find(|table| table.get("id").and_then(Value::as_str) == Some(from.as_str()))?;

    let copied = table.iter().filter(|(name, _)| *name != "id");
    let lines: Vec<_> =
        copied.map(|(name, value)| Zeroizing::new(format!("{name} = {value}\n"))).collect();
    let head = chain_head(to);
    let parts: Vec<&str> =
        [&head].into_iter().chain(lines.iter().map(|line| &**line)).map(String::as_str).collect();
    Some(joined(&parts))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_has_every_setting_of_its_chain_and_none_of_the_nodes() {
        let text = "[[chain]]\nid = 'ab'\nraw_bytes = 'celestia'\n\
                    [[chain]]\nrpc = ['http://u:p@h']\nid = 'a'\n[chain.key]\npath = 'k'\n\
                    [[validator]]\nchain_id = 'a'\n";
        let [a, b] = ["a", "b"].map(|name| ChainId::new(name).unwrap());

        assert_eq!(
            *copy_of_chain(text, &a, &b).unwrap(),
            "\n[[chain]]\nid = \"b\"\nkey = { path = \"k\" }\nrpc = [\"http://u:p@h\"]\n"
        );
        assert_eq!(copy_of_chain(text, &b, &a), None);
    }
}
