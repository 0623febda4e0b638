//! Starts the parts of a lab: the cluster, the instances, the probes and the page.

use super::Stage;
use crate::lab::etcd::load::Load;
use crate::lab::faults::Testbed;
use crate::lab::history::{Ms, Question, Roster};
use crate::lab::instances::{Instances, Launcher, Wiring};
use crate::lab::plan::{ApplicationArgs, Mode, Plan};
use crate::lab::report::secrets::output;
use crate::lab::report::server::Site;
use crate::lab::workload::Workload;
use crate::lab::workload::probe::Probe;
use crate::lab::workload::prober::Prober;
use futures_util::future::OptionFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The environment variable with the URL of the lab's API.
pub const URL_VARIABLE: &str = "LAB_URL";
const PULSE: Duration = Duration::from_millis(100);
/// The lab has stood still if its pulse is this late.
const STALL_MIN: Ms = 600;

pub struct Lab {
    pub site: Site,
    /// The page's address.
    pub url: String,
    /// Starts commands with the application's variables.
    pub launcher: Launcher,
}

pub async fn start(
    plan: &Plan,
    stage: &Arc<Stage>,
    instances: &Arc<dyn Instances>,
    is_quiet: bool,
) -> Result<Lab, String> {
    let (front, limit) = (plan.profile.front.as_ref(), plan.standard.limit);
    let (page, ports) = plan.cluster.reserve(!plan.profile.is_started_by_lab)?;
    let listener = page.listen().map_err(|why| format!("{}: {why}", page.address))?;
    let url = format!("http://{}", plan.cluster.advertised(&page));
    let starting = plan.has_cluster().then(|| plan.cluster.start(stage, ports, front, limit));
    let cluster = OptionFuture::from(starting).await.transpose()?.map(Arc::new);
    let access = cluster.as_ref().map(|cluster| &cluster.access);

    let mut environment = access.map_or_default(|access| match front {
        Some(front) => access.environment(&front.endpoints, &front.balancer),
        None => access.environment(&access.endpoints, &access.balancer),
    });
    environment.push((URL_VARIABLE, front.map_or(&url, |front| &front.url).clone()));
    let wiring = Wiring {
        environment,
        members: access.map_or_default(|access| access.local_members.clone()),
        balancer: access.map(|access| access.local_balancer),
        page: plan.cluster.local(&page),
        scripts: plan.application.scripts().map(str::to_owned).collect(),
    };
    instances.start(&wiring).await?;

    let mut environment = access.map_or_default(|access| {
        let address = access.of_probes.to_string();
        access.environment(&vec![address.clone(); stage.size], &address)
    });
    environment.push((URL_VARIABLE, url.clone()));
    let launcher = Launcher { stage: stage.clone(), environment, is_quiet: true };
    let prober = Prober { launcher, instances: instances.clone() };
    let workload = probe(&plan.application, Arc::new(prober))?;
    tokio::spawn(follow_stalls(stage.clone()));

    let load = Load::default();
    if let Some(cluster) = &cluster {
        tokio::spawn(load.clone().run(cluster.clone()));
    }
    let testbed = Testbed {
        stage: stage.clone(),
        instances: instances.clone(),
        cluster,
        limit,
        turn: plan.turn,
    };
    let site = Site {
        testbed: Arc::new(testbed),
        workload,
        load,
        host: plan.cluster.advertise.clone().unwrap_or_default(),
        has_schedule: plan.mode == Mode::Scheduled,
        standard: plan.standard.clone(),
        application: Arc::default(),
    };
    if !site.has_schedule {
        tokio::spawn(site.testbed.clone().adopt_outside_faults());
    }
    tokio::spawn(axum::serve(listener, site.clone().router()).into_future());
    let launcher = Launcher { stage: stage.clone(), environment: wiring.environment, is_quiet };
    Ok(Lab { site, url: url + "/", launcher })
}

/// Starts the probes and the workload.
fn probe(
    application: &ApplicationArgs,
    prober: Arc<Prober>,
) -> Result<Option<Arc<Workload>>, String> {
    let ApplicationArgs { ready, leads, read, .. } = application;
    let stage = &prober.launcher.stage;
    let ids: Vec<_> = stage.history().numbered().map(|(id, _)| id).collect();
    let has_check = |id: &_| prober.instances.health_check(*id).is_some();
    let ready = ready.clone().or_else(|| {
        (!ids.is_empty() && ids.iter().all(has_check)).then(|| {
            output::progress("The instances' health check stands in for --ready.");
            Probe::HealthCheck
        })
    });
    application.check_downtime(ready.as_ref())?;
    let mut history = stage.history();
    history.course.asks_ready = ready.is_some();
    if history.roster == Roster::Whole && application.has_probes() {
        history.instances[0].begin_life(stage.now());
    }
    for id in ids {
        for (probe, question) in [(&ready, Question::Ready), (leads, Question::Leads)] {
            if let Some(probe) = probe.clone() {
                tokio::spawn(prober.clone().follow(probe, question, id));
            }
        }
    }
    drop(history);
    Ok(application.write().map(|write| Workload::start(prober, write.clone(), read.as_ref())))
}

/// Records when the lab itself stands still, so that no such time counts against the application.
async fn follow_stalls(stage: Arc<Stage>) {
    loop {
        let began = stage.now();
        sleep(PULSE).await;
        let time = began..stage.now();
        stage.history().stalls.extend((time.end > time.start + STALL_MIN).then_some(time));
    }
}
