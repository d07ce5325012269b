//! Compiles this crate once more, as a shared library. Cargo makes none for a statically linked target.

use std::env::{VarError, var};
use std::process::Command;

fn main() -> Result<(), VarError> {
    println!("cargo::rerun-if-changed=src\ncargo::rustc-check-cfg=cfg(shared_library)");
    let mut rustc = Command::new(var("RUSTC")?);
    rustc.args(["src/lib.rs", "--crate-type=cdylib", "--edition=2024", "--cfg=shared_library"]);
    rustc.args(["-Copt-level=2", "-Clto", "-Cpanic=abort", "-Cstrip=symbols"]);
    // Without a C library of its own, the same file loads in images with glibc and with musl.
    rustc.args(["-Ctarget-feature=-crt-static", "-Clink-arg=-nostdlib", "--target", &var("TARGET")?]);
    rustc.args(var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    let status = rustc.arg("-o").arg(var("OUT_DIR")? + "/guard.so").status();
    assert!(status.as_ref().is_ok_and(std::process::ExitStatus::success), "rustc has failed: {status:?}");
    Ok(())
}
