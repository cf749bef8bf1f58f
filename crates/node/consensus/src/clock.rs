//! The clocks and the entropy source of this crate. Both are passed in, so that a simulation can
//! provide its own; this crate never reads a clock directly (`clippy.toml`).

pub use chancery_machine::{Clocks, SystemClocks};

/// The source of the 32 random bytes in the stamp of a command. They are public: no key and no
/// secret is ever derived from them.
pub trait Entropy: Send + Sync + 'static {
    /// # Errors
    /// The operating system returned no entropy; the command is not proposed.
    fn draw(&self) -> std::io::Result<[u8; 32]>;
}
