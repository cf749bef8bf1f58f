//! Links RocksDB's C++ library statically, and warns if a release build links the unoptimized
//! RocksDB library of `make setup`.

use std::{env, fs, io, path::PathBuf, process::Command};

const CXX_ARCHIVE: &str = "libstdc++.a";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    let is_release = env::var("PROFILE").is_ok_and(|it| it == "release");
    if is_release && env::var("ROCKSDB_LIB_DIR").is_ok_and(|it| it.ends_with("-unoptimized")) {
        println!(
            "cargo::warning=this release build links an unoptimized RocksDB, which is several \
             times slower: run `make rocksdb-optimized`, and build again"
        );
    }
    link_cxx_library_statically()
}

/// The compiler can be newer than the `libstdc++.so` of the machines that run the binary.
///
/// librocksdb-sys passes `-lstdc++`, for which the linker takes the first directory that has the
/// library in any form. This adds a directory that has only the archive. If the compiler has no
/// archive, the library is linked dynamically, and `make package` refuses the binary.
fn link_cxx_library_statically() -> io::Result<()> {
    println!("cargo::rerun-if-env-changed=CXX");
    let (Some(archive), Some(out)) = (cxx_archive(), env::var_os("OUT_DIR")) else {
        return Ok(());
    };
    println!("cargo::rerun-if-changed={}", archive.display());
    let out = PathBuf::from(out);
    fs::write(out.join(CXX_ARCHIVE), fs::read(archive)?)?;
    println!("cargo::rustc-link-search=native={}", out.display());
    Ok(())
}

/// The static C++ library of the compiler that builds RocksDB.
fn cxx_archive() -> Option<PathBuf> {
    let compiler = env::var("CXX").unwrap_or_else(|_| "c++".to_owned());
    let mut words = compiler.split_whitespace();
    let mut command = Command::new(words.next()?);
    let command = command
        .args(words)
        .arg(format!("-print-file-name={CXX_ARCHIVE}"));
    let printed = String::from_utf8(command.output().ok()?.stdout).ok()?;
    // The compiler prints the bare name if it does not find the file.
    Some(PathBuf::from(printed.trim())).filter(|path| path.is_absolute())
}
