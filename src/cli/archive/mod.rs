//! The commands `raft-node archive …`. None writes to the archive, and only `undo` needs a running
//! member.

mod arguments;
mod command;
mod criteria;
mod filter;
mod largest;
mod listed;
mod log;
mod restore;
mod selection;
mod text;
mod undo;

use std::process::ExitCode;

use crate::config::Config;
use crate::output::exit;

use command::Command;
use listed::Listed;
use text::{Refusal, remark};

pub(super) use arguments::Arguments;

pub(super) fn run(config: &Config, arguments: &Arguments) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Refusal(exit::BUG, error.to_string()));
    match runtime.and_then(|runtime| runtime.block_on(execute(config, arguments))) {
        Ok(()) => ExitCode::from(exit::CLEAN),
        Err(Refusal(code, why)) => {
            remark(&why);
            ExitCode::from(code)
        }
    }
}

async fn execute(config: &Config, arguments: &Arguments) -> Result<(), Refusal> {
    // Resolve relative times such as "10m ago" first, because listing the archive may take long.
    let command = arguments.resolve(&chrono::Local::now(), &mut remark);
    let command = command.map_err(Refusal::wrong)?;
    let listed = Listed::open(config).await?;
    match command {
        Command::List => restore::list(&listed),
        Command::Verify { history, age_max } => restore::verify(&listed, history, age_max).await,
        Command::Restore { to, history, file } => {
            restore::restore(&listed, to, history, file).await
        }
        Command::Log(options) => log::log(&listed, &options).await,
        Command::Undo(options) => undo::undo(listed, config, &options).await,
    }
}
