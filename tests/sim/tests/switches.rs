//! Tests that the simulator, which can switch off rules of the protocol, contains the text `MARK`. The build
//! of the images searches released programs for that text, to make sure that they have no such switches.

#[test]
fn the_simulator_has_the_mark_of_switchable_rules() {
    let program = std::fs::read(env!("CARGO_BIN_EXE_matriarch-sim")).expect("the simulator was built");
    let mark = ha::rules::MARK.as_bytes();
    assert!(program.windows(mark.len()).any(|window| window == mark));
}
