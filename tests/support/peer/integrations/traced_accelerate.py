"""Like traced_example.py, and each rank also writes what accelerate did to NAME-RANK.pt."""

import os
import runpy
import sys
from pathlib import Path

import torch
from torch.nn import functional
from torch.optim.optimizer import register_optimizer_step_post_hook

NAME = sys.argv[1]
cross_entropy = functional.cross_entropy
labels = []
rates = []


def noting_labels(logits, y):
    labels.extend(y.tolist())
    return cross_entropy(logits, y)


def note_rate(optimizer, *_):
    rates.append(optimizer.param_groups[0]["lr"])


if "RANK" in os.environ:  # torch's usual store would listen on all interfaces
    rendezvous = Path("rendezvous").absolute().as_uri()
    torch.distributed.init_process_group(
        "gloo", rendezvous, rank=int(os.environ["RANK"]), world_size=2
    )
torch.manual_seed(42)  # as many scripts do
functional.cross_entropy = noting_labels
register_optimizer_step_post_hook(note_rate)
runpy.run_path(str(Path(__file__).with_name("traced_example.py")), run_name="__main__")
torch.save({"labels": labels, "rates": rates}, f"{NAME}-{os.environ.get('RANK', 0)}.pt")
