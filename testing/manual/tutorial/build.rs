//! Writes the files of the tutorial to `OUT_DIR`, from where this package's targets include them.

#[allow(dead_code, reason = "only the test reads the commands")]
#[path = "tests/tutorial/page.rs"]
mod page;

use std::path::PathBuf;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    // Cargo also runs this script again when the page changes, because it is compiled in.
    println!("cargo::rerun-if-changed=build.rs");
    // The source of `unanimo` asks for this feature of its own package.
    println!("cargo::rustc-check-cfg=cfg(feature, values(\"mimalloc\"))");
    let folder = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    for step in page::steps(page::TUTORIAL) {
        if let page::Step::Save { path, text } = step {
            // The page's test needs the page's PostgreSQL, so here it is a function that a program calls.
            let text = text.replace("#[tokio::test]", "#[tokio::main(flavor = \"current_thread\")]");
            fs::write(folder.join(path.replace('/', "-")), text)?;
        }
    }
    Ok(())
}
