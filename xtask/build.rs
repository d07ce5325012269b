//! Refuses other systems than Linux in plain words, before the compiler fails on Linux's system calls.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "linux") {
        println!(
            "cargo::error=`cargo xtask` runs only on Linux, because it makes namespaces and mounts. Use a \
             virtual machine with Debian, or run Matriarch on kind as docs/kind.md describes."
        );
    }
}
