//! The entry point of `matriarch-sim`.

mod cli;

fn main() -> anyhow::Result<()> {
    if std::env::args().nth(1).is_some_and(|it| it == "--sites") {
        return sim::sites::main(std::env::args().skip(1));
    }
    cli::run_task()
}
