//! Import cycles between the modules of a crate.
//!
//! The rule: the imports between the files and subfolders of a folder form no cycle, where each subfolder counts as one part. A subfolder
//! must not import from its parent module (`mod.rs`, `lib.rs`) if that module uses the subfolder. A single file may import from its parent,
//! for example the trait that it implements. So each part can be read, tested and moved without the parts that build on it.
//!
//! An import is a path into the crate, in a `use` or in other code, but not in a macro's arguments. Importing a re-exported item counts as
//! an import from the module that defines it. Tests are left out.

use std::collections::{BTreeMap, BTreeSet};

use syn::visit::{self, Visit};

/// A path from the root of the crate: of a module, or of an item.
type Path = Vec<String>;

/// For each part of a folder the parts that it imports.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// The graph node for the parent module of a folder's parts.
const CONTAINER: &str = "mod";

/// Finds the import cycles of a crate. Each source is a path below `src` and its text; each result is a folder and a cycle through that
/// folder's parts.
pub(crate) fn cycles(sources: &[(&str, &str)]) -> Vec<(String, String)> {
    let uses = read(sources);
    let mut folders: BTreeMap<Path, Graph> = BTreeMap::new();
    for (module, own) in &uses {
        for target in own.paths.iter().filter_map(|path| definer(path, &uses, 0)) {
            let shared = module.iter().zip(&target).take_while(|(a, b)| a == b).count();
            let is_between_parts = module.len() > shared && target.len() > shared;
            if *module == target || !(is_between_parts || involves_subfolder(module, &target, &uses)) {
                continue;
            }
            let part = |of: &Path| of.get(shared).map_or(CONTAINER, String::as_str).to_owned();
            let graph = folders.entry(module[..shared].to_vec()).or_default();
            graph.entry(part(module)).or_default().insert(part(&target));
        }
    }
    let mut found = Vec::new();
    for (folder, graph) in &folders {
        let cycles = cycles_in(graph).into_iter();
        found.extend(cycles.map(|cycle| (folder.join("/"), cycle)));
    }
    found
}

/// Given a module and one of its ancestors, whether the module is a subfolder of the ancestor or lies in one. False for a single file.
fn involves_subfolder(a: &Path, b: &Path, uses: &BTreeMap<Path, ModuleImports>) -> bool {
    let (container, inner) = if a.len() < b.len() { (a, b) } else { (b, a) };
    let part = &inner[..=container.len()];
    uses.keys()
        .any(|other| other.len() > part.len() && other.starts_with(part))
}

/// `raft/log.rs` and `raft/log/mod.rs` are the module `raft::log`.
fn module_of(file: &str) -> Path {
    let names = file.trim_end_matches(".rs").split('/');
    let mut names: Path = names.map(str::to_owned).collect();
    let last = names.last().map_or("", String::as_str);
    if ["mod", "lib", "main"].contains(&last) {
        names.pop();
    }
    names
}

#[derive(Default)]
struct ModuleImports {
    paths: BTreeSet<Path>,
    /// The names that its `use` declarations bring in. Other modules may import them through this module.
    names: BTreeMap<String, Path>,
}

/// The imports of each module, without tests.
fn read(sources: &[(&str, &str)]) -> BTreeMap<Path, ModuleImports> {
    let modules: BTreeSet<Path> = sources.iter().map(|(file, _)| module_of(file)).collect();
    let mut tests = BTreeSet::new();
    let mut uses = BTreeMap::new();
    for (file, text) in sources {
        let mut reader = Reader {
            inside: module_of(file),
            modules: &modules,
            uses: ModuleImports::default(),
            tests: &mut tests,
        };
        reader.visit_file(&syn::parse_file(text).unwrap_or_else(|error| panic!("{file}: {error}")));
        uses.insert(module_of(file), reader.uses);
    }
    uses.retain(|module, _| !(0..=module.len()).any(|length| tests.contains(&module[..length])));
    uses
}

/// The module that defines the target of a path.
fn definer(path: &[String], uses: &BTreeMap<Path, ModuleImports>, followed: usize) -> Option<Path> {
    let is_module = |length: &usize| uses.contains_key(&path[..*length]);
    let length = (0..=path.len()).rev().find(is_module)?;
    let module = &path[..length];
    let re_exported = path.get(length).and_then(|name| uses[module].names.get(name));
    match re_exported {
        Some(target) if followed < 10 => {
            let path = [target.as_slice(), &path[length + 1..]].concat();
            definer(&path, uses, followed + 1)
        }
        _ => Some(module.to_vec()),
    }
}

/// Collects the imports of a file.
struct Reader<'a> {
    /// The module being read, which may be inline in the file.
    inside: Path,
    modules: &'a BTreeSet<Path>,
    uses: ModuleImports,
    /// Modules that only exist in tests.
    tests: &'a mut BTreeSet<Path>,
}

impl Reader<'_> {
    /// Converts `path` to one that starts at the crate root; `None` for an external path.
    fn absolute(&self, path: &[String]) -> Option<Path> {
        let (first, rest) = path.split_first()?;
        let mut absolute = match first.as_str() {
            "crate" => Path::new(),
            "self" => self.inside.clone(),
            "super" => self.inside[..self.inside.len().checked_sub(1)?].to_vec(),
            name => {
                let child = [self.inside.as_slice(), &[name.to_owned()]].concat();
                if self.modules.contains(&child) {
                    child
                } else {
                    self.uses.names.get(name)?.clone()
                }
            }
        };
        for name in rest {
            match name.as_str() {
                "super" => drop(absolute.pop()),
                "self" => {}
                name => absolute.push(name.to_owned()),
            }
        }
        Some(absolute)
    }

    fn read_use(&mut self, tree: &syn::UseTree, before: &[String], is_public: bool) {
        let below = |name: &syn::Ident| [before, &[name.to_string()]].concat();
        let (path, name) = match tree {
            syn::UseTree::Path(path) => return self.read_use(&path.tree, &below(&path.ident), is_public),
            syn::UseTree::Group(group) => {
                for tree in &group.items {
                    self.read_use(tree, before, is_public);
                }
                return;
            }
            syn::UseTree::Glob(_) => (before.to_vec(), None),
            syn::UseTree::Name(name) => (below(&name.ident), Some(&name.ident)),
            syn::UseTree::Rename(rename) => (below(&rename.ident), Some(&rename.rename)),
        };
        let Some(target) = self.absolute(&path) else {
            return;
        };
        // A re-export is not a dependency.
        if !is_public {
            self.uses.paths.insert(target.clone());
        }
        if let Some(name) = name {
            self.uses.names.insert(name.to_string(), target);
        }
    }
}

impl<'ast> Visit<'ast> for Reader<'_> {
    fn visit_item_mod(&mut self, module: &'ast syn::ItemMod) {
        self.inside.push(module.ident.to_string());
        let is_test = |attribute: &syn::Attribute| {
            let condition = attribute.parse_args::<syn::Path>();
            attribute.path().is_ident("cfg") && condition.is_ok_and(|condition| condition.is_ident("test"))
        };
        if module.attrs.iter().any(is_test) {
            self.tests.insert(self.inside.clone());
        } else {
            visit::visit_item_mod(self, module);
        }
        self.inside.pop();
    }

    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        let is_public = !matches!(item.vis, syn::Visibility::Inherited);
        self.read_use(&item.tree, &[], is_public);
    }

    /// `pub(in path)` imports nothing.
    fn visit_visibility(&mut self, _: &'ast syn::Visibility) {}

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let names: Path = path
            .segments
            .iter()
            .map(|segment| segment.ident.to_string())
            .collect();
        // A path of one segment counts only if a `use` declares it: otherwise it may be a variable that is named like a module.
        if names.len() > 1 || self.uses.names.contains_key(&names[0]) {
            let path = self.absolute(&names);
            self.uses.paths.extend(path);
        }
        visit::visit_path(self, path);
    }
}

/// Returns disjoint cycles, at least one per cyclic strongly connected component. Each is a shortest cycle through its starting node.
fn cycles_in(graph: &Graph) -> Vec<String> {
    let mut found = Vec::new();
    let mut reported = BTreeSet::new();
    for cycle in graph.keys().filter_map(|start| shortest(graph, start)) {
        if cycle.iter().all(|part| !reported.contains(part)) {
            found.push(cycle.join(" -> "));
        }
        reported.extend(cycle);
    }
    found
}

/// The shortest path from a part back to itself.
fn shortest(graph: &Graph, start: &str) -> Option<Vec<String>> {
    let mut paths = vec![vec![start.to_owned()]];
    let mut seen = BTreeSet::new();
    while !paths.is_empty() {
        let mut longer = Vec::new();
        for path in &paths {
            for next in path.last().and_then(|last| graph.get(last)).into_iter().flatten() {
                let path = [path.as_slice(), std::slice::from_ref(next)].concat();
                if next == start {
                    return Some(path);
                }
                if seen.insert(next) {
                    longer.push(path);
                }
            }
        }
        paths = longer;
    }
    None
}

mod tests {
    use super::cycles;

    fn found(sources: &[(&str, &str)]) -> Vec<String> {
        let found = cycles(sources).into_iter();
        found
            .map(|(folder, cycle)| format!("{folder}: {cycle}"))
            .collect()
    }

    #[test]
    fn a_cycle_is_reported_and_a_chain_is_not() {
        let a = ("log/a.rs", "use super::b::B; pub struct A(B);");
        let c = ("log/c.rs", "pub struct C;");
        let line = ("log/b.rs", "use crate::log::c::C; pub struct B(C);");
        let cycle = ("log/b.rs", "pub struct B; fn f() { crate::log::a::A::new(); }");
        assert_eq!(found(&[a, line, c]), Vec::<String>::new());
        assert_eq!(found(&[a, cycle, c]), ["log: a -> b -> a"]);
    }

    #[test]
    fn a_folder_is_one_part() {
        let sources = [
            ("raft/log.rs", "use crate::driver::calls;"),
            (
                "driver/task.rs",
                "use crate::{raft::{network::Network, Id}, Error};",
            ),
            ("driver/calls.rs", ""),
            ("raft/network.rs", ""),
        ];
        assert_eq!(found(&sources), [": driver -> raft -> driver"]);
        assert_eq!(found(&sources[1..]), Vec::<String>::new());
    }

    #[test]
    fn a_re_exported_item_counts_for_the_module_that_defines_it() {
        let container = (
            "log/mod.rs",
            "mod a; mod b; pub use b::{Inner as B}; pub use a::A;",
        );
        let a = ("log/a.rs", "use super::B; pub struct A;");
        let line = ("log/b.rs", "pub struct Inner;");
        let cycle = ("log/b.rs", "use crate::log::A; pub struct Inner;");
        assert_eq!(found(&[container, a, line]), Vec::<String>::new());
        assert_eq!(found(&[container, a, cycle]), ["log: a -> b -> a"]);
    }

    #[test]
    fn mutual_imports_of_a_subfolder_and_its_parent_are_a_cycle() {
        let re_exports = ("log/mod.rs", "mod a; pub use a::A; pub const LIMIT: u8 = 1;");
        let uses = (
            "log/mod.rs",
            "mod a; pub use a::A; pub const LIMIT: u8 = 1; fn f(a: A) {}",
        );
        let file = ("log/a.rs", "use super::LIMIT; pub struct A;");
        assert_eq!(found(&[uses, file]), Vec::<String>::new());
        let inner = ("log/a/inner.rs", "use crate::log::LIMIT;");
        assert_eq!(found(&[re_exports, file, inner]), Vec::<String>::new());
        assert_eq!(found(&[uses, file, inner]), ["log: a -> mod -> a"]);
        let visible = ("log/a.rs", "pub(in crate::log) struct A;");
        let inner = ("log/a/inner.rs", "");
        assert_eq!(found(&[uses, visible, inner]), Vec::<String>::new());
    }

    #[test]
    fn test_modules_are_exempt() {
        let a = (
            "a.rs",
            "pub struct A; #[cfg(test)] mod tests { use super::*; use crate::b::B; }",
        );
        let b = ("b.rs", "use crate::a::A; pub struct B;");
        assert_eq!(found(&[a, b]), Vec::<String>::new());
        let root = ("lib.rs", "mod b; #[cfg(test)] mod a;");
        let test = ("a.rs", "use crate::b::B; pub struct A;");
        assert_eq!(found(&[root, test, b]), Vec::<String>::new());
    }
}
