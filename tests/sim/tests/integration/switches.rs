//! Tests that the simulator's binary contains the string `ha::rules::MARK`. The image build searches binaries
//! for this string, to reject any program that can switch off rules of the protocol.

#[test]
fn the_simulator_has_the_mark_of_switchable_rules() {
    let program = std::fs::read(env!("CARGO_BIN_EXE_matriarch-sim")).expect("the simulator was built");
    let mark = ha::rules::MARK.as_bytes();
    assert!(program.windows(mark.len()).any(|window| window == mark));
}
