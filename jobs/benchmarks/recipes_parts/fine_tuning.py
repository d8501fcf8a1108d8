"""The recipe with the Hugging Face Trainer: LoRA on a pretrained language model."""

import copy
import gzip
from importlib import resources
from typing import Any

import peft
import torch
import transformers
from recipes_parts.worker import Result, Worker

from healmpi.peer.integrations.transformers import PeerCallback

LETTERS = 400_000
"""So many of Shakespeare's are enough for less than an epoch."""

TOKENS = 24
BATCH = 2
HELD_OUT = 120


class Pace(transformers.TrainerCallback):
    def __init__(self, worker: Worker):
        self._worker = worker

    def on_step_begin(self, *_: Any, **__: Any) -> None:
        self._worker.begin_step()


class FineTuning:
    """name: that of the model on the Hugging Face Hub, or its folder."""

    def __init__(self, name: str):
        transformers.logging.set_verbosity_error()
        transformers.logging.disable_progress_bar()
        self._model = transformers.AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32)
        packed = (resources.files("healmpi") / "data" / "shakespeare.txt.gz").read_bytes()
        text = gzip.decompress(packed).decode()[:LETTERS]
        tokens = transformers.AutoTokenizer.from_pretrained(name)(text, verbose=False).input_ids
        samples = torch.tensor(tokens).unfold(0, TOKENS, TOKENS)
        order = torch.randperm(len(samples), generator=torch.Generator().manual_seed(0))
        self._held_out = samples[order[:HELD_OUT]]
        self._training = samples[order[HELD_OUT:]]

    def __call__(self, worker: Worker) -> Result:
        """With the Trainer's defaults: AdamW, clipping, and a linear decay without a warm-up."""
        adapters = peft.LoraConfig(r=8, lora_alpha=16, target_modules="all-linear")
        model = peft.get_peft_model(copy.deepcopy(self._model), adapters)
        callback = PeerCallback(follow_team=False, **worker.peer_arguments)
        arguments = transformers.TrainingArguments(
            str(worker.folder / f"trainer-{worker.rank}"),
            max_steps=worker.run.steps,
            per_device_train_batch_size=worker.batch(BATCH),
            learning_rate=worker.run.rate,
            seed=worker.data_seed,
            use_cpu=True,
            save_strategy="no",
            report_to="none",
            disable_tqdm=True,
        )
        trainer = transformers.Trainer(
            model,
            arguments,
            train_dataset=[{"input_ids": sample, "labels": sample} for sample in self._training],
            callbacks=[callback, Pace(worker)] if worker.is_peer else [],
        )
        trainer.remove_callback(transformers.PrinterCallback)
        trainer.train()
        with torch.no_grad():
            loss = model.eval()(self._held_out, labels=self._held_out).loss.item()
        return Result(loss, callback.peer.round if callback.peer else 0)
