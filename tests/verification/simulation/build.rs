//! Exports the simulator's `getrandom`, so that libraries that resolve the symbol at run time use
//! it.

fn main() {
    println!("cargo:rustc-link-arg-bins=-rdynamic");
}
