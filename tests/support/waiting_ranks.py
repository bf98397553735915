"""A barrier for tests on more ranks than cores."""


def wait_for_all_ranks() -> None:
    """Sleep until all ranks are here. In MPI's barrier, they would take the cores from a rank that still works."""
    from goco_mpi.mpi.process import polling
    from goco_mpi.mpi.process.start import MPI

    polling.wait(MPI.COMM_WORLD.Ibarrier())
