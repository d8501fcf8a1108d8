#!/usr/bin/env bash
# Installs what is missing and runs the tests, under Open MPI and MPICH. CONTRIBUTING.md has the times.
#   bash jobs/test.sh                           linter and short tests: the quick ones, and each promise
#   bash jobs/test.sh gate [--commit=HASH]      what .ci/run adds: types, a case of each cheap test, and
#                                               the commit's share of the costly ones
#   bash jobs/test.sh all [--store-durations]   everything; the option renews tests/durations.txt
#   bash jobs/test.sh soak [MINUTES]            random runs; failures are printed with their seed
#   bash jobs/test.sh soak damage [MINUTES]     damaged files, which all commands must handle
#   bash jobs/test.sh soak peers [MINUTES]      peers that are killed, frozen and replaced at random
#   bash jobs/test.sh soak rounds [SEEDS]       simulated teams, which must keep the round's invariants
#   bash jobs/test.sh soak scripts [MINUTES]    launched scripts, which must do what they do alone
#   bash jobs/test.sh documents [FILE ...]      the commands of the documentation
#   bash jobs/test.sh lowest [PYTEST-ARGUMENTS] lowest allowed versions; that of torch only with
#                                               TORCH_INDEX=URL, since PyPI's has several GB
#   bash jobs/test.sh PYTEST-ARGUMENTS          all tests of a folder or file, such as tests/peer/round
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
if [ "${1:-}" = lowest ]; then what=lowest python=.venv-lowest/bin/python; else what=test python=.venv/bin/python; fi
bash jobs/setup.sh "$what"
. jobs/mpi-env.sh
# pytest loads numpy before healmpi can set this. With several threads, OpenBLAS gives other last bits.
export OPENBLAS_NUM_THREADS=1
# Idle threads of torch would spin, and take the cores from the other tests.
export OMP_WAIT_POLICY=PASSIVE
# Packages are compiled when they are first imported.
unset PYTHONDONTWRITEBYTECODE
# Long files start first (tests/support/choosing). Slow tests often wait, so a third
# process keeps two cores busy.
by_file=(--dist loadfile --no-loadscope-reorder --timeout 900)
case "${1:-}" in
    soak)
        shift
        if [ "${1:-}" = damage ]; then shift; exec "$python" tests/support/results/damage.py "$@"; fi
        if [ "${1:-}" = peers ]; then shift; exec "$python" tests/support/peer/peer_soak.py "$@"; fi
        if [ "${1:-}" = rounds ]; then shift; exec "$python" tests/support/peer/round/round_soak.py "$@"; fi
        if [ "${1:-}" = scripts ]; then shift; exec "$python" tests/support/peer/launch/script_soak.py "$@"; fi
        exec "$python" tests/support/runs/soak.py "$@" ;;
    documents) shift; exec "$python" tests/support/docs/documents.py "$@" ;;
    # Old packages use names that newer ones have deprecated.
    lowest) shift; exec "$python" -m pytest -n 3 "${by_file[@]}" -W ignore::DeprecationWarning "$@" ;;
esac
.venv/bin/ruff check .
case "${1:-}" in
    "") exec "$python" -m pytest -n 2 "${by_file[@]}" --tier=short ;;
    gate) shift; set -- -n 3 "${by_file[@]}" --tier=gate --commit="$(git rev-parse HEAD 2> /dev/null)" "$@" ;;
    all) shift; set -- -n 3 "${by_file[@]}" "$@" ;;
esac
# mypy takes half a minute in a new checkout. Meanwhile the tests start.
types=$(mktemp)
trap 'rm "$types"' EXIT
.venv/bin/mypy > "$types" 2>&1 &
code=0
"$python" -m pytest "$@" || code=$?
wait $! || code=1
cat "$types"
exit $code
