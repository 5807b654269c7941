# Sourced by the checks. Unsets the variables that would make the tests run another server, fewer cases or other seeds, so
# that one which is left from debugging cannot change a result.
# shellcheck shell=sh
for name in $(env | sed -nE 's/^((CHRONIK|PROPTEST)_[A-Z0-9_]*|UPDATE_DOCS)=.*/\1/p'); do
    case $name in
    CHRONIK_SKIP_CLIENTS | CHRONIK_CLIENTS_DIR | CHRONIK_CLIENT_DEBUG | CHRONIK_KEEP_FAILED) ;;
    CHRONIK_TEST_PORTS | CHRONIK_TEST_SCREENSHOTS) ;;
    *)
        echo "This check ignores $name." >&2
        unset "$name"
        ;;
    esac
done
# The checks read the output of Cargo and of the tests.
unset RUST_TEST_NOCAPTURE
export CARGO_TERM_QUIET=false CARGO_TERM_COLOR=never

# limit_test_programs DURATION: stops a test program that hangs, so that the others still run. No test starts a program with
# `cargo run`.
limit_test_programs() {
    export "CARGO_TARGET_$(rustc -vV | sed -n 's/^host: //p' | tr a-z- A-Z_)_RUNNER=timeout --foreground --verbose $1"
}
