//! Checks the claims in the crate's header: modules import only from lower layers, and the files on the
//! request paths exist. Also checks which files may delete data.

use std::path::Path;

/// The layers from top to bottom. Modules in the same layer may not import each other.
const LAYERS: &[&[&str]] = &[
    &["bin"],
    &["cli"],
    &["commands"],
    &["node"],
    &["handlers", "admin"],
    &["conditions"],
    &["client_metrics"],
    &["runtime"],
    // Re-exported crates, which cannot import this one.
    &["security", "shard", "metadata", "config", "coordinator", "metrics"],
];

/// The module that only re-exports items under their former paths, from every layer.
const FORMER_MODULE: &str = "former";

fn layer(module: &str) -> usize {
    LAYERS
        .iter()
        .position(|layer| layer.contains(&module))
        .unwrap_or_else(|| panic!("`{module}` is missing from LAYERS in tests/server/layers.rs"))
}

/// Returns the names that follow `crate::` in the code, ignoring comments.
fn imports(source: &str) -> impl Iterator<Item = &str> {
    let code = source.lines().map(|line| line.split("//").next().unwrap_or_default());
    code.flat_map(|line| line.split("crate::").skip(1))
        .map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default())
}

fn check_imports(directory: &Path, module: Option<&str>, violations: &mut Vec<String>) -> usize {
    let mut count = 0;
    for entry in directory.read_dir().unwrap() {
        let path = entry.unwrap().path();
        let stem = path.file_stem().unwrap().to_str().unwrap().to_owned();
        let module = module.unwrap_or(&stem);
        if path.is_dir() {
            count += check_imports(&path, Some(module), violations);
        } else if path.extension().is_some_and(|extension| extension == "rs")
            && module != "lib"
            && module != FORMER_MODULE
        {
            let source = std::fs::read_to_string(&path).unwrap();
            for import in imports(&source).filter(|import| ![module, FORMER_MODULE].contains(import)) {
                count += 1;
                if layer(import) <= layer(module) {
                    violations.push(format!("{}: crate::{import}", path.display()));
                }
            }
        }
    }
    count
}

#[test]
fn modules_import_only_from_lower_layers() {
    let mut violations = Vec::new();
    let count = check_imports(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), None, &mut violations);
    assert!(count > 100, "only {count} imports were found");
    assert_eq!(violations, [""; 0], "these imports are from a higher layer or from the same layer");
}

/// Checks the request paths in the header of `lib.rs`: every file exists, and none is listed more than twice.
#[test]
fn request_paths_in_the_header_name_existing_files() {
    let crate_root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let header = std::fs::read_to_string(crate_root.join("src/lib.rs")).unwrap();
    let request_paths: Vec<&str> = header.split("```").skip(1).step_by(2).collect();
    assert_eq!(request_paths.len(), 2, "the header must have two request paths: produce and fetch");
    for request_path in request_paths {
        let words =
            request_path.lines().filter_map(|line| line.strip_prefix("//! ")?.split_whitespace().next());
        let files: Vec<&str> = words.collect();
        assert!(files.len() >= 4, "{files:?}");
        for file in &files {
            assert!(crate_root.parent().unwrap().join(file).is_file(), "{file} does not exist");
            let count = files.iter().filter(|other| *other == file).count();
            assert!(count <= 2, "{file} is listed {count} times");
        }
    }
}

/// Returns the source files of the product, without their tests.
fn sources(directory: &Path) -> Vec<(String, String)> {
    let paths = directory.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let read = |path: std::path::PathBuf| match path.extension() {
        None if path.is_dir() => sources(&path),
        Some(extension) if extension == "rs" => {
            let source = std::fs::read_to_string(&path).unwrap();
            vec![(
                path.display().to_string(),
                source.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned(),
            )]
        }
        _ => Vec::new(),
    };
    paths.filter(|path| path.file_stem().is_some_and(|stem| stem != "tests")).flat_map(read).collect()
}

/// Checks that new code cannot destroy data without naming a reason (core/docs/safety.md, rule 37).
#[test]
fn only_a_few_files_delete_data() {
    let delete_calls = [
        ".remove_file(",
        "fs::remove_",
        ".remove_dir_all(",
        ".set_len(",
        ".punch_hole(",
        "StoreRequest::Delete(",
        "StoreRequest::Sweep(",
    ];
    let allowed_paths = [
        // The functions that take a reason, and the disks below them.
        "wal/src/disk/",
        "src/node/disk.rs",
        "wal/scheduler/src/disk.rs",
        "shard/src/remote/deletions.rs",
        // `store check --delete-orphans`.
        "src/commands/store/check.rs",
        // A lock file and empty markers.
        "wal/src/lock.rs",
        "src/node/outdated.rs",
        "src/node/repaired.rs",
    ];
    let all_sources = [
        "src",
        "shard/src",
        "shard/partition/src",
        "mirror/src",
        "web/src",
        "security/src",
        "../wal/src",
        "../wal/scheduler/src",
        "../raft/src",
    ]
    .map(|folder| sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)))
    .concat();
    let deleting_files: Vec<_> = all_sources
        .iter()
        .filter(|(_, source)| delete_calls.iter().any(|call| source.contains(call)))
        .map(|(path, _)| path)
        .collect();
    assert!(deleting_files.len() >= allowed_paths.len(), "{deleting_files:?}");
    let violations: Vec<_> =
        deleting_files.iter().filter(|path| !allowed_paths.iter().any(|part| path.contains(part))).collect();
    assert!(violations.is_empty(), "use wal/src/disk/destroy.rs or remote/deletions.rs in {violations:?}");
}
