//! Compiles the protos without `protoc`: Rust code into `src/proto.rs`, descriptors for reflection.
//! Also decides whether a build has the test points of `src/testpoints.rs`, and finds
//! the commit of the source.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const ROOT: &str = "proto";
const MEMBERS: &str = "proto/raft.proto";
const PEER: &[&str] = &["proto/node.proto", MEMBERS];
const CLIENT: &[&str] =
    &["proto/etcd/rpc.proto", "proto/etcd/lock.proto", "proto/etcd/election.proto"];
const COLLECTOR: &[&str] = &["proto/opentelemetry/trace.proto"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed={ROOT}");

    // Enable test points only in debug builds. Benchmarks also have the `sim` feature, and test
    // points would slow them.
    println!("cargo:rustc-check-cfg=cfg(testpoints)");
    if env::var_os("CARGO_FEATURE_SIM").is_some() && env::var("PROFILE")? == "debug" {
        println!("cargo:rustc-cfg=testpoints");
    }

    println!("cargo:rustc-env=BUILD_COMMIT={:.12}", commit().unwrap_or_default());

    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("cargo sets OUT_DIR")?);
    let all: Vec<&str> = PEER.iter().chain(CLIENT).chain(COLLECTOR).copied().collect();
    for (files, codec) in [
        (&all[..], "tonic_prost::ProstCodec"),
        // Generate the peer protocol again with the `Checked` codec, overwriting the first output.
        (&[MEMBERS][..], "crate::proto::checked::Checked"),
    ] {
        let mut code = compiler(files)?;
        code.include_source_info(true);
        tonic_prost_build::configure()
            .bytes(".")
            .codec_path(codec)
            .out_dir(&out)
            .compile_fds(code.file_descriptor_set())?;
    }

    write_descriptors(PEER, &out.join("peer_descriptors.bin"))?;
    write_descriptors(CLIENT, &out.join("client_descriptors.bin"))
}

/// The source's commit: from the file that `cargo package` writes, else from git. `src/main.rs`
/// reads `SOURCE_COMMIT`, which overrides both.
fn commit() -> Option<String> {
    if let Ok(noted) = fs::read_to_string(".cargo_vcs_info.json") {
        return noted.split('"').skip_while(|word| *word != "sha1").nth(2).map(str::to_owned);
    }
    // Do not ask git in a debug build, where every commit would recompile the library and the
    // tests. Nor ask it without `.git`: it could find an unrelated repository in a parent folder.
    if env::var("PROFILE").ok()? == "debug" || !Path::new(".git").exists() {
        return None;
    }
    for name in ["HEAD", "logs/HEAD", "refs/heads"] {
        let path = rev_parse(&["--git-path", name])?;
        // Watch only files that exist, because cargo treats a missing file as always changed.
        if Path::new(&path).exists() {
            println!("cargo:rerun-if-changed={path}");
        }
    }
    rev_parse(&["HEAD"])
}

fn rev_parse(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("rev-parse").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn compiler(files: &[&str]) -> Result<protox::Compiler, Box<dyn Error>> {
    let mut compiler = protox::Compiler::new([ROOT])?;
    compiler.include_imports(true);
    compiler.open_files(files)?;
    Ok(compiler)
}

fn write_descriptors(files: &[&str], path: &Path) -> Result<(), Box<dyn Error>> {
    Ok(fs::write(path, compiler(files)?.encode_file_descriptor_set())?)
}
