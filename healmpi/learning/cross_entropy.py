"""Loss and score of classification: cross entropy with its gradient, and hits by class.

torch networks return logits as [samples, classes]. Layers with a hand-written gradient use
[..., classes, samples], since torch is faster along the last axis.
"""

import functools

import numpy as np
import torch
from torch.nn.functional import cross_entropy, one_hot


def scores(out: torch.Tensor, labels: torch.Tensor, classes: int) -> tuple[np.ndarray, float]:
    """Evaluate the outputs of one model.

    - out: float [samples, classes]
    - labels: int64 [samples]

    Returns the number of correct samples by class, int64 [classes], and the sum of the losses.
    """
    found, wanted = out.argmax(1).cpu().numpy(), labels.cpu().numpy()
    # numpy's bincount is three times as fast as torch's for so few numbers.
    hits = np.bincount(wanted[found == wanted], minlength=classes)
    return hits, float(cross_entropy(out, labels, reduction="sum"))


# Loss and scores for layers with a hand-written gradient.


def log_likelihood(out: torch.Tensor, labels: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
    """The negative loss of each sample, and the gradient of the loss.

    - out: float32 [..., classes, samples], before the softmax
    - labels: int64 [..., 1, samples]

    Returns arrays with the shapes of `labels` and `out`.
    """
    gradient = torch.log_softmax(out, -2)
    found = gradient.gather(-2, labels)
    gradient.exp_().scatter_add_(-2, labels, _minus_one(out.device).expand(labels.shape))
    return found, gradient


@functools.cache
def _minus_one(device: torch.device) -> torch.Tensor:
    return torch.full((), -1.0, device=device)


def batched_scores(
    out: torch.Tensor, labels: torch.Tensor, classes: int
) -> tuple[np.ndarray, np.ndarray]:
    """Evaluate the outputs of several models for the same samples.

    - out: float32 [models, classes, samples]
    - labels: int64 [samples]

    Returns the number of correct samples by class, int64 [models, classes], and the sum of the
    losses, float64 [models].
    """
    wanted = labels.expand(len(out), 1, -1)
    best = out.amax(1, keepdim=True)
    right = out.gather(1, wanted) == best
    if bool(((out == best).sum(1) != 1).any()):
        # Several classes have the same score, or scores are NaN. Then argmax decides, which takes
        # ten times as long.
        right = out.argmax(1, keepdim=True) == wanted
    # These sums of ones are exact in any order.
    hits = (right[:, 0].float() @ one_hot(labels, classes).float()).long()
    loss = -torch.log_softmax(out, 1).gather(1, wanted).sum((1, 2), dtype=torch.float64)
    return hits.cpu().numpy(), loss.cpu().numpy()
