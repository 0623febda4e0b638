//! The dry run, with the same files for TLS and tokens as a start, and the way back.

use std::process::ExitCode;

use crate::cli;
use crate::etcd::launcher::DryRun;
use crate::start::security::Security;

use super::authentication::faults_of_secrets;

/// Prints what a start with these settings would do, or takes the way back. Opens no port.
pub fn check(dry_run: &DryRun) -> ExitCode {
    cli::check(dry_run, |config| Security::load(config, faults_of_secrets(config)))
}
