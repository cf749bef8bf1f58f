//! Warns if a release build links the unoptimized RocksDB library of `make setup`.

use std::env;

fn main() {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    let is_release = env::var("PROFILE").is_ok_and(|it| it == "release");
    if is_release && env::var("ROCKSDB_LIB_DIR").is_ok_and(|it| it.ends_with("-unoptimized")) {
        println!(
            "cargo::warning=this release build links an unoptimized RocksDB, which is several \
             times slower: run `make rocksdb-optimized`, and build again"
        );
    }
}
