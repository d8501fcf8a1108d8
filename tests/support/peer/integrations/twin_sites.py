"""A script that two sites run on one disk: LIBRARY ORDER NAME ARGUMENTS-OF-THE-CALLBACK.

Its data are 400 numbers in order, of which a step has 4. It writes what it has done to NAME.json.
"""

import json
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3]))  # tests/

from support.launch import wait_until
from support.peer.integrations.trainer_runs import DEADLINE_S, Run, peer_callback
from torch.utils.data import DataLoader, IterableDataset

import healmpi
from healmpi.peer.training import division

SAMPLES = [{"labels": number, "augmentation": 0.0} for number in range(400)]


class Stream(IterableDataset):
    def __iter__(self):
        return iter(SAMPLES)


def with_lightning(callback, data):
    from lightning.pytorch.callbacks import ModelCheckpoint
    from lightning.pytorch.loggers import CSVLogger

    saving = ModelCheckpoint("out", every_n_train_steps=5)
    logger = CSVLogger("logs", version="one")
    run = Run("lightning", ".", [callback, saving], logger=logger, log_every_n_steps=1)
    run.loader = DataLoader(data, 4)
    return run, lambda: {"checkpoint": saving.best_model_path, "log": logger.log_dir}


def with_transformers(callback, data):
    settings = {"save_steps": 5, "save_total_limit": 1, "logging_steps": 1}
    run = Run("transformers", "out", [callback], train_sampling_strategy="sequential", **settings)
    trainer = run.trainer
    trainer.train_dataset = data
    pushes = []
    trainer.push_to_hub = lambda: pushes.append("model")  # no test may reach a hub

    def finish():
        trainer.save_model()
        trainer.save_model("final")
        assert Path("final/model.safetensors").exists()
        trainer.push_to_hub()
        [checkpoint] = Path(trainer.args.output_dir).glob("checkpoint-*")
        return {"checkpoint": str(checkpoint), "log": trainer.state.log_history, "pushes": pushes}

    return run, finish


def main(library, order, name, arguments):
    division.ANSWER_TIMEOUT_S = DEADLINE_S
    place = json.loads(arguments)
    callback = peer_callback(library, key="team.key", min_peers=2, **place)
    make = with_lightning if library == "lightning" else with_transformers
    run, finish = make(callback, Stream() if order == "stream" else SAMPLES)

    def after_step(number):
        time.sleep(0.02)
        if number == 2:
            Path(f"{name}.began").touch()
            wait_until(lambda: len([*Path().glob("*.began")]) == 2, DEADLINE_S, "both have begun")
            wait_until(lambda: callback.peer.status()["loss"], DEADLINE_S, "the loss is known")

    run.after_step = after_step
    run.train()
    facts = {"samples": run.each("samples"), "is_writer": healmpi.current_peer().is_writer}
    Path(f"{name}.json").write_text(json.dumps(facts | finish()))
    wait_until(lambda: len([*Path().glob("*.json")]) == 2, DEADLINE_S, "both have saved")


if __name__ == "__main__":
    main(*sys.argv[1:])
