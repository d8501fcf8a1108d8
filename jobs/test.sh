#!/usr/bin/env bash
# Installs what is missing and runs the tests, under Open MPI and MPICH. Times are for 2 cores.
#   bash jobs/test.sh                           all tests: about 50 minutes
#   bash jobs/test.sh fast                      linter, types, quick tests: under 3 minutes
#   bash jobs/test.sh soak [MINUTES]            random runs; failures are printed with their seed
#   bash jobs/test.sh soak damage [MINUTES]     damaged files, which all commands must handle
#   bash jobs/test.sh soak peers [MINUTES]      peers that are killed, frozen and replaced at random
#   bash jobs/test.sh documents [FILE ...]      the commands of the documentation: 5 minutes
#   bash jobs/test.sh lowest [PYTEST-ARGUMENTS] lowest allowed versions; that of torch only with
#                                               TORCH_INDEX=URL, since PyPI's has several GB
#   bash jobs/test.sh PYTEST-ARGUMENTS          a selection, such as tests/algorithms/heal/test_client.py
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
if [ "${1:-}" = lowest ]; then what=lowest python=.venv-lowest/bin/python; else what=test python=.venv/bin/python; fi
bash jobs/setup.sh "$what"
. jobs/mpi-env.sh
# pytest loads numpy before healmpi can set this. With several threads, OpenBLAS gives other last bits.
export OPENBLAS_NUM_THREADS=1
# Packages are compiled when they are first imported.
unset PYTHONDONTWRITEBYTECODE
# Two processes run the test files in the order that tests/conftest.py determines.
together=(-n 2 --dist loadfile --no-loadscope-reorder --timeout 900)
case "${1:-}" in
    soak)
        shift
        if [ "${1:-}" = damage ]; then shift; exec "$python" tests/support/damage.py "$@"; fi
        if [ "${1:-}" = peers ]; then shift; exec "$python" tests/support/peer_soak.py "$@"; fi
        exec "$python" tests/support/soak.py "$@" ;;
    documents) shift; exec "$python" tests/support/documents.py "$@" ;;
    # Old packages use names that newer ones have deprecated.
    lowest) shift; exec "$python" -m pytest "${together[@]}" -W ignore::DeprecationWarning "$@" ;;
esac
.venv/bin/ruff check .
case "${1:-}" in
    fast) shift; set -- -q "${together[@]}" -m "smoke or not (mpi or slurm or hosts or slow)" "$@" ;;
    "") set -- "${together[@]}" ;;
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
