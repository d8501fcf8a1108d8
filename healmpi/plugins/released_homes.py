"""The modules in which released versions had code that has moved since.

A digest (digests.py) names an installed class or function by its module. Checkpoints store such
digests, so that name must stay the same wherever the code moves. That concerns only what the custom
code of a run can use, and so not the commands, the benchmarks or `Peer`.
"""

from types import ModuleType

_DATASETS = "healmpi.datasets."
_LEARNING = "healmpi.learning."

_CONTENTS = {
    "census": "Census Sites rows_by_owner",
    "data": "Data Dataset Owned as_written dataset existing_file imprecision located origins split "
    "summary test_fraction_option tested",
    "datasets.arrow.base": "ArrowSettings",
    "datasets.arrow.custom": "CustomTable",
    "datasets.arrow.file": "Tables",
    "datasets.arrow.hub": "Hub",
    "datasets.csv.file": "Csv",
    "datasets.custom_files": "FileReader",
    "datasets.images.base": "ImageData",
    "datasets.images.cifar": "Cifar",
    "datasets.images.image_folder": "ImageFolder",
    "datasets.in_python": "InPython data_of",
    "datasets.leaf": "Leaf",
    "datasets.mnist": "FashionMnist Mnist Mnist10k",
    "datasets.npz_file": "Npz",
    "datasets.spambase": "Spambase",
    "datasets.synthetic": "Synthetic",
    "datasets.tables.columns": "CsvSettings",
    "datasets.tables.file": "TableData",
    "datasets.text": "Shakespeare Text",
    "datasets.token_file": "Tokens",
    "datasets.user_files": "UserData UserFile UserFiles drop_option file_option folder_option "
    "owner_option test_file_option",
    "lazy_rows": "FixedRows LazyRows",
    "partition": "Dirichlet Iid LabelGroups Natural Partition Shards",
}
"""What custom code builds on, by its module in healmpi.learning. It is known by its name alone."""

_HOMES = {name: _LEARNING + home for home, names in _CONTENTS.items() for name in names.split()}

_RENAMED = {
    "healmpi.datasets.pretrained_folders": "models.huggingface.folders",
    "healmpi.datasets.ranks": "peers",
    "healmpi.files.text_tables.arff": "datasets.csv.arff",
    "healmpi.files.text_tables.dialect": "datasets.csv.dialect",
    "healmpi.files.text_tables.packed": "datasets.csv.packed",
}

_MOVED = {
    "healmpi.files.text_tables": "healmpi.text_tables",
    "healmpi.node.capacities": "healmpi.capacities",
    **dict.fromkeys(
        [f"healmpi.node.{name}" for name in ("events", "node", "overlay", "rule")], "healmpi.node"
    ),
    "healmpi.node.lineage": "healmpi.lineage",
    "healmpi.node.pace": "healmpi.pace",
}
"""Today's modules and packages, and their released names."""

_CLASS_NAMES = {"healmpi.datasets.formats.options.ArraySettings": "Npz.Settings"}
"""Classes that the custom code of a run can use, and their released names."""

_AT_THE_TOP = {"census", "data", "gaps", "lazy_rows", "padding", "partition", "splits", "targets"}
"""These lay in healmpi.learning itself, and the others in healmpi.learning.datasets."""


def home_of(module: str, qualified_name: str) -> str:
    """The released module of a class or function that is in this module today."""
    if module in _RENAMED:
        return _LEARNING + _RENAMED[module]
    for now, released in _MOVED.items():
        if f"{module}.".startswith(f"{now}."):
            return released + module.removeprefix(now)
    if not str(module).startswith(_DATASETS):  # the module of a class can be None
        return module
    outermost = qualified_name.partition(".")[0]
    if outermost in _HOMES:
        return _HOMES[outermost]
    inner = module.removeprefix(_DATASETS)
    was_at_the_top = inner.partition(".")[0] in _AT_THE_TOP
    return f"{_LEARNING}{inner}" if was_at_the_top else f"{_LEARNING}datasets.{inner}"


def of_class(kind: type) -> tuple[str, str]:
    """The released module and qualified name of a class."""
    name = _CLASS_NAMES.get(f"{kind.__module__}.{kind.__qualname__}", kind.__qualname__)
    return home_of(kind.__module__, name), name


def name_of(module: ModuleType) -> str:
    """The released name of a module. One that has moved is known by what it defines."""
    members = vars(module)
    homes = [
        home_of(module.__name__, name)
        for name in _HOMES
        if getattr(members.get(name), "__module__", None) == module.__name__
    ]
    by_its_place = home_of(module.__name__, "")
    return by_its_place if by_its_place in homes or not homes else homes[0]
