"""The kinds of targets: what a task asks for and a data set delivers."""

CLASSES = "classes"
NUMBERS = "numbers"
FLAGS = "flags"
TOKENS = "tokens"

KINDS = (CLASSES, NUMBERS, FLAGS, TOKENS)
"""Kinds of targets.

- CLASSES: one class for each sample, int64 [samples]
- NUMBERS: one or several numbers, float32 [samples, ...] with at least two axes
- FLAGS: whether each of several labels applies, float32 [samples, labels], 0 or 1
- TOKENS: a token for each position, int64 [samples, positions]
"""

IGNORED = -100
"""The target of a position that counts in neither loss nor score, as in torch and transformers.

`Task.loss` and `Task.measure` do not get these positions (learners/ignored_targets.py).
"""
