"""Scripts that know nothing of healmpi, for the Hugging Face Trainer and for Lightning.

    python unedited_scripts.py PACKAGE NAME

Each fits a line in 40 steps at a falling rate. A process appends its rates and batches to
NAME-RANK.steps, and saves its weights in NAME-RANK.pt. If the file `crash-NAME` exists, it is
removed, and the process is killed after 10 steps, once the launcher has a checkpoint.
"""

import importlib
import json
import os
import signal
import sys
import time
from pathlib import Path

import torch

STEPS, BATCH, RATE = 40, 4, 0.1
STEP_S = 0.1

PACKAGE, NAME = sys.argv[1:]


class Line(torch.nn.Linear):
    def __init__(self):
        super().__init__(3, 1)
        self.steps = 0

    def loss(self, x, rate):
        time.sleep(STEP_S)
        with open(own_file("steps"), "a") as file:
            print(json.dumps({"rate": rate, "x": x[:, 0].tolist()}), file=file)
        self.steps += 1
        is_saved = any(Path().glob("team-*/*/team-*.npz"))
        if self.steps > 10 and is_saved and Path(f"crash-{NAME}").exists():
            Path(f"crash-{NAME}").unlink()
            os.kill(os.getpid(), signal.SIGKILL)
        return (super().forward(x) - x[:, :1]).square().mean()


def own_file(suffix):
    return f"{NAME}-{os.environ.get('LOCAL_RANK', 0)}.{suffix}"


def with_transformers(line, samples):
    from transformers import Trainer, TrainingArguments

    class Model(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.line = line

        def forward(self, x):
            return {"loss": line.loss(x, trainer.optimizer.param_groups[0]["lr"])}

    arguments = TrainingArguments(
        NAME,
        max_steps=STEPS,
        learning_rate=RATE,
        per_device_train_batch_size=BATCH,
        use_cpu=True,
        disable_tqdm=True,
    )
    trainer = Trainer(Model(), arguments, train_dataset=[{"x": x} for x in samples])
    trainer.train()


def with_lightning(line, samples):
    lightning = importlib.import_module(PACKAGE)
    environments = importlib.import_module(f"{PACKAGE}.plugins.environments")

    class Model(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.line = line

        def training_step(self, x):
            return line.loss(x, self.optimizers().param_groups[0]["lr"])

        def configure_optimizers(self):
            optimizer = torch.optim.AdamW(self.parameters(), RATE)
            scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: 1 - step / STEPS)
            return [optimizer], [{"scheduler": scheduler, "interval": "step"}]

    devices = int(os.environ.get("WORLD_SIZE", 1))
    trainer = lightning.Trainer(
        max_epochs=STEPS * BATCH * devices // len(samples),
        devices=devices,
        default_root_dir=NAME,
        enable_progress_bar=False,
        plugins=None if devices > 1 else [environments.LightningEnvironment()],  # no MPI
    )
    trainer.fit(Model(), torch.utils.data.DataLoader(samples, BATCH, shuffle=True))


if __name__ == "__main__":
    torch.manual_seed(0)
    model = Line()
    (with_transformers if PACKAGE == "transformers" else with_lightning)(model, torch.randn(40, 3))
    torch.save(model.state_dict(), own_file("pt"))
