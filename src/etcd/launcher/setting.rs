//! A common representation of etcd's settings from flags, variables and the configuration file.

use std::collections::BTreeMap;

use super::flags::Flag;

/// The value of a flag, from any source.
pub(super) struct Setting {
    pub(super) flag: Flag,
    pub(super) value: String,
    /// The setting's name as the operator wrote it: `--name`, `ETCD_NAME`, or a key of the file.
    pub(super) label: String,
}

impl Setting {
    /// Whether the value is empty and so selects the default. The exception is an empty
    /// `--auth-token`, which turns tokens off.
    pub(super) fn is_unset(&self) -> bool {
        self.value.is_empty() && self.flag.name != "auth-token"
    }
}

/// The settings, keyed by flag name.
pub(super) type Settings = BTreeMap<&'static str, Setting>;
