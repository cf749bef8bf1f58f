//! The boot id of the machine: it shows whether the machine went down since something was written.

use std::fs;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// One boot of the machine, by the kernel's id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BootId(pub [u8; 16]);

impl BootId {
    /// The id of the present boot. All zeros when the system does not provide one.
    pub fn current() -> Self {
        let text = fs::read_to_string(BOOT_ID).unwrap_or_default();
        Self::parse(&text).unwrap_or_default()
    }

    fn parse(text: &str) -> Option<Self> {
        let digits: String = text.trim().chars().filter(|c| *c != '-').collect();
        let mut id = [0; 16];
        hex::decode_to_slice(digits, &mut id).ok()?;
        Some(Self(id))
    }

    /// Whether both ids are of the same boot. An unknown (all-zero) id matches nothing.
    pub(super) fn is_same_boot(self, earlier: Self) -> bool {
        self == earlier && self != Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without the boot id every crash would look like a power loss.
    #[test]
    fn the_systemd_unit_lets_the_node_read_the_boot_id() {
        let unit = include_str!("../../../../deploy/systemd/chancery.service");
        let hides =
            |line: &str| line.starts_with("ProcSubset=") || line.contains("InaccessiblePaths");
        assert!(!unit.lines().any(hides), "{BOOT_ID}");
    }

    #[test]
    fn the_boot_id_is_stable_and_an_unknown_id_matches_nothing() {
        let now = BootId::current();
        assert!(now.is_same_boot(BootId::current()), "{now:?}");
        let id = BootId::parse("01020304-0506-0708-090a-0b0c0d0e0f10\n").unwrap_or_default();
        assert_eq!(id.0[..3], [1, 2, 3]);
        assert!(!id.is_same_boot(now));
        assert_eq!(BootId::parse("nonsense"), None);
        assert!(!BootId::default().is_same_boot(BootId::default()));
    }
}
