//! `lab run --compose`: the instances are the containers of a copy of the user's compose project.
//!
//! - `model` reads the project, and `plan` decides what becomes of it: `etcd` recognises the
//!   members, `refusals` stops what could do harm, `separation` makes the copy, and `confinement`
//!   closes its networks. `mounts` looks into the host's files, and `credentials` finds secrets.
//! - `preflight` checks docker and the images, `project` starts the copy, and `cleanup` removes it.
//! - `containers` injects the faults, and runs the `hooks`. It follows each `inspection` by docker
//!   in the `census`.
//! - `gateway` carries the containers' calls to the cluster, and `exec` runs commands in them.

mod census;
mod cleanup;
mod confinement;
mod containers;
mod credentials;
mod etcd;
mod exec;
mod gateway;
mod hooks;
mod inspection;
mod model;
mod mounts;
mod plan;
mod preflight;
mod project;
mod refusals;
mod separation;

use super::{Front, Interest, Profile};
use crate::lab::history::Ms;
use crate::lab::report::secrets::output;
use crate::shared::runtime;
use clap::Args;
use credentials::{Scope, Variables};
use mounts::SECTIONS;
use plan::{LAB_HOST, Plan, Wishes};
use raft_node::cli::local_path;
use std::path::PathBuf;

pub use mounts::examine;
pub use plan::{BALANCER_PORT, PAGE_PORT};
pub use project::Project;

/// The variable that names the lab's image, and its default. The compose cluster has the same.
const IMAGE_VARIABLE: &str = "NODE_IMAGE";
const USUAL_IMAGE: &str = "raft-node";

/// A command runs this many times less often than a URL, because each `docker exec` takes about
/// 50 ms of CPU time.
const EXEC_COST: u32 = 3;
/// The timeout for the first request of containers, which are built by then.
const REQUEST_WITHIN: Ms = 90_000;

#[derive(Args)]
pub struct ComposeArgs {
    /// Test containers of this compose file, in a copy of its project; may be repeated
    #[arg(id = "compose", long, value_name = "FILE", value_parser = local_path())]
    #[arg(requires = "services", conflicts_with_all = ["instances", "listen", "advertise"])]
    files: Vec<PathBuf>,
    /// With --compose: the services whose containers are the instances
    #[arg(long = "service", value_name = "NAME,…", value_delimiter = ',', requires = "compose")]
    services: Vec<String>,
    /// With --compose: the services that the lab's cluster replaces [default: those that run etcd]
    #[arg(long = "etcd-service", value_name = "NAME,…", value_delimiter = ',')]
    #[arg(requires = "compose")]
    etcd_services: Vec<String>,
    /// With --compose: let the containers use this host's writable folders, sockets and devices,
    /// and external volumes
    #[arg(long, requires = "compose")]
    allow_mounts: bool,
    /// With --compose: open the copy's networks, so that the containers reach this host, the
    /// internet and your real systems
    #[arg(long, requires = "compose")]
    allow_network: bool,
    /// The image with `/raft-drill`, for the lab's own container. There, the variable would
    /// override the user's `.env`.
    #[arg(long, hide = true, overrides_with = "relay_image")]
    relay_image: Option<String>,
}

/// The options of the lab that bear on a plan.
#[derive(Clone, Copy)]
pub struct Cluster {
    pub size: usize,
    pub has_tls: bool,
}

/// A plan that has passed all checks.
pub struct Checked {
    plan: Plan,
    /// The number of members.
    size: usize,
    /// The folder of the first compose file, in which Compose finds `.env`.
    directory: PathBuf,
    /// The variables from which the copy takes its secrets and configs.
    secret_variables: Variables,
}

impl Checked {
    pub fn profile(&self) -> Profile {
        let plan = &self.plan;
        let front = Front {
            endpoints: (0..self.size).filter_map(|member| plan.endpoint(member)).collect(),
            balancer: format!("{LAB_HOST}:{BALANCER_PORT}"),
            url: format!("http://{LAB_HOST}:{PAGE_PORT}"),
            hosts: plan.gateway_hosts(),
        };
        let interest = match plan.gateways[..] {
            [] => Interest::Impossible,
            _ if plan.has_lab_host() => Interest::Possible,
            _ => Interest::Likely,
        };
        Profile {
            names: plan.names(),
            is_started_by_lab: true,
            has_own_hosts: true,
            command_cost: EXEC_COST,
            request_within: REQUEST_WITHIN,
            interest,
            front: Some(front),
        }
    }
}

impl ComposeArgs {
    /// What is tested, for the title of the report. `None` without `--compose`.
    pub fn subject(&self) -> Option<String> {
        Some(format!("{} of {}", self.services.join(", "), self.files.first()?.display()))
    }

    /// Reads and checks the project, and starts nothing. Returns `None` without `--compose`.
    pub fn check(&self, cluster: Cluster, restarts: bool) -> Result<Option<Checked>, String> {
        let Some(first) = self.files.first() else { return Ok(None) };
        if let Some(file) = self.files.iter().find(|file| !file.is_file()) {
            return Err(format!(
                "--compose {:?}: there is no such file",
                file.display().to_string()
            ));
        }
        let directory = std::path::absolute(first).map_err(|why| why.to_string())?;
        let directory = directory.with_file_name("");
        let scope = Scope::of_project(&self.files, &directory);
        scope.search();
        preflight::check_tools()?;
        cleanup::remove_abandoned();
        let exported = || std::env::var(IMAGE_VARIABLE).ok().filter(|image| !image.is_empty());
        let image = self.relay_image.clone().or_else(exported);
        let wishes = Wishes {
            services: self.services.clone(),
            etcd_services: self.etcd_services.clone(),
            allows_mounts: self.allow_mounts,
            allows_network: self.allow_network,
            restarts_instances: restarts,
            has_tls: cluster.has_tls,
            size: cluster.size,
            image: image.unwrap_or_else(|| USUAL_IMAGE.to_owned()),
            taken_subnets: preflight::taken_subnets()?,
        };
        let wanted: Vec<_> = self.services.iter().chain(&self.etcd_services).collect();
        let plan = |variables: &[_]| {
            let model = model::read(&self.files, &wanted, variables)?;
            credentials::search_model(&model);
            Plan::new(model, &wishes)
        };
        // Only a file without etcd may interpolate the lab's addresses.
        let gateway = plan::Gateway::of_lab(cluster.size);
        let endpoints: Vec<_> = (0..cluster.size).map(|member| gateway.endpoint(member)).collect();
        let balancer = format!("{LAB_HOST}:{BALANCER_PORT}");
        let addresses = [("ETCD_ENDPOINTS", endpoints.join(",")), ("ETCD_BALANCER", balancer)];
        let mut plan = match plan(&addresses)? {
            first if first.has_lab_host() => first,
            _ => plan(&[])?,
        };
        let secret_variables = scope.resolve_variables(&mut plan.model)?;
        preflight::check_images(&plan)?;
        let mounted = mounts::all_read_only_paths(&plan.model).filter(|_| !self.allow_mounts);
        let files = SECTIONS.into_iter().flat_map(|section| mounts::files(&plan.model, section));
        let examining = mounts::examine_all(mounted.chain(files).collect(), &plan.image);
        let examined = runtime::runtime().block_on(examining)?;
        credentials::search_files(&plan.model, &examined);
        if !self.allow_mounts {
            refusals::check_mounts(&plan.model, &examined)?;
        }
        plan.notes.iter().for_each(|note| output::progress(note));
        Ok(Some(Checked { plan, size: cluster.size, directory, secret_variables }))
    }
}
