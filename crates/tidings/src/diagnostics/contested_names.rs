//! Logs that other processes keep trying to start under the name of a running node.

use crate::diagnostics::status_builder::describe_contested_name;
use crate::driver::Driver;

impl Driver {
    /// Logs a warning for each name that has become contested since the last call.
    pub(crate) fn log_contested_names(&mut self) {
        let contested_names = self.core.contested_names(self.clock.now().moment);
        for contested in &contested_names {
            if !self.logged_contested_names.contains(&contested.name) {
                tracing::warn!("{}", describe_contested_name(contested));
            }
        }
        self.logged_contested_names = contested_names.into_iter().map(|contested| contested.name).collect();
    }
}
