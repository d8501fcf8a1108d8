# A conda environment for healmpi, for example on a cluster:
#   conda env create -f environment.yml && conda activate healmpi && pip install --no-deps -e .
# MPI is installed from conda-forge. To use the site's MPI instead, remove "mpi4py" and "openmpi"
# and follow docs/clusters.md. tests/jobs/test_environment_yml.py checks that names and versions agree
# with pyproject.toml.
name: healmpi
channels:
  - conda-forge
  - nodefaults
dependencies:
  - python>=3.14
  - numpy>=2.3.2
  - pytorch-cpu>=2.13
  - h5py>=3.16
  - tqdm>=4.66.3
  - pyzmq>=27.3
  - cryptography>=46
  - threadpoolctl>=3.5
  - pyarrow>=25
  - charset-normalizer>=3.5
  - numba>=0.63.1
  - llvmlite>=0.46
  # MPI; for MPICH use mpich>=5.0 instead of openmpi
  - mpi4py>=4.1.1
  - openmpi>=5.0.11
  # the analysis extra
  - matplotlib>=3.10.5
  - pandas>=2.3.3
  - xarray>=2025.10.1
  - h5netcdf>=1.7
  - networkx>=3.5
  - scipy>=1.16.1
  - pylatexenc>=2.10
  # the scripts in jobs/benchmarks
  - tabulate>=0.9
  - pip
