//! The entry point of `matriarch-elector-sim`.

mod cli;

fn main() -> anyhow::Result<()> {
    cli::main()
}
