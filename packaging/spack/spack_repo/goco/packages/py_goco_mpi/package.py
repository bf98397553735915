from spack_repo.builtin.build_systems.python import PythonPackage

from spack.package import *


class PyGocoMpi(PythonPackage):
    """Train on a CPU cluster without waiting for slow nodes."""

    homepage = "https://arxiv.org/abs/2402.04193"

    license("MIT")

    # It has no URL: spack develop builds it from a clone (docs/installing.md).
    version("0.6.0")

    variant("report", default=True, description="Pictures and pages of finished runs")

    with default_args(type="build"):
        depends_on("c")  # the kernels of gradients
        depends_on("py-setuptools@84.2.1:")

    with default_args(type=("build", "run")):
        depends_on("python@3.14:")
        depends_on("py-mpi4py@4.1.2:")
        depends_on("py-msgspec@0.23:")
        depends_on("py-networkx@3.7:")
        depends_on("py-numpy@2.6:")
        depends_on("py-pyarrow@27:")
        depends_on("py-rich@15:")
        depends_on("py-scikit-learn@1.10:")
        depends_on("py-scipy@1.18.1:")
        depends_on("py-threadpoolctl@3.8:")
        depends_on("py-jinja2@3.1.6:", when="+report")
        depends_on("py-matplotlib@3.11.2:", when="+report")

    # The kernels are optional to setup.py: a compiler that fails is seen here alone.
    import_modules = ["goco_mpi", "goco_mpi.cli.main", "goco_mpi.compute._kernels"]
