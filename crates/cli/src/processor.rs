//! Checks at startup that the CPU has the required instructions. Without this check, the program
//! would crash with "Illegal instruction" on an older CPU.

use chancery_admin::Failure;

/// The instructions that builds for x86-64 use, each with its bit of CPUID (leaf 1, ECX).
#[cfg(target_arch = "x86_64")]
const NEEDED: [(&str, u32); 5] = [
    ("SSE3", 1),
    ("SSSE3", 1 << 9),
    ("SSE4.1", 1 << 19),
    ("SSE4.2", 1 << 20),
    ("POPCNT", 1 << 23),
];

#[cfg(target_arch = "x86_64")]
fn lacking(knows: u32) -> Vec<&'static str> {
    let lacking = NEEDED.iter().filter(|(_, bit)| knows & bit == 0);
    lacking.map(|(name, _)| *name).collect()
}

/// Refuses to run on a processor that lacks what every build needs.
#[cfg(target_arch = "x86_64")]
pub fn check() -> Result<(), Failure> {
    let lacking = lacking(std::arch::x86_64::__cpuid(1).ecx);
    if lacking.is_empty() {
        return Ok(());
    }
    let why = format!(
        "this CPU does not support the required instructions {}",
        lacking.join(", ")
    );
    Err(Failure::local(why).next(
        "use a CPU from 2011 or later; for a virtual machine, choose the CPU type `host` or \
         `x86-64-v2-AES`",
    ))
}

#[cfg(not(target_arch = "x86_64"))]
pub fn check() -> Result<(), Failure> {
    Ok(())
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use super::*;

    #[test]
    fn the_missing_cpu_features_of_an_old_virtual_machine_are_listed() {
        // QEMU's `kvm64`: SSE3 and CMPXCHG16B.
        let kvm64 = 1 | 1 << 13;
        assert_eq!(lacking(kvm64), ["SSSE3", "SSE4.1", "SSE4.2", "POPCNT"]);
        // Proxmox's `x86-64-v2-AES`, which new machines have: no PCLMULQDQ.
        let v2_aes = kvm64 | 1 << 9 | 1 << 19 | 1 << 20 | 1 << 23 | 1 << 25;
        assert!(lacking(v2_aes).is_empty());
    }
}
