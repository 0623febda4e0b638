//! The last suite of `cargo test`, by its name. It holds no test, and says how to run the others.

#![allow(clippy::print_stdout, reason = "the output is its purpose")]

fn main() {
    // Test runners read the output of `--list` as names of tests.
    if !std::env::args().any(|word| word == "--list") {
        println!(
            "
`cargo test` is the quick tier: unit tests, a sample of each sweep, and a few real clusters.
To run the rest (see CONTRIBUTING.md):

    cargo test-optimised --test cluster    one more suite; also: serial
    .ci/run                                everything that guards a landing
    .ci/run --all                          everything that guards a release
"
        );
    }
}
