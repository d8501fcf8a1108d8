# A conda environment with healmpi and Open MPI. In this folder:
#   conda env create -f environment.yml && conda activate healmpi
# docs/install.md says how to run the main job in it. pip's torch is a large download.
# To use the site's MPI, remove mpi4py and openmpi, and follow "Choosing an MPI" in docs/clusters.md.
name: healmpi
channels:
  - conda-forge
  - nodefaults
dependencies:
  - python=3.14
  - numpy>=2.3.2
  - h5py>=3.16
  - tqdm>=4.66.3
  - cryptography>=46
  - threadpoolctl>=3.5
  - charset-normalizer>=3.5
  - numba>=0.63.1
  - llvmlite>=0.46
  # MPI; for MPICH use mpich>=5.0 instead of openmpi
  - mpi4py>=4.1.1
  - openmpi>=5.0.11
  # the analysis extra
  - matplotlib-base>=3.10.5
  - pandas>=2.3.3
  - xarray>=2025.10.1
  - h5netcdf>=1.7
  - networkx>=3.5
  - scipy>=1.16.1
  - pylatexenc>=2.10
  # the scripts in jobs/benchmarks
  - tabulate>=0.9
  - pip
  - pip:
      # Not every mirror of conda-forge has these versions for Python 3.14.
      - torch>=2.13
      - pyarrow>=25
      - pyzmq>=27.3
      # healmpi itself, from this folder
      - --editable .[mpi,analysis,benchmarks]
