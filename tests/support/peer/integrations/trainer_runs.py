"""One small training for both the Hugging Face Trainer and Lightning, which notes its steps.

An epoch has 10 steps of 4 samples. By default the rate falls from 0.1 to 0 in 20 steps. A step's
loss is its number among the steps of the run, from 1. The loss of an evaluation is the weight,
to which each step adds its rate.

As a program, each rank appends its steps to NAME-RANK.steps, and saves its weight in NAME-RANK.pt.
"""

import argparse
import importlib
import json
import os
import random
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3]))  # tests/

import numpy as np
import torch
from support.launch import wait_until
from torch.utils.data import DataLoader, Dataset

from healmpi.peer.stages.numbering import forget

DEADLINE_S = 280


class Samples(Dataset):
    def __len__(self):
        return 40

    def __getitem__(self, index):
        return {"labels": index, "augmentation": torch.rand(())}


def falling(optimizer):
    return torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: 1 - step / 20)


def peer_callback(library, **arguments):
    """A callback as of a new process, whose first training is stage 0."""
    forget()
    module = importlib.import_module(f"healmpi.peer.integrations.{library}")
    return module.PeerCallback(**arguments)


class Run:
    """Settings other than the named ones go to the trainer.

    - before_step, after_step: called with the number of the step, from 1
    - evaluated: the weight in each evaluation
    """

    def __init__(self, library, folder, callbacks, scheduler=falling, workers=0, **settings):
        self.steps = []
        self.evaluated = []
        self.before_step = self.after_step = lambda number: None
        self.weight = torch.nn.Parameter(torch.zeros(1))
        self.optimizer = torch.optim.SGD([self.weight], lr=0.1)
        self.scheduler = scheduler(self.optimizer)
        self._library = library
        make = self._lightning if library == "lightning" else self._transformers
        self.trainer = make(folder, callbacks, workers, {"max_steps": 20} | settings)

    def train(self, checkpoint=None):
        if self._library == "lightning":
            held_out = DataLoader(Samples(), batch_size=40)
            self.trainer.fit(self.module, self.loader, held_out, ckpt_path=checkpoint)
        else:
            self.trainer.train(resume_from_checkpoint=checkpoint and str(checkpoint))
        return self

    def each(self, name):
        return [step[name] for step in self.steps]

    def _loss(self, labels, augmentation):
        if not self.module.training:
            self.evaluated.append(self.weight.item())
            return self.weight.sum()
        self.before_step(len(self.steps) + 1)
        step = {
            "rate": self.optimizer.param_groups[0]["lr"],
            "samples": labels.tolist(),
            "augmentation": augmentation.tolist(),
            "torch": torch.rand(2).tolist(),
            "numpy": np.random.rand(),
            "python": random.random(),
        }
        self.steps.append(step)
        return len(self.steps) + (self.weight.detach() - self.weight).sum()

    def _transformers(self, folder, callbacks, workers, settings):
        import transformers

        run = self

        class Module(torch.nn.Module):
            def forward(self, labels, augmentation):
                return {"loss": run._loss(labels, augmentation)}

        class AfterStep(transformers.TrainerCallback):
            seen = 0

            def on_step_end(self, *_, **__):
                if len(run.steps) > self.seen:  # it also hears of the steps of others
                    self.seen = len(run.steps)
                    run.after_step(self.seen)

        self.module = Module()
        self.module.weight = self.weight
        arguments = transformers.TrainingArguments(
            str(folder),
            per_device_eval_batch_size=40,
            dataloader_num_workers=workers,
            max_grad_norm=0,
            use_cpu=True,
            report_to="none",
            disable_tqdm=True,
            **{"per_device_train_batch_size": 4} | settings,
        )
        return transformers.Trainer(
            self.module,
            arguments,
            train_dataset=Samples(),
            eval_dataset=Samples(),
            optimizers=(self.optimizer, self.scheduler),
            callbacks=[*callbacks, AfterStep()],
        )

    def _lightning(self, folder, callbacks, workers, settings):
        import lightning
        from lightning.pytorch.plugins.environments import LightningEnvironment

        run = self
        config = {"scheduler": self.scheduler, "interval": "step"} | settings.pop("config", {})

        class Module(lightning.LightningModule):
            def training_step(self, batch):
                loss = run._loss(**batch)
                self.log("loss", loss)
                return loss

            def on_train_batch_end(self, *_):
                run.after_step(len(run.steps))

            def validation_step(self, batch):
                self.log("eval_loss", run._loss(**batch), batch_size=1)

            def configure_optimizers(self):
                return [run.optimizer], [config]

        lightning.seed_everything(42, workers=True, verbose=False)
        self.module = Module()
        self.module.weight = self.weight
        self.loader = DataLoader(
            Samples(), 4, shuffle=True, num_workers=workers, persistent_workers=workers > 0
        )
        usual = {"logger": False, "plugins": [LightningEnvironment()]}  # no MPI
        return lightning.Trainer(
            accelerator="cpu",
            callbacks=[*callbacks],
            default_root_dir=folder,
            num_sanity_val_steps=0,
            enable_progress_bar=False,
            enable_model_summary=False,
            **usual | settings,
        )


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("trainer")
    parser.add_argument("name")
    parser.add_argument("peer", type=json.loads, help="the arguments of the callback")
    parser.add_argument("--devices", type=int, default=1)
    parser.add_argument("--sites", type=int, default=1, help="so many begin together")
    parser.add_argument("--pause-at", type=int, help="wait for SIGTERM after so many own steps")
    args = parser.parse_args()

    patience = {"timeout": DEADLINE_S, "linger": DEADLINE_S}
    callback = peer_callback(args.trainer, key="team.key", **patience, **args.peer)
    settings = {"devices": args.devices, "plugins": None} if args.trainer == "lightning" else {}
    run = Run(args.trainer, args.name, [callback], **settings)
    name = f"{args.name}-{os.environ.get('LOCAL_RANK', 0)}"

    def have_joined():
        return len([*Path().glob("joined-*")]) >= args.sites

    def after_step(number):
        with open(f"{name}.steps", "a") as file:
            print(json.dumps(run.steps[-1]), file=file)
        Path(f"joined-{args.name}").touch()
        wait_until(have_joined, DEADLINE_S, "all sites have joined")
        if number == args.pause_at:
            Path("waiting").touch()
            wait_until(lambda: getattr(run.trainer, "received_sigterm", 0), DEADLINE_S, "SIGTERM")

    run.after_step = after_step
    run.train()
    torch.save(run.weight.data, f"{name}.pt")


if __name__ == "__main__":
    main()
