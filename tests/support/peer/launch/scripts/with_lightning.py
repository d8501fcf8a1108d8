"""Scripts for Lightning. They know nothing of healmpi."""

from pathlib import Path

import lightning
import torch
import witness
from lightning.pytorch.callbacks import BackboneFinetuning, EarlyStopping, ModelCheckpoint
from lightning.pytorch.plugins.environments import LightningEnvironment
from parts import BATCH, SAMPLES, Layers, drawn_part, falling, gan_losses, loader
from torch import nn


class Net(Layers, lightning.LightningModule):
    def __init__(self, has_statistics=False):
        super().__init__()
        self.add_layers(has_statistics)

    def training_step(self, x):
        witness.step(self.trainer.optimizers, x)
        return self.loss(x)

    def configure_optimizers(self):
        trained = [tensor for tensor in self.parameters() if tensor.requires_grad]
        optimizer = torch.optim.AdamW(trained, 0.02)
        return [optimizer], [{"scheduler": falling(optimizer), "interval": "step"}]


def trainer_of(*callbacks, **arguments):
    return lightning.Trainer(
        callbacks=[*callbacks],
        logger=False,
        enable_checkpointing=any(isinstance(one, ModelCheckpoint) for one in callbacks),
        enable_progress_bar=False,
        enable_model_summary=False,
        plugins=[LightningEnvironment()],  # no MPI
        **arguments,
    )


def train(name, trainer, model, *loaders):
    with witness.training(name, model):
        trainer.fit(model, *loaders)
    trainer.save_checkpoint(f"{name}.ckpt")


def epochs():
    train("model", trainer_of(max_epochs=3), Net(), loader())


def two_stages():
    """First all, and then the head."""
    model = Net(has_statistics=True)
    train("all", trainer_of(max_epochs=3), model, loader())
    model.backbone.requires_grad_(False)
    train("head", trainer_of(max_steps=8), model, loader(drawn_part()))


def folds():
    """They also lower the rate after each epoch."""

    class Fold(Net):
        def configure_optimizers(self):
            (optimizer,), schedulers = super().configure_optimizers()
            return [optimizer], [*schedulers, {"scheduler": falling(optimizer, 0.5)}]

    for fold in range(3):
        train(f"fold-{fold}", trainer_of(max_epochs=3), Fold(), loader(drawn_part(8)))


def backbone_finetuning():
    finetuning = BackboneFinetuning(unfreeze_backbone_at_epoch=2)
    train("model", trainer_of(finetuning, max_epochs=5), Net(), loader())
    drawn_part()


def gan():
    class Gan(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.automatic_optimization = False
            self.parts = nn.ModuleList(
                [nn.Sequential(nn.Linear(4, 4), nn.Dropout(0.2)), nn.Linear(4, 1)]
            )

        def training_step(self, real):
            witness.step(self.trainer.optimizers, real)
            losses = gan_losses(*self.parts, real)
            for optimizer, loss in zip(self.optimizers(), losses, strict=True):
                optimizer.zero_grad()
                self.manual_backward(loss)
                optimizer.step()
            for scheduler in self.lr_schedulers():
                scheduler.step()

        def configure_optimizers(self):
            optimizers = [torch.optim.Adam(part.parameters(), 0.01) for part in self.parts]
            return optimizers, [falling(optimizers[0]), falling(optimizers[1], 0.9)]

    train("gan", trainer_of(max_epochs=3), Gan(), loader())


def early_stopping():
    """The second epoch is the best, whatever the weights are. A second training begins from it."""

    class Validated(Net):
        def validation_step(self, x):
            self.log("error", float(abs(self.current_epoch - 1)))

    best = ModelCheckpoint("best", monitor="error")
    trainer = trainer_of(best, EarlyStopping("error", patience=3), max_epochs=8)
    train("stopped", trainer, Validated(), loader(), torch.utils.data.DataLoader(SAMPLES, 16))
    witness.note("fact", [Path(best.best_model_path).name, best.best_model_score.item()])
    model = Net.load_from_checkpoint(best.best_model_path)
    train("further", trainer_of(max_steps=5), model, loader())


def growing_loader():
    class Growing(Net):
        def train_dataloader(self):
            return loader(SAMPLES.repeat(2, 1)[: BATCH * (2 + self.current_epoch)])

    train("model", trainer_of(max_epochs=4, reload_dataloaders_every_n_epochs=1), Growing())


def inner_trainer():
    class Unwatched(Net):
        def training_step(self, x):
            return self.loss(x)

    class Probe(lightning.Callback):
        def on_train_epoch_end(self, *_):
            trainer = trainer_of(max_steps=3)
            trainer.fit(Unwatched(), loader())
            assert trainer.global_step == 3

    train("outer", trainer_of(Probe(), max_epochs=3), Net(), loader())
    train("further", trainer_of(max_steps=4), Net(), loader())
