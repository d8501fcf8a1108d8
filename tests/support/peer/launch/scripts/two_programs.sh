# bash two_programs.sh PYTHON: the second program begins from the model that the first has saved.
set -e
here=$(dirname "$0")
export PYTHONPATH=$here:$CHECKOUT
"$1" "$here/run.py" own_loop.pretraining
"$1" "$here/run.py" trainer.fine_tuning
