# In a clone: rattler-build build --recipe packaging/conda
schema_version: 1

context:
  version: 0.6.0

package:
  name: goco-mpi
  version: ${{ version }}

source:
  path: ../..

build:
  number: 0
  skip: win or match(python, "<3.14")
  script: python -m pip install . --no-deps --no-build-isolation -vv

requirements:
  build:
    - ${{ compiler("c") }}
    - ${{ stdlib("c") }}
  host:
    - python
    - pip
    - setuptools >=84.2.1
  run:
    - python
    # Which MPI it is, mpi4py's own build decides: conda install goco-mpi mpich, or openmpi.
    - mpi4py >=4.1.2
    - msgspec >=0.23
    - networkx >=3.7
    - numpy >=2.6
    - pyarrow >=27
    - rich >=15
    - scikit-learn >=1.10
    - scipy >=1.18.1
    - threadpoolctl >=3.8

tests:
  - python:
      imports:
        - goco_mpi
        - goco_mpi.cli.main
        # Optional to setup.py: a compiler that fails is seen here alone.
        - goco_mpi.compute._kernels
      pip_check: true
  - script:
      - goco --version
      - mpiexec -n 2 goco info
    requirements:
      run:
        - mpich

about:
  summary: Train on a CPU cluster without waiting for slow nodes
  license: MIT
  license_file: LICENSE
