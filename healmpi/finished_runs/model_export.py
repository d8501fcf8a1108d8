"""Rebuilds the network of a finished run, and writes it for use without healmpi."""

import copy
from collections.abc import Sequence
from dataclasses import fields
from itertools import chain
from pathlib import Path
from typing import Any

from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset
from healmpi.datasets.pretrained_folders import Folder
from healmpi.datasets.sentences.tokenizer import OWN, Tokenizer
from healmpi.finished_runs import same_data
from healmpi.finished_runs.stored_config import rebuilt, require_same_files
from healmpi.job.process import note
from healmpi.learning.learners.options import LearnerSettings
from healmpi.learning.models import files
from healmpi.learning.models.huggingface import pad_tokens
from healmpi.learning.models.huggingface.model import HuggingFace
from healmpi.learning.privacy.options import NONE
from healmpi.plugins import global_generators
from healmpi.results import final_models
from healmpi.results.schema import EDITED
from healmpi.runs import stored_reading
from healmpi.settings import UsageError

PROBLEMS = {"regression": "regression", "multi-label": "multi_label_classification"}
"""Tasks for which transformers needs a `problem_type` to choose its loss and activation."""


def export(
    results: Path, out: Path, node: int | None, force: bool, edited: Sequence[str] = ()
) -> str:
    """Write the network of a run. Returns a sentence about it.

    - node: the node whose model is exported; None: the average over the live nodes that are not
      Byzantine
    - force: replace an existing file
    - edited: see `run.edited_files`

    Raises UsageError, ResultsError and OSError.
    """
    if out.suffix:
        files.check_format("-o", out)
    if out.exists() and not force:
        raise UsageError("-o", str(out), "the file exists already; --force replaces it")
    model = final_models.read(results, node)
    config, learner, unread = _loaded(results, model, edited)
    facts = _facts(learner)
    scored = f"not scored, since {unread}"
    if edited and (edits := config.identity(config.code_sources()).edits(model.identity)):
        facts[EDITED] = edits
    if not unread:
        (found,) = learner.evaluate([model.vector])
        name = learner.task.scores[0].name
        score = found.main
        if model.identity.config["privacy"]["unit"] == NONE:  # it has no noise
            facts[name] = score
        part = "validation" if config.data.validation_fraction else "test"
        scored = f"{name} {score:.4g} on the {part} samples"
    is_pretrained = isinstance(config.chosen.model, HuggingFace) and not out.suffix
    if is_pretrained:
        learner.flat.module.config.problem_type = PROBLEMS.get(config.task.name)
    files.write(out, learner.flat.module, facts)
    if is_pretrained and "tokenizer" in facts:
        _write_tokenizer(out, learner.dataset, learner.flat.module)
    elif is_pretrained:
        for path in Folder.named(config.chosen.model.settings.pretrained).tokenizer_files():
            (out / path.name).write_bytes(path.read_bytes())
    return f"wrote {out}: {model.origin}, {scored}"


def _write_tokenizer(out: Path, data: Dataset, network: Any) -> None:
    """Save the tokenizer of the run, so that it pads and truncates as the run did."""
    tokenizer = Tokenizer(OWN, data.encoding["tokenizer"]).load()
    if not data.has_position_targets:
        tokenizer.model_max_length = data.encoding["context"]
    for pad in pad_tokens.configured(network, "pad")[:1]:
        tokenizer.pad_token = tokenizer.convert_ids_to_tokens(pad) or tokenizer.pad_token
    tokenizer.save_pretrained(out)


def network_of(results: Path, node: int | None = None) -> Any:
    """Return the final network of a run as a torch module, on the CPU and in evaluation mode.

    The objects of a Python session that the run has used must be offered again
    (`plugins.objects.offered`).

    - node: as for `export`

    Raises UsageError and ResultsError.
    """
    with global_generators.isolated():
        config, learner, _ = _loaded(results, final_models.read(results, node))
        return _filled(_blank(config, learner), learner.flat.module)


class KeptNetwork:
    """The network of a run that has just ended, from which copies with any weights can be made.

    It needs no data, and does not call the function of the model again, whose variables may have
    changed by then.
    """

    def __init__(self, config: Config, learner: Any):
        self._flat = learner.flat
        with global_generators.isolated():
            self._blank = _blank(config, learner)

    def with_weights(self, vector: Any) -> Any:
        """Like `network_of`, for a float32 vector [size]. None if the network cannot be copied."""
        try:
            network = copy.deepcopy(self._blank)
        except RuntimeError, TypeError:  # as with torch.nn.utils.weight_norm, or a lock
            return None
        self._flat.constants.adopt(vector)
        self._flat.vector.copy_(self._flat.vector.new_tensor(vector))
        self._flat.reset_others()
        return _filled(network, self._flat.module)


def _blank(config: Config, learner: Any) -> Any:
    """A new network. The learner's own has hooks, and its tensors share one vector."""
    data = learner.dataset
    network = config.chosen.model.build(data.input_shape, learner.task.outputs(data))
    vars(network)["healmpi_facts"] = _facts(learner)
    return network


def _facts(learner: Any) -> dict[str, Any]:
    """What the inputs and outputs of the network mean."""
    return files.facts_of(learner.dataset) | learner.task.facts()


def _filled(network: Any, trained: Any) -> Any:
    """The network, with the values of the trained one and in evaluation mode."""
    values = dict(chain(trained.named_parameters(), trained.named_buffers()))
    for name, one in chain(network.named_parameters(), network.named_buffers()):
        one.detach().copy_(values[name].detach())
    if (inner := pad_tokens.network_in(network)) is not None:
        for pad in pad_tokens.configured(pad_tokens.network_in(trained), "pad")[:1]:
            pad_tokens.configure(inner, pad)
    return network.eval()


def _loaded(
    results: Path, model: final_models.FinalModel, edited: Sequence[str] = ()
) -> tuple[Config, Any, str]:
    """The configuration of the run, a serial learner with the model, and why it has no samples.

    Samples only serve to score the model, unless the results do not say how they were read.
    """
    config = _config(results, model, edited)
    if isinstance(config.chosen.model, HuggingFace):
        # Version 0.1 ran with folders that lack weights. The seed gives them the same values.
        config.chosen.model.is_strict = False
    if notice := config.chosen.model.notice():
        note(notice)
    stored = str(model.provenance.get(final_models.NETWORK_FACTS, ""))
    learner: Any = None
    unread = "the samples stay with their owners" if config.data.local else ""
    try:
        if not unread:
            require_same_files(results, config, model.identity)
            learner = same_data.prepared(results, model.provenance, lambda: config).learner
    except UsageError:
        if not stored:
            raise
        unread = "its data are no longer there, or have changed"
    learner = learner or stored_reading.learner_without_samples(config, stored)
    if learner is None:
        allowed = "it does not describe its features, so the network cannot be built without them"
        raise UsageError("OUT.h5", str(results), f"{allowed}; the weights are in /models")
    if len(model.vector) != learner.size:
        numbers = f"{len(model.vector)} values, but this version builds one with {learner.size}"
        allowed = f"expected results from this version of healmpi; the saved model has {numbers}"
        raise UsageError("OUT.h5", str(results), allowed)
    learner.flat.constants.adopt(model.vector)
    learner.staging.put(model.vector)
    learner.flat.reset_others()
    return config, learner, unread


def _config(results: Path, model: final_models.FinalModel, edited: Sequence[str]) -> Config:
    """The configuration of the run, for this machine. Raises UsageError if a file has changed."""
    config = rebuilt(results, model.identity, model.folder, needs_samples=False, edited=edited)
    lacks_base = config.model.lora_rank and "base_sha256" not in model.identity.sources
    if lacks_base and "base_sha256" in config.identity().sources:
        allowed = (
            "version 0.1 replaced the adapter in model.pretrained by a new one; export this run "
            "with that version, or repeat it"
        )
        raise UsageError("OUT.h5", str(results), allowed)
    # Use the serial learner, which holds a torch module, and the CPU, which every machine has.
    table = config.to_table()
    common = {one.name for one in fields(LearnerSettings)}
    options = {name: one for name, one in table["learner"].items() if name in common}
    table["learner"] = {**options, "kind": "serial", "device": "cpu"}
    table["model"] = {**table["model"], "local": []}  # stored models are whole
    table.pop("privacy", None)  # it concerns only training, and may rely on model.local
    return Config.from_table(table, model.folder).without_local_files().resolve()
