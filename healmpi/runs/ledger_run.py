"""The ledger of a run: its keys and its folder before the first cycle, its root after the last."""

import shutil
from typing import Any

from healmpi.algorithms.heal.rule import Heal
from healmpi.algorithms.outer_optimizers import NONE
from healmpi.config.configuration import Config
from healmpi.config.sections import LOCKSTEP
from healmpi.files.atomic import write_whole
from healmpi.job.ranks import Ranks
from healmpi.ledger import blocks, records
from healmpi.ledger.blocks import Damaged
from healmpi.ledger.folder import LedgerFolder, read
from healmpi.ledger.members import Members
from healmpi.ledger.open_files import OpenFiles, usable_descriptors, wanted_limit
from healmpi.results.folder import PartsFolder, refusal, refusing
from healmpi.results.preflight import size_text
from healmpi.results.reader import allow_open_files
from healmpi.runs.preparation import Prepared
from healmpi.settings import UsageError, table_of
from healmpi.transport.interface import Facts

RECORD_BYTES, INPUT_BYTES = 370, 115
"""Size of a record without inputs in its file, and of an input. Small numbers take a little less."""


def estimate_bytes(config: Config, floats: int, cycles: int) -> tuple[int, int]:
    """Estimate the bytes of all models of a ledger, and of all records. floats: size of a model."""
    settings, hubs = config.chosen.rule_settings, config.hubs_wanted
    clients, asked = config.run.nodes - hubs, min(settings.fanout, hubs)
    trained, of_hubs = clients * config.chosen.participation, hubs * settings.hubs_train
    # Each hub signs the average of its clients, and that of all hubs.
    signed = trained + of_hubs + 2 * hubs
    # A client names the answers that it has received in its next record.
    answered = trained if config.chosen.server_draws else clients
    inputs = (trained + answered) * asked + of_hubs + hubs * hubs
    return (
        round(cycles * signed * (blocks.CID_BYTES + 4 * floats)),
        round(cycles * (signed * RECORD_BYTES + inputs * INPUT_BYTES)),
    )


class LedgerRun:
    """All ranks create this object together, and call its methods together. Raises Refused.

    - files: the open files of this rank. If the run ends before `close`, the caller closes them.
    """

    def __init__(self, prepared: Prepared, ranks: Ranks, place: PartsFolder, force: bool):
        self._prepared, self._ranks, self._place = prepared, ranks, place
        self._path, config = place.ledger, prepared.config
        allow_open_files(wanted_limit(len(prepared.nodes), ranks.size))
        self.files = OpenFiles(usable_descriptors(ranks.size))
        with ranks.refuse_together():
            self._keys = {
                node: records.key_of_file(config.path_of(config.ledger.keys), node)
                if config.ledger.keys
                else records.key_of_seed(config.run.seed, node)
                for node in prepared.nodes
            }
        ranks.of_first(lambda: self._check_place(force))

    def _check_place(self, force: bool) -> None:
        """Raise UsageError if the ledger of another run is in the way, or the disk is too small."""
        path, config = self._path, self._prepared.config
        with refusing(self._place.out):
            if path.exists() and not path.is_dir():
                raise refusal(self._place.out, f"{path} exists, and is not a folder")
            files = LedgerFolder.files(path)
            if files and not (force or self._place.has_begun()):
                raise refusal(
                    self._place.out, f"{path} has the ledger of another run; --force replaces it"
                )
            free = shutil.disk_usage(path if files else path.parent).free
            free += sum(file.lstat().st_size for file in files)
        cycles = 1 if config.run.megabytes else self._prepared.last_cycle
        models, signed = estimate_bytes(config, self._prepared.vector_size, cycles)
        if models + signed > free:
            needs = f"its models need about {size_text(models)} and its records {size_text(signed)}"
            why = f"{needs}, but only {size_text(free)} are free in {path.parent}"
            raise UsageError("ledger.kind", config.ledger.kind, why)

    def open(self, run_id: str, saved: dict[str, Any] | None) -> None:
        """Create the files, or find those of a run that resumes. The parts must be locked.

        saved: the state of this rank, if the run resumes
        """
        mine = [(node, records.public_text(key)) for node, key in self._keys.items()]
        public = sorted(pair for some in self._ranks.of_all(mine) for pair in some)
        run = records.Run(self._description([key for _, key in public], run_id))
        self._folder = LedgerFolder(self._path, run, self.files)
        if saved is None:
            self._ranks.of_first(self._create)
            return
        with self._ranks.refuse_together():
            self._check_files(saved["host"].get("ledger", {}))
        self._ranks.of_first(lambda: self._folder.root_path.unlink(missing_ok=True))

    def _description(self, keys: list[str], run_id: str) -> bytes:
        config = self._prepared.config
        choices, settings = config.chosen.choices, config.chosen.rule_settings
        averages: list[Any] = [
            None if one.own else {"name": one.label, "options": table_of(one.settings)}
            for one in (choices["average"], choices.get("hub_average", choices["average"]))
        ]
        return blocks.encode(
            {
                "format": records.FORMAT,
                "title": config.title,
                "keys": keys,
                "seed": None if config.ledger.keys else config.run.seed,
                # Otherwise records of two runs with the same keys would prove equivocation.
                "nonce": run_id if config.ledger.keys else "",
                "floats": self._prepared.vector_size,
                "lockstep": config.clock.kind == LOCKSTEP,
                "hubs_train": settings.hubs_train,
                "largest_weight": Heal.largest_weight(settings, config.run.nodes),
                records.AVERAGED: averages[0] if settings.outer == NONE else None,
                records.ANSWERED: averages[1],
            }
        )

    def _create(self) -> None:
        with refusing(self._place.out):
            self._path.mkdir(exist_ok=True)
            for file in LedgerFolder.files(self._path):
                file.unlink()
            write_whole(LedgerFolder.run_path(self._path), self._folder.run.data)
            for node in range(self._folder.run.nodes):
                self._folder.log(node).create()

    def _check_files(self, state: dict[int, Any]) -> None:
        """Raise UsageError unless the files are those of the checkpoint. state: see Members."""
        try:
            if read(LedgerFolder.run_path(self._path)) != self._folder.run.data:
                raise Damaged("it belongs to another run, or to other keys")
            for node, (lengths, _) in state.items():
                self._folder.log(node).check_lengths(lengths)
        except Damaged as error:
            again = "--force without --resume starts the run again"
            raise refusal(
                self._place.out, f"{self._path} cannot be continued: {error}; {again}"
            ) from None

    def members(self, facts: Facts) -> Members:
        return Members(self._prepared.config, self._folder, self._keys, facts)

    def close(self) -> dict[str, str]:
        """Write the root, after all ranks have ended their cycles.

        Returns the facts of this rank for the results. Raises OSError.
        """
        self.files.close()
        if not self._ranks.leads:
            return {}
        hosted = self._prepared.placement.hosted
        try:
            for node in (node for rank in self._ranks.dead for node in hosted[rank]):
                self._folder.log(node).cut()
            root = self._folder.current_root()
        except Damaged as error:
            raise OSError(f"{self._path} is damaged: {error}") from None
        write_whole(self._folder.root_path, root)
        return {"ledger_root": blocks.text_of(blocks.cid_of(root))}
