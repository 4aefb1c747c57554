//! Checks the layers that ARCHITECTURE.md describes, by reading the imports in the source.
//!
//! The compiler keeps crates apart, but allows any import within a crate. Unit tests may import anything.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use syn::visit::{self, Visit};

/// The maximum number of files in one import cycle.
const MAX_FILES_PER_CYCLE: usize = 10;

/// The maximum number of Rust files in one folder.
const MAX_FILES_PER_FOLDER: usize = 24;

/// The top-level modules of `tidings-core`, from the lowest layer up. Each string lists the modules of one
/// layer.
const CORE_LAYERS: &[&str] =
    &["planted", "types", "wire", "state", "protocol", "programs gossiper", "internal serde_impls"];

/// The top-level modules of `tidings-daemon`, from the lowest layer up. Each string lists the modules of one
/// layer.
const DAEMON_LAYERS: &[&str] = &[
    "durable_fs limits log runtime",
    "services",
    "config",
    "cassandra loopback timeline",
    "http",
    "consul dns",
    "agent",
    "process",
];

/// The modules of `tidings`, from the lowest layer up. The plumbing knows nothing of `Node`, `Builder` and `Driver`,
/// which share a layer with the features. Each of its modules has a layer of its own, so they form no cycle.
const LIBRARY_LAYERS: &[&str] = &[
    "error",
    "net",
    "runtime",
    "disk",
    "encryption",
    "transport",
    "seeds",
    "builder config diagnostics driver encryption::keyring_manager encryption::node_methods membership node \
     rate_limit readers requests routing services shared testing topics",
    "internal serde_impls",
];

/// The path of a module within its crate.
type ModulePath = Vec<String>;

/// The modules that each module of a crate imports.
struct ImportGraph(BTreeMap<ModulePath, BTreeSet<ModulePath>>);

impl ImportGraph {
    fn from_crate(crate_name: &str) -> Self {
        let source_dir = crates_dir().join(crate_name).join("src");
        let mut files = BTreeMap::new();
        find_modules(&source_dir, &[], &mut files);
        let root_exports = paths_in_file(&source_dir.join("lib.rs"));
        let mut graph = BTreeMap::new();
        for (module, file) in &files {
            let imported = paths_in_file(file).into_iter().filter_map(|path| {
                resolve_import(module, &path, &files).or_else(|| {
                    // A path such as `crate::Node` leads to the module from which the root re-exports that name.
                    let name = path.get(1).filter(|_| path[0] == "crate")?;
                    let export = root_exports.iter().find(|export| export.last() == Some(name))?;
                    resolve_import(&Vec::new(), export, &files)
                })
            });
            graph.insert(module.clone(), imported.filter(|other| other != module).collect());
        }
        Self(graph)
    }

    /// Returns a description of each import that points to a higher layer. A module that `layers` does not name
    /// is in the layer of its top-level module.
    fn upward_imports(&self, layers: &[&str]) -> Vec<String> {
        let layer_index = |module: &ModulePath| {
            let find = |path: &str| layers.iter().position(|layer| layer.split(' ').any(|name| name == path));
            let layer = find(&module.join("::")).or_else(|| find(&module[0]));
            layer.unwrap_or_else(|| panic!("add `{}` to a layer, here and in ARCHITECTURE.md", module[0]))
        };
        let mut upward = Vec::new();
        for (module, imports) in &self.0 {
            for import in imports.iter().filter(|import| layer_index(import) > layer_index(module)) {
                upward.push(format!("{} imports {}", module.join("::"), import.join("::")));
            }
        }
        upward
    }

    fn reachable_from<'a>(&'a self, start: &'a ModulePath) -> BTreeSet<&'a ModulePath> {
        let mut reached = BTreeSet::new();
        let mut pending = vec![start];
        while let Some(module) = pending.pop() {
            pending.extend(self.0[module].iter().filter(|import| reached.insert(*import)));
        }
        reached
    }

    /// Returns the groups of modules that import each other, directly or indirectly.
    fn cycles(&self) -> BTreeSet<Vec<&ModulePath>> {
        let reachable: BTreeMap<_, _> =
            self.0.keys().map(|module| (module, self.reachable_from(module))).collect();
        let mut cycles = BTreeSet::new();
        for (module, reached) in &reachable {
            let cycle = reached.iter().copied().filter(|other| reachable[other].contains(module));
            cycles.insert(cycle.collect());
        }
        cycles
    }

    /// Returns the import cycles that are too large, or that cross top-level modules.
    fn forbidden_cycles(&self) -> BTreeSet<Vec<String>> {
        let mut cycles = self.cycles();
        cycles.retain(|cycle| {
            cycle.len() > MAX_FILES_PER_CYCLE || cycle.iter().any(|module| module[0] != cycle[0][0])
        });
        cycles.iter().map(|cycle| cycle.iter().map(|module| module.join("::")).collect()).collect()
    }
}

fn crates_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates")
}

fn paths_in_file(file: &Path) -> Vec<Vec<String>> {
    let source = fs::read_to_string(file).expect("the source can be read");
    let mut collector = PathCollector::default();
    collector.visit_file(&syn::parse_file(&source).expect("the source is Rust"));
    collector.paths
}

fn find_modules(folder: &Path, parent: &[String], files: &mut BTreeMap<ModulePath, PathBuf>) {
    for entry in fs::read_dir(folder).expect("the folder can be read") {
        let path = entry.expect("the folder can be read").path();
        let name = path.file_stem().and_then(|name| name.to_str()).expect("a name in UTF-8");
        let module = if name == "mod" { parent.to_vec() } else { [parent, &[name.to_owned()]].concat() };
        if path.is_dir() {
            find_modules(&path, &module, files);
        } else if !["lib", "tests"].contains(&name) {
            files.insert(module, path);
        }
    }
}

/// Returns the module that `path` refers to when `path` appears in `module`, or `None` if `path` points
/// outside the crate.
fn resolve_import(
    module: &ModulePath,
    path: &[String],
    files: &BTreeMap<ModulePath, PathBuf>,
) -> Option<ModulePath> {
    let super_count = path.iter().take_while(|segment| *segment == "super").count();
    let (base, rest) = match path[0].as_str() {
        "crate" => (&module[..0], &path[1..]),
        "self" => (&module[..], &path[1..]),
        _ => (&module[..module.len() - super_count], &path[super_count..]),
    };
    let absolute = [base, rest].concat();
    (1..=absolute.len()).rev().map(|len| absolute[..len].to_vec()).find(|prefix| files.contains_key(prefix))
}

/// Collects the paths in `use` declarations and in code.
#[derive(Default)]
struct PathCollector {
    paths: Vec<Vec<String>>,
    /// The path segments leading up to the part of the `use` tree that is being visited, such as `a::b`
    /// inside `use a::b::{c, d}`.
    prefix: Vec<String>,
}

impl Visit<'_> for PathCollector {
    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        if module.ident != "tests" {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_use_tree(&mut self, tree: &syn::UseTree) {
        match tree {
            syn::UseTree::Path(path) => {
                self.prefix.push(path.ident.to_string());
                self.visit_use_tree(&path.tree);
                self.prefix.pop();
            }
            syn::UseTree::Name(syn::UseName { ident })
            | syn::UseTree::Rename(syn::UseRename { ident, .. }) => {
                self.paths.push([&self.prefix[..], &[ident.to_string()]].concat());
            }
            syn::UseTree::Glob(_) => self.paths.push(self.prefix.clone()),
            syn::UseTree::Group(group) => visit::visit_use_group(self, group),
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        if path.segments.len() > 1 {
            self.paths.push(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        }
        visit::visit_path(self, path);
    }

    /// Skips visibility qualifiers, because the path in `pub(in crate::module)` is not an import.
    fn visit_visibility(&mut self, _: &syn::Visibility) {}
}

#[test]
fn core_modules_import_only_from_lower_layers() {
    let graph = ImportGraph::from_crate("tidings-core");
    assert_eq!(graph.upward_imports(CORE_LAYERS), Vec::<String>::new());
    // The state machine holds the programs' data, and the programs act through it, but no file takes part in
    // both.
    assert_eq!(graph.forbidden_cycles(), BTreeSet::new());
}

#[test]
fn daemon_modules_import_only_from_lower_layers() {
    let graph = ImportGraph::from_crate("tidings-daemon");
    assert_eq!(graph.upward_imports(DAEMON_LAYERS), Vec::<String>::new());
    assert_eq!(graph.forbidden_cycles(), BTreeSet::new());
}

#[test]
fn library_modules_import_only_from_lower_layers() {
    let graph = ImportGraph::from_crate("tidings");
    assert_eq!(graph.upward_imports(LIBRARY_LAYERS), Vec::<String>::new());
}

#[test]
fn library_has_only_small_import_cycles() {
    let graph = ImportGraph::from_crate("tidings");
    let largest = graph.cycles().into_iter().max_by_key(Vec::len).unwrap_or_default();
    assert!(largest.len() <= MAX_FILES_PER_CYCLE, "{} files: {largest:?}", largest.len());
}

#[test]
fn no_folder_has_too_many_files() {
    let mut folders =
        ["bench", "crates", "fuzz", "tests"].map(|name| crates_dir().join("..").join(name)).to_vec();
    while let Some(folder) = folders.pop() {
        let entries = fs::read_dir(&folder).expect("the folder can be read");
        let paths: Vec<_> = entries.map(|entry| entry.expect("the folder can be read").path()).collect();
        let count = paths.iter().filter(|path| path.extension().is_some_and(|suffix| suffix == "rs")).count();
        assert!(
            count <= MAX_FILES_PER_FOLDER,
            "{} has {count} files: group them by subject",
            folder.display()
        );
        let is_generated = |path: &PathBuf| path.ends_with("target") || path.ends_with("node_modules");
        folders.extend(paths.into_iter().filter(|path| path.is_dir() && !is_generated(path)));
    }
}

#[test]
fn daemon_and_client_crates_are_independent() {
    for (crate_name, forbidden_dependency) in
        [("tidings-daemon", "tidings-cli"), ("tidings-cli", "tidings-daemon")]
    {
        let manifest =
            fs::read_to_string(crates_dir().join(crate_name).join("Cargo.toml")).expect("a manifest");
        assert!(!manifest.contains(forbidden_dependency), "{crate_name} depends on {forbidden_dependency}");
    }
}

#[test]
fn detects_upward_imports_and_cycles_across_modules() {
    let module = |path: &str| path.split("::").map(str::to_owned).collect::<ModulePath>();
    let imports = [("low::a", "high::b"), ("high::b", "low::a")];
    let graph = ImportGraph(imports.map(|(from, to)| (module(from), BTreeSet::from([module(to)]))).into());
    assert_eq!(graph.upward_imports(&["low", "high"]), ["low::a imports high::b"]);
    assert_eq!(graph.forbidden_cycles(), BTreeSet::from([vec!["high::b".to_owned(), "low::a".to_owned()]]));
}
