//! The entry point of `matriarch-proxy-sim`.

mod cli;

fn main() -> anyhow::Result<()> {
    cli::run_task()
}
