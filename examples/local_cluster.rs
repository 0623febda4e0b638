//! Three members in one process: the binary `local_cluster`, as an example of embedding.

#[path = "../src/bin/local_cluster.rs"]
mod local_cluster;

fn main() -> std::process::ExitCode {
    local_cluster::main()
}
