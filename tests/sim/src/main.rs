//! The entry point of `matriarch-sim`.

mod cli;

fn main() -> anyhow::Result<()> {
    cli::run_task()
}
