//! Instances: the processes of an agent, each with a key of its own.

use std::fmt;

use crate::name::GrantSetName;
use crate::number::number;
use crate::subject::Subject;

number! {
    /// An instance's number: the revision at which it enrolled, so none is used twice.
    InstanceNumber(u64)
}

impl InstanceNumber {
    /// The name by which the instance is suspended and its tokens are revoked. The tokens list it
    /// among their grant sets. So every verifier can revoke the tokens of one instance, also one
    /// that was built before there were instances.
    #[must_use]
    pub fn set_name(self) -> GrantSetName {
        GrantSetName::of_instance(self.0)
    }

    /// The instance that a name from [`set_name`](Self::set_name) stands for.
    #[must_use]
    pub fn from_set_name(name: &GrantSetName) -> Option<Self> {
        let number = name.as_str().strip_prefix(GrantSetName::INSTANCE)?;
        let number = Self(number.parse().ok()?);
        (number.set_name() == *name).then_some(number)
    }

    /// The subject that covers the tokens of the instance and no others.
    #[must_use]
    pub fn subject(self) -> Subject {
        Subject::GrantSet(self.set_name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_number_round_trips_through_its_grant_set_name() {
        let instance = InstanceNumber(48_213);
        assert_eq!(instance.set_name().as_str(), "instance@48213");
        assert_eq!(
            InstanceNumber::from_set_name(&instance.set_name()),
            Some(instance)
        );
        for other in ["instance@", "instance@07", "Instance@7", "7"] {
            let name = other.parse().unwrap();
            assert_eq!(InstanceNumber::from_set_name(&name), None, "{other}");
        }
        assert!(instance.set_name().as_str().parse::<GrantSetName>().is_ok());
    }
}
