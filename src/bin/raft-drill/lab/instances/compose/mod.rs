//! `lab run --compose`: the instances are the containers of a copy of the user's compose project.
//!
//! - `model` reads the project, and `plan` decides what becomes of it. `mounts` looks into the
//!   host's files, and `credentials` finds secrets.
//! - `preflight` checks docker and the images, `provision` fills the lab's volumes, `disks`
//!   puts those of the instances onto loop devices, `project` starts the copy, and `cleanup`
//!   removes it.
//! - `containers` injects the faults. It follows each `inspection` by docker in the `census`, and
//!   reads the `logs`.
//! - The `relays` reach into the containers. `gateway` carries their calls to the cluster, and
//!   `exec` sends the probes.

mod census;
mod cleanup;
mod containers;
mod credentials;
mod disks;
mod exec;
mod gateway;
mod inspection;
mod logs;
mod model;
mod mounts;
mod plan;
mod preflight;
mod project;
mod provision;
mod relays;

use super::{Front, Interest, Profile};
use crate::lab::history::Ms;
use crate::lab::report::secrets::output;
use crate::shared::runtime;
use clap::Args;
use credentials::{Scope, Variables};
use mounts::SECTIONS;
use plan::{LAB_SERVICE, Plan, Wishes, client, copies, refusals};
use raft_node::cli::local_path;
use std::path::{Component, Path, PathBuf};

pub use mounts::examine;
pub use plan::{BALANCER_PORT, PAGE_PORT};
pub use project::Project;
pub use provision::provision;

/// The variable that names the lab's image, and its default. The compose cluster has the same.
const IMAGE_VARIABLE: &str = "NODE_IMAGE";
const USUAL_IMAGE: &str = "raft-node";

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
    #[arg(value_parser = |name: &str| Ok::<_, String>(name.trim().to_owned()))]
    services: Vec<String>,
    /// With --compose: the services that the lab's cluster replaces [default: those that run etcd]
    #[arg(long = "etcd-service", value_name = "NAME,…", value_delimiter = ',')]
    #[arg(requires = "compose")]
    etcd_services: Vec<String>,
    /// With --compose: the service or the image in which the probes' commands run. They find the
    /// instance to ask in $LAB_HOST [default: the instance's own container]
    #[arg(long, value_name = "SERVICE|IMAGE", requires = "compose")]
    #[expect(clippy::doc_markdown, reason = "the help is no Markdown")]
    client: Option<String>,
    /// With --compose: give the containers your real folders instead of copies, and allow sockets,
    /// devices and external volumes
    #[arg(long, requires = "compose")]
    allow_mounts: bool,
    /// With --compose: open the copy's networks, so that the containers reach this host, the
    /// internet and your real systems
    #[arg(long, requires = "compose")]
    allow_network: bool,
    /// With --compose: folders in the containers that hold data outside a volume, so that the
    /// faults of disks hit them too
    #[arg(
        long = "data-folder",
        value_name = "PATH,…",
        value_delimiter = ',',
        requires = "compose"
    )]
    #[arg(value_parser = data_folder)]
    data_folders: Vec<String>,
    /// With --compose: the size of each disk that the lab makes for the faults of disks. A disk
    /// takes space only as it fills
    #[arg(long, value_name = "MIB", default_value_t = 4096, requires = "compose")]
    #[arg(value_parser = clap::value_parser!(u64).range(64..=1 << 20))]
    disk_mib: u64,
    /// The image with `/raft-drill`, for the lab's own container. There, the variable would
    /// override the user's `.env`.
    #[arg(long, hide = true, overrides_with = "relay_image")]
    relay_image: Option<String>,
}

/// Reads a value of `--data-folder`, and spells it as a model does.
fn data_folder(text: &str) -> Result<String, String> {
    let path: PathBuf = Path::new(text.trim()).components().collect();
    let is_plain = path.components().all(|part| part != Component::ParentDir);
    if !(path.has_root() && path.parent().is_some() && is_plain) {
        return Err(
            "name a folder below / by its whole path in the container, such as /var/lib/redis"
                .into(),
        );
    }
    Ok(path.display().to_string().replace('$', "$$"))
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
    copies: Vec<copies::PrivateCopy>,
    /// `None` unless the scenario has faults of disks.
    disks: Option<disks::Wishes>,
}

impl Checked {
    pub fn profile(&self) -> Profile {
        let plan = &self.plan;
        let front = Front {
            endpoints: (0..self.size).filter_map(|member| plan.endpoint(member)).collect(),
            balancer: format!("{LAB_SERVICE}:{BALANCER_PORT}"),
            url: format!("http://{LAB_SERVICE}:{PAGE_PORT}"),
            hosts: plan.gateway_hosts(),
        };
        let interest = match plan.gateways[..] {
            [] => Interest::Impossible,
            _ if plan.has_lab_service() => Interest::Possible,
            _ => Interest::Likely,
        };
        Profile {
            names: plan.names(),
            is_started_by_lab: true,
            has_own_hosts: true,
            has_disks: self.disks.is_some(),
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

    /// What these options and this host say about a project in `directory`.
    fn wishes(&self, cluster: Cluster, directory: &Path) -> Result<Wishes, String> {
        let exported = || std::env::var(IMAGE_VARIABLE).ok().filter(|image| !image.is_empty());
        let image = self.relay_image.clone().or_else(exported);
        let choice = |name: &String| client::Choice {
            name: name.clone(),
            is_present_image: preflight::has_image(name),
            folder: directory.display().to_string().replace('$', "$$"),
        };
        Ok(Wishes {
            client: self.client.as_ref().map(choice),
            services: self.services.clone(),
            etcd_services: self.etcd_services.clone(),
            allows_mounts: self.allow_mounts,
            allows_network: self.allow_network,
            has_tls: cluster.has_tls,
            size: cluster.size,
            image: image.unwrap_or_else(|| USUAL_IMAGE.to_owned()),
            taken_subnets: preflight::taken_subnets()?,
            ..Wishes::default()
        })
    }

    /// Reads and checks the project, and starts nothing. Returns `None` without `--compose`.
    pub fn check(
        &self,
        cluster: Cluster,
        restarts: bool,
        has_disks: bool,
    ) -> Result<Option<Checked>, String> {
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
        let wishes =
            Wishes { restarts_instances: restarts, has_disks, ..self.wishes(cluster, &directory)? };
        let wanted: Vec<_> =
            self.services.iter().chain(&self.etcd_services).chain(&self.client).collect();
        let plan = |variables: &[_]| {
            let model = model::read(&self.files, &wanted, variables)?;
            credentials::search_model(&model);
            Plan::new(model, &wishes)
        };
        // Only a file without etcd may interpolate the lab's addresses.
        let gateway = plan::Gateway::of_lab(cluster.size);
        let endpoints: Vec<_> = (0..cluster.size).map(|member| gateway.endpoint(member)).collect();
        let balancer = format!("{LAB_SERVICE}:{BALANCER_PORT}");
        let addresses = [("ETCD_ENDPOINTS", endpoints.join(",")), ("ETCD_BALANCER", balancer)];
        let mut plan = match plan(&addresses)? {
            first if first.has_lab_service() => first,
            _ => plan(&[])?,
        };
        let secret_variables = scope.resolve_variables(&mut plan.model)?;
        preflight::check_images(&plan)?;
        let mounted = mounts::all_read_only_paths(&plan.model).chain(copies::roots(&plan.model));
        let mounted = mounted.filter(|_| !self.allow_mounts);
        let files = SECTIONS.into_iter().flat_map(|section| mounts::files(&plan.model, section));
        let of_disks = plan::disks::writable_binds(&plan.model, &plan.instances);
        let paths = mounted.chain(files).chain(of_disks.into_iter().filter(|_| has_disks));
        let examining = mounts::examine_all(paths.collect(), &plan.image);
        let examined = runtime::runtime().block_on(examining)?;
        credentials::search_files(&plan.model, &examined);
        if !self.allow_mounts {
            refusals::check_mounts(&plan.model, &examined)?;
        }
        let disks = has_disks.then(|| disks::Wishes {
            folders: self.data_folders.clone(),
            mib: self.disk_mib,
            seeds: plan::disks::replace_binds(&mut plan.model, &plan.instances, &examined),
        });
        let copies =
            if self.allow_mounts { Vec::new() } else { copies::plan(&plan.model, &examined) };
        plan.notes.extend(copies::note(&copies));
        plan.notes.iter().for_each(|note| output::progress(note));
        Ok(Some(Checked { plan, size: cluster.size, directory, secret_variables, copies, disks }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_folder_is_a_whole_path_below_the_root() {
        for (typed, clean) in [(" /var//lib/./db/ ", "/var/lib/db"), ("/a b/$c", "/a b/$$c")] {
            assert_eq!(data_folder(typed).as_deref(), Ok(clean));
        }
        for wrong in ["", "/", "data", "./data", "~/data", "/a/.."] {
            assert!(data_folder(wrong).is_err(), "{wrong}");
        }
    }
}
