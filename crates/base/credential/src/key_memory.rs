//! The memory that holds a private key.

/// A private key in memory: its seed, which is the secret (RFC 8032 §5.1.5), and the public key
/// that belongs to it.
pub type KeyBytes = [[u8; 32]; 2];

/// Memory for one private key. It stays at the same address until it is dropped, however its owner
/// moves. The implementation decides how well it is protected: locked, or left out of core dumps.
/// This crate makes no system calls for it; it only wipes what it wrote.
pub trait KeyMemory: Send + Sync {
    /// The key's bytes.
    fn read(&self) -> &KeyBytes;

    /// Mutable access to the key's bytes.
    fn write(&mut self) -> &mut KeyBytes;
}

/// Ordinary heap memory, which may be swapped out or included in core dumps. Use it only for keys
/// that need no protection.
impl KeyMemory for Box<KeyBytes> {
    fn read(&self) -> &KeyBytes {
        self
    }

    fn write(&mut self) -> &mut KeyBytes {
        self
    }
}
