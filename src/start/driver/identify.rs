//! The first startup phase, which determines the member's id.

use std::path::Path;

use tracing::info;

use crate::config::Config;
use crate::start::cause::Cause;
use crate::start::decision::{self, IdentifyAct, ImportAct, Record};
use crate::start::description::Description;
use crate::start::error::StartError;
use crate::start::import::{self, EtcdDirectory, ImportFiles, Responder};
use crate::start::platform::Platform;
use crate::start::pod;

use super::Start;
use super::runner::{PhaseFailure, Runner};

impl<'a, P: Platform> Start<'a, P> {
    /// Imports etcd's data if that is due, and waits until the member knows its id.
    pub async fn identify(config: &'a Config, platform: P) -> Result<Self, PhaseFailure> {
        let mut held = Description::read(platform.files(), config)?;
        held.import.check_unfinished(platform.files(), config)?;
        let mut runner = Runner::new(config, platform, held);
        let (identity, record) = loop {
            match runner.next(decision::identify).await? {
                IdentifyAct::Import(path) => runner.import(&path).await?,
                IdentifyAct::ForgetImport => {
                    import::forget(runner.platform.files(), config)?;
                    runner.read_all_directories()?;
                }
                IdentifyAct::Become(identity, record) => break (identity, record),
            }
        };
        runner.write_record(record)?;
        if config.node_id_is_auto {
            let is_initial = !identity.peers.is_empty();
            info!(node_id = identity.id.get(), is_initial, "determined the id of this member");
        }
        runner.read_own_directory()?;
        runner.end_phase()?;
        Ok(Self { runner, identity })
    }
}

impl<P: Platform> Runner<'_, P> {
    /// Waits until some member has imported its copy of the data in etcd's directory at `path`.
    async fn import(&mut self, path: &Path) -> Result<(), PhaseFailure> {
        let etcd = loop {
            match self.platform.open_etcd(path).await? {
                Some(etcd) => break etcd,
                None => self.wait(&Cause::EtcdRuns).await,
            }
        };
        let own = Responder { copy: etcd.copy().clone(), process: self.platform.random() };
        let record = match self.next(|config, facts| decision::import(config, facts, &own)).await? {
            ImportAct::Install { is_alone } => {
                let files = self.platform.files().clone();
                let config = self.config.clone();
                let now = self.platform.unix_time();
                let install = move || import::install(&files, &config, &etcd, is_alone, now);
                self.platform.run_blocking(install).await?
            }
            ImportAct::Follow(record) => record,
            ImportAct::Leave => {
                pod::record_removal(
                    self.platform.files(),
                    self.config,
                    self.config.node_id.into(),
                )?;
                return Ok(self.read_all_directories()?);
            }
        };
        self.facts.held.import = ImportFiles::of(record);
        Ok(self.read_own_directory()?)
    }

    fn write_record(&self, record: Record) -> Result<(), StartError> {
        let (files, config) = (self.platform.files(), self.config);
        match record {
            Record::Nothing => {}
            Record::Import(record) => {
                import::write_records(files, config, &record)?;
                if self.facts.held.owner.is_none() {
                    pod::ChosenMember::default().write(files, config)?;
                }
            }
            Record::VolumeOwner(volume, chosen) => pod::begin(files, config, volume, &chosen)?,
        }
        Ok(())
    }
}
