//! The command `raft-node smoke-test`, which `helm test` runs as a client of the cluster.

use std::process::ExitCode;

use bytes::Bytes;

use crate::cli::client::{Access, StepFailure};
use crate::cli::doctor::{self, Failing};
use crate::cli::outcome::{block_on, complain, say};
use crate::output::exit;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};

use super::remote::Remote;

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    remote: Remote,
}

pub(crate) fn run(Arguments { remote }: &Arguments) -> ExitCode {
    if let Err(why) = remote.address() {
        return complain(exit::CONFIGURATION, why);
    }
    let used = async {
        let access = remote.access()?;
        use_a_key(remote, &access).await.map(|()| access)
    };
    match block_on(used) {
        Ok(Ok(access)) => doctor::examine(&access, Failing::Critical),
        Ok(Err(failure)) => complain(exit::UNHEALTHY, &failure.why),
        Err(code) => code,
    }
}

async fn use_a_key(remote: &Remote, access: &Access) -> Result<(), StepFailure> {
    let mut client = access.connect().await?;
    if let Some(file) = remote.password_file.as_ref().filter(|_| !client.is_logged_in()) {
        return Err(StepFailure::lasting(if file.exists() {
            "there is a root password, but authentication is off: the password takes effect only \
             in a new cluster. See \"Root's password\" in deploy/helm/README.md"
                .to_owned()
        } else {
            format!("{} does not exist", file.display())
        }));
    }
    let name = format!("raft-node/smoke-test/{:016x}", rand::random::<u64>());
    let key = Bytes::from(name.clone());
    let put = PutRequest { key: key.clone(), value: key.clone(), ..<_>::default() };
    let put = client.call(put, async |channel, put| KvClient::new(channel).put(put).await).await;
    client.check("write a key", put).await?;
    let range = async |channel, request| KvClient::new(channel).range(request).await;
    let read = client.call(RangeRequest { key: key.clone(), ..<_>::default() }, range).await;
    let delete = async |channel, request| KvClient::new(channel).delete_range(request).await;
    let request = DeleteRangeRequest { key: key.clone(), ..<_>::default() };
    let deleted = client.call(request, delete).await;
    let found = client.check("read the key", read).await?.kvs;
    if found.first().is_none_or(|found| found.value != key) {
        return Err(StepFailure::lasting(format!(
            "the key {name} lacks the value that was written"
        )));
    }
    client.check(&format!("delete the key {name}"), deleted).await?;
    say(&format!("wrote, read and deleted the key {name}"));
    Ok(())
}
