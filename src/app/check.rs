//! The entry point for the dry run and for the revert to etcd. It loads the same TLS and token
//! files as a real start.

use std::process::ExitCode;

use crate::cli;
use crate::etcd::launcher::DryRun;
use crate::start::security::Security;

use super::authentication::faults_of_secrets;

/// Prints what a start with these settings would do, or reverts to etcd. Opens no port.
pub fn check(dry_run: &DryRun) -> ExitCode {
    cli::check(dry_run, |config| Security::load(config, faults_of_secrets(config)))
}
