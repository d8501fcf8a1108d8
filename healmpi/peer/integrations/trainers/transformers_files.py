"""Where a Hugging Face Trainer writes, and whether it pushes. This holds after `train` too."""

from functools import partial
from typing import Any

from healmpi.peer.integrations.trainers.output_folder import saving_model
from healmpi.peer.integrations.trainers.training import Training


class TrainerFiles:
    """Stands in for the methods of one Trainer that save and push its model."""

    _training: Training

    def __init__(self, trainer: Any):
        self._trainer = trainer
        self._wished: dict[str, str] = {}  # the script's folder, by this site's own inside it
        self._save_model = trainer.save_model
        trainer.save_model = self._save
        trainer.push_to_hub = partial(self._push, trainer.push_to_hub)
        trainer._push_from_checkpoint = partial(
            self._push_checkpoint, trainer._push_from_checkpoint
        )

    @staticmethod
    def of(trainer: Any) -> TrainerFiles:
        files = getattr(trainer.save_model, "__self__", None)
        return files if isinstance(files, TrainerFiles) else TrainerFiles(trainer)

    def begin(self, training: Training) -> None:
        """Set `output_dir`, in which the script may write further files."""
        self._training = training
        args = self._trainer.args
        wished = str(args.output_dir)
        if (own := training.own_folder(wished)) != wished:
            self._wished[own] = wished
            args.output_dir = own

    def _save(self, output_dir: Any = None, *given: Any, **more: Any) -> Any:
        """The script's folder gets the last model, also if the site that has begun there is gone."""
        args = self._trainer.args
        is_checkpoint = any(given) or more.get("_internal_call")
        if is_checkpoint or not args.should_save or not self._training.has_had_company:
            return self._save_model(output_dir, *given, **more)
        named = str(args.output_dir if output_dir is None else output_dir)
        with saving_model(self._wished.get(named, named), self._training.name) as folder:
            if folder != named and named in self._wished:  # the script may load it from there
                self._save_model(named, _internal_call=True)
            return self._save_model(folder, *given, **more)

    def _push(self, push: Any, *arguments: Any, **more: Any) -> Any:
        if self._training.peer.is_writer:
            return push(*arguments, **more)
        return self._save_model(_internal_call=True)  # as a further rank does

    def _push_checkpoint(self, push: Any, *arguments: Any) -> None:
        if self._training.peer.is_writer:
            push(*arguments)
