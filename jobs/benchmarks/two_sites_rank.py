"""A rank of a site of two_sites.py, which starts it in the folder of the run.

It trains until the file `stop` exists, and tells what happens in NAME-RANK.jsonl.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import logging
import time
from pathlib import Path
from typing import Any

import torch
import transformers
from torch import distributed

from healmpi.peer.integrations.transformers import PeerCallback

LONGEST_WAIT_S = 600


class Reporter(transformers.TrainerCallback):
    """Comes after the PeerCallback."""

    def __init__(self, path: Path, callback: PeerCallback, held_out: torch.Tensor):
        self._path = path
        self._callback = callback
        self._held_out = held_out

    def _tell(self, event: str, step: int, **facts: Any) -> None:
        peer = self._callback.peer
        facts |= {"round": peer.round, "members": len(peer.members), "step": step}
        with self._path.open("a") as file:
            print(json.dumps({"event": event, "time_s": time.time(), **facts}), file=file)

    def on_train_begin(self, args, state, control, model, **_: Any) -> None:
        self._tell("joined", 0, digest=digest_of(model), loss=loss_of(model, self._held_out))

    def on_step_end(self, args, state, control, **_: Any) -> None:
        self._tell("step", state.global_step)
        must_stop = torch.tensor(int(Path("stop").exists()))
        if distributed.is_initialized():
            distributed.broadcast(must_stop, 0)
        control.should_training_stop = bool(must_stop)

    def on_train_end(self, args, state, control, model, **_: Any) -> None:
        loss = loss_of(model, self._held_out)
        self._tell("closed", state.global_step, digest=digest_of(model), loss=loss)


def digest_of(model: torch.nn.Module) -> str:
    digest = hashlib.sha256()
    for tensor in model.state_dict().values():
        digest.update(tensor.numpy())
    return digest.hexdigest()[:12]


def loss_of(model: torch.nn.Module, samples: torch.Tensor) -> float:
    """The mean loss for a token. samples: int64 [count, tokens]."""
    was_training = model.training
    model.eval()
    with torch.no_grad():
        losses = [model(batch, labels=batch).loss * len(batch) for batch in samples.split(8)]
    model.train(was_training)
    return float(sum(losses)) / len(samples)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name")
    parser.add_argument("samples", help="the file with this site's tokens")
    parser.add_argument("--listen")
    parser.add_argument("--join")
    parser.add_argument("--codec")
    parser.add_argument("--batch", type=int)
    parser.add_argument("--seed", type=int)
    args = parser.parse_args()
    torch.set_num_threads(1)
    logging.basicConfig(format="%(asctime)s %(message)s")
    logging.getLogger("healmpi").setLevel(logging.INFO)

    training = transformers.TrainingArguments(
        args.name,
        max_steps=10**9,
        per_device_train_batch_size=args.batch,
        lr_scheduler_type="constant",
        seed=args.seed,
        use_cpu=True,
        ddp_find_unused_parameters=False,
        save_strategy="no",
        report_to="none",
        disable_tqdm=True,
    )
    callback = PeerCallback(
        listen=args.listen,
        join=args.join,
        key="team.key",
        options={"rule.codec": args.codec},
        linger=LONGEST_WAIT_S,
        log=f"{args.name}.h5",
    )
    report = Path(f"{args.name}-{training.process_index}.jsonl")
    trainer = transformers.Trainer(
        transformers.AutoModelForCausalLM.from_pretrained("model"),
        training,
        train_dataset=[{"input_ids": row, "labels": row} for row in torch.load(args.samples)],
        callbacks=[callback, Reporter(report, callback, torch.load("held-out.pt"))],
    )
    trainer.train()
    if distributed.is_initialized():
        distributed.destroy_process_group()


if __name__ == "__main__":
    main()
