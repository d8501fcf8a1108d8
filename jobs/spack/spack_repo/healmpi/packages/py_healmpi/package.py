"""healmpi for Spack 1.2 or newer. From the top folder of the checkout:

spack repo add jobs/spack/spack_repo/healmpi
spack install py-healmpi                        # for CPUs
spack install py-healmpi +cuda cuda_arch=80     # for GPUs of this compute capability

Spack 1.2 comes with the packages of 2026.06, the first that have py-h5py 3.16.
"""

from pathlib import Path

from spack.package import conflicts, depends_on, license, variant, version
from spack_repo.builtin.build_systems.cuda import CudaPackage
from spack_repo.builtin.build_systems.python import PythonPackage


class PyHealmpi(PythonPackage, CudaPackage):
    """MPI benchmark suite for decentralized learning under node failures."""

    # The checkout that holds this file. In another repository, name your clone instead.
    git = Path(__file__).resolve().parents[6].as_uri()

    license("Apache-2.0")

    version("main", branch="main")

    variant("mpi", default=True, description="Run on several MPI ranks")
    variant("analysis", default=False, description="Make reports with healmpi-report")

    depends_on("python@3.14:", type=("build", "run"))
    depends_on("py-setuptools@77.0.3:", type="build")
    depends_on("py-numpy@2.3.2:", type=("build", "run"))
    depends_on("py-torch@2.13:", type=("build", "run"))
    depends_on("py-h5py@3.16:", type=("build", "run"))
    depends_on("py-tqdm@4.66.3:", type=("build", "run"))
    depends_on("py-matplotlib@3.10.5:", type=("build", "run"))
    depends_on("py-cryptography@46:", type=("build", "run"))
    depends_on("py-pyzmq@27.3:", type=("build", "run"))
    depends_on("py-threadpoolctl@3.5:", type=("build", "run"))
    depends_on("py-pyarrow@25:", type=("build", "run"))
    depends_on("py-charset-normalizer@3.5:", type=("build", "run"))
    depends_on("py-numba@0.63.1:", type=("build", "run"))
    depends_on("py-llvmlite@0.46:", type=("build", "run"))
    depends_on("py-networkx@3.5:", type=("build", "run"))

    # On Linux py-torch defaults to +cuda, which cannot be built without a cuda_arch.
    depends_on("py-torch~cuda", type=("build", "run"), when="~cuda")
    for _arch in CudaPackage.cuda_arch_values:
        depends_on(
            f"py-torch+cuda cuda_arch={_arch}",
            type=("build", "run"),
            when=f"+cuda cuda_arch={_arch}",
        )
    conflicts(
        "cuda_arch=none", when="+cuda", msg="name your GPU's compute capability: cuda_arch=80"
    )

    depends_on("py-mpi4py@4.1.1:", type=("build", "run"), when="+mpi")
    depends_on("mpi", type="run", when="+mpi")

    depends_on("py-pandas@2.3.3:", type=("build", "run"), when="+analysis")
    depends_on("py-xarray@2025.10.1:", type=("build", "run"), when="+analysis")
    depends_on("py-h5netcdf@1.7:", type=("build", "run"), when="+analysis")
    depends_on("py-scipy@1.16.1:", type=("build", "run"), when="+analysis")
    depends_on("py-pylatexenc@2.10:", type=("build", "run"), when="+analysis")

    # By default Spack's test imports all packages, also those that need a variant.
    import_modules = ["healmpi", "healmpi.cli.dispatch"]  # noqa: RUF012
