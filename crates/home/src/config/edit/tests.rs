//! Tests of edits to generated and hand-written files.

use super::*;

fn id(name: &str) -> ChainId {
    ChainId::new(name).unwrap()
}

/// Checks an edit with both kinds of line ending, and that its result is TOML.
#[track_caller]
fn assert_edit(edit: impl Fn(&str) -> Zeroizing<String>, before: &str, after: &str) {
    for newline in ["\n", "\r\n"] {
        let edited = edit(&before.replace('\n', newline));
        assert_eq!(*edited, after.replace('\n', newline));
        assert_eq!(edited.len(), edited.capacity(), "it did not grow");
        edited.parse::<toml::Table>().unwrap();
    }
}

fn set(text: &str, if_set: IfSet) -> Result<Zeroizing<String>, ConfigError> {
    let assignment = |name| Assignment::new(name, quoted("new"));
    with_chain_settings(text, &id("a"), &["rpc", "raw_bytes"].map(assignment), if_set)
}

#[test]
fn new_settings_follow_the_id_in_any_layout() {
    for (before, after) in [
        (
            "[[chain]]\nid = \"a\"\n# note\n[[chain]]\nid = \"b\"\n",
            "[[chain]]\nid = \"a\"\nrpc = \"new\"\nraw_bytes = \"new\"\n# note\n[[chain]]\nid = \"b\"\n",
        ),
        (
            "\u{feff}[[ chain ]] # mine\n key.path='k'\n\t'id'='a'  # why\n key.backend='file'",
            "\u{feff}[[ chain ]] # mine\n key.path='k'\n\t'id'='a'  # why\nrpc = \"new\"\n\
             raw_bytes = \"new\"\n key.backend='file'",
        ),
        ("[[chain]]\nid = 'a'", "[[chain]]\nid = 'a'\nrpc = \"new\"\nraw_bytes = \"new\""),
        (
            "chain = [{id='b'}, {id='a'}] # both\n",
            "chain = [{id='b'}, {id='a', rpc = \"new\", raw_bytes = \"new\"}] # both\n",
        ),
    ] {
        assert_edit(|text| set(text, IfSet::Keep).unwrap(), before, after);
    }
}

#[test]
fn existing_setting_is_kept_or_replaced_in_place() {
    let text = "[[chain]]\nid = 'b'\nrpc = 'b'\n\
                [[chain]]\nrpc=[\n  'x',\n  'y',\n]  # mine\nid = 'a'\nraw_bytes = 'off'\n";
    assert_edit(|text| set(text, IfSet::Keep).unwrap(), text, text);
    assert_edit(
        |text| set(text, IfSet::Replace).unwrap(),
        text,
        "[[chain]]\nid = 'b'\nrpc = 'b'\n\
         [[chain]]\nrpc=\"new\"  # mine\nid = 'a'\nraw_bytes = \"new\"\n",
    );
}

#[test]
fn setting_for_a_missing_chain_is_an_error() {
    for text in ["", "[[chain]]\nid = 'ab'\n", "# [[chain]]\n# id = 'a'\n", "[[chain]\nid = 'a'"] {
        let error = set(text, IfSet::Keep).unwrap_err().to_string();
        assert_eq!(error, "the settings have no valid [[chain]] table for a");
    }
}

#[test]
fn tables_are_appended_or_join_an_inline_array() {
    let tables = "[[chain]]\nid = 'a' # new\n[chain.key]\npath = 'k'\n\
                  [[validator]]\naddress = 'x'\n[[validator]]\naddress = 'y'\n";
    let add = |text: &str| with_tables(text, tables);

    assert_edit(add, "[log]\n# last\n", &format!("[log]\n# last\n\n{tables}"));
    assert_edit(add, "[log]\n# last", &format!("[log]\n# last\n\n{tables}"));
    assert_edit(
        add,
        "validator = [] # none\n[log]",
        "validator = [{ address = 'x' }, { address = 'y' }] # none\n[log]\n\n\
         [[chain]]\nid = 'a'\nkey = { path = 'k' }\n",
    );
    assert_edit(
        add,
        "chain = [\n  {id='b'},\n]\n",
        "chain = [\n  {id='b'}, { id = 'a', key = { path = 'k' } },\n]\n\n\
         [[validator]]\naddress = 'x'\n\n[[validator]]\naddress = 'y'\n",
    );
}

#[test]
fn tables_that_cannot_be_added_make_the_result_invalid() {
    for (text, tables) in [("[log", "[[chain]]\n"), ("", "[[chain"), ("chain = []", "[chain]\n")] {
        assert!(with_tables(text, tables).parse::<toml::Table>().is_err(), "{text}{tables}");
    }
}

#[test]
fn copy_has_every_setting_of_its_chain_and_none_of_the_nodes() {
    let expected = "\n[[chain]]\nid = \"b\"\nrpc = ['http://u:p@h']\nkey = { path = 'k' }\n";
    for text in [
        "[[chain]]\nid = 'ab'\nraw_bytes = 'celestia'\n\
         [[chain]]\nrpc = ['http://u:p@h']\nid = 'a'\n[chain.key]\npath = 'k'\n\
         [[validator]]\nchain_id = 'a'\n",
        "[[chain]]\nrpc = ['http://u:p@h']\nkey.path = 'k'\nid = 'a'\n",
        "chain = [{ rpc = ['http://u:p@h'], id = 'a', key.path = 'k' }]",
    ] {
        assert_eq!(*copy_of_chain(text, &id("a"), &id("b")).unwrap(), expected);
        assert_eq!(copy_of_chain(text, &id("b"), &id("a")), None);
    }
}

#[test]
fn chain_removal_comments_out_only_that_chains_tables() {
    let remove = |text: &str| without_chain(text, &id("a")).unwrap();
    for (before, after) in [
        (
            "[[chain]]\nid = 'a' # first\n# note\n[chain.key]\npath = 'k'\n\n[[chain]]\nid = 'ab'\n\
             [[validator]]\nchain_id = 'a'\n[log]\nlevel = 'a'\n",
            "# [[chain]]\n# id = 'a' # first\n# note\n# [chain.key]\n# path = 'k'\n\n[[chain]]\nid = 'ab'\n\
             # [[validator]]\n# chain_id = 'a'\n[log]\nlevel = 'a'\n",
        ),
        (
            "\u{feff}[[ chain ]]\n\n  height_jump.most=1\n  rpc=[\n'http://[::1]:1',\n]\n  \"id\"='a'\n\
             # About the log\n[log]\n[ chain . key ]\npath='k'",
            "\u{feff}# [[ chain ]]\n\n#   height_jump.most=1\n#   rpc=[\n# 'http://[::1]:1',\n# ]\n#   \"id\"='a'\n\
             # About the log\n[log]\n# [ chain . key ]\n# path='k'",
        ),
        (
            "chain = [{ id = 'a' } , { id = 'b' }]\nvalidator = [{ chain_id = 'b' }, { chain_id = 'a' }]\n",
            "chain = [\n# { id = 'a' } ,\n { id = 'b' }]\nvalidator = [{ chain_id = 'b' }, \n# { chain_id = 'a' }\n]\n",
        ),
        (
            "chain = [\n  { key = { path = 'k' },\n    id = 'a' }, # first\n  # second\n  { id = 'b' },\n]\n",
            "chain = [\n  # { key = { path = 'k' },\n#     id = 'a' }, # first\n  # second\n  { id = 'b' },\n]\n",
        ),
    ] {
        assert_edit(remove, before, after);
        assert_edit(remove, after, after);
        assert_eq!(commented_out_chains(before), []);
        assert_eq!(commented_out_chains(after), [id("a")]);
    }
}

#[test]
fn chain_removal_fails_if_it_would_leave_no_trace_of_the_chain() {
    assert_eq!(without_chain("chain = [{ id = 'a,b' }]\n", &id("a,b")), None);
    assert_eq!(without_chain("[[chain]\nid = 'a'\n", &id("a")), None);
}

#[test]
fn commented_out_service_key_is_not_a_removed_chain() {
    let text = "# [[chain]]\n# id = 'a,b'\n# [[service.key]]\n# id = 'c'\n[node]\n# id = 'd'\n";
    assert_eq!(commented_out_chains(text), [id("a,b")]);
}
