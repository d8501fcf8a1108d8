"""Results record the processor, binding and transport of a run, and no secrets."""

from __future__ import annotations

import re

import h5py
import pytest
from support.launch import (
    healmpi,
    sets,
)

from healmpi import Experiment
from healmpi.machine import cores

WITHOUT_AVX = "(DEFAULT|NO AVX)"
"""How versions of torch call the capability of processors without AVX."""


def test_provenance_contains_processor_binding_transport_and_commit_but_no_secrets(tmp_path):
    environment = {
        "OMPI_MCA_btl": "self,sm",
        "UCX_TLS": "tcp",
        "OMP_PROC_BIND": "close",
        "AWS_SECRET": "concealed",
        "OMPI_MCA_mca_base_env_list": "HF_TOKEN=concealed",
        "PRTE_MCA_plm_ssh_args": "-o SetEnv=TOKEN=concealed",
        "I_MPI_HYDRA_BOOTSTRAP_EXEC_EXTRA_ARGS": "--export=TOKEN=concealed",
        "SLURM_EXPORT_ENV": "ALL,TOKEN=concealed",
        "ATEN_CPU_CAPABILITY": "default",
    }
    small = sets("data.dataset=synthetic", "run.nodes=3", "run.cycles=1", "model.name=logistic")
    done = healmpi("run", *small, "-o", "a.h5", cwd=tmp_path, **environment)
    assert done.code == 0, done
    with h5py.File(tmp_path / "a.h5") as file:
        facts, ranks = dict(file["provenance"].attrs), file["ranks"]
        assert (
            "OMPI_MCA_btl=self,sm" in facts["mpi_variables"]
            and "UCX_TLS=tcp" in facts["mpi_variables"]
        )
        assert facts["omp_proc_bind"] == "close" and len(facts["git_commit"]) == 40
        assert b"concealed" not in (tmp_path / "a.h5").read_bytes()
        assert "OMPI_MCA_mca_base_env_list" in facts["mpi_variables"].split()
        assert facts["command"].endswith("--set model.name=logistic -o a.h5")
        assert (
            re.fullmatch(WITHOUT_AVX, ranks["cpu_capability"][0].decode())
            and ranks["cpu_model"][0]
            and ranks["binding"][0].decode() == cores.as_text()
        )
        assert ranks["cores"][0] == len(cores.GIVEN)


def test_no_file_of_a_run_has_the_arguments_of_a_script(tmp_path, monkeypatch):
    monkeypatch.setattr("sys.argv", ["mine.py", "--hub", "https://me:concealed@example.org"])
    options = {"data.dataset": "synthetic", "run.nodes": 3, "run.cycles": 1}
    Experiment(options).run(tmp_path / "a.h5", progress=False, keep_state=True)
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert len(files) > 2 and not [path for path in files if b"concealed" in path.read_bytes()]
    with h5py.File(tmp_path / "a.h5") as file:
        assert file["provenance"].attrs["command"] == "mine.py"


def test_resuming_with_other_processor_instructions_is_reported(tmp_path):
    small = [
        "run",
        *sets("data.dataset=synthetic", "run.nodes=3", "run.cycles=3", "model.name=logistic"),
        "-o",
        "a.h5",
        "--resume",
    ]
    (tmp_path / "a.h5.stop").touch()
    assert healmpi(*small, cwd=tmp_path, ATEN_CPU_CAPABILITY="default").code == 75
    (tmp_path / "a.h5.stop").unlink()
    done = healmpi(*small, cwd=tmp_path, ATEN_CPU_CAPABILITY="avx2")
    said = f"began with CPU capability {WITHOUT_AVX} and continues with AVX2"
    assert done.code == 0 and re.search(said, done.err), done


@pytest.mark.parametrize(
    "numbers, text", [({0}, "0"), ({0, 1, 2, 5}, "0-2,5"), (set(), ""), ({3, 8, 9}, "3,8-9")]
)
def test_core_numbers_are_printed_as_ranges(numbers, text):
    assert cores.as_text(frozenset(numbers)) == text
