//! Test helpers for a fixture: a data directory that etcd 3.5.30 wrote.

use std::fs;
use std::path::Path;

use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::auth_client::AuthClient;

use crate::eventually;
use crate::steps::host::Host;

/// The fixture's folder, relative to the repository root. `make.sh` in that folder generated it.
const FIXTURE: &str = "src/etcd/data_dir/testdata";

const SEGMENT: &str = "member/wal/0000000000000000-0000000000000000.wal";

/// The address of a learner that the fixture's log adds near its end. No test reserves this port.
const LEARNER: &[u8] = b"127.0.0.1:23802";

/// Copies the fixture to `to`, as if etcd had crashed just before it added the learner: the log
/// ends there, and the database lags behind the log.
pub fn copy_fixture(to: &Path) {
    let from = Path::new(FIXTURE);
    for folder in ["member/snap", "member/wal"] {
        fs::create_dir_all(to.join(folder)).expect("create");
        for file in fs::read_dir(from.join(folder)).expect("list") {
            let file = file.expect("an entry");
            fs::copy(file.path(), to.join(folder).join(file.file_name())).expect("copy");
        }
    }
    fs::copy(from.join("with-users.db"), to.join("member/snap/db")).expect("copy");
    let mut log = fs::read(to.join(SEGMENT)).expect("read");
    let added = log.windows(LEARNER.len()).position(|bytes| bytes == LEARNER).expect("the learner");
    let mut frame = 0;
    loop {
        // A frame is an 8-byte header that starts with the record's length, followed by the record,
        // padded to a multiple of 8 bytes.
        let length = u32::from_le_bytes(log[frame..frame + 4].try_into().expect("four bytes"));
        let next = frame + 8 + (length as usize).next_multiple_of(8);
        if next > added {
            break;
        }
        frame = next;
    }
    log[frame..].fill(0);
    fs::write(to.join(SEGMENT), log).expect("write");
}

/// All keys with their values, as `root` reads them.
pub async fn content(host: &Host) -> Vec<String> {
    let client = host.client();
    let login = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let token = eventually("a login", async || {
        let response = AuthClient::new(client.channel()).authenticate(login.clone()).await;
        response.map(|response| response.into_inner().token).map_err(|why| why.to_string())
    })
    .await;
    let range = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..<_>::default() };
    let mut request = tonic::Request::new(range);
    request.metadata_mut().insert("token", token.parse().expect("a token is text"));
    let kvs = client.kv().range(request).await.expect("read").into_inner().kvs;
    kvs.iter().map(|kv| format!("{}={}", kv.key.escape_ascii(), kv.value.escape_ascii())).collect()
}
