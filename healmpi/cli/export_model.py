"""The command `healmpi export-model`: write the network of a run for use with torch."""

from __future__ import annotations

import argparse

from healmpi.cli.first_rank import by_first_rank
from healmpi.plugins.finding import path_of
from healmpi.runs.process import VALID


def add_parser(commands: argparse._SubParsersAction) -> None:
    text = (
        "Writes the trained network as named tensors, with its input scaling and class names. "
        "The run must have used results.save_models = true, and its data and custom files must "
        "still be available."
    )
    export = commands.add_parser(
        "export-model", help="write the network of a run for use with torch", description=text
    )
    export.add_argument("file", type=path_of, metavar="OUT.h5")
    text = (
        "output file: .safetensors, or .pt for torch.load; for a Hugging Face model, this can "
        "also be a folder for from_pretrained"
    )
    export.add_argument("-o", "--out", type=path_of, required=True, metavar="FILE", help=text)
    text = (
        "export the model of this node (default: the average over the nodes that are alive and not "
        "Byzantine)"
    )
    export.add_argument("--node", type=int, metavar="N", help=text)
    export.add_argument("--force", action="store_true", help="replace an existing file")


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    from healmpi.runs.model_export import export

    print(export(options.file, options.out, options.node, options.force))
    return VALID
