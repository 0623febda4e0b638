//! The command `raft-node smoke-test`, which `helm test` runs as a client of the cluster.

use std::process::ExitCode;

use bytes::Bytes;

use crate::cli::doctor;
use crate::cli::outcome::{block_on, complain, say};
use crate::process::exit;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};

use super::remote::{Failure, Remote, RemoteArguments};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    remote: RemoteArguments,
}

pub(crate) fn run(Arguments { remote }: &Arguments) -> ExitCode {
    let remote = match remote.remote() {
        Ok(remote) => remote,
        Err(why) => return complain(exit::CONFIGURATION, why),
    };
    match block_on(use_a_key(&remote)).map(|used| used.and_then(|()| remote.dialer())) {
        Ok(Ok(dialer)) => doctor::examine(&dialer, &remote.address),
        Ok(Err(failure)) => complain(exit::UNHEALTHY, &failure.why),
        Err(code) => code,
    }
}

async fn use_a_key(remote: &Remote<'_>) -> Result<(), Failure> {
    let session = remote.connect().await?;
    if let Some(file) = remote.password_file.filter(|_| !session.is_logged_in()) {
        return Err(Failure::lasting(if file.exists() {
            "there is a root password, but authentication is off: the password counts only in a \
             new cluster. See \"Root's password\" in deploy/helm/README.md"
                .to_owned()
        } else {
            format!("{} does not exist", file.display())
        }));
    }
    let name = format!("raft-node/smoke-test/{:016x}", rand::random::<u64>());
    let (key, mut kv) = (Bytes::from(name.clone()), KvClient::new(session.channel.clone()));
    let put = PutRequest { key: key.clone(), value: key.clone(), ..PutRequest::default() };
    kv.put(session.request(put)).await.map_err(Failure::of("write a key"))?;
    let read =
        kv.range(session.request(RangeRequest { key: key.clone(), ..Default::default() })).await;
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    let deleted = kv.delete_range(session.request(delete)).await;
    let found = read.map_err(Failure::of("read the key"))?.into_inner().kvs;
    if found.first().is_none_or(|found| found.value != key) {
        return Err(Failure::lasting(format!("the key {name} lacks the value that was written")));
    }
    deleted.map_err(Failure::of(&format!("delete the key {name}")))?;
    say(&format!("wrote, read and deleted the key {name}"));
    Ok(())
}
