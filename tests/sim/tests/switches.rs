//! Every program that can switch off rules of the protocol must contain the text `ha::rules::MARK`, because
//! the image build searches for it to reject such programs. This test checks that the simulator contains it.

#[test]
fn the_simulator_has_the_mark_of_switchable_rules() {
    let program = std::fs::read(env!("CARGO_BIN_EXE_matriarch-sim")).expect("the simulator was built");
    let mark = ha::rules::MARK.as_bytes();
    assert!(program.windows(mark.len()).any(|window| window == mark));
}
