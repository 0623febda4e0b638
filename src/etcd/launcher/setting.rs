//! etcd's settings, once their sources no longer matter.

use std::collections::BTreeMap;

use super::flags::Flag;

/// The value of a flag, from any source.
pub(super) struct Setting {
    pub(super) flag: Flag,
    pub(super) value: String,
    /// As the operator wrote it: `--name`, `ETCD_NAME`, or a key of the file.
    pub(super) label: String,
}

impl Setting {
    /// An empty value stands for the default, except that an empty `--auth-token` turns tokens off.
    pub(super) fn is_unset(&self) -> bool {
        self.value.is_empty() && self.flag.name != "auth-token"
    }
}

/// By the flag's name in the table.
pub(super) type Settings = BTreeMap<&'static str, Setting>;
