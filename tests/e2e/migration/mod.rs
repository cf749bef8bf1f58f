//! The data of every release opens whole. `tests/releases/README.md` describes the fixtures.

mod answers;
mod fixture;
mod interruptions;
mod mistakes;
mod releases;
mod upgrades;
