# The steps of `deploy/test`: install, build, run and report. Scripts source this file after common.sh.
# shellcheck shell=bash disable=SC2154,SC2034 # common.sh sets variables, and deploy/test uses those of this file.

# shellcheck source=../../deploy/lib/host.sh
. "$root_dir/deploy/lib/host.sh"

# Shards that have run and that have passed, steps that have failed, and a line for each shard that has passed.
started=() passed=() failed=() results=()

shards() { python3 -B "$root_dir/tools/scripts/shards.py" "$@"; }

# Installing is mostly waiting, so the crates are downloaded at the same time.
prepare_machine() {
    (need_cargo 2>/dev/null && cargo fetch --locked --quiet) &
    local fetching=$!
    check_host_for_tests
    install_packages procps python3 python3-venv
    # A fault in the files of the shards would otherwise show only after the build.
    shards names >/dev/null
    wait "$fetching" || die "cannot download the libraries; see the messages of cargo above"
}

# install_needs SHARD...
install_needs() {
    local tool
    # shellcheck disable=SC2046 # Names have no spaces.
    install_packages $(shards packages "$@")
    for tool in $(shards tools "$@"); do "install_$tool"; done
}

# build_tests CARGO_OPTION...: builds these targets, and lists their test programs in target/tests.json.
build_tests() {
    local option test_targets=()
    for option in "$@"; do [[ $option != --test* ]] || test_targets+=("$option"); done
    install_nextest &
    local installing=$!
    print_step "Building the tests"
    mkdir -p target
    cargo build "${test_build[@]}" "$@" 2>&1 | tee target/build.log || die "the build has failed; see the messages of cargo above"
    wait "$installing"
    nextest list "${test_build[@]}" "${test_targets[@]}" --list-type binaries-only --message-format json >target/tests.json
}

# list_tests NEXTEST_ARGUMENT...: lists the built tests in target/test-names.json.
list_tests() { nextest list --binaries-metadata target/tests.json --message-format json "$@" >target/test-names.json; }

check_division() {
    list_tests --filterset 'all()'
    shards check-division target/test-names.json
}

# Test programs that start none of Wharf's programs.
pure_tests=(behaviour codec compose labels proto)

# build_programs_of_tests PROGRAM...: builds these test programs, and Wharf's own if they start them.
build_programs_of_tests() {
    local name own=() targets=("${@/#/--test=}")
    for name in "$@"; do [[ " ${pure_tests[*]} " == *" $name "* ]] || own=("${program_targets[@]}"); done
    # Cargo builds the unit tests only together with all others.
    [[ " $* " != *" unit "* ]] || targets=(--tests)
    build_tests "${own[@]}" "${targets[@]}"
}

# shellcheck disable=SC2046 # Names have no spaces.
build_shards() { build_programs_of_tests $(shards tests "$@"); }

# prepare_shards SHARD...: builds their tests, and meanwhile installs what they need.
prepare_shards() {
    local name installing
    for name in $(shards tools "$@"); do [[ " ${conda_tools[*]} " != *" $name "* ]] || need_micromamba; done
    install_needs "$@" &
    installing=$!
    build_shards "$@"
    wait "$installing" || die "cannot install what the tests need; see the messages above, before those of the build"
    check_division
}

# run_tests LABEL NEXTEST_ARGUMENT...: runs built tests. Their output and their times stay in target/tests.
run_tests() {
    local label=$1 status=0
    shift
    mkdir -p target/tests
    rm -f target/nextest/default/junit.xml
    # Property tests would otherwise choose their seeds, and fail a change that has nothing to do with them.
    local -x PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}
    # With more tests at once, the processors are never idle. Each step then takes longer, while the product's timers stay the same.
    nextest run --binaries-metadata target/tests.json --test-threads "${WHARF_TEST_JOBS:-$(($(nproc) + 2))}" "$@" 2>&1 |
        tee "target/tests/$label.log" || status=$?
    cp target/nextest/default/junit.xml "target/tests/$label.xml"
    return "$status"
}

provide_previous_programs() {
    WHARF_PREVIOUS_BIN_DIR=$(tools/scripts/build-previous ${WHARF_PREVIOUS_COMMIT:+"$WHARF_PREVIOUS_COMMIT"})
    export WHARF_PREVIOUS_BIN_DIR
}

# use_new_seed SHARD SEED: sets the variables of all tests with seeds, unless the user has set them.
use_new_seed() {
    local name
    for name in PROPTEST_RNG_SEED WHARF_{CONTENTS,DAMAGE,LEFT,LINEAR}_SEED WHARF_SIM_FIRST; do export "$name=${!name:-$2}"; done
    export WHARF_SIM_SEEDS=${WHARF_SIM_SEEDS:-$(shards new-seeds "$1")}
}

# run_shard NAME [NEW_SEED]: sets shard_status and shard_seconds. A failure is only noted, so that the other shards run, too.
run_shard() {
    local name=$1 start
    [ "$name" != previous ] || provide_previous_programs
    print_step "Running the tests of $name"
    started+=("$name")
    start=$SECONDS shard_status=0
    (
        [ $# = 1 ] || use_new_seed "$@"
        run_tests "$name" --filterset "$(shards filter "$name")"
    ) || shard_status=$?
    shard_seconds=$((SECONDS - start))
    if [ "$shard_status" = 0 ]; then
        passed+=("$name")
        results+=("$(printf '  %-14s%4d s, %s' "$name" "$shard_seconds" "$(shards count "target/tests/$name.xml")")")
    else
        failed+=("$name")
        [ $# = 1 ] || echo "To repeat this run: sudo WHARF_NEW_SEED=$2 deploy/test all $name"
    fi
}

# print_summary SHARD...: says what has passed, what has not, and what has failed. These shards count as passed without a record.
print_summary() {
    echo
    [ ${#results[@]} = 0 ] || printf '%s\n' "These tests have passed:" "${results[@]}"
    shards rest "$@"
    report_failures
}

report_failures() {
    local name
    [ ${#failed[@]} -gt 0 ] || return 0
    # The logs of a cluster follow the message of its test, so the end of the output repeats the messages alone.
    for name in "${failed[@]}"; do
        [ ! -e "target/tests/$name.log" ] || sed -n '/^ *Summary \[/,$p' "target/tests/$name.log" |
            awk '/ panicked at /{ rest = 7 } rest-- > 0 || /^ +(FAIL|TIMEOUT|SIG[A-Z]+) \[/' | cut -c -300
    done
    name=$(printf '%s, ' "${failed[@]}")
    die "these have failed: ${name%, }; see their output above, or in target/tests"
}
