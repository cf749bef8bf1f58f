//! The first command of a cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_credential::{EpochNumber, Revision};

use crate::bounds::{CLUSTER_VERSION, MAX_FIRST_OPERATORS, MIN_CLUSTER_VERSION};
use crate::cluster::{MetaRecord, VersionRecord, WallClockRecord};
use crate::command::Bootstrap;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::principal::operator::OperatorSpec;
use crate::settings::transitions::check_settings;
use crate::settings::{PreviousDurations, Settings};
use crate::signing_key::EpochRecord;
use crate::state::row::Row;
use crate::transition::{TargetState, Transition};

impl Transition<'_> {
    /// Creates the cluster's version, wall clock, settings, first epoch, first node and first
    /// operators. `apply` calls this only if the cluster does not exist yet.
    pub(crate) fn bootstrap(&mut self, bootstrap: &Bootstrap) -> Result<Answer, Rejection> {
        if *self.actor != Actor::Bootstrap {
            return Err(Rejection::new(Reason::RoleMissing, self.actor));
        }
        if let Some(number) = bootstrap.version
            && !(MIN_CLUSTER_VERSION..=CLUSTER_VERSION).contains(&number)
        {
            let about = format_args!("this build does not support version {number}");
            return Err(Rejection::new(Reason::VersionUnknown, about));
        }
        check_settings(&bootstrap.settings)?;
        self.check_node(&bootstrap.node)?;
        self.check_first_operators(bootstrap)?;
        if let TargetState::Live(state) = &mut self.state {
            state.move_log_time(self.now.log_ms);
        }
        self.put(Row::Meta(MetaRecord {
            cluster_id: bootstrap.cluster_id,
            next_signing_key: 1,
            next_node: 1,
            gc_horizon: Revision(0),
            view_revision: Revision(0),
            gateway_removed_at: None,
        }));
        if let Some(number) = bootstrap.version {
            let raised_at = self.revision;
            self.put(Row::Version(VersionRecord { number, raised_at }));
            let wall_clock = WallClockRecord::beginning(self.now.log_ms, self.stamped_ms);
            self.put(Row::WallClock(Arc::new(wall_clock)));
        }
        self.put(Row::Settings(Arc::new(Settings {
            previous: PreviousDurations::default(),
            ..bootstrap.settings.clone()
        })));
        self.emit(Event::SettingsChanged);
        self.put_epoch(EpochNumber(1), false);
        let number = self.put_node(&bootstrap.node, |node| node.votes = true)?;
        for operator in &bootstrap.operators {
            self.put_operator(operator);
        }
        Ok(Answer::Node(number))
    }

    fn check_first_operators(&self, bootstrap: &Bootstrap) -> Result<(), Rejection> {
        let operators = &bootstrap.operators;
        if operators.is_empty() || operators.len() > MAX_FIRST_OPERATORS {
            return Err(Rejection::new(Reason::OperatorsCount, operators.len()));
        }
        let mut names = BTreeSet::new();
        let mut keys = BTreeSet::from([bootstrap.node.peer_key.thumbprint()]);
        for spec in operators {
            self.check_operator(spec, None)?;
            if !names.insert(&spec.name) {
                return Err(Rejection::new(Reason::OperatorExists, &spec.name));
            }
            let own: BTreeSet<_> = spec.keys.iter().copied().collect();
            if let Some(key) = own.intersection(&keys).next() {
                return Err(Rejection::new(Reason::KeyInUse, key));
            }
            keys.extend(own);
        }
        match operators.last() {
            Some(last) if !operators.iter().any(OperatorSpec::is_permanent_admin) => {
                Err(Rejection::new(Reason::LastKeeper, &last.name))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn put_epoch(&mut self, number: EpochNumber, emergency: bool) {
        self.put(Row::Epoch(EpochRecord {
            number,
            opened_at: self.revision,
            opened_at_ms: self.now.log_ms,
            emergency,
        }));
        self.emit(Event::EpochOpened {
            epoch: number,
            emergency,
        });
    }
}
