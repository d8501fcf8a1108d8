"""Scripts for the Hugging Face Trainer. They know nothing of healmpi."""

import itertools
from pathlib import Path

import torch
import witness
from parts import BATCH, SAMPLES, Layers, drawn_part
from safetensors.torch import load_file
from transformers import EarlyStoppingCallback, Trainer, TrainerCallback, TrainingArguments


class Net(Layers, torch.nn.Module):
    batch = None

    def __init__(self):
        super().__init__()
        self.add_layers()

    def forward(self, labels):
        Net.batch = labels
        return {"loss": self.loss(labels), "logits": labels}


class Witness(TrainerCallback):
    def on_pre_optimizer_step(self, args, state, control, optimizer, **_):
        witness.step([optimizer], Net.batch)


def trainer_of(name, model, samples=SAMPLES, callbacks=(), **arguments):
    usual = {
        "learning_rate": 0.02,
        "per_device_train_batch_size": BATCH,
        "save_total_limit": 1,
        "label_names": ["labels"],
        "use_cpu": True,
        "disable_tqdm": True,
        "report_to": [],
    }
    data = [{"labels": x} for x in samples] if torch.is_tensor(samples) else samples
    return Trainer(
        model,
        TrainingArguments(name, **usual | arguments),
        train_dataset=data,
        eval_dataset=[{"labels": x} for x in SAMPLES[:BATCH]],
        callbacks=[*callbacks],
    )


def train(name, trainer):
    trainer.add_callback(Witness())
    with witness.training(name, trainer.model):
        trainer.train()
    witness.note("fact", trainer.state.global_step)


def epochs():
    train("model", trainer_of("model", Net(), num_train_epochs=3))


def fine_tuning():
    model = Net()
    model.load_state_dict(torch.load("../own_loop.pretraining/pretrained.pt"))
    train("tuned", trainer_of("tuned", model, drawn_part(), num_train_epochs=3))


def two_stages():
    """First the head, and then all."""
    model = Net()
    model.backbone.requires_grad_(False)
    train("head", trainer_of("head", model, num_train_epochs=2))
    model.backbone.requires_grad_(True)
    arguments = {"max_steps": 7, "gradient_accumulation_steps": 2, "lr_scheduler_type": "cosine"}
    train("all", trainer_of("all", model, drawn_part(), **arguments))


def folds():
    for fold in range(3):
        name = f"fold-{fold}"
        train(name, trainer_of(name, Net(), drawn_part(), num_train_epochs=2, seed=fold))


def adapter():
    from peft import LoraConfig, get_peft_model

    model = Net()
    train("base", trainer_of("base", model, max_steps=6))
    model = get_peft_model(model, LoraConfig(r=2, lora_dropout=0.1, target_modules=["head"]))
    train("adapted", trainer_of("adapted", model, max_steps=9, remove_unused_columns=False))


def unfreezing():
    class Unfreeze(TrainerCallback):
        def on_step_begin(self, args, state, control, model, **_):
            if state.global_step >= 6:
                model.backbone.requires_grad_(True)

    model = Net()
    model.backbone.requires_grad_(False)
    trainer = trainer_of("model", model, callbacks=[Unfreeze()], max_steps=14)
    trainer.optimizer = torch.optim.AdamW(model.parameters(), 0.02)
    train("model", trainer)
    drawn_part()


def _train_to_the_best(name, model, *callbacks):
    """The evaluation of step 6 is the best, whatever the weights are."""
    arguments = {"eval_strategy": "steps", "eval_steps": 3, "save_steps": 3, "max_steps": 18}
    best = {"load_best_model_at_end": True, "metric_for_best_model": "score"}
    trainer = trainer_of(name, model, callbacks=callbacks, **arguments, **best)
    trainer.compute_metrics = lambda _: {"score": -abs(trainer.state.global_step - 6)}
    train(name, trainer)
    checkpoint = Path(trainer.state.best_model_checkpoint)
    witness.note("fact", [checkpoint.name, trainer.state.best_metric])
    saved = load_file(checkpoint / "model.safetensors")
    witness.note("is best", all(one.equal(saved[key]) for key, one in model.state_dict().items()))


def best_model():
    """A second training begins from it."""
    model = Net()
    _train_to_the_best("best", model)
    train("further", trainer_of("further", model, max_steps=5))


def early_stopping():
    _train_to_the_best("model", Net(), EarlyStoppingCallback(early_stopping_patience=3))


def stream():
    class Stream(torch.utils.data.IterableDataset):
        def __iter__(self):
            for number in itertools.count():
                yield {"labels": SAMPLES[number % len(SAMPLES)] + number / 1000}

    train("model", trainer_of("model", Net(), Stream(), max_steps=14))


def inner_trainer():
    class Probe(TrainerCallback):
        def on_evaluate(self, *_, **__):
            probe = trainer_of("probe", Net(), max_steps=3, save_strategy="no")
            before = probe.model.head.bias.item()
            assert probe.train().global_step == 3 and probe.model.head.bias.item() != before

    arguments = {"max_steps": 12, "eval_strategy": "steps", "eval_steps": 4}
    train("outer", trainer_of("outer", Net(), callbacks=[Probe()], **arguments))
    train("further", trainer_of("further", Net(), max_steps=4))
