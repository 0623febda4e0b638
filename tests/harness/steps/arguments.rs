//! Checks of the command-line arguments that apply to both `raft-node` and `raft-drill`.

use std::any::TypeId;
use std::path::PathBuf;

use clap::{Arg, Command};

/// Asserts that each path argument of `program` and of its subcommands refuses a URL but accepts a
/// file path. Returns the number of path arguments.
pub fn assert_paths_refuse_urls(program: &Command) -> usize {
    let is_path =
        |argument: &&Arg| argument.get_value_parser().type_id() == TypeId::of::<PathBuf>();
    let mut count = 0;
    for argument in program.get_arguments().filter(is_path) {
        let alone = Arg::new("path").value_parser(argument.get_value_parser().clone());
        let parse = |value| Command::new("p").arg(alone.clone()).try_get_matches_from(["p", value]);
        let is_refused = parse("s3://b/f").is_err_and(|why| why.to_string().contains("archive"));
        assert!(is_refused && parse("b/f").is_ok(), "{program} {}", argument.get_id());
        count += 1;
    }
    count + program.get_subcommands().map(assert_paths_refuse_urls).sum::<usize>()
}
