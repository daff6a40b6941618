//! Reads the project's own files, for tests that check pages and lists against the code.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The directories with the code of the product.
pub const PRODUCT: [&str; 3] = ["src", "core/src", "crates"];

/// The root of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// The contents of all Rust files below these directories, by path relative to the root.
pub fn rust_code(directories: &[&str]) -> BTreeMap<String, String> {
    let mut code = BTreeMap::new();
    let mut pending: Vec<_> = directories.iter().map(|name| root().join(name)).collect();
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                pending.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(root()).unwrap().to_str().unwrap().to_owned();
                code.insert(name, fs::read_to_string(path).unwrap());
            }
        }
    }
    code
}
