"""The command `healmpi export-model`: write the network of a run or team for use with torch."""

import argparse
from collections.abc import Mapping
from pathlib import Path

from healmpi.cli.arguments import add_edited
from healmpi.cli.first_rank import by_first_rank
from healmpi.job.process import VALID
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError


def add_parser(commands: argparse._SubParsersAction) -> None:
    text = (
        "Writes the trained network as named tensors, with its input scaling and class names. "
        "The run must have used results.save_models = true, and its custom files must "
        "still be available. From the checkpoint folder of a peer or hub, it writes the tensors of "
        "the team's newest model, also while the team trains."
    )
    export = commands.add_parser(
        "export-model",
        help="write the network of a run or team for use with torch",
        description=text,
    )
    text = "the results of a run, or the checkpoint folder of a peer or hub"
    export.add_argument("file", type=path_of, metavar="OUT.h5|FOLDER", help=text)
    text = (
        "output file: .safetensors, or .pt for torch.load; for a Hugging Face model, this can "
        "also be a folder for from_pretrained, which gets a team's LoRA adapter alone"
    )
    export.add_argument("-o", "--out", type=path_of, required=True, metavar="FILE", help=text)
    text = (
        "export the model of this node (default: the average over the nodes that are alive and not "
        "Byzantine); not for a folder"
    )
    export.add_argument("--node", type=int, metavar="N", help=text)
    text = "export the model of this stage (default: the last that has a checkpoint); only for a folder"
    export.add_argument("--stage", type=int, metavar="N", help=text)
    export.add_argument("--force", action="store_true", help="replace an existing file")
    add_edited(export)


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    from healmpi.finished_runs.model_export import export

    arguments = options.file, options.out, options.node, options.force
    if options.file.is_dir():
        print(_export_team(*arguments, options.stage))
    elif options.stage is not None:
        raise UsageError("--stage", options.stage, "expected it only with the folder of a team")
    else:
        print(export(*arguments, options.edited))
    return VALID


def _chosen_stage(first: Path, stage: int | None) -> tuple[Path, str]:
    """The folder of a stage, and the words that name it among others. Raises UsageError."""
    from healmpi.peer.stages.store import saved_stages_in, stage_folder

    saved = saved_stages_in(first) or [0]
    if stage is None:
        stage = saved[-1]
    elif stage not in saved:
        why = f"expected a stage that has a checkpoint: {', '.join(map(str, saved))}"
        raise UsageError("--stage", stage, why)
    return stage_folder(first, stage), "" if saved == [0] else f", in stage {stage}"


def _export_team(first: Path, out: Path, node: int | None, force: bool, stage: int | None) -> str:
    """Write the model in a team's checkpoint, and say what it is. Raises UsageError and OSError."""
    from healmpi.learning.models import files
    from healmpi.learning.privacy.options import NODE
    from healmpi.peer.checkpoint.folder import read_latest
    from healmpi.peer.checkpoint.local_file import read_local
    from healmpi.peer.training.model.carried import pretrained
    from healmpi.peer.training.model.carried.saved_tensors import SavedTensors
    from healmpi.peer.training.model.vector.plain_names import listed

    if node is not None:
        raise UsageError("--node", node, "the checkpoint of a team has only one model")
    files.check_format("-o", out if out.suffix else out / pretrained.WEIGHTS_OF[pretrained.CONFIG])
    if out.exists() and not force:
        raise UsageError("-o", str(out), "the file exists already; --force replaces it")

    folder, in_stage = _chosen_stage(first, stage)
    snapshot = read_latest(folder, "FOLDER")
    schema = snapshot.schema
    progress = snapshot.progress
    configs = snapshot.configs
    try:
        model = SavedTensors(
            fragments=snapshot.fragments,
            places=schema.layout().parameters,
            description=schema.description,
            carried=snapshot.carried,
            tied=schema.tied,
        )
    except ValueError as error:
        raise UsageError("FOLDER", str(folder), str(error)) from None
    del snapshot  # its vectors take twice the model's memory, and the writer makes copies
    local = schema.options.get("model", {}).get("local")
    lines = [f"wrote {out}: the team's model after {progress} steps{in_stage}"]
    lacks_noise = schema.options.get("privacy", {}).get("unit") == NODE
    if local and not lacks_noise and (own := read_local(folder, "FOLDER")):
        model.add(own.values)
        model.absent += own.absent
        lines[0] += f", with this peer's own model.local = {local}"
        local = None
    unfit = [] if out.suffix in files.TORCH else model.keep_real_tensors()
    if not out.suffix:
        frozen = [] if pretrained.ADAPTER_CONFIG in configs else model.absent
        _check_folder(out, configs, lacking=listed([*frozen, *unfit, *(local or ())]))
        pretrained.write_folder(out, configs, model.state_dict())
        return lines[0]

    files.write(out, model, {"progress": progress, "absent": [*model.absent, *unfit]})
    if model.absent:
        lines.append(f"absent, since they are frozen: {listed(model.absent)}")
    if unfit:
        lines.append(f"absent, since only a .pt file takes them: {listed(unfit)}")
    if local:
        why = "they have no noise" if lacks_noise else "each peer has its own"
        lines.append(f"absent, since {why}: model.local = {local}")
    if model.absent or unfit or local:
        lines.append("load the file with strict=False into a model that has these tensors")
    return "\n".join(lines)


def _check_folder(out: Path, configs: Mapping[str, str], lacking: str) -> None:
    """Raise UsageError unless `from_pretrained` would get the team's whole model from the folder."""
    from healmpi.peer.training.model.carried.pretrained import WEIGHTS_OF

    expected = "expected a file that ends in .safetensors or .pt"
    if not configs.keys() & WEIGHTS_OF.keys():
        why = (
            "a folder needs the checkpoint of a peer whose model is from transformers, or has LoRA"
        )
        raise UsageError("-o", str(out), f"{expected}; {why}")
    if lacking:
        why = f"the checkpoint lacks {lacking}, which from_pretrained would draw at random"
        raise UsageError("-o", str(out), f"{expected}, since {why}")
    for other in WEIGHTS_OF.keys() - configs.keys():
        if (out / other).exists():
            raise UsageError(
                "-o", str(out), f"expected a folder without the {other} of another model"
            )
