//! The benchmarks that `cargo xtask bench` runs with local members.

use crate::{backups, dirty_pages, import, proxy};

pub(crate) fn run(name: &str) -> std::process::ExitCode {
    match name {
        "dirty-pages-bench" => dirty_pages::benchmark(),
        "import-bench" => import::bench::main(),
        "proxy-bench" => proxy::bench::main(),
        "sites-bench" => backups::sites::bench::main(),
        _ => panic!("there is no benchmark {name}"),
    }
}
