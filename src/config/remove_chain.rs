//! Removes a chain from the text of `cosigner.toml`.

use toml::{Table, Value};
use zeroize::Zeroizing;

use super::text::joined;
use crate::types::ChainId;

/// The arrays of tables that belong to a chain, each with the key that names the chain.
const ARRAYS: [(&str, &str); 2] = [("chain", "id"), ("validator", "chain_id")];

/// Comments out the chain's `[[chain]]` and `[[validator]]` tables, so that they can be restored.
/// Returns `None` if that would not remove exactly those tables, as with inline tables.
pub fn without_chain(text: &str, chain: &ChainId) -> Option<Zeroizing<String>> {
    let mut parts = Vec::new();
    for table in tables(text) {
        let parsed: Option<Table> = joined(&table).parse().ok();
        let is_removed = parsed.is_some_and(|all| {
            without_chain_tables(all.clone(), chain) != without_empty_arrays(all)
        });
        for line in table {
            let is_setting = !line.trim().is_empty() && !line.trim_start().starts_with('#');
            parts.extend([if is_removed && is_setting { "# " } else { "" }, line]);
        }
    }

    let next = joined(&parts);
    (without_empty_arrays(next.parse().ok()?) == without_chain_tables(text.parse().ok()?, chain))
        .then_some(next)
}

/// The chains whose `[[chain]]` table is commented out, as [`without_chain`] leaves it. An outdated
/// file lacks the table altogether.
pub fn commented_out_chains(text: &str) -> Vec<ChainId> {
    let id_in = |line: &str| {
        let setting: Table = line.parse().ok()?;
        ChainId::new(setting.get("id")?.as_str()?).ok()
    };
    let id_of = |table: &str| {
        let comments = table.lines().skip(1).map_while(|line| line.strip_prefix('#'));
        comments.map(str::trim_start).filter(|line| line.starts_with("id")).find_map(id_in)
    };
    text.split("# [[chain]]").skip(1).filter_map(id_of).collect()
}

/// The lines of each table. A sub-table such as `[chain.key]` stays with its chain.
fn tables(text: &str) -> Vec<Vec<&str>> {
    let mut tables = vec![Vec::new()];
    for line in text.split_inclusive('\n') {
        let name = line.trim_start().strip_prefix('[').and_then(|rest| rest.split(']').next());
        if name.is_some_and(|name| !name.trim_start().starts_with("chain.")) {
            tables.push(Vec::new());
        }
        if let Some(table) = tables.last_mut() {
            table.push(line);
        }
    }
    tables
}

fn without_chain_tables(mut settings: Table, chain: &ChainId) -> Table {
    for (array, key) in ARRAYS {
        if let Some(Value::Array(tables)) = settings.get_mut(array) {
            tables.retain(|table| table.get(key).and_then(Value::as_str) != Some(chain.as_str()));
        }
    }
    without_empty_arrays(settings)
}

fn without_empty_arrays(mut settings: Table) -> Table {
    settings.retain(|_, value| !value.as_array().is_some_and(Vec::is_empty));
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn without_a(text: &str) -> Option<String> {
        without_chain(text, &ChainId::new("a").unwrap()).map(|text| text.to_string())
    }

    #[test]
    fn chain_removal_comments_out_only_that_chains_tables() {
        let text = "[[chain]]\nid = 'a' # first\n# note\n[chain.key]\npath = 'k'\n\n[[chain]]\nid = 'ab'\n\
                    [[validator]]\nchain_id = 'a'\n[log]\nlevel = 'a'\n";
        let expected = "# [[chain]]\n# id = 'a' # first\n# note\n# [chain.key]\n# path = 'k'\n\n[[chain]]\nid = 'ab'\n\
                        # [[validator]]\n# chain_id = 'a'\n[log]\nlevel = 'a'\n";
        assert_eq!(without_a(text).unwrap(), expected);
        assert_eq!(without_a(expected).unwrap(), expected);
        assert_eq!(commented_out_chains(text), []);
        assert_eq!(commented_out_chains(expected), [ChainId::new("a").unwrap()]);
    }

    #[test]
    fn chain_removal_skips_a_file_where_it_would_remove_other_chains() {
        assert_eq!(without_a("chain = [{ id = 'a' }, { id = 'b' }]\n"), None);
    }
}
