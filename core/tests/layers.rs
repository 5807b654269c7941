//! Checks the claims in the crate's header: modules import only from lower layers, and the files on the
//! request paths exist.

use std::path::Path;

/// The layers from top to bottom. Modules in the same layer may not import each other.
const LAYERS: &[&[&str]] = &[
    &["bin"],
    &["cli"],
    &["cluster_command"],
    &["node", "store_command", "mirror_command", "config_command"],
    &["web"],
    &["handlers", "admin"],
    &["security", "mirror", "http", "activity", "client_metrics"],
    &["runtime"],
    // Re-exported crates, which cannot import this one.
    &["console", "security_command", "shard", "metadata", "config", "coordinator", "metrics"],
];

fn layer(module: &str) -> usize {
    LAYERS
        .iter()
        .position(|layer| layer.contains(&module))
        .unwrap_or_else(|| panic!("`{module}` is missing from LAYERS in tests/layers.rs"))
}

/// Returns the names that follow `crate::` in the code, ignoring comments.
fn imports(source: &str) -> impl Iterator<Item = &str> {
    let code = source.lines().map(|line| line.split("//").next().unwrap_or_default());
    code.flat_map(|line| line.split("crate::").skip(1))
        .map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default())
}

fn check(directory: &Path, module: Option<&str>, wrong: &mut Vec<String>) -> usize {
    let mut count = 0;
    for entry in directory.read_dir().unwrap() {
        let path = entry.unwrap().path();
        let stem = path.file_stem().unwrap().to_str().unwrap().to_owned();
        let module = module.unwrap_or(&stem);
        if path.is_dir() {
            count += check(&path, Some(module), wrong);
        } else if path.extension().is_some_and(|extension| extension == "rs") && module != "lib" {
            let source = std::fs::read_to_string(&path).unwrap();
            for import in imports(&source).filter(|import| *import != module) {
                count += 1;
                if layer(import) <= layer(module) {
                    wrong.push(format!("{}: crate::{import}", path.display()));
                }
            }
        }
    }
    count
}

#[test]
fn imports_go_down_only() {
    let mut wrong = Vec::new();
    let count = check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), None, &mut wrong);
    assert!(count > 100, "only {count} imports were found");
    assert_eq!(wrong, [""; 0], "these imports are from a higher layer or from the same layer");
}

/// Checks the request paths in the header of `lib.rs`: every file exists, and none is listed more than twice.
#[test]
fn request_paths_in_the_header_name_existing_files() {
    let crate_root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let header = std::fs::read_to_string(crate_root.join("src/lib.rs")).unwrap();
    let walks: Vec<&str> = header.split("```").skip(1).step_by(2).collect();
    assert_eq!(walks.len(), 2, "the header must have two request paths: produce and fetch");
    for walk in walks {
        let words = walk.lines().filter_map(|line| line.strip_prefix("//! ")?.split_whitespace().next());
        let files: Vec<&str> = words.collect();
        assert!(files.len() >= 4, "{files:?}");
        for file in &files {
            assert!(crate_root.parent().unwrap().join(file).is_file(), "{file} does not exist");
            let count = files.iter().filter(|other| *other == file).count();
            assert!(count <= 2, "{file} is listed {count} times");
        }
    }
}
